# The steps of ratio.yaml for a Helm release or a running system, which keeps its own task and rules.
name: Five ratios of ten nodes
nodes: 10
ratios: ["9:1", "8:2", "7:3", "6:4", "5:5"]
repeats: 3
warm_up: {rounds: 3}
measure: {seconds: 30}
drain: {quiet_s: 5}
