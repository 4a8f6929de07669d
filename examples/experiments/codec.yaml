# What fewer bits per coordinate cost.
title: Codecs
question: >
  Trainers send updates as float32, int16 or int8, with error feedback. How many bytes does a round take, and how much
  accuracy is lost?
seeds: 5
simulation:
  run: {preset: default, trainers: 6, validators: 4, rounds: 20}
  data: {partition: "dirichlet:0.5"}
parts:
  - name: codecs
    axes:
      - {name: codec, key: run.codec, values: [float32, int16, int8]}
      - name: task
        points:
          - {name: "digits, perceptron", simulation: {run: {task: "digits:mlp"}}}
          - {name: "digits, convolutions", simulation: {run: {task: digits}}}
          - {name: "MNIST, perceptron", simulation: {run: {task: "mnist:mlp"}}}
    measures: [final_accuracy, settled_accuracy, payload_bytes, log_bytes, rejected_share]
    charts:
      - {kind: curves, title: Test accuracy by round, x: round, lines: codec, panels: task}
      - {kind: points, title: Payload a round, measure: payload_bytes, x: codec, lines: task}
      - {kind: points, title: Accuracy, measure: settled_accuracy, x: codec, lines: task}
paper:
  - claim: With int8, accuracy is at most half a point lower than with float32.
    source: ours
    part: codecs
    measure: settled_accuracy
    of: {codec: float32}
    less: {codec: int8}
    over: task
    at_most: 0.5
  - claim: With int16, accuracy is at most a fifth of a point lower than with float32.
    source: ours
    part: codecs
    measure: settled_accuracy
    of: {codec: float32}
    less: {codec: int16}
    over: task
    at_most: 0.2
