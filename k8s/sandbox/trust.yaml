# Does a reward-penalty policy protect the model from noisy trainers?
#   make up ARGS="-f k8s/sandbox/trust.yaml"
#   helm upgrade flobc charts/flobc -n flobc --reuse-values --set chain.trust=flobc
# Look at the weights: all six are equal, until the paper's policy takes nearly all weight from the two noisy trainers.
ratio: "6:2"
chain:
  task: digits:mlp
  trust: none
  options:
    - --norm-factor=0%  # otherwise long updates are shortened, and little noise is left for a policy to act on
    - --steps=2  # little work in each round, so that learning takes minutes
    - --learning-rate=0.0004
trainers:
  minIntervalMs: 1000
  groups:
    - {name: noisy, replicas: 2, attack: "gaussian:std=0.04"}
