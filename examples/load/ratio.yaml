# Which mix of trainers and validators saturates ten nodes? Training and scoring sleep instead of computing, so that
# ten nodes on two cores behave like ten machines.
name: Five ratios of ten nodes
nodes: 10
ratios: ["9:1", "8:2", "7:3", "6:4", "5:5"]
repeats: 3
warm_up: {rounds: 3}
measure: {seconds: 30}
drain: {quiet_s: 5}
system:
  task: synthetic:parameters=5000,training_ms=2000,scoring_ms=150
  sync: bsp
  round_timeout: 20s
