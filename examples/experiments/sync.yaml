# The paper's synchronisation study: accuracy after thirty rounds and after ten virtual minutes, with and without stragglers.
title: Synchronisation schemes
question: >
  Six trainers and three validators use bulk synchronous (bsp), stale synchronous (ssp), barrierless (bap) or adaptive
  rounds. A barrierless round closes when all updates of active trainers are decided, or 60 % of them. Which scheme learns
  most per round, and which one in ten minutes? Is the answer different if a third of the trainers are four times slower?
seeds: 3
notes:
  - Trust is uniform, as in the published study, and the round timeout is 40 s.
  - >
    In the prototype, a bsp round always lasted a fixed period. Here it closes as soon as the updates of all trainers are
    decided, and after one round timeout at the latest. So bsp loses no time if all trainers are equally fast.
  - Times are virtual. Training takes 10 s on average and varies by up to a fifth. Links have a latency of 20 ms.
simulation:
  run: {task: "mnist:mlp", preset: paper, trainers: 6, validators: 3, rounds: 30, trust: none, round_timeout: 40s}
  training: {steps: 30}
  speeds: {training: 10s, variation: 20%}
quick:
  run: {time_limit: 1min}
parts:
  - name: rounds
    title: Thirty rounds
    axes: &axes
      - name: scheme
        points:
          - {name: bsp, simulation: {run: {sync: bsp}}}
          - {name: ssp, simulation: {run: {sync: ssp}}}
          - {name: bap 1.0, simulation: {run: {sync: bap, majority_ratio: 100%}}}
          - {name: bap 0.6, simulation: {run: {sync: bap, majority_ratio: 60%}}}
          - {name: adaptive, simulation: {run: {sync: adaptive}}}
      - name: trainers
        points:
          - {name: alike}
          - {name: a third four times slower, simulation: {speeds: {stragglers: [{share: 33%, factor: 4}]}}}
    measures: [final_accuracy, settled_accuracy, virtual_s, rounds_per_minute, accepted, rejected_share]
    charts:
      - {kind: curves, title: Test accuracy by round, x: round, lines: scheme, panels: trainers}
  - name: minutes
    title: Ten minutes
    fixed_time: true
    target: 90
    simulation:
      run: {rounds: 1000, time_limit: 10min}
    axes: *axes
    measures: [final_accuracy, settled_accuracy, target_s, height, rounds_per_minute, accepted, rejected_share]
    charts:
      - {kind: curves, title: Test accuracy by time, x: time, lines: scheme, panels: trainers}
      - {kind: points, title: Time to 90 %, measure: target_s, x: scheme, lines: trainers}
paper:
  - claim: Bulk synchronous rounds learn most per round.
    source: FLoBC, arXiv 2112.11873, as its definitions predict (numbers are not available)
    part: rounds
    measure: settled_accuracy
    of: {trainers: a third four times slower}
    over: scheme
    highest: bsp
  - claim: Barrierless rounds at 60 % are the shortest.
    source: FLoBC, arXiv 2112.11873, as its definitions predict
    part: minutes
    measure: rounds_per_minute
    of: {trainers: a third four times slower}
    over: scheme
    highest: bap 0.6
  - claim: With stragglers, barrierless rounds at 60 % reach the target first.
    source: ours
    part: minutes
    measure: target_s
    of: {trainers: a third four times slower}
    over: scheme
    lowest: bap 0.6
