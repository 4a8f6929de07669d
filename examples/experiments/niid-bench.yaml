# Two rows of a published benchmark, with its own model, training and partitions.
title: NIID-Bench on Fashion-MNIST
question: >
  NIID-Bench measures federated averaging (FedAvg) when the parties have different labels. Does FLoBC reach the published
  accuracies, with its default rules and with the preset fedavg?
seeds: 1
notes:
  - >
    As published: a CNN with 44,426 parameters; pixels divided by 255; all 60,000 training images divided among 10 parties,
    which all train in each of 50 rounds; 10 epochs a round; batches of 64; SGD with the rate 0.01, the momentum 0.9 and the
    weight decay 0.00001; the best test accuracy of any round.
  - >
    NIID-Bench has no validators. Ours score on 2,000 images of the official test set, with equally many of each class. The
    accuracy is measured on the other 8,000, which no node sees. Leaving out 2,000 images adds a sampling error of about 0.2
    points.
  - >
    The partitions are drawn like those of NIID-Bench, but with other random numbers. With two labels, the result depends
    much on the draw; see the published spread.
  - >
    A trial takes more than an hour of one core. With --rounds, the best accuracy of fewer rounds is a lower bound for that of 50.
simulation:
  run: {task: "fashion-mnist:niid-bench", trainers: 10, validators: 4, rounds: 50, encryption: false}
quick:
  run: {rounds: 1}
  training: {steps: 20}
parts:
  - name: table
    title: Best test accuracy of any round
    axes:
      - name: data
        points:
          - {name: dirichlet, simulation: {data: {partition: "capped-dirichlet:0.5"}}}
          - {name: two-labels, simulation: {data: {partition: "random-label:2"}}}
      - {name: preset, key: run.preset, values: [default, fedavg]}
    measures: [best_accuracy, best_round, final_accuracy, worst_site_accuracy, rejected_share, height]
    charts:
      - {kind: curves, title: Test accuracy, x: round, lines: preset, panels: data}
paper:
  - claim: With Dirichlet 0.5, the default rules reach the published 88.09 % of FedAvg, less its spread.
    source: &source Li et al. 2022 (arXiv 2102.02079), as Flower's baseline niid_bench repeats it
    published: 88.09 ± 0.29 %
    part: table
    measure: best_accuracy
    of: {data: dirichlet, preset: default}
    at_least: 87.8
  - claim: With two labels a party, the default rules reach the published 78.10 % of FedAvg, less its spread.
    source: *source
    published: 78.10 ± 2.51 %
    part: table
    measure: best_accuracy
    of: {data: two-labels, preset: default}
    at_least: 75.59
  - claim: With Dirichlet 0.5, the preset fedavg reaches the published 88.09 %, less its spread.
    source: *source
    published: 88.09 ± 0.29 %
    part: table
    measure: best_accuracy
    of: {data: dirichlet, preset: fedavg}
    at_least: 87.8
  - claim: With two labels a party, the preset fedavg reaches the published 78.10 %, less its spread.
    source: *source
    published: 78.10 ± 2.51 %
    part: table
    measure: best_accuracy
    of: {data: two-labels, preset: fedavg}
    at_least: 75.59
