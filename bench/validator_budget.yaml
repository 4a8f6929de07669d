# flobc experiment bench/validator_budget.yaml --out DIR, in the repository's folder (ADR 69)
title: A validator's sample at a few unequal sites
question: >
  Do honest sites lose accuracy if validators score on 24 examples, or if an adapter's updates have the codec int16?
seeds: 3
first_seed: 201
simulation:
  run: {encryption: false}
parts:
  - name: table
    title: A table with the default training
    axes:
      - name: situation
        points:
          - {name: 3-sites, simulation: {run: {task: "digits:sites=3"}}}
          - {name: 4-sites, simulation: {run: {task: "digits:sites=4"}}}
          - {name: own-classes, simulation: {run: {task: "digits:differ=classes"}}}
      - name: training
        points:
          - {name: pooled, centralised: best}
          - {name: fedavg, simulation: {run: {preset: fedavg}}}
          - {name: all-examples}
          - {name: sample, simulation: {training: {validation_examples: 24}}}
    measures: &measures [final_accuracy, worst_site_accuracy, warned]
  - name: adapter
    title: An adapter with the training of chats
    simulation:
      run: {rounds: 20, server_optimizer: none}
      data: {partition: groups, validator_partition: sites}
    axes:
      - name: situation
        points:
          - {name: 3-sites, simulation: {run: {task: "bench/small_adapter_task.py:three", trainers: 3, validators: 3}}}
          - {name: 4-sites, simulation: {run: {task: "bench/small_adapter_task.py:four", trainers: 4, validators: 4}}}
          - name: own-classes
            simulation: {run: {task: "bench/small_adapter_task.py:own_classes", trainers: 4, validators: 4}}
      - name: training
        points:
          - {name: pooled, centralised: best}
          - {name: fedavg, simulation: {run: {preset: fedavg}}}
          - {name: all-examples, simulation: {run: {codec: int16}}}
          - {name: sample, simulation: {run: {codec: int16}, training: {validation_examples: 24}}}
          - {name: sample-sign, simulation: {run: {codec: sign}, training: {validation_examples: 24}}}
    measures: *measures
