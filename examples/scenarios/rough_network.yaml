# Home connections lose, duplicate and reorder messages. For a while, some nodes cannot reach the servers.
run:
  encryption: false
  task: digits:mlp
  trainers: 12
  validators: 7
  rounds: 15
  sync: bap
  majority_ratio: 60%
  round_timeout: 15s
network:
  trainers:
    latency: {lognormal: {median: 60ms, sigma: 0.8}}
    jitter: 30%
    up: {uniform: {from: 200kB/s, to: 5MB/s}}
    down: {uniform: {from: 2MB/s, to: 50MB/s}}
  validators: {latency: 5ms, up: 100MB/s, down: 100MB/s}
  loss: 2%
  retry: 500ms
  duplication: 5%
  reordering: 10%
  held_back: 1s
partitions:
  - {from: 5s, to: 12s, trainers: 30%, validators: [0]}
clocks:
  drift: 1%
  offset: 2s
