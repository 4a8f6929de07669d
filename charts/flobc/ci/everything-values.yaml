# Every extension point, and everything for a Prometheus operator.
image: {registry: registry.example.org/flobc/, tag: 1.2.3, pullPolicy: Always, pullSecrets: [registry]}
patience: 5
monitor: accuracy
data: {existingClaim: data-sets}
genesis: {admission: open}
trainers: &more
  extraEnv: [{name: HTTPS_PROXY, value: "http://proxy.example.org:3128"}]
  extraVolumes: [{name: more, emptyDir: {}}]
  extraVolumeMounts: [{name: more, mountPath: /more}]
  podLabels: {team: learning}
  podAnnotations: {example.org/owner: learning}
  nodeSelector: {kubernetes.io/arch: amd64}
  tolerations: [{key: learning, operator: Exists}]
  affinity:
    nodeAffinity:
      preferredDuringSchedulingIgnoredDuringExecution:
        - weight: 1
          preference: {matchExpressions: [{key: disk, operator: In, values: [ssd]}]}
  priorityClassName: learning
validators: *more
ledgers: *more
explorer: *more
tracker:
  <<: *more
  to: [mlflow, tensorboard]
  image: registry.example.org/flobc/flobc-trainer:1.2.3-mlflow
  ports: [5000]
  extraEnv: [{name: MLFLOW_TRACKING_URI, value: "http://mlflow.learning:5000"}]
kafka:
  bundled: &placed
    podLabels: {team: learning}
    podAnnotations: {example.org/owner: learning}
    nodeSelector: {kubernetes.io/arch: amd64}
    tolerations: [{key: learning, operator: Exists}]
    priorityClassName: learning
    storageClassName: fast
redis:
  bundled: *placed
networkPolicy:
  monitoring:
    - namespaceSelector:
        matchLabels: {kubernetes.io/metadata.name: monitoring}
tracing: {endpoint: "http://collector.monitoring:4317", sampleRatio: 0.1}
topologySpread: {whenUnsatisfiable: DoNotSchedule, topologyKey: topology.kubernetes.io/zone}
monitoring:
  bundled: {enabled: true}
  podMonitor: {enabled: true, labels: {release: prometheus}}
  rules: {enabled: true, labels: {release: prometheus}}
  dashboards: {enabled: true}
