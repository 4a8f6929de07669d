# A thousand trainers of different speeds, for twenty rounds. This takes minutes on two cores.
run:
  encryption: false  # it would take most of the time
  task: synthetic:examples=20000,features=64,classes=10
  trainers: 1000
  validators: 4
  rounds: 20
  sync: bsp
data:
  partition: dirichlet:0.5
speeds:
  training: {lognormal: {median: 2s, sigma: 0.3}}
