# Should a round wait for slow trainers?
#   make up ARGS="-f k8s/sandbox/sync.yaml"
#   helm upgrade flobc charts/flobc -n flobc --reuse-values --set chain.sync=ssp
# Look at the updates decided: five trainers wait for the slow one. Under ssp, each of them trains three times meanwhile.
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
