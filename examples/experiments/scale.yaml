# How many trainers and validators one chain can have, and what a round costs.
title: Scale
question: >
  A chain has 10 to 10,000 trainers and 4 to 100 validators. How much processor time, memory, log and payload does a round
  need? Which of these is the first to become too much?
seeds: 2
notes:
  - >
    Processor time is the time of one core for the work of all nodes together: training, scoring, signing, checking and
    aggregating. Each validator scores every update, so the number of votes is validators times trainers. In a real system,
    the validators' machines share this work.
  - The model is small on purpose (650 parameters), so that the protocol is measured and not the learning.
simulation:
  run: {task: "synthetic:examples=20000,features=64,classes=10", rounds: 2, sync: bsp, encryption: false}
  data: {partition: iid}
  speeds: {training: {lognormal: {median: 2s, sigma: 0.3}}}
quick:
  run: {rounds: 1}
parts:
  - name: trainers
    title: Trainers, with four validators
    simulation:
      run: {validators: 4}
    axes:
      - {name: trainers, key: run.trainers, values: [10, 30, 100, 300, 1000, 3000, 10000]}
    measures: &measures [seconds_per_round, seconds, memory_mib, virtual_s, accepted, payload_kb, log_kb]
    charts:
      - {kind: points, title: Processor time a round, measure: seconds_per_round, x: trainers, scale: log_log}
      - {kind: points, title: Log a round, measure: log_kb, x: trainers, scale: log_log}
      - {kind: points, title: Memory, measure: memory_mib, x: trainers, scale: log_log}
  - name: validators
    title: Validators, with 10, 100 and 1,000 trainers (up to 100,000 votes a round)
    axes:
      - {name: validators, key: run.validators, values: [4, 10, 31, 100]}
      - {name: trainers, key: run.trainers, values: [10, 100, 1000]}
    measures: *measures
    charts:
      - {kind: points, title: Processor time a round, measure: seconds_per_round, x: validators, lines: trainers, scale: log_log}
      - {kind: points, title: Log a round, measure: log_kb, x: validators, lines: trainers, scale: log_log}
      - {kind: points, title: Virtual time, measure: virtual_s, x: validators, lines: trainers, scale: log}
