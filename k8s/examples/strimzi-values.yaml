# The chart's values for the Kafka of strimzi.yaml.
kafka:
  mode: external
  external: {address: "federation-kafka-bootstrap:9092"}
