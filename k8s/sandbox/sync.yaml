# Should a round wait for slow trainers?
#   make up ARGS="-f k8s/sandbox/sync.yaml"
#   helm upgrade flobc charts/flobc -n flobc --reuse-values --set chain.sync=bap
# Look at who waits: five trainers idle until the slow one delivers. Under bap, rounds are shorter, and its updates late.
ratio: "6:2"
chain:
  task: digits:mlp
  sync: bsp
  roundTimeout: 20s
  options: [--learning-rate=0.00003]  # so that learning takes minutes
trainers:
  minIntervalMs: 1000
  groups:
    - {name: slow, replicas: 1, slowdown: 40}
