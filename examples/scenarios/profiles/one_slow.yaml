# One trainer of ten takes four times as long as the others.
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
  stragglers: [{share: 10%, factor: 4}]
