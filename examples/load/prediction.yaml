# Three steps that calibrate a simulation (10:1, 10:4, 60:4), and three that test it, for a release such as:
#   helm install lab CHART -n flobc --set scaling=external,ratio=1:1,trainers.perPod=10,trainers.minIntervalMs=0 \
#     --set 'chain.task=synthetic:parameters=20000\,training_ms=500' --set 'chain.options={--max-regression,0%}'
name: Calibration and prediction
steps:
  - {trainers: 10, validators: 1}
  - {trainers: 30, validators: 1}
  - {trainers: 10, validators: 4}
  - {trainers: 60, validators: 4}
  - {trainers: 120, validators: 4}
  - {trainers: 40, validators: 7}
repeats: 2
warm_up: {rounds: 2}
measure: {rounds: 5}
ready_timeout_s: 600
