# Should a round wait for slow trainers?
title: Synchronisation schemes
question: >
  Two of ten trainers are four times slower than the others. Which scheme has the best model after the same time, and
  which after the same number of trainings? What changes if only the slow trainers have two of the ten classes?
seeds: 5
first_seed: 101  # the study was designed with lower ones
notes:
  - >
    The times are those of the experiment ratio, but trainings vary by up to a fifth. A training takes 2.8 s, and 11 s at the
    slow trainers. The round timeout is the default of one minute, except in the rows with "6 s".
  - By default, an update may be 4 blocks late. With "staleness 16", those of the slow trainers are not too late for bap.
  - With "own classes", each trainer has two classes, and shares them with one other trainer.
  - The number of trainings includes those whose update came too late, or was replaced by a newer one, but no training that the next block stopped.
  - >
    In the paper's parts, a bsp round always lasts its period of 40 s, as in the prototype. Trust is equal, every trainer draws
    from the whole training set, and the model is linear. The paper gives no speeds; here a training takes 10 to 50 s.
quick:
  run: {time_limit: 1min}
parts:
  - name: stragglers
    title: Two slow trainers, for five minutes
    fixed_time: true
    baseline: {scheme: bsp}
    simulation:
      run: {task: "fashion-mnist:small", trainers: 10, validators: 4, rounds: 1000, time_limit: 5min, encryption: false}
      training: {steps: 8, batch_size: 50, learning_rate: 0.1}
      speeds:
        {training: 2818ms, scoring: 143ms, evaluating: 0ms, aggregating: 0ms, per_update: 10.94ms, per_validator: 118.62ms,
         stragglers: [{trainers: [0, 5], factor: 4}]}
    axes:
      - name: slow trainers have
        points:
          - {name: the usual data}
          - {name: their own classes, simulation: {data: {partition: "label:2"}}}
      - name: scheme
        points:
          - {name: bsp}
          - {name: bsp 6 s, simulation: {run: {round_timeout: 6s}}}
          - {name: ssp, simulation: {run: {sync: ssp}}}
          - {name: ssp 6 s, simulation: {run: {sync: ssp, round_timeout: 6s}}}
          - {name: bap, simulation: {run: {sync: bap}}}
          - {name: bap staleness 16, simulation: {run: {sync: bap, max_staleness: 16}}}
    measures: [settled_accuracy, accuracy_gain, worst_site_accuracy, equal_work_accuracy, height, trainings]
    charts:
      - {kind: curves, title: Test accuracy by time, x: time, lines: scheme, panels: slow trainers have}
  - name: pause
    title: Equal trainers, and a pause as long as the training
    fixed_time: true
    baseline: {scheme: bsp}
    simulation:
      run: {task: "fashion-mnist:small", trainers: 8, validators: 4, rounds: 1000, time_limit: 2min, encryption: false}
      training: {steps: 20, batch_size: 50, learning_rate: 0.1}
      speeds: {training: 1s, variation: 5%, aggregating: 800ms}
    axes:
      - name: setting
        points:
          - {name: SGD IID}
          - {name: SGD Dirichlet 0.5, simulation: {data: {partition: "dirichlet:0.5"}}}
          - {name: SGD Dirichlet 0.1, simulation: {data: {partition: "dirichlet:0.1"}}}
          - name: Adam Dirichlet 0.1
            simulation: {data: {partition: "dirichlet:0.1"}, training: {optimizer: adam, learning_rate: 0.003}}
      - name: scheme
        points:
          - {name: bsp}
          - {name: ssp, simulation: {run: {sync: ssp}}}
    measures: [settled_accuracy, accuracy_gain, time_to_baseline, height, lowest_honest_trust]
    charts:
      - {kind: curves, title: Test accuracy by time, x: time, lines: scheme, panels: setting}
  - name: paper-rounds
    title: The paper's settings, for 30 rounds
    simulation:
      run: {task: "mnist:softmax", preset: prototype, trainers: 6, trust: none, round_timeout: 40s, rounds: 30}
      training: &training {steps: 10}
      data: &data {partition: shared}
      speeds: &speeds {training: {uniform: {from: 10s, to: 50s}}}
    axes: &schemes
      - name: scheme
        points:
          - {name: bsp, simulation: {run: {sync: bsp}}}
          - {name: ssp, simulation: {run: {sync: ssp}}}
          - {name: bap 1.0, simulation: {run: {sync: bap, majority_ratio: 100%}}}
          - {name: bap 0.6, simulation: {run: {sync: bap, majority_ratio: 60%}}}
    measures: [settled_accuracy, trainings, rounds_per_minute]
    charts:
      - {kind: curves, title: Test accuracy by round, x: round, lines: scheme}
  - name: paper-minutes
    title: The paper's settings, for ten minutes
    fixed_time: true
    simulation:
      run: {task: "mnist:softmax", preset: prototype, trainers: 6, trust: none, round_timeout: 40s, rounds: 1000, time_limit: 10min}
      training: *training
      data: *data
      speeds: *speeds
    axes: *schemes
    measures: [final_accuracy, height]
    charts:
      - {kind: curves, title: Test accuracy by time, x: time, lines: scheme}
answer:
  - claim: "If slow trainers have their own classes, rounds must wait for them: bap ends more than 8 points below bsp."
    part: stragglers
    measure: accuracy_gain
    of: {slow trainers have: their own classes, scheme: bap}
    at_most: -8
  - claim: If their data is like the others', ssp gains more than a point over bsp in the same time, because fast trainers continue while it waits.
    part: stragglers
    measure: accuracy_gain
    of: {slow trainers have: the usual data, scheme: ssp}
    at_least: 1
  - claim: For the same number of trainings, bsp is more accurate than ssp.
    part: stragglers
    measure: equal_work_accuracy
    of: {scheme: bsp}
    less: {scheme: ssp}
    over: slow trainers have
    at_least: 0
paper:
  - claim: Bulk synchronous rounds learn most per round.
    source: FLoBC, arXiv 2112.11873, as its definitions predict (numbers are not available)
    differs: Under the other schemes, fast trainers train up to three times in a round.
    part: paper-rounds
    measure: settled_accuracy
    over: scheme
    highest: bsp
  - claim: Barrierless rounds at 60 % are the shortest.
    source: FLoBC, arXiv 2112.11873, as its definitions predict
    part: paper-minutes
    measure: height
    over: scheme
    highest: bap 0.6
