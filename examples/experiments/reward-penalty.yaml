# Which trust policy keeps bad trainers out of the model, and honest unusual ones in it?
title: Reward and penalty
question: >
  Three of ten trainers send noise, ride free, or attack. Three others are honest, but store their images
  rotated, and only one of the four validators has such images. Which trust policy gives the best model, also for them?
seeds: 3
first_seed: 101  # the study was designed with lower ones
notes:
  - >
    The policy flobc is the prototype's, and none is the control group with equal trust. Under joint scoring, long updates are
    shortened whatever the policy is. "alone" means --scoring alone, for which flobc was made. "with names" means that
    --known-to-differ names the three unusual trainers.
  - >
    Free riders publish the last block's step again. Those that always attack publish three times the opposite of their
    update. On-off attackers are honest for ten rounds. Then they reverse the honest
    mean for three rounds, are honest for two, and repeat this.
  - Where each trainer has two classes, each validator has three.
  - >
    In the paper's part, trainer i of six adds normal noise of deviation 0.0545 * i, and every update is accepted. The model is
    linear, as in the prototype's own experiment. The data is Fashion-MNIST, which has the shape of the paper's MNIST.
parts:
  - name: policies
    title: Each policy against each kind of trainer
    baseline: {policy: penalty}
    simulation:
      run: {task: "fashion-mnist:rotated", trainers: 10, validators: 4, rounds: 30, encryption: false}
      training: {steps: 8, batch_size: 50, learning_rate: 0.1}
      data: {partition: groups, validator_partition: groups}
    axes:
      - name: three trainers
        points:
          - {name: are honest}
          - {name: send noise, simulation: {attacks: {trainers: ["gaussian:std=0.05@[5,6,7]"]}}}
          - {name: ride free, simulation: {attacks: {trainers: ["free_rider@[5,6,7]"]}}}
          - &always {name: always attack, simulation: {attacks: {trainers: ["sign_flip:factor=3@[5,6,7]"]}}}
          - &on_off
            name: attack on and off
            simulation: {attacks: {trainers: ["adaptive:direction=reverse,harm=2,cover=0,wait=0.33,on=3,off=2@[5,6,7]"]}}
      - name: policy
        points:
          - {name: penalty}
          - {name: penalty with names, simulation: {run: {known_to_differ: "site-0,site-4,site-8"}}}
          - &none {name: none, simulation: {run: {trust: none}}}
          - {name: flobc alone, simulation: {run: {trust: flobc, scoring: alone}}}
          - &alone {name: penalty alone, simulation: {run: {scoring: alone}}}
    measures: [settled_accuracy, accuracy_gain, worst_site_accuracy, attackers_weight, attackers_trust, lowest_honest_trust]
    charts:
      - {kind: heat_map, title: After 30 rounds, measure: settled_accuracy, x: policy, y: three trainers}
      - {kind: trust, title: "Trust if 5, 6 and 7 attack on and off; 0, 4 and 8 are unusual", panels: policy, only: {three trainers: attack on and off}}
  - name: labels
    title: Without rotated images, but with different labels
    baseline: {policy: penalty}
    simulation:
      run: {task: "fashion-mnist:small", trainers: 10, validators: 4, rounds: 30, encryption: false}
      training: {steps: 8, batch_size: 50, learning_rate: 0.1}
    axes:
      - name: each trainer has
        points:
          - {name: its own mix, simulation: {data: {partition: "dirichlet:0.5"}}}
          - {name: two classes, simulation: {data: {partition: "label:2", validator_partition: "label:3"}}}
      - {name: three trainers, points: [{name: are honest}, *always, *on_off]}
      - {name: policy, points: [{name: penalty}, *none, *alone]}
    measures: [settled_accuracy, accuracy_gain, attackers_weight, attackers_trust]
    charts:
      - {kind: heat_map, title: After 30 rounds, measure: settled_accuracy, x: policy, y: three trainers, panels: each trainer has}
  - name: paper
    title: The paper's settings
    baseline: {policy: none}
    simulation:
      run: {task: "fashion-mnist:softmax", preset: prototype, sync: bsp, trainers: 6, validators: 3, rounds: 30}
      training: {steps: 10}
      data: {partition: shared}
      attacks: {trainers: ["noise_ramp:step=0.0545"]}
    axes:
      - {name: policy, key: run.trust, values: [none, flobc]}
    measures: [settled_accuracy, accuracy_gain, highest_trust, lowest_trust]
    charts:
      - {kind: trust, title: Trust by round; trainer 0 adds no noise, panels: policy}
answer:
  - claim: "Trust matters against lasting attacks: without it, the model can end more than 40 points below the default policy penalty."
    part: policies
    measure: accuracy_gain
    of: {three trainers: always attack, policy: none}
    at_most: -40
  - claim: "The paper's policy flobc drives honest unusual trainers out: without any attacker, it ends more than 15 points below equal trust."
    part: policies
    measure: settled_accuracy
    of: {three trainers: are honest, policy: flobc alone}
    less: {three trainers: are honest, policy: none}
    at_most: -15
  - claim: "The default policy protects unusual trainers only if you name them: that gains more than 4 points."
    part: policies
    measure: accuracy_gain
    of: {three trainers: are honest, policy: penalty with names}
    at_least: 4
paper:
  - claim: With the published policy flobc, the model is more accurate than in the control group.
    source: FLoBC, arXiv 2112.11873; the setting is from a replication that cites the journal version
    part: paper
    measure: accuracy_gain
    of: {policy: flobc}
    at_least: 0
  - claim: The default policy is the best one against trainers that always attack.
    part: policies
    measure: settled_accuracy
    of: {three trainers: always attack}
    over: policy
    highest: penalty
  - claim: The default policy takes half of the free riders' trust.
    part: policies
    measure: attackers_trust
    of: {three trainers: ride free, policy: penalty}
    at_most: 15
