# How local training and the number of trainers change what leaks.
title: What local training gives away
question: >
  How many private images come back from encrypted updates and public models? How does this depend on the model, the
  batches, the steps and the number of trainers?
seeds: 3
simulation:
  run: {preset: default, trainers: 6, validators: 4, rounds: 1, encryption: true}
  training: {optimizer: sgd, learning_rate: 0.1}
quick:
  run: {rounds: 1}
parts:
  - name: training
    title: Model, batches and steps
    axes:
      - name: model
        points:
          - {name: softmax, leakage: linear_layer, simulation: {run: {task: "digits:softmax"}}}
          - {name: perceptron, leakage: linear_layer, simulation: {run: {task: "digits:mlp"}}}
          - {name: convolutions, leakage: gradient}
      - {name: batch, key: training.batch_size, values: [1, 8, 32]}
      - {name: steps, key: training.steps, values: [1, 16]}
      - name: position
        points:
          - {name: an outsider, position: outsider}
          - {name: one validator, position: validator}
    measures: [found, guessed]
    charts:
      - kind: heat_map
        title: By an outsider
        measure: found
        x: batch
        y: steps
        panels: model
        only: {position: an outsider}
      - kind: heat_map
        title: By a validator
        measure: found
        x: batch
        y: steps
        panels: model
        only: {position: one validator}
  - name: trainers
    title: What the public models give away, by the number of trainers
    simulation:
      run: {task: "digits:mlp"}
      training: {steps: 1}
    axes:
      - {name: trainers, key: run.trainers, values: [2, 5, 10, 30, 100]}
      - {name: batch, key: training.batch_size, values: [1, 8, 32]}
      - name: position
        points:
          - {name: an outsider, position: outsider, leakage: linear_layer}
    measures: [found, guessed]
    charts:
      - kind: points
        title: Images that an outsider recovers
        measure: found
        x: trainers
        lines: batch
        scale: log
        only: {position: an outsider}
notes:
  - >
    An image counts as recovered if what comes back is more similar to it than each of 270 other digits.
