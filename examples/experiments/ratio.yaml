# The paper's ratio study: of so many nodes, how many should train and how many validate?
title: Trainers and validators, the ratio
question: >
  Ten nodes are divided into trainers and validators. Which split reaches the best accuracy, and in how many rounds? Which
  split is the first to reach a target accuracy, if training and scoring take realistic times? The second question is also
  asked for 20, 50 and 100 nodes.
seeds: 5
notes:
  - >
    The first part follows the published study. Every trainer holds the whole training set and draws a sample of the same
    size in each round. So more trainers do more work in total.
  - >
    In the other parts, the trainers share 8,000 examples and the validators share 1,000. Training takes 0.2 ms per example and
    pass. Scoring an update takes 0.05 ms per example. The paper's model needs these times on one core of a server. A round
    lasts until the slowest trainer has finished and the validators have scored all updates. With many trainers, each of them
    has little to train, but the few validators have many updates to score.
  - >
    Once the model stops improving, the paper's rule may reject all updates for several rounds. Further rounds then last
    until their timeout of 60 s. This lengthens the virtual time in all, but not the time to the target.
  - The published study ran all nodes on one host. So its best ratio also depends on how they shared the processor.
  - The model is a perceptron with one hidden layer (101,770 parameters), so that all seeds take only minutes.
simulation:
  run: {task: "mnist:mlp", preset: paper, rounds: 30}
parts:
  - name: ten
    title: Ten nodes; every trainer draws from the whole training set
    simulation:
      training: {steps: 40}
    axes:
      - name: trainers of 10
        points:
          - {name: 1T+9V, at: 1, simulation: {run: {trainers: 1, validators: 9}}}
          - {name: 2T+8V, at: 2, simulation: {run: {trainers: 2, validators: 8}}}
          - {name: 3T+7V, at: 3, simulation: {run: {trainers: 3, validators: 7}}}
          - {name: 4T+6V, at: 4, simulation: {run: {trainers: 4, validators: 6}}}
          - {name: 5T+5V, at: 5, simulation: {run: {trainers: 5, validators: 5}}}
          - {name: 6T+4V, at: 6, simulation: {run: {trainers: 6, validators: 4}}}
          - {name: 7T+3V, at: 7, simulation: {run: {trainers: 7, validators: 3}}}
          - {name: 8T+2V, at: 8, simulation: {run: {trainers: 8, validators: 2}}}
          - {name: 9T+1V, at: 9, simulation: {run: {trainers: 9, validators: 1}}}
    measures: [best_accuracy, best_round, final_accuracy, rejected_share, payload_bytes, log_bytes]
    charts:
      - {kind: points, title: Best accuracy of ten nodes, measure: best_accuracy, x: trainers of 10}
      - {kind: points, title: Round of the best, measure: best_round, x: trainers of 10}
      - {kind: curves, title: Test accuracy by round, x: round, lines: trainers of 10}
  - name: ten-timed
    title: Ten nodes that share data and work; each step takes a realistic time
    seeds: 3
    target: 92
    simulation:
      data: {partition: iid}
      training: {epochs: 1, batch_size: 16, learning_rate: 0.003}
    axes:
      - name: trainers of 10
        points:
          - {name: 1T+9V, at: 1, simulation: {run: {trainers: 1, validators: 9}, speeds: {training: 1600ms, scoring: 6ms, evaluating: 6ms}}}
          - {name: 2T+8V, at: 2, simulation: {run: {trainers: 2, validators: 8}, speeds: {training: 800ms, scoring: 6ms, evaluating: 6ms}}}
          - {name: 3T+7V, at: 3, simulation: {run: {trainers: 3, validators: 7}, speeds: {training: 533ms, scoring: 7ms, evaluating: 7ms}}}
          - {name: 4T+6V, at: 4, simulation: {run: {trainers: 4, validators: 6}, speeds: {training: 400ms, scoring: 8ms, evaluating: 8ms}}}
          - {name: 5T+5V, at: 5, simulation: {run: {trainers: 5, validators: 5}, speeds: {training: 320ms, scoring: 10ms, evaluating: 10ms}}}
          - {name: 6T+4V, at: 6, simulation: {run: {trainers: 6, validators: 4}, speeds: {training: 267ms, scoring: 12ms, evaluating: 12ms}}}
          - {name: 7T+3V, at: 7, simulation: {run: {trainers: 7, validators: 3}, speeds: {training: 229ms, scoring: 17ms, evaluating: 17ms}}}
          - {name: 8T+2V, at: 8, simulation: {run: {trainers: 8, validators: 2}, speeds: {training: 200ms, scoring: 25ms, evaluating: 25ms}}}
          - {name: 9T+1V, at: 9, simulation: {run: {trainers: 9, validators: 1}, speeds: {training: 178ms, scoring: 50ms, evaluating: 50ms}}}
    measures: [target_s, target_round, best_accuracy, best_round, virtual_s]
    charts:
      - {kind: points, title: Virtual time to 92 %, measure: target_s, x: trainers of 10}
      - {kind: curves, title: Test accuracy by time, x: time, lines: trainers of 10}
  - name: twenty-timed
    title: 20 nodes that share data and work
    seeds: 2
    target: 90
    simulation:
      run: {rounds: 20}
      data: {partition: iid}
      training: {epochs: 1, batch_size: 16, learning_rate: 0.003}
    axes:
      - name: trainers of 20
        points:
          - {name: 6T+14V, at: 6, simulation: {run: {trainers: 6, validators: 14}, speeds: {training: 267ms, scoring: 4ms, evaluating: 4ms}}}
          - {name: 10T+10V, at: 10, simulation: {run: {trainers: 10, validators: 10}, speeds: {training: 160ms, scoring: 5ms, evaluating: 5ms}}}
          - {name: 12T+8V, at: 12, simulation: {run: {trainers: 12, validators: 8}, speeds: {training: 133ms, scoring: 6ms, evaluating: 6ms}}}
          - {name: 14T+6V, at: 14, simulation: {run: {trainers: 14, validators: 6}, speeds: {training: 114ms, scoring: 8ms, evaluating: 8ms}}}
          - {name: 16T+4V, at: 16, simulation: {run: {trainers: 16, validators: 4}, speeds: {training: 100ms, scoring: 12ms, evaluating: 12ms}}}
          - {name: 18T+2V, at: 18, simulation: {run: {trainers: 18, validators: 2}, speeds: {training: 89ms, scoring: 25ms, evaluating: 25ms}}}
    measures: [target_s, target_round, best_accuracy, best_round, virtual_s, log_bytes]
    charts:
      - {kind: points, title: Virtual time to 90 % with 20 nodes, measure: target_s, x: trainers of 20}
      - {kind: curves, title: Test accuracy by time with 20 nodes, x: time, lines: trainers of 20}
  - name: fifty-timed
    title: 50 nodes that share data and work
    seeds: 2
    target: 90
    simulation:
      run: {rounds: 20}
      data: {partition: iid}
      training: {epochs: 1, batch_size: 16, learning_rate: 0.003}
    axes:
      - name: trainers of 50
        points:
          - {name: 15T+35V, at: 15, simulation: {run: {trainers: 15, validators: 35}, speeds: {training: 107ms, scoring: 1ms, evaluating: 1ms}}}
          - {name: 25T+25V, at: 25, simulation: {run: {trainers: 25, validators: 25}, speeds: {training: 64ms, scoring: 2ms, evaluating: 2ms}}}
          - {name: 30T+20V, at: 30, simulation: {run: {trainers: 30, validators: 20}, speeds: {training: 53ms, scoring: 2ms, evaluating: 2ms}}}
          - {name: 35T+15V, at: 35, simulation: {run: {trainers: 35, validators: 15}, speeds: {training: 46ms, scoring: 3ms, evaluating: 3ms}}}
          - {name: 40T+10V, at: 40, simulation: {run: {trainers: 40, validators: 10}, speeds: {training: 40ms, scoring: 5ms, evaluating: 5ms}}}
          - {name: 45T+5V, at: 45, simulation: {run: {trainers: 45, validators: 5}, speeds: {training: 36ms, scoring: 10ms, evaluating: 10ms}}}
    measures: [target_s, target_round, best_accuracy, best_round, virtual_s, log_bytes]
    charts:
      - {kind: points, title: Virtual time to 90 % with 50 nodes, measure: target_s, x: trainers of 50}
      - {kind: curves, title: Test accuracy by time with 50 nodes, x: time, lines: trainers of 50}
  - name: hundred-timed
    title: 100 nodes that share data and work
    seeds: 2
    target: 90
    simulation:
      run: {rounds: 20}
      data: {partition: iid}
      training: {epochs: 1, batch_size: 16, learning_rate: 0.003}
    axes:
      - name: trainers of 100
        points:
          - {name: 30T+70V, at: 30, simulation: {run: {trainers: 30, validators: 70}, speeds: {training: 53ms, scoring: 1ms, evaluating: 1ms}}}
          - {name: 50T+50V, at: 50, simulation: {run: {trainers: 50, validators: 50}, speeds: {training: 32ms, scoring: 1ms, evaluating: 1ms}}}
          - {name: 60T+40V, at: 60, simulation: {run: {trainers: 60, validators: 40}, speeds: {training: 27ms, scoring: 1ms, evaluating: 1ms}}}
          - {name: 70T+30V, at: 70, simulation: {run: {trainers: 70, validators: 30}, speeds: {training: 23ms, scoring: 2ms, evaluating: 2ms}}}
          - {name: 80T+20V, at: 80, simulation: {run: {trainers: 80, validators: 20}, speeds: {training: 20ms, scoring: 2ms, evaluating: 2ms}}}
          - {name: 90T+10V, at: 90, simulation: {run: {trainers: 90, validators: 10}, speeds: {training: 18ms, scoring: 5ms, evaluating: 5ms}}}
    measures: [target_s, target_round, best_accuracy, best_round, virtual_s, log_bytes]
    charts:
      - {kind: points, title: Virtual time to 90 % with 100 nodes, measure: target_s, x: trainers of 100}
      - {kind: curves, title: Test accuracy by time with 100 nodes, x: time, lines: trainers of 100}
paper:
  - claim: Of all splits of ten nodes, seven trainers and three validators reach the best accuracy.
    source: FLoBC, arXiv 2112.11873; the split is from a replication that cites the journal version
    published: 7 trainers and 3 validators were the best of 9T+1V to 5T+5V (accuracies are not available)
    part: ten
    measure: best_accuracy
    over: trainers of 10
    highest: 7T+3V
  - claim: Of all splits of ten nodes, seven trainers and three validators reach the target first.
    source: FLoBC, arXiv 2112.11873, as above; here by virtual time to the target
    part: ten-timed
    measure: target_s
    over: trainers of 10
    lowest: 7T+3V
