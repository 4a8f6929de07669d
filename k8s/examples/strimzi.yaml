# A Kafka of three brokers for FLoBC, run by the Strimzi operator (API v1), in the namespace of the release:
#
#   kubectl apply -n flobc -f k8s/examples/strimzi.yaml
#   kubectl wait -n flobc kafka/federation --for=condition=Ready --timeout=10m
#   helm install flobc charts/flobc -n flobc -f k8s/examples/strimzi-values.yaml
#
# The services create their topics themselves. Like the bundled Kafka, this one has no authentication and admits only
# the release's pods. Nodes of other organisations need a listener with TLS and users (docs/operate/security.md).
apiVersion: kafka.strimzi.io/v1
kind: KafkaNodePool
metadata:
  name: brokers
  labels: {strimzi.io/cluster: federation}
spec:
  replicas: 3
  roles: [broker, controller]
  storage:
    type: persistent-claim
    size: 10Gi
    deleteClaim: false  # the chain depends on this log
  jvmOptions: {-Xms: 512m, -Xmx: 512m}
  resources:
    requests: {cpu: 200m, memory: 1Gi}
    limits: {memory: 1Gi}
  template:
    pod:
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {strimzi.io/cluster: federation, strimzi.io/pool-name: brokers}
---
apiVersion: kafka.strimzi.io/v1
kind: Kafka
metadata:
  name: federation
spec:
  kafka:
    listeners:
      - name: plain
        port: 9092
        type: internal
        tls: false
        networkPolicyPeers:
          - podSelector:
              matchLabels: {app.kubernetes.io/name: flobc}
    config:
      # With this default, the services wait for all three brokers before they create a topic.
      default.replication.factor: 3
      min.insync.replicas: 2
      offsets.topic.replication.factor: 3
      transaction.state.log.replication.factor: 3
      transaction.state.log.min.isr: 2
      auto.create.topics.enable: false
      # Kafka's fixed buffers carry only 1 MB/s over a round trip of 100 ms.
      socket.send.buffer.bytes: -1
      socket.receive.buffer.bytes: -1
      log.retention.check.interval.ms: 60000
    template:
      podDisruptionBudget: {maxUnavailable: 1}
