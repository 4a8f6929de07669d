# What each party can find out about private data, and what guessing finds.
title: What each party can find out about private data
question: >
  Trainers publish updates, never data. What can each party of a chain still find out about the data, from what it can
  really read? Every finding is also compared with data from which nobody learnt. This shows what guessing achieves.
seeds: 10
simulation:
  run: {preset: default, trainers: 6, validators: 7, rounds: 3, encryption: false}
quick:
  run: {rounds: 2}
parts:
  - name: default
    title: With the default settings for training
    axes:
      - name: attack
        points:
          - {name: "images, linear layer", leakage: linear_layer, simulation: {run: {task: "digits:mlp"}}}
          - {name: "images, any layers", leakage: gradient}
          - {name: labels, leakage: labels}
          - {name: membership, leakage: members}
          - {name: sure membership, leakage: sure_members}
          - {name: common classes, leakage: prevailing_classes, simulation: {data: {partition: "dirichlet:0.5"}}}
      - name: payloads
        points: &payloads
          - {name: open, simulation: {run: {encryption: false}}}
          - {name: encrypted, simulation: {run: {encryption: true}}}
      - name: position
        points: &positions
          - {name: an outsider, position: outsider}
          - {name: Kafka's host, position: kafka_host}
          - {name: another trainer, position: trainer}
          - {name: one validator, position: validator}
          - {name: two validators, position: validators}
          - {name: an auditor, position: auditor}
    measures: [found, guessed, advantage]
    charts:
      - {kind: heat_map, title: Default training, measure: advantage, x: position, y: attack, panels: payloads}
  - name: one-step
    title: If each trainer takes a single step on eight examples
    simulation:
      run: {rounds: 1}
      training: {steps: 1, batch_size: 8, optimizer: sgd, learning_rate: 0.1}
    axes:
      - name: attack
        points:
          - {name: "images, linear layer", leakage: linear_layer, simulation: {run: {task: "digits:mlp"}}}
          - {name: "images, any layers", leakage: gradient}
          - {name: labels, leakage: labels}
          - {name: membership, leakage: members}
          - {name: sure membership, leakage: sure_members}
          - {name: common classes, leakage: prevailing_classes, simulation: {data: {partition: "dirichlet:0.5"}}}
      - {name: payloads, points: *payloads}
      - {name: position, points: *positions}
    measures: [found, guessed, advantage]
    charts:
      - {kind: heat_map, title: A single step, measure: advantage, x: position, y: attack, panels: payloads}
      - kind: images
        title: What comes back of eight private digits (linear layer)
        y: position
        panels: payloads
        only: {attack: "images, linear layer"}
      - kind: images
        title: What comes back of eight private digits (convolutions)
        y: position
        panels: payloads
        only: {attack: "images, any layers"}
  - name: masked
    title: If each trainer takes a single step on eight examples, with secure aggregation
    simulation:
      # The first round only records keys, and the second one rounds so coarsely that every attack would find less.
      run: {rounds: 3, secure_aggregation: true}
      training: {steps: 1, batch_size: 8, optimizer: sgd, learning_rate: 0.1}
    axes:
      - name: attack
        points:
          - {name: "images, linear layer", leakage: linear_layer, simulation: {run: {task: "digits:mlp"}}}
          - {name: "images, any layers", leakage: gradient}
          - {name: labels, leakage: labels}
          - {name: membership, leakage: members}
          - {name: sure membership, leakage: sure_members}
          - {name: common classes, leakage: prevailing_classes, simulation: {data: {partition: "dirichlet:0.5"}}}
      - name: position
        points:
          - {name: an outsider, position: outsider}
          - {name: another trainer, position: trainer}
          - {name: one validator, position: validator}
          - {name: two validators, position: validators}
          - {name: an auditor, position: auditor}
          - {name: a quorum of validators, position: quorum}
    measures: [found, guessed, advantage]
    charts:
      - {kind: heat_map, title: A single step with secure aggregation, measure: advantage, x: position, y: attack}
  - name: private
    title: If updates are differentially private with epsilon 8
    simulation:
      run: {rounds: 3, dp_epsilon: 8, encryption: true}
    axes:
      - name: attack
        points:
          - {name: "images, linear layer", leakage: linear_layer, simulation: {run: {task: "digits:mlp"}}}
          - {name: labels, leakage: labels}
          - {name: membership, leakage: members}
          - {name: sure membership, leakage: sure_members}
      - {name: position, points: *positions}
    measures: [found, guessed, advantage]
    charts:
      - {kind: heat_map, title: With differential privacy, measure: advantage, x: position, y: attack}
answer:
  - claim: With the default settings, an outsider finds hardly more than by guessing.
    part: default
    measure: advantage
    of: {payloads: encrypted, position: an outsider}
    over: attack
    at_most: 5
  - claim: Without encryption, anybody recovers most private images from a single step.
    part: one-step
    measure: found
    of: {attack: "images, any layers", payloads: open, position: an outsider}
    at_least: 50
  - claim: Even with encryption, the public models reveal some images if each trainer takes a single step on eight examples.
    part: one-step
    measure: advantage
    of: {attack: "images, any layers", payloads: encrypted, position: an outsider}
    at_least: 10
paper:
  - claim: With the default settings, Kafka's host finds hardly more than by guessing.
    part: default
    measure: advantage
    of: {payloads: encrypted, position: Kafka's host}
    over: attack
    at_most: 5
  - claim: With the default settings, another trainer finds hardly more than by guessing.
    part: default
    measure: advantage
    of: {payloads: encrypted, position: another trainer}
    over: attack
    at_most: 5
  - claim: Encryption alone is enough if each trainer takes a single step on eight examples.
    part: one-step
    measure: advantage
    of: {payloads: encrypted, position: an outsider}
    over: attack
    at_most: 5
  - claim: With differential privacy, not even a validator finds much more than by guessing.
    part: private
    measure: advantage
    of: {position: one validator}
    over: attack
    at_most: 5
  - claim: With secure aggregation, a validator finds no more than an outsider, and so no more than a trainer can.
    part: masked
    measure: advantage
    of: {position: one validator}
    less: {position: an outsider}
    over: attack
    at_most: 0
notes:
  - >
    The attacks are published ones, not the strongest possible. That an attack finds nothing does not prove that there is
    nothing to find. Only differential privacy gives such a proof.
  - >
    Membership and common classes are measured by the area under the ROC curve, so guessing gives 50 %. Sure membership
    is the share of private examples that are recognised with 1 % false alarms.
  - >
    An image counts as recovered if what comes back is more similar to it than each of 270 other digits.
  - >
    The last trainer is one of the attackers, so it is never attacked. The search for images with any layers takes long,
    so it attacks only one trainer.
