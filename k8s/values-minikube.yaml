# What fits the smallest default of `minikube start`, which leaves a release 2,816 MiB and 1.2 CPUs. The chart's own
# defaults have these sizes; `make up` adds Prometheus and Grafana.
ratio: "2:2"
trainers:
  minIntervalMs: 0  # for make load
ledgers:
  keepBlocks: 5000
# minikube tells Kubernetes the memory of the whole host, so the scheduler would admit pods for which there is no room, and
# the kernel would then kill processes. This quota refuses such a pod instead. It has room for three trainers, two validators
# and one Job of an upgrade, which use less than they request.
extraObjects:
  - apiVersion: v1
    kind: ResourceQuota
    metadata: {name: flobc-minikube}
    spec:
      hard: {requests.memory: 3240Mi}
