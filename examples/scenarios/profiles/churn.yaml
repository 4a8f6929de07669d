# Trainers crash twice a minute on average and are away for five seconds.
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
churn:
  rates:
    - {trainers: all, crash_every: 30s, back_after: 5s}
