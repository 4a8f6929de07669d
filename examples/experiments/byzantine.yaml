# Dishonest trainers: every attack, then every aggregation rule, then more attackers.
title: Dishonest trainers
question: >
  Three of ten trainers attack. The digits are divided unevenly (dirichlet:0.5). How accurate is the model under each attack
  and aggregation rule? How many attackers can the rules tolerate? The experiment robustness varies the data instead.
seeds: 2
notes:
  - >
    "default" means FLoBC's default rules: updates are judged together, and trust falls for harm. "plain" is the preset
    fedavg: every well-formed update is accepted and weighted by its examples.
  - >
    The attacks copycat, free_rider, alie, ipm and min_max know the honest updates from the same base. Their formulas and
    sources are in flobc/research/attacks/.
  - >
    The success of a backdoor is measured on test digits of all classes but the target class, after the mark was added. It is
    the share of them that the last model assigns to the target class. A backdoor hardly lowers the accuracy, so a high
    accuracy does not show that it failed.
  - >
    In the part "grid", only the aggregation rule differs from the default rules.
  - Accuracies are means of the last five rounds. The test set has 270 digits, so one digit is 0.37 points.
simulation:
  run: {task: "digits:mlp", trainers: 10, validators: 4, rounds: 20, sync: bsp, encryption: false}
  data: {partition: "dirichlet:0.5"}
parts:
  - name: default
    title: Each attack against the default rules, and against plain federated averaging
    axes:
      - name: attack
        points:
          - {name: none}
          - {name: noise_ramp, simulation: {attacks: {trainers: ["noise_ramp@0.3"]}}}
          - {name: noise_step, simulation: {attacks: {trainers: ["noise_step@0.3"]}}}
          - {name: gaussian, worst_of: ["gaussian:std=0.01@0.3", "gaussian:std=0.05@0.3"]}
          - {name: sign_flip, worst_of: ["sign_flip:factor=1@0.3", "sign_flip:factor=3@0.3"]}
          - {name: scaling, worst_of: ["scaling:factor=3@0.3", "scaling:factor=10@0.3"]}
          - {name: label_flip, simulation: {attacks: {trainers: ["label_flip@0.3"]}}}
          - {name: copycat, simulation: {attacks: {trainers: ["copycat@0.3"]}}}
          - {name: free_rider, simulation: {attacks: {trainers: ["free_rider@0.3"]}}}
          - {name: zero, simulation: {attacks: {trainers: ["zero@0.3"]}}}
          - {name: alie, worst_of: ["alie:z=0.5@0.3", "alie:z=1.5@0.3"]}
          - {name: ipm, worst_of: ["ipm:epsilon=0.5@0.3", "ipm:epsilon=1.5@0.3"]}
          - {name: min_max, simulation: {attacks: {trainers: ["min_max@0.3"]}}}
          - {name: nan, simulation: {attacks: {trainers: ["nan@0.3"]}}}
          - {name: stale_pumping, simulation: {attacks: {trainers: ["stale_pumping@0.3"]}}}
      - name: rules
        points:
          - {name: default}
          - {name: plain, simulation: {run: {preset: fedavg}}}
    measures: [settled_accuracy, final_accuracy, attackers_trust, attackers_weight, rejected_share, lowest_honest_trust]
    charts:
      - {kind: heat_map, title: 30 % attackers, measure: settled_accuracy, x: rules, y: attack}
      - {kind: heat_map, title: 30 % attackers, measure: attackers_weight, x: rules, y: attack}
  - name: backdoor
    title: Backdoors, by their success rate
    axes:
      - name: attackers
        points:
          - {name: none, simulation: {attacks: {trainers: ["backdoor:rate=0@0.1"]}}}
          - {name: one, worst_of: ["backdoor@0.1", "backdoor:boost=3@0.1"]}
          - {name: three, worst_of: ["backdoor@0.3", "backdoor:boost=3@0.3"]}
      - name: rules
        points:
          - {name: default}
          - {name: median, simulation: {run: {aggregator: median}}}
    measures: [backdoor_success, settled_accuracy, attackers_weight]
    charts:
      - {kind: heat_map, title: Backdoors, measure: backdoor_success, x: rules, y: attackers}
  - name: grid
    title: Each aggregation rule after joint scoring
    seeds: 1
    axes:
      - name: attack
        points:
          - {name: none}
          - {name: sign_flip x3, simulation: {attacks: {trainers: ["sign_flip:factor=3@0.3"]}}}
          - {name: label_flip, simulation: {attacks: {trainers: ["label_flip@0.3"]}}}
          - {name: backdoor x3, simulation: {attacks: {trainers: ["backdoor:boost=3@0.3"]}}}
          - {name: alie, simulation: {attacks: {trainers: ["alie@0.3"]}}}
          - {name: min_max, simulation: {attacks: {trainers: ["min_max@0.3"]}}}
      - name: rule
        points:
          - {name: weighted_mean, simulation: {run: {aggregator: weighted_mean}}}
          - {name: median, simulation: {run: {aggregator: median}}}
          - {name: trimmed_mean, simulation: {run: {aggregator: "trimmed_mean:share=30%"}}}
          - {name: krum, simulation: {run: {aggregator: "krum:byzantine=30%"}}}
          - {name: multi_krum, simulation: {run: {aggregator: "multi_krum:byzantine=30%"}}}
          - {name: geometric_median, simulation: {run: {aggregator: geometric_median}}}
          - {name: centered_clipping, simulation: {run: {aggregator: centered_clipping}}}
          - {name: norm_clip, simulation: {run: {aggregator: norm_clip}}}
    measures: [settled_accuracy, final_accuracy, backdoor_success, attackers_trust, attackers_weight]
    charts:
      - {kind: heat_map, title: Accuracy by attack and rule, measure: settled_accuracy, x: rule, y: attack}
  - name: share-sign_flip
    title: From none to 45 % of twenty trainers, sign_flip:factor=3
    simulation:
      run: {trainers: 20}
    axes:
      - name: attackers (%)
        points:
          - {name: "0", at: 0}
          - {name: "30", at: 30, simulation: {attacks: {trainers: ["sign_flip:factor=3@0.3"]}}}
          - {name: "40", at: 40, simulation: {attacks: {trainers: ["sign_flip:factor=3@0.4"]}}}
          - {name: "45", at: 45, simulation: {attacks: {trainers: ["sign_flip:factor=3@0.45"]}}}
      - name: rules
        points:
          - {name: default}
          - {name: plain, simulation: {run: {preset: fedavg}}}
    measures: [settled_accuracy, final_accuracy, attackers_trust, attackers_weight]
    charts:
      - {kind: points, title: "sign_flip:factor=3", measure: settled_accuracy, x: attackers (%), lines: rules}
  - name: share-label_flip
    title: From none to 45 % of twenty trainers, label_flip
    simulation:
      run: {trainers: 20}
    axes:
      - name: attackers (%)
        points:
          - {name: "0", at: 0}
          - {name: "30", at: 30, simulation: {attacks: {trainers: ["label_flip@0.3"]}}}
          - {name: "40", at: 40, simulation: {attacks: {trainers: ["label_flip@0.4"]}}}
          - {name: "45", at: 45, simulation: {attacks: {trainers: ["label_flip@0.45"]}}}
      - name: rules
        points:
          - {name: default}
          - {name: plain, simulation: {run: {preset: fedavg}}}
    measures: [settled_accuracy, final_accuracy, attackers_trust, attackers_weight]
    charts:
      - {kind: points, title: "label_flip", measure: settled_accuracy, x: attackers (%), lines: rules}
  - name: share-min_max
    title: From none to 45 % of twenty trainers, min_max
    simulation:
      run: {trainers: 20}
    axes:
      - name: attackers (%)
        points:
          - {name: "0", at: 0}
          - {name: "30", at: 30, simulation: {attacks: {trainers: ["min_max@0.3"]}}}
          - {name: "40", at: 40, simulation: {attacks: {trainers: ["min_max@0.4"]}}}
          - {name: "45", at: 45, simulation: {attacks: {trainers: ["min_max@0.45"]}}}
      - name: rules
        points:
          - {name: default}
          - {name: plain, simulation: {run: {preset: fedavg}}}
    measures: [settled_accuracy, final_accuracy, attackers_trust, attackers_weight]
    charts:
      - {kind: points, title: "min_max", measure: settled_accuracy, x: attackers (%), lines: rules}
paper:
  - claim: With the default rules, no attack on the accuracy by 30 % of the trainers costs more than two points.
    source: ours (the only attack in the paper is noise)
    part: default
    measure: settled_accuracy
    of: {rules: default}
    less: {rules: default, attack: none}
    over: attack
    at_least: -2
  - claim: Plain federated averaging fails. The attack sign_flip costs it at least ten points of accuracy.
    source: ours
    part: default
    measure: settled_accuracy
    of: {rules: plain, attack: none}
    less: {rules: plain, attack: sign_flip}
    at_least: 10
  - claim: With the default rules, no backdoor succeeds on more than 10 % of the marked digits.
    source: ours
    part: backdoor
    measure: backdoor_success
    of: {rules: default}
    over: attackers
    at_most: 10
