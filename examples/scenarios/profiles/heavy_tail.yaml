# A few trainers are very slow: the median trainer takes 1 s, and one in six takes more than 2.7 s.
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
  training: {lognormal: {median: 1s, sigma: 1.0}}
  variation: 20%
