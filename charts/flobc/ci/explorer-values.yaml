# A party that only looks: explorers of a chain made elsewhere, behind an Ingress; no Kafka, no Redis, no key.
genesis: {create: false, existingConfigMap: shared-chain}
trainers: {replicas: 0}
validators: {replicas: 0}
ledgers:
  replicas: 0
  external: ["north-flobc-ledger.north.svc:7000", "south.example.org:7443"]
explorer:
  replicas: 2
  indexSize: 4Gi
  ingress:
    enabled: true
    className: nginx
    annotations:
      nginx.ingress.kubernetes.io/proxy-buffering: "off"
      nginx.ingress.kubernetes.io/proxy-read-timeout: "3600"
      nginx.ingress.kubernetes.io/affinity: cookie
    host: chain.example.org
    tlsSecret: chain-example-org
grpc:
  tls: {explorer: north-flobc-grpc-certificate, ledger: north-flobc-grpc-certificate}  # a copy of the owner's Secret
kafka: {mode: external}
redis: {mode: external}
networkPolicy:
  viewers:
    - namespaceSelector:
        matchLabels: {kubernetes.io/metadata.name: ingress-nginx}
