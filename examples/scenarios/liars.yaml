# Three of ten trainers know the honest updates and hide their attack among them. One of seven validators gives these
# attackers the highest scores, and another one signs two seals.
run:
  encryption: false
  task: digits:mlp
  trainers: 10
  validators: 7
  rounds: 15
  sync: bsp
data:
  partition: dirichlet:0.5
attacks:
  trainers: ["alie:z=1.5@0.3"]
  validators: ["inflation@0.15", "equivocating@0.15"]
