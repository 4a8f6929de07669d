# Ten thousand trainers, of which the chain draws 2 % for each round.
run:
  encryption: false
  task: synthetic:examples=100000,features=32,classes=10
  trainers: 10000
  validators: 4
  rounds: 20
  participation: 2%
  sync: bsp
training:
  epochs: 5
data:
  partition: iid
