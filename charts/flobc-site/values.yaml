# Settings of the chart. Helm refuses unknown keys and wrong values by values.schema.json. README.md lists all
# settings; it is generated from these comments.

# The text of the federation file: `--set-file federation=FILE`.
federation: ""
# The federation's id, which the members have compared: `--set id=ID`.
id: ""

# From site.yaml: how many studies run at once.
slots: 1
# From site.yaml: the data sets by name. A path is `claim:NAME` or `claim:NAME/PATH`. No number in a
# report about a data set describes fewer than its `min_patients`.
datasets: {}
# From site.yaml: environment variables for the nodes of studies.
environment: {}
# From site.yaml: the `device` of each study's trainer, and the `launcher` that starts its script.
trainer: {}
# From site.yaml: the same for its validator.
validator: {}
# From site.yaml: additional servers to which studies may connect.
hosts: []

# From secrets.json: the site's identity.
secrets:
  # The site's name in the federation.
  name: ""
  # The key with which the site signs.
  key: ""
  # The key of its TLS certificate.
  tlsKey: ""
# A Secret with the key `secrets.json`. With it, set only `secrets.name`; Helm then stores no key.
existingSecret: ""

# The site's access to the federation's Kafka.
kafka:
  # The site's password.
  password: ""
  # A Secret with the key `password`, in place of `kafka.password`.
  existingSecret: ""

# The container image of the site and its studies.
image:
  # The registry with flobc-site; "" if the nodes have it already.
  registry: ""
  # The tag; "" means the chart's appVersion.
  tag: ""
  # A complete reference, such as an image with more packages. It replaces registry and tag.
  reference: ""
  # The pull policy: Always, IfNotPresent or Never.
  pullPolicy: IfNotPresent
  # Names of the Secrets for a private registry.
  pullSecrets: []

# The volume with the site's consents, privacy budgets, studies and results. It outlives the release.
storage:
  # Its size.
  size: 10Gi
  # Its storage class; "" means the cluster's default.
  storageClassName: ""
  # ReadWriteOnce keeps studies on the site's node; with ReadWriteMany they run on any node.
  accessMode: ReadWriteOnce
  # Your own claim, in place of a new one.
  existingClaim: ""

# The Service at which other sites reach this site's validators. Slot n has the first port plus n.
service:
  # ClusterIP, LoadBalancer or NodePort. Node ports equal the Service's ports.
  type: ClusterIP
  # PreferDualStack gives it an address of each family that the cluster has; or SingleStack, or RequireDualStack.
  ipFamilyPolicy: PreferDualStack
  # The first port; 0 means the port on the site's card. Set it if the federation file does not have the card yet.
  port: 0
  # Annotations, for example for a load balancer.
  annotations: {}

# The security context of all pods. Every image runs under any user. If the platform assigns the ids, as OpenShift does,
# set runAsUser, runAsGroup and fsGroup to null. If the user may not read the data sets, add supplementalGroups.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
# The security context of all containers.
containerSecurityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}

# Additional labels of all objects and pods.
commonLabels: {}
# Additional labels of all pods.
podLabels: {}
# Additional annotations of all pods.
podAnnotations: {}
# The node selector of all pods.
nodeSelector: {}
# The tolerations of all pods.
tolerations: []
# The affinity rules of all pods.
affinity: {}
# The priority class of all pods.
priorityClassName: ""
# Additional objects of the release. A string entry is rendered as a template first.
extraObjects: []

# The pod that answers proposals, and is the studies' proxy.
site:
  # Its requests and limits.
  resources:
    requests: {cpu: 50m, memory: 256Mi}
    limits: {memory: 1Gi}
  # More environment variables, as in a container.
  extraEnv: []
  # More volumes, as in a pod, such as a Secret with a client certificate for Kafka.
  extraVolumes: []
  # More volume mounts, as in a container.
  extraVolumeMounts: []
  # The ServiceAccount of this pod, which gets the right to create study pods.
  serviceAccount:
    # Your own account; "" to let the chart create one.
    name: ""
    # The annotations of the created account, such as those for an identity at a cloud provider.
    annotations: {}

# The pod of each study.
studies:
  # Requests and limits of trainer, validator, ledger and explorer together. Add a GPU here. The trainer uses as many
  # threads as the CPU limit has cores, or else the request.
  resources:
    requests: {cpu: 250m, memory: 1Gi}
    limits: {memory: 4Gi}
  # A runtime class, for GPUs or for a sandbox such as gVisor.
  runtimeClassName: ""
  # Additional labels of these pods, and of the Job that checks an upgrade.
  podLabels: {}
  # Their additional annotations. They opt out of Istio and Linkerd; here you can keep them out of another service mesh.
  podAnnotations: {}
  # The ServiceAccount of these pods. A study's code can use its identity at a cloud provider.
  serviceAccount:
    # Your own account; "" to let the chart create one.
    name: ""
    # The annotations of the created account, such as those for an identity at a cloud provider.
    annotations: {}
  # The Redis of the study's ledger.
  redis:
    # The container image.
    image: redis:8.12.2
    # Its requests and limits. Redis uses half of the memory limit for blocks and models.
    resources:
      requests: {cpu: 20m, memory: 64Mi}
      limits: {memory: 1Gi}

# NetworkPolicies. They require a network plugin that enforces them.
networkPolicy:
  # Whether to create them. Without them, a study's code can connect anywhere.
  enabled: true
  # Where the site may connect, as `egress` in a NetworkPolicy; [{}] means anywhere. It needs DNS, the Kubernetes API,
  # Kafka, the other sites and `hosts`.
  egress: [{}]
  # The clients of validators, as `from` in a NetworkPolicy; [] means all. They always need a member's certificate.
  peers: []
  # Clients that read metrics, as `from` in a NetworkPolicy; [] means none.
  monitoring: []

# A PodMonitor for the Prometheus Operator.
podMonitor:
  # Whether to create it.
  enabled: false
  # Labels by which your Prometheus selects it.
  labels: {}

# The site's alerts, as a PrometheusRule for the Prometheus Operator.
rules:
  # Whether to create the site's alerts.
  enabled: false
  # Labels by which your Prometheus selects them.
  labels: {}

# The site's dashboard, as a ConfigMap for Grafana's sidecar.
dashboards:
  # Whether to create the site's dashboard.
  enabled: false
  # The labels by which Grafana's sidecar selects it.
  labels: {grafana_dashboard: "1"}
