# The published demo: of seven trainers, trainer i adds noise of up to 0.1 * i to each parameter of its update.
title: The noisy trainers of the demo
question: >
  The first of seven trainers is honest, and each further trainer adds more noise than the one before. How much accuracy
  does the noise cost, compared with the same run without noise?
seeds: 5
simulation:
  run: {task: mnist, preset: paper, sync: bap, rounds: 15}
parts:
  - name: demo
    title: With and without noise
    axes:
      - name: trainers
        points:
          - {name: honest}
          - {name: noisy, simulation: {attacks: {trainers: ["noise_step:step=0.1"]}}}
    measures: [final_accuracy, accepted, rejected_share, highest_trust, lowest_trust]
    charts:
      - {kind: curves, title: Test accuracy by round, x: round, lines: trainers}
      - {kind: trust, title: Trust by round (trainer 0 adds no noise), panels: trainers}
paper:
  - claim: The noise costs at most half a point.
    source: ours
    part: demo
    measure: final_accuracy
    of: {trainers: honest}
    less: {trainers: noisy}
    at_most: 0.5
