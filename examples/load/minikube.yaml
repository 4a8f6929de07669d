# Few trainers beside two validators, which is what a default minikube has memory for.
name: One to three trainers
steps:
  - {trainers: 1, validators: 2}
  - {trainers: 2, validators: 2}
  - {trainers: 3, validators: 2}
repeats: 3
warm_up: {seconds: 2}
measure: {seconds: 12}
