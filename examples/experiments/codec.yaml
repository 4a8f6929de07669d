# What fewer bits per coordinate cost.
title: Codecs
question: >
  Updates and steps travel as float32, or as signs or sparse with error feedback. How many bits does a parameter take, and how
  much accuracy is lost, if parties differ? Do the rules still protect minorities?
seeds: 3
notes:
  - >
    The task is that of the experiment heterogeneity. "fedavg" is plain federated averaging with float32. All
    other rows have the default rules, with joint scoring and Nesterov momentum. "sparse" sends 1 of 16 coordinates in an
    update, and 1 of 8 in a step.
    Bits are counted in both directions together.
simulation:
  run: {task: "fashion-mnist:small", trainers: 10, validators: 4, rounds: 40, encryption: false}
parts:
  - name: codecs
    title: Accuracy against bytes
    baseline: {codec: fedavg}
    axes:
      - &data
        name: data
        points:
          - {name: iid, simulation: {data: {partition: "iid"}}}
          - {name: dirichlet-0.5, simulation: {data: {partition: "dirichlet:0.5"}}}
          - {name: label-2, simulation: {data: {partition: "label:2"}}}
      - name: codec
        points:
          - &fedavg {name: fedavg, simulation: {run: {preset: fedavg}, data: {validator_partition: iid}}}
          - &sign {name: sign, simulation: {run: {codec: sign}}}
          - &sparse {name: sparse, simulation: {run: {codec: sparse}}}
    measures: [settled_accuracy, final_accuracy, rounds_to_baseline, bits_per_parameter, rejected_share]
    charts:
      - {kind: curves, title: Test accuracy against bytes, x: bytes, lines: codec, panels: data, scale: log}
      - {kind: curves, title: Test accuracy by round, x: round, lines: codec, panels: data}
  - name: adamw
    title: If trainers use AdamW instead of SGD
    baseline: {codec: fedavg}
    simulation: {training: {optimizer: adamw, learning_rate: 0.001}}
    axes:
      - *data
      - {name: codec, points: [*fedavg, *sign, *sparse]}
    measures: [settled_accuracy, final_accuracy, rounds_to_baseline, bits_per_parameter, rejected_share]
    charts:
      - {kind: curves, title: Test accuracy by round with AdamW, x: round, lines: codec, panels: data}
  - name: minority
    title: Three of ten sites have other images, and only one validator has such images
    simulation: {data: {partition: groups, validator_partition: groups}}
    axes:
      - name: data
        points:
          - {name: rotated, simulation: {run: {task: "fashion-mnist:rotated"}}}
          - {name: low-contrast, simulation: {run: {task: "fashion-mnist:low-contrast"}}}
      - {name: codec, points: [*fedavg, *sign, *sparse]}
    measures: [worst_site_accuracy, final_accuracy, rejected_share]
    charts:
      - {kind: heat_map, title: Worst site, measure: worst_site_accuracy, x: codec, y: data}
answer:
  - claim: With SGD, sparse updates cost at most 1 point against dense FedAvg.
    part: codecs
    measure: settled_accuracy
    of: {codec: sparse}
    less: {codec: fedavg}
    over: data
    at_least: -1
  - claim: They need less than 1.5 bits for each parameter, instead of 64.
    part: codecs
    measure: bits_per_parameter
    of: {codec: sparse}
    over: data
    at_most: 1.5
  - claim: With AdamW and two classes at each trainer, signs are more accurate than sparse updates.
    part: adamw
    measure: settled_accuracy
    of: {data: label-2, codec: sign}
    less: {data: label-2, codec: sparse}
    at_least: 0
paper:
  - claim: With signs, accuracy is at most 1 point below dense FedAvg.
    part: codecs
    measure: settled_accuracy
    of: {codec: sign}
    less: {codec: fedavg}
    over: data
    at_least: -1
  - claim: With signs and AdamW, accuracy is at most 1 point below dense FedAvg.
    part: adamw
    measure: settled_accuracy
    of: {codec: sign}
    less: {codec: fedavg}
    over: data
    at_least: -1
  - claim: With signs, the worst site is at most 3 points below dense FedAvg.
    part: minority
    measure: worst_site_accuracy
    of: {codec: sign}
    less: {codec: fedavg}
    over: data
    at_least: -3
  - claim: With sparse updates and steps, the worst site is at most 3 points below dense FedAvg.
    part: minority
    measure: worst_site_accuracy
    of: {codec: sparse}
    less: {codec: fedavg}
    over: data
    at_least: -3
