# The paper's first question: what does it cost not to pool the data?
title: Decentralised and centralised learning
question: >
  Seven trainers and three validators learn together, each trainer from its own shard. For comparison, one trainer learns
  from all shards. Model, initial values, optimizer, batch size, examples and number of passes are the same. How far apart
  are the accuracies after 30 rounds?
seeds: 3
notes:
  - >
    Each side uses the best learning rate for it: 0.0005, 0.001 or 0.002. The choice was made on the validation split with
    seed 0, which is not among the seeds here, and for MNIST with 10,000 of its digits. The test set was not used for it.
  - >
    "Centralised" keeps one optimizer for all passes, so only its last model is tested. "Centralised, restarted" starts a
    new optimizer in each round, as trainers do. So its model can be tested after each round, like theirs.
simulation:
  run: {preset: default, sync: bsp, trainers: 7, validators: 3, rounds: 30, encryption: false}
  data: {partition: iid}
quick:
  training: {epochs: 1}
parts:
  - name: mnist
    title: MNIST, the paper's model (608,338 parameters), one pass a round
    simulation:
      run: {task: mnist, preset: paper}
      training: {epochs: 1}  # as in the paper
    axes:
      - name: side
        points:
          - {name: decentralised, simulation: {training: {learning_rate: 0.001}}}
          - {name: centralised, centralised: kept, simulation: {training: {learning_rate: 0.0005}}}
    measures: [final_accuracy, best_accuracy, best_round]
    charts:
      - {kind: curves, title: Test accuracy by round on MNIST, x: round, lines: side}
  - name: digits
    title: Handwritten digits of 8x8 pixels, a small convolutional network
    simulation:
      run: {task: digits}
    axes:
      - name: side
        points:
          - {name: decentralised}
          - {name: centralised, centralised: kept}
          - {name: "centralised, restarted", centralised: restarted}
    measures: [final_accuracy, settled_accuracy, best_accuracy, best_round]
    charts:
      - {kind: curves, title: Test accuracy by round on the digits, x: round, lines: side}
answer:
  - claim: On MNIST, keeping the data distributed costs at most 1 point.
    part: mnist
    measure: final_accuracy
    of: {side: centralised}
    less: {side: decentralised}
    at_most: 1
  - claim: On the small digits, it costs at most 2 points.
    part: digits
    measure: final_accuracy
    of: {side: centralised}
    less: {side: decentralised}
    at_most: 2
paper:
  - claim: Decentralised learning stays within half a point of centralised learning.
    source: FLoBC, arXiv 2112.11873; the number is from a replication that cites the journal version
    published: gap below 0.5 points after 30 iterations on MNIST, 7 trainers and 3 validators
    part: mnist
    measure: final_accuracy
    of: {side: centralised}
    less: {side: decentralised}
    at_most: 0.5
  - claim: On the small digits too, decentralised learning stays within half a point of centralised learning.
    part: digits
    measure: final_accuracy
    of: {side: centralised}
    less: {side: decentralised}
    at_most: 0.5
