# Tests the advice of `flobc docs choose-values`. Copy a part to test your own choice.
title: Values for three situations
question: >
  For three situations, the ratio, the trust policy and the synchronisation were chosen by the page "Choose values" alone,
  before any of these runs. Does another ratio or synchronisation give a better model in the same time?
seeds: 5
first_seed: 201  # the page's studies have lower ones
notes:
  - The task and the times are those of the experiment sync. All training data is divided among the trainers of each ratio.
  - A choice counts as confirmed if no other row is more than 1 point better.
simulation:
  run: {task: "fashion-mnist:small", rounds: 1000, time_limit: 2min, round_timeout: 6s, encryption: false}
  training: {steps: 8, batch_size: 50, learning_rate: 0.1}
  speeds: {training: 2818ms, scoring: 143ms, evaluating: 0ms, aggregating: 0ms, per_update: 10.94ms, per_validator: 118.62ms}
parts:
  - name: hospitals
    title: Nine machines; each trainer has two classes, one is five times slower, and a validator goes down
    fixed_time: true
    baseline: &chosen {values: chosen}
    simulation:
      run: {trainers: 5, validators: 4, trust: penalty, sync: ssp, round_timeout: 30s, time_limit: 6min}
      data: {partition: "label:2"}
      speeds: {stragglers: [{trainers: [0], factor: 5}]}
      partitions: [{from: 2min, to: 6min, validators: [0]}]
    axes:
      - name: values
        points:
          - {name: chosen}
          - {name: "6:3", simulation: {run: {trainers: 6, validators: 3}}}
          - {name: bsp, simulation: {run: {sync: bsp}}}
          - &bap {name: bap, simulation: {run: {sync: bap}}}
    measures: &measures [settled_accuracy, accuracy_gain, height, trainings]
    charts:
      - {kind: curves, title: "Nine machines, with 5:4, penalty and ssp chosen", x: time, lines: values}
  - name: lab
    title: Five equal machines with the same kind of data, and no faults
    fixed_time: true
    baseline: *chosen
    simulation:
      run: {trainers: 4, validators: 1, trust: penalty, sync: bsp}
    axes:
      - name: values
        points:
          - {name: chosen}
          - {name: "1:4", simulation: {run: {trainers: 1, validators: 4}}}
          - &ssp {name: ssp, simulation: {run: {sync: ssp}}}
          - *bap
    measures: *measures
    charts:
      - {kind: curves, title: "Five machines, with 4:1, penalty and bsp chosen", x: time, lines: values}
  - name: open
    title: Sixteen equal machines; three trainers learn wrong labels, and a validator lies for them
    fixed_time: true
    baseline: *chosen
    simulation:
      run: {trainers: 12, validators: 4, trust: penalty, sync: bsp}
      data: {partition: "dirichlet:0.5"}
      attacks: {trainers: ["label_flip@[0,1,2]"], validators: ["collusion@[0]"]}
    axes:
      - name: values
        points:
          - {name: chosen}
          - {name: "15:1", simulation: {run: {trainers: 15, validators: 1}}}
          - {name: "9:7", simulation: {run: {trainers: 9, validators: 7}}}
          - *ssp
    measures: *measures
    charts:
      - {kind: curves, title: "Sixteen machines, with 12:4, penalty and bsp chosen", x: time, lines: values}
answer:
  - claim: For nine machines with a slow trainer and a failing validator, no tried value beats 5:4, penalty and ssp by a point.
    part: hospitals
    measure: settled_accuracy
    over: values
    less: *chosen
    at_most: 1
  - claim: For five equal machines without faults, none beats 4:1, penalty and bsp by a point.
    part: lab
    measure: settled_accuracy
    over: values
    less: *chosen
    at_most: 1
  - claim: For sixteen machines with attackers and a liar, none beats 12:4, penalty and bsp by a point.
    part: open
    measure: settled_accuracy
    over: values
    less: *chosen
    at_most: 1
