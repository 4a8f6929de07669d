# Trainers that join another owner's chain by invitation, and use that owner's Kafka and ledgers.
genesis:
  create: false
  existingConfigMap: shared-chain
  invitation: {existingSecret: our-invitation}
ratio: "3:0"
trainers: {firstIndex: 4}
data: {shards: 7}  # as in the owner's release, whose four trainers have the first shards
ledgers:
  replicas: 0
  external: ["north-flobc-ledger.north.svc:7000"]
explorer: {enabled: false}
kafka:
  mode: external
  external:
    address: north-flobc-kafka.north.svc:9092
    security: sasl_plaintext
    saslMechanism: PLAIN
    trainer: {user: flobc, existingSecret: north-flobc-kafka-password}  # a copy of the owner's Secret
    ledger: {user: flobc, existingSecret: north-flobc-kafka-password}  # for helm test
grpc:
  tls: {trainer: north-flobc-grpc-certificate, ledger: north-flobc-grpc-certificate}  # a copy too
redis:
  mode: external
