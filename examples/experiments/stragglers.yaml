# How long each synchronisation scheme needs to reach an accuracy, with five kinds of slow or absent trainers.
title: Stragglers
question: >
  Ten trainers are equally fast, or some are slow, or they crash again and again. How much time does each synchronisation
  scheme need to reach a test accuracy of 90 %?
seeds: 3
notes:
  - Times are virtual. Training takes 1 s on average and varies by up to a fifth.
  - A run that does not reach the target in 60 rounds has no time. The table then says how many seeds have one.
simulation:
  run: {task: "digits:mlp", trainers: 10, validators: 4, rounds: 60, round_timeout: 60s, encryption: false}
  data: {partition: "dirichlet:0.5"}
  speeds: {training: 1s, variation: 20%}
parts:
  - name: schemes
    title: Time to 90 %
    target: 90
    axes:
      - name: trainers
        points:
          - {name: homogeneous}
          - {name: one slow, simulation: {speeds: {stragglers: [{share: 10%, factor: 4}]}}}
          - {name: heavy tail, simulation: {speeds: {training: {lognormal: {median: 1s, sigma: 1.0}}}}}
          - {name: half slow, simulation: {speeds: {stragglers: [{share: 50%, factor: 4}]}}}
          - {name: churn, simulation: {churn: {rates: [{trainers: all, crash_every: 30s, back_after: 5s}]}}}
      - name: scheme
        points:
          - {name: bsp, simulation: {run: {sync: bsp}}}
          - {name: ssp, simulation: {run: {sync: ssp}}}
          - {name: bap 1.0, simulation: {run: {sync: bap, majority_ratio: 100%}}}
          - {name: bap 0.6, simulation: {run: {sync: bap, majority_ratio: 60%}}}
          - {name: adaptive, simulation: {run: {sync: adaptive}}}
    measures: [target_s, target_round, settled_accuracy]
    charts:
      - {kind: points, title: Time to 90 %, measure: target_s, x: trainers, lines: scheme}
      - {kind: curves, title: Test accuracy by time, x: time, lines: scheme, panels: trainers}
