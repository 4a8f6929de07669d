# Attackers among parties whose data differ, with and without a validator that helps them.
title: Attacks when data differ
question: >
  Three of ten trainers attack. How close do the default rules stay to what the seven honest trainers reach alone? What changes
  if one of the four validators helps the attackers? And would a published aggregation rule do better?
seeds: 3
first_seed: 41  # the rules were tuned with lower ones
notes:
  - >
    "honest-alone" has the same rules, but the three attackers publish nothing and all validators are honest. The other seven
    trainers keep their shards.
  - >
    Attacks with a factor are run with two factors. The tables show the one that does more harm in the mean over the
    seeds. Other factors, and attacks that adapt to the rules, may do more harm; flobc search-attacks looks for them.
  - >
    The lying validator gives the attackers the best score and the honest trainers the worst, and never asks for the
    backstop. Skewed validators have three labels each.
  - >
    The published rules run without scores, trust or bounds, and with equal weights, as in their papers. They get the default's
    server momentum, and Krum is told the true share of attackers. The mean has weights by examples.
simulation:
  run: {task: "fashion-mnist:small", trainers: 10, validators: 4, rounds: 30, encryption: false}
  training: {batch_size: 100, learning_rate: 0.1}
parts:
  - name: attacks
    title: The default rules
    baseline: {attack: honest-alone}
    axes:
      - name: data
        points:
          - {name: own mix, simulation: &mix {data: {partition: "dirichlet:0.5"}}}
          - {name: two classes, simulation: {data: {partition: "label:2"}}}
      - name: validators
        points:
          - {name: honest}
          - {name: one lies, simulation: {attacks: &liar {validators: ["collusion@0.25"]}}}
          - {name: skewed and one lies, simulation: {attacks: *liar, data: {validator_partition: "label:3"}}}
      - name: attack
        points:
          - &alone {name: honest-alone, simulation: {attacks: {trainers: ["absent@0.3"], validators: []}}}
          - {name: sign_flip, worst_of: ["sign_flip:factor=1@0.3", "sign_flip:factor=3@0.3"]}
          - {name: label_flip, simulation: {attacks: {trainers: ["label_flip@0.3"]}}}
          - &ipm {name: ipm, worst_of: ["ipm:epsilon=0.5@0.3", "ipm:epsilon=2@0.3"]}
          - &alie {name: alie, worst_of: ["alie:z=1@0.3", "alie:z=1.5@0.3"]}
          - {name: min_max, simulation: {attacks: {trainers: ["min_max@0.3"]}}}
    measures: [settled_accuracy, accuracy_gain, attackers_weight]
    charts:
      - {kind: heat_map, title: Three attackers, measure: settled_accuracy, x: validators, y: attack, panels: data}
  - name: rules
    title: Published aggregation rules, if each trainer has its own mix of labels
    baseline: {rule: default}
    simulation: *mix
    axes:
      - {name: attack, points: [*alone, *ipm, *alie]}
      - name: rule
        points:
          - {name: default}
          - {name: mean, simulation: {run: {scoring: none, trust: none, norm_factor: 0%, weight_by: claims}}}
          - {name: median, simulation: {run: {scoring: none, trust: none, norm_factor: 0%, weight_by: equal, aggregator: median}}}
          - {name: multi_krum, simulation: {run: {scoring: none, trust: none, norm_factor: 0%, weight_by: equal, aggregator: multi_krum}}}
    measures: [settled_accuracy, accuracy_gain]
    charts:
      - {kind: heat_map, title: Rules, measure: settled_accuracy, x: rule, y: attack}
answer:
  - claim: With honest validators and many classes at each trainer, none of these attacks costs more than 3 points.
    part: attacks
    measure: accuracy_gain
    of: {data: own mix, validators: honest}
    over: attack
    at_least: -3
  - claim: If all parties have few classes and one validator lies, attackers who stay close to the honest updates (alie) cost more than 3 points.
    part: attacks
    measure: accuracy_gain
    of: {data: two classes, validators: skewed and one lies, attack: alie}
    at_most: -3
  - claim: Against ipm, the default rules are more than 3 points better than the median.
    part: rules
    measure: accuracy_gain
    of: {attack: ipm, rule: median}
    at_most: -3
