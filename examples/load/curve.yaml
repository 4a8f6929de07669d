# Throughput over the ratio of trainers to validators, up to a hundred trainers, for a release such as:
#   helm install lab CHART -n flobc --set scaling=external,ratio=1:4,trainers.perPod=25,trainers.minIntervalMs=0 \
#     --set 'chain.task=synthetic:parameters=20000\,training_ms=300' --set 'chain.options={--max-regression,0%}'
# Trainers wait instead of computing. Otherwise one pod would fill a small machine, and more pods would add nothing.
name: From 25 to 100 trainers
steps:
  - {trainers: 25, validators: 4}
  - {trainers: 50, validators: 4}
  - {trainers: 75, validators: 4}
  - {trainers: 100, validators: 4}
  - {trainers: 100, validators: 1}
repeats: 2
warm_up: {rounds: 3}
measure: {seconds: 30}
ready_timeout_s: 600
