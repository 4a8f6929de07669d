# What fewer bits per coordinate cost.
title: Codecs
question: >
  Updates and steps travel as float32, or as signs or sparse with error feedback. How many bits does a parameter take, and how
  much accuracy is lost, if parties differ? Do the rules still protect minorities and resist attackers?
seeds: 3
notes:
  - >
    The task is that of the experiments heterogeneity and robustness. "fedavg" is plain federated averaging with float32. All
    other rows have the default rules, with joint scoring and Nesterov momentum. "sparse" sends 1 of 16 coordinates.
    Bits are counted in both directions together.
  - >
    "honest-alone" is dense federated averaging without the three attackers. The attacks are those of the experiment robustness.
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
  - name: attackers
    title: Three of ten trainers attack a sparse chain
    seeds: 1
    simulation: {run: {codec: sparse}}
    axes:
      - *data
      - &attacks
        name: attack
        points:
          - name: honest-alone
            simulation: {run: {preset: fedavg, codec: float32}, data: {validator_partition: iid}, attacks: {trainers: ["absent@0.3"]}}
          - {name: sign_flip, worst_of: ["sign_flip:factor=1@0.3", "sign_flip:factor=3@0.3"]}
          - {name: label_flip, simulation: {attacks: {trainers: ["label_flip@0.3"]}}}
          - {name: noise, worst_of: ["gaussian:std=0.01@0.3", "gaussian:std=0.05@0.3"]}
          - {name: ipm, worst_of: ["ipm:epsilon=0.5@0.3", "ipm:epsilon=2@0.3"]}
          - {name: alie, worst_of: ["alie:z=0.5@0.3", "alie:z=1.5@0.3"]}
          - {name: min_max, simulation: {attacks: {trainers: ["min_max@0.3"]}}}
    measures: [settled_accuracy, attackers_weight, rejected_share, stopped]
    charts:
      - {kind: heat_map, title: Accuracy under attack, measure: settled_accuracy, x: data, y: attack}
  - name: attackers-of-signs
    title: Three of ten trainers attack a chain of signs
    seeds: 1
    simulation: {run: {codec: sign}, data: {partition: "dirichlet:0.5"}}
    axes: [*attacks]
    measures: [settled_accuracy, attackers_weight, rejected_share, stopped]
    charts:
      - {kind: points, title: Accuracy under attack, measure: settled_accuracy, x: attack}
paper:
  - claim: With sparse updates and steps, accuracy is at most 1 point below dense FedAvg.
    source: ours
    part: codecs
    measure: settled_accuracy
    of: {codec: sparse}
    less: {codec: fedavg}
    over: data
    at_least: -1
  - claim: With signs, accuracy is at most 1 point below dense FedAvg.
    source: ours
    part: codecs
    measure: settled_accuracy
    of: {codec: sign}
    less: {codec: fedavg}
    over: data
    at_least: -1
  - claim: With signs and AdamW, accuracy is at most 1 point below dense FedAvg.
    source: ours
    part: adamw
    measure: settled_accuracy
    of: {codec: sign}
    less: {codec: fedavg}
    over: data
    at_least: -1
  - claim: With signs, the worst site is at most 3 points below dense FedAvg.
    source: ours
    part: minority
    measure: worst_site_accuracy
    of: {codec: sign}
    less: {codec: fedavg}
    over: data
    at_least: -3
  - claim: With sparse updates and steps, the worst site is at most 3 points below dense FedAvg.
    source: ours
    part: minority
    measure: worst_site_accuracy
    of: {codec: sparse}
    less: {codec: fedavg}
    over: data
    at_least: -3
  - claim: In the row iid, no attack on a sparse chain ends more than 2 points below the honest trainers alone.
    source: ours
    part: attackers
    measure: settled_accuracy
    of: {data: iid}
    less: {data: iid, attack: honest-alone}
    over: attack
    at_least: -2
  - claim: In the row dirichlet-0.5, no attack on a sparse chain ends more than 2 points below the honest trainers alone.
    source: ours
    part: attackers
    measure: settled_accuracy
    of: {data: dirichlet-0.5}
    less: {data: dirichlet-0.5, attack: honest-alone}
    over: attack
    at_least: -2
  - claim: In the row label-2, no attack on a sparse chain ends more than 2 points below the honest trainers alone.
    source: ours
    part: attackers
    measure: settled_accuracy
    of: {data: label-2}
    less: {data: label-2, attack: honest-alone}
    over: attack
    at_least: -2
  - claim: With dirichlet:0.5, no attack on a chain of signs ends more than 2 points below the honest trainers alone.
    source: ours
    part: attackers-of-signs
    measure: settled_accuracy
    less: {attack: honest-alone}
    over: attack
    at_least: -2
