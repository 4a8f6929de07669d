# A release that keeps training when one validator, one broker or one ledger fails (`flobc docs production`):
#   helm install flobc charts/flobc -f charts/flobc/values-production.yaml
# It is sized for up to 20 million parameters (`flobc docs sizing`). Memory requests equal the limits, so that a full node
# evicts none of its pods. Choose it at the installation, because the number of brokers cannot change later.
# Its ledgers share a node until you give the archive a bucket (`flobc docs archive`).
ratio: "6:4"
trainers:
  minIntervalMs: 0
  resources:
    requests: {cpu: 1, memory: 2Gi}
validators:
  storage: 10Gi
  resources:
    requests: {cpu: 1, memory: 2Gi}
ledgers:
  replicas: 2
  resources:
    requests: {cpu: 250m, memory: 2Gi}
    limits: {memory: 2Gi}
archive:
  storage: 100Gi
explorer:
  resources:
    requests: {memory: 512Mi}
genesis:
  resources:
    requests: {memory: 2Gi}
    limits: {memory: 2Gi}
kafka:
  bundled:
    replicas: 3
    storage: 100Gi
    heap: 1g
    resources:
      requests: {cpu: 500m, memory: 2Gi}
      limits: {memory: 2Gi}
redis:
  bundled:
    storage: 20Gi
    resources:
      requests: {cpu: 250m, memory: 4Gi}
      limits: {memory: 4Gi}
