# Fewer trainers, then fewer validators, for a Helm release of 4:4 or a running system, which keeps its own task.
# No step has more nodes than that, because they fill a laptop already, and a start takes longer than a measurement. Only one
# step has fewer than four validators, because a validator that returns must first read all blocks that it has missed.
name: Fewer trainers, then fewer validators
steps:
  - {trainers: 2, validators: 4}
  - {trainers: 4, validators: 4}
  - {trainers: 4, validators: 1}
repeats: 3
warm_up: {seconds: 2}
measure: {seconds: 12}
