# How many of eight machines should train, and how many validate?
#   make up ARGS="-f k8s/sandbox/ratio.yaml"
#   make scale TRAINERS=6 VALIDATORS=2
# Look at the accuracy: it is stuck while two trainers know only some digits, and rises when four more bring the others.
ratio: "2:6"
data:
  shards: 6  # each new trainer brings more data
  partition: "label:3"
chain:
  task: digits:mlp
  options:
    - --optimizer=sgd  # Adam's updates do not add up if each trainer has other digits
    - --steps=2  # little work in each round, so that learning takes minutes
    - --learning-rate=0.03
trainers:
  minIntervalMs: 1000
