# Of so many machines, how many should train and how many validate?
title: Trainers and validators, the ratio
question: >
  Ten machines are divided into trainers and validators, and each brings its own data. Which ratio has the best model
  after two minutes, if validators crash or lie, or if trainers attack?
seeds: 5
first_seed: 101  # the study was designed with lower ones
notes:
  - >
    As in the chart, the training data has ten shards, and each trainer has one. So more trainers bring more data. Each
    validator has one of seven shards of the validation data. All shards have their own mix of labels.
  - >
    The times are those that a load test measured on the test cluster, with 10:1, 10:4 and 60:4. A validator is not
    faster if there are more of them.
  - >
    Each validator crashes about once a minute, and returns after 15 s on average, as a killed pod did. This is far more often
    than in a real cluster, so that a short run shows it. A validator that is down is cut off after 20 s. With 9:1 and 7:3,
    the chain then stands still, so the loss depends on how early this happens.
  - >
    Attackers publish three times the opposite of their update, and claim ten times their examples. A lying validator gives
    them the best score, and the honest trainers the worst.
  - >
    In the paper's part, every trainer draws from the whole training set, and the model is linear, like the prototype's
    smaller one. The published study ran all nodes on one host, so its best ratio also depends on how they shared it.
parts:
  - name: faults
    title: Ten machines for two minutes
    seeds: 8  # the shards differ much from seed to seed
    fixed_time: true
    simulation:
      run: {task: "fashion-mnist:small", trainers: 10, validators: 7, admission: invite, rounds: 1000, time_limit: 2min, encryption: false}
      training: {steps: 8, batch_size: 50, learning_rate: 0.1}
      data: {partition: "dirichlet:0.5", validator_partition: "dirichlet:0.5"}
      speeds: {training: 2818ms, variation: 0%, scoring: 143ms, evaluating: 0ms, aggregating: 0ms, per_update: 10.94ms, per_validator: 118.62ms}
    axes:
      - name: situation
        points:
          - {name: no fault}
          - {name: validators crash, simulation: {churn: {rates: [{validators: all, crash_every: 1min, back_after: 15s}]}}}
          - {name: a validator is down, simulation: {partitions: [{from: 20s, to: 2min, validators: [0]}]}}
          - {name: two attackers, simulation: {attacks: {trainers: &attackers ["sign_flip:factor=3,claim=10@[0,1]"]}}}
          - {name: two attackers and a liar, simulation: {attacks: {trainers: *attackers, validators: ["collusion@[0]"]}}}
      - name: ratio
        points:  # The other nodes join only when the run is over. So a node has the same shard in each ratio.
          - {name: "9:1", simulation: {churn: {events: [{at: 2min, what: join, trainers: [9], validators: [1, 2, 3, 4, 5, 6]}]}}}
          - {name: "7:3", simulation: {churn: {events: [{at: 2min, what: join, trainers: [7, 8, 9], validators: [3, 4, 5, 6]}]}}}
          - {name: "6:4", simulation: {churn: {events: [{at: 2min, what: join, trainers: [6, 7, 8, 9], validators: [4, 5, 6]}]}}}
          - {name: "3:7", simulation: {churn: {events: [{at: 2min, what: join, trainers: [3, 4, 5, 6, 7, 8, 9]}]}}}
    measures: [final_accuracy, height, attackers_weight]  # a mean of five rounds would be unfair to a chain that stops early
    charts:
      - {kind: heat_map, title: After two minutes, measure: final_accuracy, x: ratio, y: situation}
      - {kind: curves, title: Test accuracy by time, x: time, lines: ratio, panels: situation}
  - name: paper
    title: The paper's settings, without faults
    simulation:
      run: {task: "mnist:softmax", preset: paper, rounds: 30}
      training: {steps: 10}
    axes:
      - name: ratio
        points:
          - {name: "9:1", simulation: {run: {trainers: 9, validators: 1}}}
          - {name: "8:2", simulation: {run: {trainers: 8, validators: 2}}}
          - {name: "7:3", simulation: {run: {trainers: 7, validators: 3}}}
          - {name: "6:4", simulation: {run: {trainers: 6, validators: 4}}}
          - {name: "5:5", simulation: {run: {trainers: 5, validators: 5}}}
    measures: [best_accuracy, best_round]
    charts:
      - {kind: points, title: Best accuracy in 30 rounds, measure: best_accuracy, x: ratio}
answer:
  - claim: "Run four validators: if one is down, 6:4 continues, while the paper's 7:3 stops and ends more than 5 points lower."
    part: faults
    measure: final_accuracy
    of: {situation: a validator is down, ratio: "6:4"}
    less: {situation: a validator is down, ratio: "7:3"}
    at_least: 5
  - claim: A single validator that lies for two attackers spoils the model, which ends more than 5 points below that of 6:4.
    part: faults
    measure: final_accuracy
    of: {situation: two attackers and a liar, ratio: "6:4"}
    less: {situation: two attackers and a liar, ratio: "9:1"}
    at_least: 5
  - claim: "Let all other machines train: if each brings data, 3:7 is less accurate than 6:4 even without a fault."
    part: faults
    measure: final_accuracy
    of: {situation: no fault, ratio: "6:4"}
    less: {situation: no fault, ratio: "3:7"}
    at_least: 0
paper:
  - claim: Of ten nodes, seven trainers and three validators reach the best accuracy.
    source: FLoBC, arXiv 2112.11873; the ratio is from a replication that cites the journal version
    part: paper
    measure: best_accuracy
    over: ratio
    highest: "7:3"
