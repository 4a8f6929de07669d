# Ten equally fast trainers: each training takes 1 s on average, and varies by up to a fifth.
run:
  task: digits:mlp
  trainers: 10
  validators: 4
  rounds: 60
  sync: adaptive
  round_timeout: 60s
data:
  partition: dirichlet:0.5
speeds:
  training: 1s
  variation: 20%
