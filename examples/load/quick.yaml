# Two mixes for a few seconds each. Run this before a long plan, to see that everything works.
name: A quick look
steps:
  - {trainers: 1, validators: 1}
  - {trainers: 2, validators: 1}
repeats: 1
warm_up: {rounds: 1}
measure: {rounds: 3}
drain: {quiet_s: 2}
system:
  task: synthetic:parameters=1000,training_ms=300,scoring_ms=50
  sync: bsp
  round_timeout: 10s
