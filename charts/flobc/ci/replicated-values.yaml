# No single server: three brokers, two ledgers, and a Redis whose Sentinels name the current master.
ratio: "6:4"
ledgers: {replicas: 2}
archive: {to: "s3://archives/chain", existingSecret: archive}  # with a volume, the ledgers would share a node
kafka:
  bundled: {replicas: 3}
redis:
  mode: external
  external:
    address: "sentinel-0.redis:26379,sentinel-1.redis:26379,sentinel-2.redis:26379"
    existingSecret: redis
    sentinel: {master: flobc, password: true}
