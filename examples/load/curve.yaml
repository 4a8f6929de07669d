# Throughput over the number of trainers, up to 300, for a release such as:
#   helm install lab CHART -n flobc --set scaling=external,ratio=1:4,trainers.perPod=50,trainers.minIntervalMs=0 \
#     --set 'chain.task=synthetic:parameters=20000\,training_ms=300' --set 'chain.options={--max-regression,0%}'
# Trainers wait instead of computing. Otherwise one pod would fill a small machine, and more pods would add nothing.
name: From 50 to 300 trainers
steps:
  - {trainers: 50, validators: 4}
  - {trainers: 100, validators: 4}
  - {trainers: 200, validators: 4}
  - {trainers: 300, validators: 4}
repeats: 2
warm_up: {rounds: 1}
measure: {rounds: 3}
ready_timeout_s: 600
