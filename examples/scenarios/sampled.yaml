# Ten thousand trainers, of which about 2 % take part in each round. The round closes at its deadline.
run:
  task: synthetic:examples=100000,features=32,classes=10
  trainers: 10000
  validators: 4
  rounds: 20
  participation: 2%
  sync: bsp
  round_timeout: 10s
  min_total_weight: 1%
training:
  epochs: 5
data:
  partition: iid
