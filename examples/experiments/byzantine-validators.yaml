# Fewer than a third of the validators may lie or fail. What happens if there are more?
title: Dishonest validators
question: >
  Five of seven validators must agree on a block, so two may be faulty. Here, up to four of them are silent or lie. How
  many does it take to stop the chain? How accurate is the model then? Are two blocks ever certified at one height?
seeds: 3
notes:
  - >
    "Chains that did not reach the last round" is the share of seeds. A chain with three silent validators must stop,
    because five can no longer agree. A chain whose validators only lie about scores continues, because their seals are
    honest. But its model is less accurate.
  - One of the six trainers attacks, so that the votes matter. It sends the opposite of its update, three times as large.
  - Time is virtual. A chain counts as stopped if it has not made its ten blocks after ten minutes.
simulation:
  run: {task: "digits:mlp", trainers: 6, validators: 7, rounds: 10, round_timeout: 10s, time_limit: 10min, encryption: false}
  data: {partition: "dirichlet:0.5"}
  attacks: {trainers: ["sign_flip:factor=3@0.17"]}
parts:
  - name: silent
    title: Validators that publish nothing
    axes:
      - name: dishonest validators of 7
        points:
          - {name: "0", at: 0}
          - {name: "1", at: 1, simulation: {attacks: {validators: ["silent@0.1429"]}}}
          - {name: "2", at: 2, simulation: {attacks: {validators: ["silent@0.2857"]}}}
          - {name: "3", at: 3, simulation: {attacks: {validators: ["silent@0.4286"]}}}
          - {name: "4", at: 4, simulation: {attacks: {validators: ["silent@0.5714"]}}}
    measures: [stopped, height, final_accuracy, forks, evidence, rejected_share]
    charts:
      - {kind: points, title: Accuracy of the last block, measure: final_accuracy, x: dishonest validators of 7}
      - {kind: points, title: Chains that stopped, measure: stopped, x: dishonest validators of 7}
  - name: random
    title: Validators that vote at random
    axes:
      - name: dishonest validators of 7
        points:
          - {name: "0", at: 0}
          - {name: "1", at: 1, simulation: {attacks: {validators: ["random@0.1429"]}}}
          - {name: "2", at: 2, simulation: {attacks: {validators: ["random@0.2857"]}}}
          - {name: "3", at: 3, simulation: {attacks: {validators: ["random@0.4286"]}}}
          - {name: "4", at: 4, simulation: {attacks: {validators: ["random@0.5714"]}}}
    measures: [stopped, height, final_accuracy, forks, evidence, rejected_share]
    charts:
      - {kind: points, title: Accuracy of the last block, measure: final_accuracy, x: dishonest validators of 7}
      - {kind: points, title: Chains that stopped, measure: stopped, x: dishonest validators of 7}
  - name: deflation
    title: Validators that give honest trainers low scores
    axes:
      - name: dishonest validators of 7
        points:
          - {name: "0", at: 0}
          - {name: "1", at: 1, simulation: {attacks: {validators: ["deflation@0.1429"]}}}
          - {name: "2", at: 2, simulation: {attacks: {validators: ["deflation@0.2857"]}}}
          - {name: "3", at: 3, simulation: {attacks: {validators: ["deflation@0.4286"]}}}
          - {name: "4", at: 4, simulation: {attacks: {validators: ["deflation@0.5714"]}}}
    measures: [stopped, height, final_accuracy, forks, evidence, rejected_share]
    charts:
      - {kind: points, title: Accuracy of the last block, measure: final_accuracy, x: dishonest validators of 7}
      - {kind: points, title: Chains that stopped, measure: stopped, x: dishonest validators of 7}
  - name: equivocating
    title: Validators that sign two seals
    axes:
      - name: dishonest validators of 7
        points:
          - {name: "0", at: 0}
          - {name: "1", at: 1, simulation: {attacks: {validators: ["equivocating@0.1429"]}}}
          - {name: "2", at: 2, simulation: {attacks: {validators: ["equivocating@0.2857"]}}}
          - {name: "3", at: 3, simulation: {attacks: {validators: ["equivocating@0.4286"]}}}
          - {name: "4", at: 4, simulation: {attacks: {validators: ["equivocating@0.5714"]}}}
    measures: [stopped, height, final_accuracy, forks, evidence, rejected_share]
    charts:
      - {kind: points, title: Accuracy of the last block, measure: final_accuracy, x: dishonest validators of 7}
      - {kind: points, title: Chains that stopped, measure: stopped, x: dishonest validators of 7}
  - name: lazy_copy
    title: Validators that copy the votes of others
    axes:
      - name: dishonest validators of 7
        points:
          - {name: "0", at: 0}
          - {name: "1", at: 1, simulation: {attacks: {validators: ["lazy_copy@0.1429"]}}}
          - {name: "2", at: 2, simulation: {attacks: {validators: ["lazy_copy@0.2857"]}}}
          - {name: "3", at: 3, simulation: {attacks: {validators: ["lazy_copy@0.4286"]}}}
          - {name: "4", at: 4, simulation: {attacks: {validators: ["lazy_copy@0.5714"]}}}
    measures: [stopped, height, final_accuracy, forks, evidence, rejected_share]
    charts:
      - {kind: points, title: Accuracy of the last block, measure: final_accuracy, x: dishonest validators of 7}
      - {kind: points, title: Chains that stopped, measure: stopped, x: dishonest validators of 7}
paper:
  - claim: No height ever has two certified blocks, however many validators are silent.
    source: ours (CHAIN-5)
    part: silent
    measure: forks
    over: dishonest validators of 7
    at_most: 0
  - claim: No height ever has two certified blocks, however many validators vote at random.
    source: ours (CHAIN-5)
    part: random
    measure: forks
    over: dishonest validators of 7
    at_most: 0
  - claim: No height ever has two certified blocks, however many validators give low scores.
    source: ours (CHAIN-5)
    part: deflation
    measure: forks
    over: dishonest validators of 7
    at_most: 0
  - claim: No height ever has two certified blocks, however many validators sign two seals.
    source: ours (CHAIN-5)
    part: equivocating
    measure: forks
    over: dishonest validators of 7
    at_most: 0
  - claim: No height ever has two certified blocks, however many validators copy votes.
    source: ours (CHAIN-5)
    part: lazy_copy
    measure: forks
    over: dishonest validators of 7
    at_most: 0
  - claim: Two silent validators of seven do not stop the chain.
    source: ours (CHAIN-5)
    part: silent
    measure: stopped
    of: {dishonest validators of 7: "2"}
    at_most: 0
  - claim: Three silent validators of seven stop the chain.
    source: ours (CHAIN-5)
    part: silent
    measure: stopped
    of: {dishonest validators of 7: "3"}
    at_least: 100
  - claim: Two validators of seven that vote at random cost at most two points of accuracy.
    source: ours
    part: random
    measure: final_accuracy
    of: {dishonest validators of 7: "0"}
    less: {dishonest validators of 7: "2"}
    at_most: 2
