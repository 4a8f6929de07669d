# More trainers, then fewer validators, for a Helm release or a running system, which keeps its own task.
# The warm-ups and measurements take 5 minutes. Only one step has fewer than four validators, because a validator that
# returns must first read all blocks that it has missed.
name: More trainers, then fewer validators
steps:
  - {trainers: 2, validators: 4}
  - {trainers: 4, validators: 4}
  - {trainers: 6, validators: 4}
  - {trainers: 6, validators: 1}
repeats: 3
warm_up: {seconds: 5}
measure: {seconds: 20}
