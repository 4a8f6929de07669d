# Trainers crash and return at random. Two trainers join later, and one leaves. A validator is down for a while.
run:
  encryption: false
  task: digits:mlp
  trainers: 12
  validators: 4
  rounds: 20
  sync: bap
  majority_ratio: 60%
  round_timeout: 10s
  admission: open
churn:
  events:
    - {at: 6s, what: join, trainers: [10, 11]}
    - {at: 9s, what: leave, trainers: [0]}
    - {at: 4s, what: crash, validators: [3]}
    - {at: 15s, what: return, validators: [3]}
  rates:
    - {trainers: 40%, crash_every: 20s, back_after: 3s}
