# What differential privacy costs.
title: Differential privacy
question: >
  Every update hides single examples, with epsilon 8, 3 or 1 for the whole run. How much accuracy is lost with 10, 30 and
  100 trainers, and how many honest updates do the validators still accept? A single trainer with all examples shows what
  central differential privacy reaches.
seeds: 3
notes:
  - >
    The trainers share the data set, so with 100 trainers each has only 12 digits, but hundreds of MNIST. The noise hides each
    example from every reader of an update, so it does not shrink if there are more trainers.
  - Without a budget, trainers use the task's own settings. All runs have 30 rounds and delta 0.00001.
simulation:
  run: {preset: default, validators: 4, rounds: 30, encryption: false}
parts:
  - name: digits
    title: Softmax regression on 1,257 digits
    simulation: {run: {task: "digits:softmax"}}
    axes: &axes
      - {name: trainers, key: run.trainers, values: [1, 10, 30, 100]}
      - name: epsilon
        points:
          - {name: none}
          - {name: "8", simulation: {run: {dp_epsilon: 8}}}
          - {name: "3", simulation: {run: {dp_epsilon: 3}}}
          - {name: "1", simulation: {run: {dp_epsilon: 1}}}
    measures: &measures [final_accuracy, rejected_share]
    charts:
      - {kind: curves, title: Test accuracy by round, x: round, lines: epsilon, panels: trainers}
  - name: mnist
    title: Softmax regression on MNIST
    simulation: {run: {task: "mnist:softmax"}}
    axes: *axes
    measures: *measures
    charts:
      - {kind: curves, title: Test accuracy by round on MNIST, x: round, lines: epsilon, panels: trainers}
answer:
  - claim: With ten trainers, an epsilon of 8 costs at most 5 points on MNIST.
    part: mnist
    measure: final_accuracy
    of: {trainers: "10", epsilon: none}
    less: {trainers: "10", epsilon: "8"}
    at_most: 5
  - claim: An epsilon of 1 costs at most 10 points.
    part: mnist
    measure: final_accuracy
    of: {trainers: "10", epsilon: none}
    less: {trainers: "10", epsilon: "1"}
    at_most: 10
  - claim: It costs more than 10 points if thirty trainers share only 1,257 examples.
    part: digits
    measure: final_accuracy
    of: {trainers: "30", epsilon: none}
    less: {trainers: "30", epsilon: "1"}
    at_least: 10
