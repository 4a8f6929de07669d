# Six attackers join a chain of ten trainers, at most two per block. They send the opposite of their updates.
run:
  encryption: false
  task: digits:mlp
  trainers: 16
  validators: 4
  rounds: 20
  sync: bsp
  admission: open
  max_joins: 2
data:
  partition: dirichlet:0.5
churn:
  events:
    - {at: 3s, what: join, trainers: [10, 11, 12, 13, 14, 15]}
attacks:
  trainers: ["sign_flip@0.375"]
