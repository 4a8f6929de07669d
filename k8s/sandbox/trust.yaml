# Does a reward-penalty policy protect the model from harmful trainers?
#   make up ARGS="-f k8s/sandbox/trust.yaml"
#   helm upgrade flobc charts/flobc -n flobc --reuse-values --set chain.trust=penalty
# Look at the accuracy: it is stuck while two trainers reverse their updates, and rises when the policy takes their weight.
ratio: "6:2"
chain:
  task: digits:mlp
  trust: none
  options:
    - --steps=2  # little work in each round, so that learning takes minutes
    - --learning-rate=0.0004
trainers:
  minIntervalMs: 1000
  groups:
    - {name: hostile, replicas: 2, attack: "sign_flip:factor=3"}
