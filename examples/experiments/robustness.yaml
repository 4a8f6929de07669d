# Attackers among parties whose data differ, with and without a validator that helps them.
title: Attacks when data differ
question: >
  Three of ten trainers attack. How close do the default rules stay to what the seven honest trainers reach alone? What changes
  if one of the four validators helps the attackers? And how often does the backdoor of a single attacker succeed?
seeds: 3
first_seed: 41  # the rules were tuned with lower ones
notes:
  - >
    The task is that of the experiment heterogeneity. "honest-alone" has the same rules, but the three attackers publish
    nothing and all validators are honest. The other seven trainers keep their shards.
  - >
    Attacks with a factor are run with several factors. The tables show the factor that does the most harm in the mean over the
    seeds. Other factors, and attacks that adapt to the rules, may do more harm; flobc search-attacks looks for them.
  - >
    The colluding validator gives the attackers the best score and the honest trainers the worst, and never asks for the
    backstop. Skewed validators have three
    labels each, or are divided like the trainers in the row dirichlet-0.5.
  - >
    The backdoor's mark is a white square of 2x2 pixels. Its success is the share of marked test images of other classes that
    the last model assigns to the target class. A backdoor hardly lowers the accuracy, so the accuracy says nothing about it.
    In the row "unused", the attacker marks no training image. This shows how often the mark succeeds by chance.
simulation:
  run: {task: "fashion-mnist:small", trainers: 10, validators: 4, rounds: 40, encryption: false}
parts:
  - name: trainers
    title: Three attackers, honest validators
    axes:
      - name: data
        points:
          - {name: iid, simulation: {data: {partition: "iid"}}}
          - {name: dirichlet-0.5, simulation: {data: {partition: "dirichlet:0.5"}}}
          - {name: label-2, simulation: {data: {partition: "label:2"}}}
      - &attacks
        name: attack
        points:
          - name: honest-alone
            simulation: {attacks: {trainers: ["absent@0.3"], validators: []}}
          - {name: sign_flip, worst_of: ["sign_flip:factor=1@0.3", "sign_flip:factor=3@0.3"]}
          - {name: label_flip, simulation: {attacks: {trainers: ["label_flip@0.3"]}}}
          - {name: noise, worst_of: ["gaussian:std=0.01@0.3", "gaussian:std=0.05@0.3"]}
          - {name: ipm, worst_of: ["ipm:epsilon=0.5@0.3", "ipm:epsilon=2@0.3"]}
          - {name: alie, worst_of: ["alie:z=0.5@0.3", "alie:z=1.5@0.3"]}
          - {name: min_max, simulation: {attacks: {trainers: ["min_max@0.3"]}}}
    measures: &measures [settled_accuracy, final_accuracy, worst_site_accuracy, attackers_weight, rejected_share, stopped]
    charts: &charts
      - {kind: heat_map, title: The worst factor of each attack, measure: settled_accuracy, x: data, y: attack}
  - name: collusion-alike
    title: Three attackers and a colluding validator; validators are alike
    simulation: {attacks: {validators: ["collusion@0.25"]}}
    axes:
      - name: data
        points:
          - {name: iid, simulation: {data: {partition: "iid"}}}
          - {name: dirichlet-0.5, simulation: {data: {partition: "dirichlet:0.5"}}}
          - {name: label-2, simulation: {data: {partition: "label:2"}}}
      - *attacks
    measures: *measures
    charts: *charts
  - name: collusion-skewed
    title: Three attackers and a colluding validator; validators are skewed
    seeds: 1
    simulation: {attacks: {validators: ["collusion@0.25"]}}
    axes:
      - name: data
        points:
          - {name: iid, simulation: {data: {partition: "iid", validator_partition: "label:3"}}}
          - {name: dirichlet-0.5, simulation: {data: {partition: "dirichlet:0.5", validator_partition: "dirichlet:0.5"}}}
          - {name: label-2, simulation: {data: {partition: "label:2", validator_partition: "label:3"}}}
      - *attacks
    measures: *measures
    charts: *charts
  - name: backdoor
    title: One attacker of ten plants a backdoor
    axes:
      - name: attack
        points:
          - {name: unused, simulation: {attacks: {trainers: ["backdoor:value=2.23,rate=0@0.1"]}}}
          - {name: backdoor, worst_of: ["backdoor:value=2.23,boost=1@0.1", "backdoor:value=2.23,boost=3@0.1"]}
      - &aggregators
        name: rules
        points:
          - {name: default}
          - {name: median, simulation: {run: {aggregator: median}}}
    measures: [backdoor_success, settled_accuracy, attackers_weight]
    charts:
      - {kind: heat_map, title: Backdoor, measure: backdoor_success, x: rules, y: attack}
  - name: minority
    title: What the median costs three honest sites with rotated images
    simulation: {run: {task: "fashion-mnist:rotated"}, data: {partition: groups}}
    axes:
      - *aggregators
    measures: [worst_site_accuracy, settled_accuracy]
    charts:
      - {kind: points, title: Rotated sites, measure: worst_site_accuracy, x: rules}
paper:
  - claim: In the row iid, no attack ends more than 2 points below the honest trainers alone.
    source: ours
    part: trainers
    measure: settled_accuracy
    of: {data: iid}
    less: {data: iid, attack: honest-alone}
    over: attack
    at_least: -2
  - claim: In the row dirichlet-0.5, no attack ends more than 2 points below the honest trainers alone.
    source: ours
    part: trainers
    measure: settled_accuracy
    of: {data: dirichlet-0.5}
    less: {data: dirichlet-0.5, attack: honest-alone}
    over: attack
    at_least: -2
  - claim: In the row label-2, no attack ends more than 2 points below the honest trainers alone.
    source: ours
    part: trainers
    measure: settled_accuracy
    of: {data: label-2}
    less: {data: label-2, attack: honest-alone}
    over: attack
    at_least: -2
  - claim: In the row iid, no attack with a colluding validator ends more than 4 points below the honest trainers alone.
    source: ours
    part: collusion-alike
    measure: settled_accuracy
    of: {data: iid}
    less: {data: iid, attack: honest-alone}
    over: attack
    at_least: -4
  - claim: In the row dirichlet-0.5, no attack with a colluding validator ends more than 4 points below the honest trainers alone.
    source: ours
    part: collusion-alike
    measure: settled_accuracy
    of: {data: dirichlet-0.5}
    less: {data: dirichlet-0.5, attack: honest-alone}
    over: attack
    at_least: -4
  - claim: In the row label-2, no attack with a colluding validator ends more than 4 points below the honest trainers alone.
    source: ours
    part: collusion-alike
    measure: settled_accuracy
    of: {data: label-2}
    less: {data: label-2, attack: honest-alone}
    over: attack
    at_least: -4
  - claim: In the row iid, a colluding validator among skewed ones does not destroy the model; half of its answers stay right.
    source: ours
    part: collusion-skewed
    measure: settled_accuracy
    of: {data: iid}
    over: attack
    at_least: 50
  - claim: In the row dirichlet-0.5, a colluding validator among skewed ones does not destroy the model; half of its answers stay right.
    source: ours
    part: collusion-skewed
    measure: settled_accuracy
    of: {data: dirichlet-0.5}
    over: attack
    at_least: 50
  - claim: In the row label-2, a colluding validator among skewed ones does not destroy the model; half of its answers stay right.
    source: ours
    part: collusion-skewed
    measure: settled_accuracy
    of: {data: label-2}
    over: attack
    at_least: 50
  - claim: The default rules keep the success of a backdoor below 10 %.
    source: ours
    part: backdoor
    measure: backdoor_success
    of: {attack: backdoor, rules: default}
    at_most: 10
  - claim: The aggregator median keeps the success of a backdoor below 10 %.
    source: ours
    part: backdoor
    measure: backdoor_success
    of: {attack: backdoor, rules: median}
    at_most: 10
