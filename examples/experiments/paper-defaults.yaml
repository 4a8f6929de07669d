# The paper's four studies once more: with the default rules instead of the paper's, and with trainers whose data differ.
title: The paper's four studies under the default rules
question: >
  The experiments decentralised-vs-centralised, ratio, reward-penalty and sync use the paper's rules and equal trainers. Do
  their answers hold if updates are judged together, the server has momentum, and the trainers' labels differ?
seeds: 3
first_seed: 41  # the rules were tuned with lower ones
notes:
  - >
    The task is that of the experiment heterogeneity, with the partition dirichlet:0.5 and 20 rounds. Both sides of the
    first part make 20 passes over the same examples, with the same local learning rate.
  - In the part "reward-penalty", trainer i adds normal noise of deviation 0.0545 * i to every parameter of its update.
  - In the part "sync", times are virtual. Training takes 10 s on average, and a third of the trainers are four times slower.
simulation:
  run: {task: "fashion-mnist:small", trainers: 7, validators: 3, rounds: 20, encryption: false}
  data: {partition: "dirichlet:0.5"}
parts:
  - name: centralised
    title: Decentralised and centralised learning
    axes:
      - name: side
        points:
          - {name: decentralised}
          - {name: fedavg, simulation: {run: {preset: fedavg}}}
          - {name: centralised, centralised: kept}
    measures: [final_accuracy, best_accuracy]
    charts:
      - {kind: points, title: Test accuracy after 20 passes, measure: final_accuracy, x: side}
  - name: ratio
    title: Trainers and validators among ten nodes
    axes:
      - name: trainers of 10
        points:
          - {name: 3T+7V, at: 3, simulation: {run: {trainers: 3, validators: 7}}}
          - {name: 5T+5V, at: 5, simulation: {run: {trainers: 5, validators: 5}}}
          - {name: 7T+3V, at: 7}
          - {name: 9T+1V, at: 9, simulation: {run: {trainers: 9, validators: 1}}}
    measures: [settled_accuracy, best_accuracy, rejected_share]
    charts:
      - {kind: points, title: Test accuracy by split, measure: settled_accuracy, x: trainers of 10}
  - name: reward-penalty
    title: Noisy trainers
    simulation:
      run: {trainers: 6}
      attacks: {trainers: ["noise_ramp:step=0.0545"]}
    axes:
      - name: rules
        points:
          - {name: default}
          - {name: no-trust, simulation: {run: {trust: none}}}
          - {name: fedavg, simulation: {run: {preset: fedavg}}}
    measures: [settled_accuracy, rejected_share, highest_trust, lowest_trust]
    charts:
      - {kind: curves, title: Test accuracy by round, x: round, lines: rules}
  - name: sync
    title: Synchronisation schemes with stragglers
    target: 75
    simulation:
      run: {trainers: 6, round_timeout: 40s}
      speeds: {training: 10s, variation: 20%, stragglers: [{share: 33%, factor: 4}]}
    axes:
      - {name: scheme, key: run.sync, values: [bsp, ssp, bap, adaptive]}
    measures: [settled_accuracy, target_s, virtual_s, rounds_per_minute, rejected_share]
    charts:
      - {kind: curves, title: Test accuracy by round, x: round, lines: scheme}
paper:
  - claim: Decentralised learning stays within half a point of centralised learning.
    source: FLoBC, arXiv 2112.11873, where the trainers are alike
    part: centralised
    measure: final_accuracy
    of: {side: centralised}
    less: {side: decentralised}
    at_most: 0.5
  - claim: Of these splits of ten nodes, seven trainers and three validators reach the best accuracy.
    source: FLoBC, arXiv 2112.11873
    part: ratio
    measure: best_accuracy
    over: trainers of 10
    highest: 7T+3V
  - claim: With noisy trainers, the default rules are at least as accurate as federated averaging.
    source: FLoBC, arXiv 2112.11873, reward-penalty experiment
    part: reward-penalty
    measure: settled_accuracy
    of: {rules: default}
    less: {rules: fedavg}
    at_least: 0
  - claim: Barrierless rounds are the shortest.
    source: FLoBC, arXiv 2112.11873, as its definitions predict
    part: sync
    measure: rounds_per_minute
    over: scheme
    highest: bap
