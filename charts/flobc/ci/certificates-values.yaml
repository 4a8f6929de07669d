# Kafka knows its users by certificate, with the Secrets that Strimzi creates; Redis asks for a password alone.
kafka:
  mode: external
  external:
    address: kafka.example.org:9093
    security: ssl
    ca: {existingSecret: federation-cluster-ca-cert}
    certificateKey: user.crt
    privateKeyKey: user.key
    trainer: {existingSecret: kafka-trainers}
    validator: {existingSecret: kafka-validators}
    ledger: {existingSecret: kafka-ledgers}
redis:
  mode: external
  external: {address: "redis.example.org:6379", existingSecret: redis-ledgers}
