# Ten trainers and four validators without faults. Start with this scenario, and compare the others with it.
run:
  encryption: false
  task: digits:mlp
  trainers: 10
  validators: 4
  rounds: 10
  sync: bsp
data:
  partition: dirichlet:0.5
