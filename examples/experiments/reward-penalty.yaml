# The paper's reward-penalty study: of six trainers, trainer i adds noise of deviation 0.0545 * i to its update.
title: Reward and penalty
question: >
  There are six trainers and three validators. Trainer i adds normal noise of deviation 0.0545 * i to every parameter of
  its update. Is the model more accurate if trust follows the scores than in a control group with constant trust? Which
  trainers have the most trust in the end?
seeds: 5
notes:
  - >
    The published prototype accepted every update, so it could only give noisy updates less weight. The first part does the
    same. In the second part, FLoBC rejects updates that make the model worse or are far longer than the others. Trust then
    only has to handle the remaining noise.
  - >
    The model is a perceptron with one hidden layer (101,770 parameters), so that five seeds of every policy take only
    minutes. Every trainer holds the whole training set and draws 60 batches of 32 from it in each round.
  - The policy flobc is the prototype's. Trust rises and falls with each score, and can reach zero.
simulation:
  run: {task: "mnist:mlp", preset: paper, trainers: 6, validators: 3, rounds: 30}
  training: {steps: 60}
  attacks: {trainers: ["noise_ramp:step=0.0545"]}
parts:
  - name: prototype
    title: By the prototype's rules, every update accepted
    simulation:
      run: {preset: prototype, sync: bsp}
      data: {partition: shared}
    axes:
      - {name: trust policy, key: run.trust, values: [none, flobc, flobc_plus]}
    measures: &measures
      - final_accuracy
      - settled_accuracy
      - best_accuracy
      - rejected_share
      - highest_trust
      - lowest_trust
    charts: &charts
      - {kind: curves, title: Test accuracy by round, x: round, lines: trust policy}
      - {kind: trust, title: Trust by round (trainer 0 adds no noise), panels: trust policy}
  - name: default
    title: By FLoBC's rules, bad updates rejected
    axes:
      - {name: trust policy, key: run.trust, values: [none, flobc, flobc_plus]}
    measures: *measures
    charts: *charts
paper:
  - claim: With the published policy flobc, the model is at least as accurate as in the control group.
    source: FLoBC, arXiv 2112.11873, reward-penalty experiment; setting from a replication that cites the journal version
    published: more accurate than the control group for 30 rounds; noisy trainers fell to about zero trust (no table available)
    part: prototype
    measure: settled_accuracy
    of: {trust policy: flobc}
    less: {trust policy: none}
    at_least: 0
  - claim: With the policy flobc_plus, the model is at least as accurate as in the control group.
    source: ours
    part: prototype
    measure: settled_accuracy
    of: {trust policy: flobc_plus}
    less: {trust policy: none}
    at_least: 0
  - claim: Under flobc_plus, no trainer falls to zero trust, however noisy its updates are.
    source: ours; the published demo left three of seven trainers with 95.6 % of all trust and three at exactly 0
    part: default
    measure: lowest_trust
    of: {trust policy: flobc_plus}
    at_least: 0.1
  - claim: Under flobc_plus, no trainer holds more than half of all trust.
    source: ours, as above
    part: default
    measure: highest_trust
    of: {trust policy: flobc_plus}
    at_most: 50
