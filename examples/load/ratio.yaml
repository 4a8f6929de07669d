# Which role limits, and how many validators do six trainers need? Each step changes one role. Training and scoring
# sleep instead of computing, so that ten nodes on two cores behave like ten machines.
name: More trainers, then more validators
steps:
  - {trainers: 2, validators: 1}
  - {trainers: 4, validators: 1}
  - {trainers: 6, validators: 1}
  - {trainers: 6, validators: 4}
repeats: 4
warm_up: {rounds: 2}
measure: {seconds: 10}
system:
  task: synthetic:parameters=5000,training_ms=1000,scoring_ms=150
  sync: bsp
  round_timeout: 20s
