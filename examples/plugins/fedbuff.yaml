# FedBuff among ten trainers, of which three are four times slower. The rule itself scales late updates down.
run:
  task: digits:mlp
  preset: fedavg
  trainers: 10
  rounds: 30
  sync: fedbuff.py:wait
  aggregator: fedbuff.py:aggregate
  late_at_full_weight: true
  max_staleness: unbounded
  max_updates_per_round: 1
speeds:
  stragglers: [{share: 30%, factor: 4}]
