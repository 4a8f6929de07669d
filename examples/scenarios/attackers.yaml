# Three of ten trainers send the opposite of their update, three times as large. One of four validators votes at random.
run:
  encryption: false
  task: digits:mlp
  trainers: 10
  validators: 4
  rounds: 15
  sync: bsp
data:
  partition: dirichlet:0.5
attacks:
  trainers: ["sign_flip:factor=3@0.3"]
  validators: ["random@0.25"]
