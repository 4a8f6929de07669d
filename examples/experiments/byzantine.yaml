# Dishonest trainers: many attacks, on data that needs no download.
title: Dishonest trainers
question: >
  Three of ten trainers attack. The digits are divided unevenly (dirichlet:0.5). How accurate is the model under each attack?
  The experiment robustness also varies the data, the validators and the aggregation rule.
seeds: 5
notes:
  - >
    "default" means FLoBC's default rules: updates are judged together, and trust falls for harm. "plain" is the preset
    fedavg: every well-formed update is accepted and weighted by its examples.
  - >
    The attacks copycat, free_rider, alie, ipm and min_max know the honest updates from the same base. Their formulas and
    sources are in flobc/research/attacks/.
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
    part: default
    measure: settled_accuracy
    of: {rules: plain, attack: none}
    less: {rules: plain, attack: sign_flip}
    at_least: 10
