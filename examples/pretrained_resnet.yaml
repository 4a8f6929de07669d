# Run it in this folder: flobc experiment pretrained_resnet.yaml
title: Compressed fine-tuning of a pretrained ResNet-18
question: >
  Updates of AdamW are flat: most coordinates have about the same size. How much accuracy does the codec sign lose, if all
  11 million weights of a pretrained model are fine-tuned?
seeds: 3
notes:
  - >
    The task is pretrained_resnet.py: the weights timm/resnet18.a1_in1k, and 8,000 images of Fashion-MNIST. Each of
    four trainers takes 4 steps of 64 images in a round. The test has 1,000 images.
  - >
    "fedavg" is plain federated averaging with float32. "sign" has the default server optimiser. Validators do not
    score updates here, which saves a quarter of the time.
simulation:
  run: {task: "pretrained_resnet:task", trainers: 4, validators: 1, rounds: 20, encryption: false}
parts:
  - name: codecs
    title: Accuracy against bytes
    baseline: {codec: fedavg}
    axes:
      - name: codec
        points:
          - {name: fedavg, simulation: {run: {preset: fedavg}}}
          - {name: sign, simulation: {run: {codec: sign, scoring: none}}}
    measures: [settled_accuracy, rounds_to_baseline, bits_per_parameter]
    charts:
      - {kind: curves, title: Test accuracy against bytes, x: bytes, lines: codec, scale: log}
      - {kind: curves, title: Test accuracy by round, x: round, lines: codec}
paper:
  - claim: With the codec sign, the default for AdamW, accuracy is at most 1 point below dense FedAvg.
    source: ours
    part: codecs
    measure: settled_accuracy
    of: {codec: sign}
    less: {codec: fedavg}
    at_least: -1
