# A fifth of the trainers are ten times slower. The scheme bap closes rounds without them, and accepts their updates in
# later rounds.
run:
  encryption: false
  task: digits:mlp
  trainers: 20
  validators: 4
  rounds: 15
  sync: bap
  majority_ratio: 60%
  round_timeout: 20s
  max_staleness: 4
data:
  partition: dirichlet:0.5
speeds:
  training: {lognormal: {median: 2s, sigma: 0.4}}
  variation: 20%
  stragglers:
    - {share: 20%, factor: 10}
