# Honest parties whose data differ: the default rules beside plain federated averaging.
title: Parties whose data differ
question: >
  All ten trainers are honest, but they differ in their labels, in how many examples they have, or in how their images look.
  Do the default rules learn as well as federated averaging (FedAvg), overall and at the worst site? Does that also hold if
  the four validators differ?
seeds: 3
first_seed: 41  # the rules were tuned with lower ones
notes:
  - >
    The data is Fashion-MNIST at 14x14 pixels: 20,000 images for trainers, 2,000 for validators and 10,000 for the test. The
    model is a perceptron 196-64-10. In the rows rotated and low-contrast, three of the ten sites have such images.
  - >
    Validators that are alike each hold a random quarter of the validation data. Skewed validators are divided like the
    trainers, but have three labels each in the rows iid, label-2 and label-1. In the rows rotated and low-contrast, one
    validator has all changed images and no others.
  - >
    The accuracy at a site is that of the last model on test data that is distributed like the site's own: the site's test
    images, or all test images weighted by the site's class frequencies.
  - FedAvg does not use the validators' scores, so both parts share its trials.
simulation:
  run: {task: "fashion-mnist:small", trainers: 10, validators: 4, rounds: 40, encryption: false}
parts:
  - name: alike
    title: Validators are alike
    baseline: {rules: fedavg}
    axes:
      - name: data
        points:
          - {name: iid, simulation: {data: {partition: "iid"}}}
          - {name: dirichlet-0.5, simulation: {data: {partition: "dirichlet:0.5"}}}
          - {name: dirichlet-0.1, simulation: {data: {partition: "dirichlet:0.1"}}}
          - {name: label-2, simulation: {data: {partition: "label:2"}}}
          - {name: label-1, simulation: {data: {partition: "label:1"}}}
          - {name: quantity-0.3, simulation: {data: {partition: "quantity:0.3"}}}
          - {name: rotated, simulation: {run: {task: "fashion-mnist:rotated"}, data: {partition: "groups"}}}
          - {name: low-contrast, simulation: {run: {task: "fashion-mnist:low-contrast"}, data: {partition: "groups"}}}
      - &rules
        name: rules
        points:
          - {name: fedavg, simulation: {run: {preset: fedavg}, data: {validator_partition: iid}}}
          - {name: default}
          - {name: no-optimizer, simulation: {run: {server_optimizer: none}}}
    measures: &measures [final_accuracy, settled_accuracy, worst_site_accuracy, rounds_to_baseline, rejected_share]
    charts: &charts
      - {kind: heat_map, title: Overall, measure: final_accuracy, x: rules, y: data}
      - {kind: heat_map, title: Worst site, measure: worst_site_accuracy, x: rules, y: data}
      - {kind: curves, title: Test accuracy, x: round, lines: rules, panels: data}
  - name: skewed
    title: Validators are skewed
    baseline: {rules: fedavg}
    axes:
      - name: data
        points:
          - {name: iid, simulation: {data: {partition: "iid", validator_partition: "label:3"}}}
          - {name: dirichlet-0.5, simulation: {data: {partition: "dirichlet:0.5", validator_partition: "dirichlet:0.5"}}}
          - {name: dirichlet-0.1, simulation: {data: {partition: "dirichlet:0.1", validator_partition: "dirichlet:0.1"}}}
          - {name: label-2, simulation: {data: {partition: "label:2", validator_partition: "label:3"}}}
          - {name: label-1, simulation: {data: {partition: "label:1", validator_partition: "label:3"}}}
          - {name: quantity-0.3, simulation: {data: {partition: "quantity:0.3", validator_partition: "quantity:0.3"}}}
          - {name: rotated, simulation: {run: {task: "fashion-mnist:rotated"}, data: {partition: "groups", validator_partition: "groups"}}}
          - {name: low-contrast, simulation: {run: {task: "fashion-mnist:low-contrast"}, data: {partition: "groups", validator_partition: "groups"}}}
      - *rules
    measures: *measures
    charts: *charts
answer:
  - claim: In eight ways to divide the data, the default rules are never more than 3 points below FedAvg.
    part: alike
    measure: final_accuracy
    of: {rules: default}
    less: {rules: fedavg}
    over: data
    at_least: -3
  - claim: With the same kind of data everywhere, they gain accuracy from their server optimiser, which FedAvg lacks.
    part: alike
    measure: final_accuracy
    of: {data: iid, rules: default}
    less: {data: iid, rules: no-optimizer}
    at_least: 0
  - claim: Without it, a minority whose kind of images only one validator has loses more than 10 points.
    part: skewed
    measure: worst_site_accuracy
    of: {data: rotated, rules: no-optimizer}
    less: {data: rotated, rules: fedavg}
    at_most: -10
paper:
  - claim: With validators that are alike, the default rules are at most 1 point below FedAvg.
    part: alike
    measure: final_accuracy
    of: {rules: default}
    less: {rules: fedavg}
    over: data
    at_least: -1
  - claim: With validators that are alike, the default rules are at most 3 points below FedAvg at the worst site.
    part: alike
    measure: worst_site_accuracy
    of: {rules: default}
    less: {rules: fedavg}
    over: data
    at_least: -3
  - claim: With validators that are alike, the rules without a server optimiser are at most 1 point below FedAvg.
    part: alike
    measure: final_accuracy
    of: {rules: no-optimizer}
    less: {rules: fedavg}
    over: data
    at_least: -1
  - claim: With validators that are alike, the rules without a server optimiser are at most 3 points below FedAvg at the worst site.
    part: alike
    measure: worst_site_accuracy
    of: {rules: no-optimizer}
    less: {rules: fedavg}
    over: data
    at_least: -3
  - claim: With skewed validators, the default rules are at most 1 point below FedAvg.
    part: skewed
    measure: final_accuracy
    of: {rules: default}
    less: {rules: fedavg}
    over: data
    at_least: -1
  - claim: With skewed validators, the default rules are at most 3 points below FedAvg at the worst site.
    part: skewed
    measure: worst_site_accuracy
    of: {rules: default}
    less: {rules: fedavg}
    over: data
    at_least: -3
  - claim: With skewed validators, the rules without a server optimiser are at most 1 point below FedAvg.
    part: skewed
    measure: final_accuracy
    of: {rules: no-optimizer}
    less: {rules: fedavg}
    over: data
    at_least: -1
  - claim: With skewed validators, the rules without a server optimiser are at most 3 points below FedAvg at the worst site.
    part: skewed
    measure: worst_site_accuracy
    of: {rules: no-optimizer}
    less: {rules: fedavg}
    over: data
    at_least: -3
  - claim: In the row dirichlet-0.1, the default rules are at least 2 points above FedAvg.
    part: alike
    measure: final_accuracy
    of: {data: dirichlet-0.1, rules: default}
    less: {data: dirichlet-0.1, rules: fedavg}
    at_least: 2
  - claim: In the row dirichlet-0.1, the default rules reach FedAvg's final accuracy within 24 of its 40 rounds.
    part: alike
    measure: rounds_to_baseline
    of: {data: dirichlet-0.1, rules: default}
    at_most: 24
  - claim: In the row label-2, the default rules are at least 2 points above FedAvg.
    part: alike
    measure: final_accuracy
    of: {data: label-2, rules: default}
    less: {data: label-2, rules: fedavg}
    at_least: 2
  - claim: In the row label-2, the default rules reach FedAvg's final accuracy within 24 of its 40 rounds.
    part: alike
    measure: rounds_to_baseline
    of: {data: label-2, rules: default}
    at_most: 24
