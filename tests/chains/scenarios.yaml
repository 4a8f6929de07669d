# The scenario of each stored chain, by the name of its file. make_chains.py adds a tiny task, and turns encryption off.
joint_rejections:
  run: {trainers: 8, rounds: 9, sync: bsp, scoring: joint, trust: penalty, server_optimizer: nesterov, codec: int16}
  training: {epochs: 6}
  data: {partition: "dirichlet:5"}
  attacks: {trainers: ["sign_flip:factor=8@12%", "label_flip@12%", "nan@12%"]}
joint_common_examples:
  run: {trainers: 8, rounds: 5, sync: bsp, scoring: joint, server_optimizer: none, codec: int16}
  data: {partition: "label:2", common_examples: from-data}
  attacks: {trainers: ["free_rider@12%", "ipm:epsilon=2@25%"], validators: ["adaptive@25%"]}
joint_backstops:
  run: {trainers: 4, rounds: 6, sync: bsp, scoring: joint, server_optimizer: momentum, codec: sign}
  attacks: {trainers: ["sign_flip:factor=30@75%"]}
joint_overshoot:
  run: {trainers: 3, rounds: 3, sync: bsp, scoring: joint, server_optimizer: momentum, server_learning_rate: 40, codec: int16}
joint_one_validator:
  run: {trainers: 6, validators: 1, rounds: 6, sync: bsp, scoring: joint, aggregator: norm_clip, codec: sparse}
  training: {epochs: 4}
  data: {partition: "quantity:2"}
  attacks: {trainers: ["sign_flip:factor=5@17%"]}
joint_three_sites:
  run: {trainers: 3, validators: 3, rounds: 6, sync: bsp, scoring: joint, codec: int16}
  training: {epochs: 4}
  data: {partition: "dirichlet:0.3", validator_partition: sites}
too_few:
  run: {trainers: 4, validators: 4, rounds: 3, sync: bsp, min_updates: 4, scoring: joint, codec: int16}
  attacks: {trainers: ["nan@25%"]}
reconfiguration:
  run: {trainers: 5, validators: 5, rounds: 7, sync: bap, scoring: joint, admission: open, round_timeout: 3s, aggregator: geometric_median, codec: int16}
  attacks: {validators: ["equivocating@20%"]}
  churn:
    events:
      - {at: 1s, what: join, trainers: [4]}
      - {at: 2s, what: remove, trainers: [0], validators: [0]}
late_updates:
  run: {trainers: 9, validators: 1, rounds: 8, sync: bap, scoring: alone, trust: penalty, aggregator: trimmed_mean, server_optimizer: adam, codec: int16}
  speeds: {stragglers: [{share: 33%, factor: 2.5}]}
  attacks: {trainers: ["sign_flip:factor=3@17%"]}
deadlines:
  run: {trainers: 5, validators: 1, rounds: 4, sync: ssp, round_timeout: 1500ms, scoring: alone, trust: flobc, aggregator: median, server_optimizer: yogi, codec: int16}
  speeds: {stragglers: [{share: 40%, factor: 2}]}
encrypted:
  run: {trainers: 5, rounds: 2, sync: bsp, scoring: none, trust: none, aggregator: krum, encryption: true, codec: float32}
private:
  run: {trainers: 8, validators: 1, rounds: 2, sync: bsp, aggregator: multi_krum, dp_noise_multiplier: 1, encryption: true}
sampled:
  run: {trainers: 8, validators: 1, rounds: 3, sync: bsp, participation: 50%, aggregator: centered_clipping, codec: int16}
  attacks: {trainers: ["scaling:factor=3@25%"]}
joint_passes:
  run: {trainers: 12, validators: 1, rounds: 3, sync: bsp, scoring: joint, norm_factor: 0%, server_optimizer: none, codec: int16}
  training: {epochs: 4}
  attacks: {trainers: ["sign_flip:factor=24@8%", "sign_flip:factor=13@8%", "sign_flip:factor=6@8%", "sign_flip:factor=3@8%"]}
agreed_sizes:
  run: {trainers: 7, validators: 1, rounds: 2, sync: bsp, sizes: "20,40,160,0,0,0,0", norm_factor: 100%, codec: int16}
  training: {batch_size: 2, learning_rate: 0.002}
  data: {partition: "quantity:0.5"}
  attacks: {trainers: ["scaling:factor=30@29%"]}
known_to_differ:
  run: {trainers: 5, validators: 1, rounds: 3, sync: bsp, known_to_differ: "0,1,2,3,4", weight_by: claims, codec: int16}
  data: {partition: "quantity:2"}
  attacks: {trainers: ["sign_flip@20%"]}
backdoor:
  run: {trainers: 7, validators: 1, rounds: 3, sync: bsp, aggregator: excess_filter, weight_by: equal, codec: int16}
  data: {partition: "quantity:2"}
  attacks: {trainers: ["backdoor:size=1,value=8@29%"]}
absences:
  run: {trainers: 5, validators: 1, rounds: 9, sync: bsp, round_timeout: 5s, liveness_rounds: 2, codec: int16}
  speeds: {training: 2s, stragglers: [{share: 20%, factor: 4}]}
  churn: {events: [{at: 1s, what: crash, trainers: [0]}, {at: 6s, what: leave, trainers: [1, 2]}, {at: 14s, what: return, trainers: [1]}]}
masked:
  run: {trainers: 4, validators: 4, rounds: 6, secure_aggregation: true, round_timeout: 5s, sizes: "20,40,160,80"}
  speeds: {training: 2s}
  churn: {events: [{at: 3s, what: crash, trainers: [0]}, {at: 9s, what: return, trainers: [0]}]}
masked_garbage:
  run: {trainers: 3, validators: 2, rounds: 5, secure_aggregation: true, server_optimizer: none}
  attacks: {trainers: ["sign_flip:factor=6@33%"]}
masked_lost_shares:
  run: {trainers: 3, validators: 4, rounds: 3, secure_aggregation: true, round_timeout: 5s}
  speeds: {training: 2s}
  churn: {events: [{at: 1s, what: crash, validators: [0, 1]}, {at: 1500ms, what: return, validators: [1]}]}
