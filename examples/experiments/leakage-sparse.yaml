# Whether the codecs sign and sparse reveal more than int16.
title: What compressed steps reveal
question: >
  In the mean of dense updates, every coordinate mixes all trainers. In the mean of sparse ones, many coordinates come from a
  single trainer. Can an outsider or another trainer therefore find out more? And a validator, which reads each update?
seeds: 5
simulation:
  run: {preset: default, task: "digits:mlp", trainers: 6, validators: 4, rounds: 3, encryption: true}
quick:
  run: {rounds: 1}
parts:
  - name: default
    title: With the default settings for training
    axes: &axes
      - name: attack
        points:
          - {name: "images, linear layer", leakage: linear_layer}
          - {name: labels, leakage: labels}
          - {name: membership, leakage: members}
          - {name: sure membership, leakage: sure_members}
          - {name: common classes, leakage: prevailing_classes, simulation: {data: {partition: "dirichlet:0.5"}}}
      - &codecs {name: codec, key: run.codec, values: [int16, sign, sparse]}
      - &positions
        name: position
        points:
          - {name: an outsider, position: outsider}
          - {name: another trainer, position: trainer}
          - {name: one validator, position: validator}
    measures: &measures [found, guessed, advantage]
    charts: &charts
      - {kind: heat_map, title: Advantage over guessing, measure: advantage, x: position, y: attack, panels: codec}
  - name: one-step
    title: If each trainer takes a single step on eight examples
    simulation: &one-step
      run: {rounds: 1}
      training: {steps: 1, batch_size: 8, optimizer: sgd, learning_rate: 0.1}
    axes: *axes
    measures: *measures
    charts: *charts
  - name: gradient-matching
    title: A single step, attacked by a search for images
    seeds: 3
    simulation: *one-step
    axes:
      - {name: attack, points: [{name: "images, any layers", leakage: gradient}]}
      - *codecs
      - *positions
    measures: *measures
    charts: *charts
answer:
  - claim: With the default training, an outsider finds hardly more in sparse steps than in dense ones.
    part: default
    measure: advantage
    of: {codec: sparse, position: an outsider}
    less: {codec: int16, position: an outsider}
    over: attack
    at_most: 5
  - claim: After a single step, an outsider finds hardly more in sparse steps than in dense ones.
    part: one-step
    measure: advantage
    of: {codec: sparse, position: an outsider}
    less: {codec: int16, position: an outsider}
    over: attack
    at_most: 5
  - claim: After a single step, an outsider finds hardly more in steps of signs than in dense ones.
    part: one-step
    measure: advantage
    of: {codec: sign, position: an outsider}
    less: {codec: int16, position: an outsider}
    over: attack
    at_most: 5
paper:
  - claim: With the default training, an outsider finds hardly more in steps of signs than in dense ones.
    part: default
    measure: advantage
    of: {codec: sign, position: an outsider}
    less: {codec: int16, position: an outsider}
    over: attack
    at_most: 5
notes:
  - >
    Outsiders and trainers estimate the round's mean from the public steps. The exact mean of such updates could be taken
    apart, so only validators get the moments of the server optimiser, from which it follows.
  - >
    The attacks are those of the experiment leakage. They were published for dense updates, and none of them searches for the
    coordinates of a single trainer. That they find nothing does not prove that there is nothing to find.
