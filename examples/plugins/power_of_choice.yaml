# Each round has the three of six candidates whose loss was the highest.
run:
  task: digits:mlp
  preset: fedavg
  weight_by: equal
  trainers: 10
  rounds: 30
  participation: 30%
  selection: power_of_choice.py:select
  publish_loss: true
data:
  partition: dirichlet:0.3
