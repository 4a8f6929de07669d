# A company's platform: a pool of tainted nodes, Argo CD without cluster-wide rights, a service mesh, a managed Kafka with
# OAuth, and a managed Redis. The servers have public certificates.
commonLabels: {example.org/cost-centre: research}
nodeSelector: {example.org/pool: learning}
tolerations: [{key: dedicated, value: learning, effect: NoSchedule}]
reconfiguration: {admissionPolicy: false}
trainers:
  updateStrategy: {rollingUpdate: {maxUnavailable: 25%}}
kafka:
  mode: external
  external:
    address: kafka.example.org:9092
    topicPrefix: research.
    security: sasl_ssl
    ca: {key: ""}
    saslMechanism: OAUTHBEARER
    oauth:
      tokenUrl: https://login.example.org/oauth2/token
      scope: kafka
      extensions: {logicalCluster: lkc-1, identityPoolId: pool-1}
    trainer: {user: flobc-trainer, existingSecret: kafka-trainers}
    validator: {user: flobc-validator, existingSecret: kafka-validators}
    ledger: {user: flobc-ledger, existingSecret: kafka-ledgers}
redis:
  mode: external
  external: {address: "redis.example.org:6379", tls: true, ca: {key: ""}, existingSecret: redis-ledgers}
networkPolicy:
  extraEgress:
    - to: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: istio-system}}}]
      ports: [{port: 15012, protocol: TCP}]
