# A whole system in a kind cluster of 4 CPU and 8 GiB.
ratio: "4:4"
trainers:
  minIntervalMs: 0  # for make load
  storage: 256Mi
  resources:
    requests: {cpu: 50m, memory: 320Mi}
    limits: {memory: 736Mi}
validators:
  storage: 512Mi
  resources:
    requests: {cpu: 50m, memory: 320Mi}
    limits: {memory: 768Mi}
ledgers:
  keepBlocks: 5000
  resources:
    requests: {cpu: 50m, memory: 128Mi}
    limits: {memory: 384Mi}
archive:
  storage: 2Gi
explorer:
  indexSize: 256Mi
  resources:
    requests: {cpu: 20m, memory: 128Mi}
    limits: {memory: 256Mi}
genesis:
  resources:
    # On a full machine, a pod's share of the processors follows its request. With 50m, an upgrade would take minutes.
    requests: {cpu: 500m, memory: 256Mi}
    limits: {memory: 768Mi}
kafka:
  bundled:
    storage: 2Gi
    heap: 320m
    resources:
      requests: {cpu: 100m, memory: 512Mi}
      limits: {memory: 768Mi}
redis:
  bundled:
    storage: 1Gi
    resources:
      requests: {cpu: 20m, memory: 64Mi}
      limits: {memory: 256Mi}
