# Settings of the chart. Helm refuses unknown keys and wrong values by values.schema.json. README.md lists all
# settings; it is generated from these comments. The defaults fit minikube; values-production.yaml is for real use.
# Which ratio, trust policy and synchronisation? See docs/operate/choose-values.md, or run: flobc docs choose-values

# The prefix of all object names; "" means the release's name and "flobc".
fullnameOverride: ""

# The container images of the services.
image:
  # The registry with flobc-ledger, flobc-validator, flobc-trainer and flobc-explorer; "" if the nodes have them already.
  registry: ""
  # The tag of the images; "" means the chart's appVersion.
  tag: ""
  # The pull policy: Always, IfNotPresent or Never.
  pullPolicy: IfNotPresent
  # Names of the Secrets for a private registry.
  pullSecrets: []
  # Complete image references, for example with a digest. They replace registry and tag.
  references:
    # The ledger image.
    ledger: ""
    # The validator image.
    validator: ""
    # The trainer image.
    trainer: ""
    # The image of the explorer.
    explorer: ""

# The total number of trainer and validator pods, which `ratio` divides; null means the sum of its two numbers.
nodes: null
# The ratio of trainers to validators, such as "7:3"; "" if both have `replicas`. It can change while the chain trains.
ratio: ""
# What controls the number of trainers and ledgers: `helm`, or `external` for kubectl scale, an HPA or flobc ops scale.
# With `external`, an upgrade or rollback sets the number only if it changes `ratio`, `replicas` or the size of the groups.
scaling: helm

# The block height at which training ends; 0 means never. The finished chain is still served, and a greater number continues
# the training.
rounds: 0
# End the training early, when the validators' median has not improved for this many rounds; 0 means never. A greater
# number continues the training.
patience: 0
# The median that `patience` watches: loss, or the name of the chain's metric.
monitor: loss
# With `rounds: 0`, let the chain rest once its model has converged, but not before block 100. A change of ratio or rules
# wakes it, and so does a load test. Scripts never rest, nor does a chain that was created elsewhere.
rest: true

# The machine learning task and the chain's rules. Task and seed are fixed for the life of a chain.
chain:
  # The trust policy: penalty, flobc, none, or a plug-in. "" means what `flobc run` chooses, usually penalty.
  # It can change while the chain trains.
  trust: ""
  # The synchronisation scheme: bsp, ssp, bap, or a plug-in. "" means what `flobc run` chooses, usually bsp. It
  # can change while the chain trains.
  sync: ""
  # How long a round waits for late trainers, such as 30s. "" means what `flobc run` chooses, usually 1min. It can change
  # while the chain trains.
  roundTimeout: ""
  # The share of the trainers whose updates a round needs, such as 50%. Trainers that were scaled down or are on probation
  # do not count. "" means two thirds. It can change while the chain trains, and while it waits for lost trainers.
  minAttendance: ""
  # The task; digits and synthetic need no external data.
  task: digits
  # The seed for the data shards and the first model.
  seed: 0
  # Mask updates, so that only their sum can be read. Then no update is scored. It needs 3 to 64 trainers, and cannot
  # change later.
  secureAggregation: false
  # Additional options of `flobc ops genesis`, such as ["--aggregator", "median", "--codec", "sign"]. Most can change later,
  # but not the codec or `--common-examples`.
  options: []

# The data for training and validation.
data:
  # The number of shards of the training data; null means one for each trainer of the install. Scaling keeps the shards:
  # more trainers share them, and fewer leave some unused. With a greater number, each new trainer brings more data.
  shards: null
  # How the data is divided into shards: iid, shared, dirichlet:0.5, label:2, quantity:0.5 or groups. "" means what
  # `flobc run` chooses, usually iid. It is fixed for the life of a chain.
  partition: ""
  # A PersistentVolumeClaim with data sets, mounted read-only by all trainers and validators; "" if the task needs none.
  existingClaim: ""
  # Parties with their own data, each {name, volume, nodeSelector}; `volume` is a volume of a pod without its name. Each
  # party runs one trainer and one validator, and only these mount its volume. They use all of it.
  parties: []

# The chain's genesis and keys.
genesis:
  # Create genesis and keys in a Job; false for a chain that was created elsewhere.
  create: true
  # The ConfigMap with the entry `genesis`, and `common-examples.npz` if the chain has one, if `create` is false.
  existingConfigMap: ""
  # Which of the release's chains runs. If one has ended, `flobc ops continue-chain` stores the next and raises this number.
  # From 2 on, the names of the chain's ConfigMap and of the invitation's Secret end with it, as in NAME-chain-2.
  generation: 1
  # Who may join as a trainer: invite (anyone with an invitation), allowlist (founders only) or open (anyone).
  admission: invite
  # The number of trainers in the genesis; null means all trainers of the install. Later trainers begin on probation.
  # Rounds need two thirds of the founders from the start, so count only trainers that will run.
  founders: null
  # The operator's key, which signs invitations.
  operator:
    # The Secret with the operator's key in `operator`; "" to let the Job create one.
    existingSecret: ""
  # The invitation with which trainers join, except founders.
  invitation:
    # The maximum number of trainers that can join with it.
    maxJoins: 10000
    # The block height at which it expires.
    untilHeight: 1000000000
    # The Secret with an invitation in `invitation`; "" to let the Job create one.
    existingSecret: ""
  # The size of the Job's /tmp, which is in memory and holds the first model.
  tmpSize: 256Mi
  # Resource requests and limits of the Jobs that create or change the chain.
  resources:
    requests: {cpu: 50m, memory: 256Mi}
    limits: {memory: 1Gi}

# An upgrade that changes the number of validators or a rule in `chain` changes the running chain.
reconfiguration:
  # Let the release's validators approve such changes; false refuses the upgrade.
  autoApprove: true
  # For tools that only render the chart: add an admission policy that keeps validators' pods until they have left the
  # chain. `kubectl apply` needs it. Argo CD runs hooks, so set it to false if your project may create no cluster-wide objects.
  admissionPolicy: true

# Trainers train the model, each on its own shard of the data.
trainers:
  # The number of pods; null means the trainers' part by `ratio`, or else the pods of `groups` or `data.parties`, or 2.
  replicas: null
  # Some of these pods with their own settings, each {name, replicas}, and optionally resources, nodeSelector, tolerations,
  # affinity, priorityClassName and runtimeClassName. For experiments also `attack`, such as "sign_flip", and
  # `slowdown`, such as 4 for trainings that take four times as long.
  groups: []
  # The number of trainers per pod; they share connections and the model. It is fixed for the life of a chain.
  perPod: 1
  # The shortest time between the starts of two rounds, in milliseconds. At 500, digits needs about one core. At 0, it
  # uses all that it can get, as a load test should. Longer rounds are not delayed.
  minIntervalMs: 500
  # The index of the first pod. A release of invited trainers sets it to use other shards than the owner's trainers.
  firstIndex: 0
  # How an upgrade replaces the pods, as in a StatefulSet. The default is one at a time, which is slow for many trainers
  # (`flobc docs kubernetes`).
  updateStrategy: {type: RollingUpdate}
  # The Secret with the keys `trainer-N`, in a group or party `trainer-NAME-N`; "" for the one that the genesis Job creates.
  # Trainers without a key create one.
  existingKeysSecret: ""
  # The size of each pod's volume for keys, unsent updates, and three times the model.
  storage: 1Gi
  # The storage class of the volumes; "" means the cluster's default.
  storageClassName: ""
  # The size of a separate volume with data sets for each pod, mounted read-only; "" for none. Each pod uses all of its data.
  dataStorage: ""
  # The size of each pod's /tmp, and of its shared memory.
  tmpSize: 1Gi
  # Resource requests and limits of a pod. The request suits digits, the limit up to 30 million parameters
  # (`flobc docs sizing`). To train on a GPU, add a limit such as nvidia.com/gpu: 1.
  resources:
    requests: {cpu: 100m, memory: 288Mi}
    limits: {memory: 2Gi}
  # The command that starts a script, such as `torchrun --standalone --nproc-per-node gpu` (`flobc docs scripts`).
  launcher: ""
  # Additional environment variables, as in a container.
  extraEnv: []
  # Additional volumes, as in a pod.
  extraVolumes: []
  # Additional volume mounts, as in a container.
  extraVolumeMounts: []
  # Additional labels of the pods.
  podLabels: {}
  # Additional annotations of the pods.
  podAnnotations: {}
  # The node selector of the pods.
  nodeSelector: {}
  # The tolerations of the pods.
  tolerations: []
  # The affinity rules of the pods.
  affinity: {}
  # The priority class of the pods.
  priorityClassName: ""
  # The ServiceAccount of the pods.
  serviceAccount:
    # Your own account; "" to let the chart create one.
    name: ""
    # The annotations of the created account, such as those for an identity at a cloud provider.
    annotations: {}
  # The runtime class of the pods, such as nvidia where it gives containers access to GPUs; "" means the default.
  runtimeClassName: ""

# Validators score updates and seal blocks. Their number can change while the chain trains (`reconfiguration`).
validators:
  # The number of validators; null means 2, the number of `data.parties`, or the validators' part by `ratio`.
  # Below 4, the chain tolerates no failure.
  replicas: null
  # The number of processes per validator that open, check, add and score updates. Give each one a core.
  scorers: 1
  # Keep all settled updates on each validator's volume as well. The volume then grows without limit.
  keepPayloads: false
  # The Secret with the keys `validator-N`; "" for the one that the genesis Job creates.
  existingKeysSecret: ""
  # The size of each validator's volume for its key, last seal, updates, steps, models and the optimiser's state.
  storage: 2Gi
  # The storage class of the volumes; "" means the cluster's default.
  storageClassName: ""
  # The size of a separate volume with data sets for each validator, mounted read-only; "" for none.
  dataStorage: ""
  # The size of each pod's /tmp, and of its shared memory.
  tmpSize: 1Gi
  # Resource requests and limits of a pod. The request suits digits, the limit up to 30 million parameters
  # (`flobc docs sizing`). A training uses a thread for each core of the CPU limit, or else of the request;
  # with `perPod` above 1, it uses one.
  resources:
    requests: {cpu: 100m, memory: 384Mi}
    limits: {memory: 2Gi}
  # The command that starts a script, such as `torchrun --standalone --nproc-per-node gpu` (`flobc docs scripts`).
  launcher: ""
  # Additional environment variables, as in a container.
  extraEnv: []
  # Additional volumes, as in a pod.
  extraVolumes: []
  # Additional volume mounts, as in a container.
  extraVolumeMounts: []
  # Additional labels of the pods.
  podLabels: {}
  # Additional annotations of the pods.
  podAnnotations: {}
  # The node selector of the pods.
  nodeSelector: {}
  # The tolerations of the pods.
  tolerations: []
  # The affinity rules of the pods.
  affinity: {}
  # The priority class of the pods.
  priorityClassName: ""
  # The ServiceAccount of the pods.
  serviceAccount:
    # Your own account; "" to let the chart create one.
    name: ""
    # The annotations of the created account, such as those for an identity at a cloud provider.
    annotations: {}
  # The runtime class of the pods, such as nvidia where it gives containers access to GPUs; "" means the default.
  runtimeClassName: ""

# Ledgers record certified blocks in Redis and serve the chain over gRPC.
ledgers:
  # The number of ledgers; 0 if `external` names others.
  replicas: 1
  # gRPC addresses (HOST:PORT) of ledgers outside this release, which trainers and the explorer use as well.
  external: []
  # How many of the newest blocks to keep, in Redis and in Kafka's log; 0 keeps all, and both then grow without limit. Only
  # archived blocks are deleted. If Redis is full, fewer are kept. `flobc docs sizing` has the sizes.
  keepBlocks: 20000
  # Autoscaling by CPU usage; requires a metrics server.
  autoscaling:
    # Create a HorizontalPodAutoscaler.
    enabled: false
    # The minimum number of pods.
    minReplicas: 1
    # The maximum number of pods.
    maxReplicas: 5
    # The target CPU usage, in percent of a pod's request.
    cpuPercent: 70
  # The Service of the ledgers.
  service:
    # The type: ClusterIP, NodePort or LoadBalancer.
    type: ClusterIP
    # PreferDualStack gives it an address of each family that the cluster has; or SingleStack, or RequireDualStack.
    ipFamilyPolicy: PreferDualStack
    # The annotations of the Service.
    annotations: {}
  # Resource requests and limits of a pod, and of the others with this image: `helm test`, and the Jobs for Secrets and `scaling`.
  # Clients that read slowly can make a ledger hold 1.5 GiB more than it usually needs.
  resources:
    requests: {cpu: 50m, memory: 192Mi}
    limits: {memory: 2Gi}
  # Additional environment variables, as in a container.
  extraEnv: []
  # Additional volumes, as in a pod.
  extraVolumes: []
  # Additional volume mounts, as in a container.
  extraVolumeMounts: []
  # Additional labels of the pods.
  podLabels: {}
  # Additional annotations of the pods.
  podAnnotations: {}
  # The node selector of the pods.
  nodeSelector: {}
  # The tolerations of the pods.
  tolerations: []
  # The affinity rules of the pods.
  affinity: {}
  # The priority class of the pods.
  priorityClassName: ""
  # The ServiceAccount of the pods.
  serviceAccount:
    # Your own account; "" to let the chart create one.
    name: ""
    # The annotations of the created account, such as those for an identity at a cloud provider.
    annotations: {}

# The archive, to which ledgers write blocks and the best model before they delete them (`flobc docs archive`).
archive:
  # Whether there is one. Without it, ledgers keep all blocks.
  enabled: true
  # Where it is: s3://BUCKET/PREFIX, the name of your own PersistentVolumeClaim, or "" for a claim that the chart creates.
  to: ""
  # The size of the created claim. A block needs about 20 kB with ten nodes, and each 1,000 blocks up to four models.
  storage: 10Gi
  # The storage class of the created claim; "" means the cluster's default.
  storageClassName: ""
  # The claim's access mode. With ReadWriteOnce, all ledgers run on one node. With ReadWriteMany or a bucket, they spread.
  accessMode: ReadWriteOnce
  # The URL of the S3 store, such as https://minio.storage:9000; "" means Amazon S3.
  endpoint: ""
  # The Secret with credentials for the S3 store as environment variables: AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION.
  existingSecret: ""
  # Also archive updates, so that all models can be recomputed. The archive then needs space for all of them, and every
  # client of the ledgers can download them, encrypted as the chain has them.
  payloads: false
  # Deprecated and without effect, because ledgers archive continuously.
  schedule: ""
  # Deprecated and without effect; see `ledgers.resources`.
  resources: {}
  # The ServiceAccount that may use the bucket. Ledgers run with it, as far as `ledgers.serviceAccount` says nothing else.
  serviceAccount:
    # Your own account; "" to let the chart create one.
    name: ""
    # The annotations of the created account, such as those for an identity at a cloud provider.
    annotations: {}

# The explorer shows the chain as web pages. It has read-only access to this release's ledgers and `ledgers.external`.
explorer:
  # Whether to create it.
  enabled: true
  # Whether viewers need the generated password in the Secret NAME-explorer-password. The pages offer the model, so turn it
  # off only for a public chain.
  login: true
  # The number of pods; each one follows the chain independently.
  replicas: 1
  # The disk space in each pod for the index of the chain, a few hundred bytes per update. It is lost with the pod.
  indexSize: 1Gi
  # The Service for the web pages, at port 80.
  service:
    # The type: ClusterIP, NodePort or LoadBalancer.
    type: ClusterIP
    # PreferDualStack gives it an address of each family that the cluster has; or SingleStack, or RequireDualStack.
    ipFamilyPolicy: PreferDualStack
    # The annotations of the Service.
    annotations: {}
  # An Ingress for that Service. `networkPolicy.viewers` must allow its controller.
  ingress:
    # Whether to create it.
    enabled: false
    # The Ingress class; "" means the cluster's default.
    className: ""
    # The annotations of the Ingress. Pages receive live updates as server-sent events, at least every 15 s. The proxy must
    # not buffer them, and its read timeout must be longer: nginx.ingress.kubernetes.io/proxy-buffering: "off" and
    # nginx.ingress.kubernetes.io/proxy-read-timeout: "3600". With several replicas, use sticky sessions.
    annotations: {}
    # The host name; "" for any. The pages are at its root path.
    host: ""
    # The Secret with the host's certificate in tls.crt and tls.key; "" for HTTP.
    tlsSecret: ""
  # Resource requests and limits of a pod.
  resources:
    requests: {cpu: 50m, memory: 128Mi}
    limits: {memory: 512Mi}
  # Additional environment variables, as in a container.
  extraEnv: []
  # Additional volumes, as in a pod.
  extraVolumes: []
  # Additional volume mounts, as in a container.
  extraVolumeMounts: []
  # Additional labels of the pods.
  podLabels: {}
  # Additional annotations of the pods.
  podAnnotations: {}
  # The node selector of the pods.
  nodeSelector: {}
  # The tolerations of the pods.
  tolerations: []
  # The affinity rules of the pods.
  affinity: {}
  # The priority class of the pods.
  priorityClassName: ""

# The tracker sends the chain's rounds to experiment trackers (`flobc docs tracking`). It has read-only access to ledgers.
tracker:
  # Any of tensorboard, mlflow and wandb; without one, there is no pod. The training loss needs --publish-loss in
  # `chain.options`.
  to: []
  # The complete reference of a trainer image that also has the trackers' packages; "" means `image.references.trainer`.
  image: ""
  # The ports of the trackers' servers, to which the NetworkPolicy lets the pod connect.
  ports: [443]
  # The size of the volume for TensorBoard's files, and for the ids with which a restart continues the same runs.
  storage: 1Gi
  # The storage class of the volume; "" means the cluster's default.
  storageClassName: ""
  # Resource requests and limits of the pod.
  resources:
    requests: {cpu: 50m, memory: 512Mi}
    limits: {memory: 1Gi}
  # Additional environment variables, as in a container, such as MLFLOW_TRACKING_URI or WANDB_API_KEY.
  extraEnv: []
  # Additional volumes, as in a pod.
  extraVolumes: []
  # Additional volume mounts, as in a container.
  extraVolumeMounts: []
  # Additional labels of the pod.
  podLabels: {}
  # Additional annotations of the pod.
  podAnnotations: {}
  # The node selector of the pod.
  nodeSelector: {}
  # The tolerations of the pod.
  tolerations: []
  # The affinity rules of the pod.
  affinity: {}
  # The priority class of the pod.
  priorityClassName: ""

# The log level of the services: DEBUG, INFO, WARNING or ERROR.
logLevel: INFO

# Run the services from a writable volume, so that `skaffold dev` can copy changed files into running pods.
development: false

# Kafka, which holds the ordered log and the updates.
kafka:
  # bundled (brokers in this release, with a generated password) or external.
  mode: bundled
  # Keep all updates forever, so that `flobc verify --full` can recompute every model. The volume then needs space for all of
  # them. If false, Kafka deletes an update when no block can use it any more. On an existing chain, also change the topic
  # (`flobc docs StoreFillsSoon`).
  keepUpdates: false
  # Brokers (KRaft), each with its own volume.
  bundled:
    # The number of brokers, 1 or 3; it cannot change after the installation. Three brokers keep three copies of each record,
    # prefer different nodes, and survive the loss of one (`flobc docs production`).
    replicas: 1
    # An image with Java, and with Kafka's jars in /opt/kafka/libs.
    image: apache/kafka:4.4.0
    # The size of its volume. The log needs 11 kB per kept block (`ledgers.keepBlocks`) with ten nodes.
    storage: 10Gi
    # The storage class of the volume; "" means the cluster's default.
    storageClassName: ""
    # The size of the Java heap.
    heap: 320m
    # Resource requests and limits of the pod.
    resources:
      requests: {cpu: 200m, memory: 576Mi}
      limits: {memory: 1Gi}
    # Additional labels of the pod.
    podLabels: {}
    # Additional annotations of the pod.
    podAnnotations: {}
    # The node selector of the pod.
    nodeSelector: {}
    # The tolerations of the pod.
    tolerations: []
    # The affinity rules of the pod.
    affinity: {}
    # The priority class of the pod.
    priorityClassName: ""
  # An existing Kafka; `flobc docs security` lists the rights that its users need.
  external:
    # The bootstrap address, HOST:PORT.
    address: ""
    # The prefix of all topic names, if the brokers require one. It is fixed for the life of a chain.
    topicPrefix: ""
    # The security protocol: plaintext, ssl (with certificates), sasl_plaintext or sasl_ssl (with passwords).
    security: plaintext
    # The SASL mechanism: PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER; "" means SCRAM-SHA-512.
    saslMechanism: ""
    # The token source for OAUTHBEARER: either `tokenUrl` or `audience`.
    oauth:
      # The token endpoint. Each role's user and password are its client id and client secret.
      tokenUrl: ""
      # The scope to ask that endpoint for.
      scope: ""
      # The CA of that endpoint's certificate.
      ca:
        # A Secret with the CA; "" if it is the brokers' CA or one of the system's.
        existingSecret: ""
        # The key of the CA in that Secret.
        key: ca.crt
      # Log in with a token of the pod's ServiceAccount for this audience. The roles then need no Secrets.
      audience: ""
      # SASL extensions by name, such as logicalCluster and identityPoolId for Confluent Cloud.
      extensions: {}
    # The CA of the brokers' certificates.
    ca:
      # A Secret with the CA; "" if it is in the Secret with the credentials.
      existingSecret: ""
      # The key of the CA in that Secret; "" to trust the system's CAs, as for most managed services.
      key: ca.crt
    # The key of the client certificate in each role's Secret; Strimzi has user.crt.
    certificateKey: tls.crt
    # The key of that certificate's private key; Strimzi has user.key.
    privateKeyKey: tls.key
    # The trainers' credentials.
    trainer:
      # The user name; $(FLOBC_INDEX) stands for the pod's index.
      user: trainer
      # The Secret with the client certificate for ssl, or the password for SASL.
      existingSecret: ""
      # The key of the password in the Secret; $(FLOBC_INDEX) stands for the pod's index.
      passwordKey: password
    # The validators' credentials.
    validator:
      # The user name; $(FLOBC_INDEX) stands for the pod's index.
      user: validator
      # The Secret with the client certificate for ssl, or the password for SASL.
      existingSecret: ""
      # The key of the password in the Secret; $(FLOBC_INDEX) stands for the pod's index.
      passwordKey: password
    # The ledgers' credentials.
    ledger:
      # The user name.
      user: ledger
      # The Secret with the client certificate for ssl, or the password for SASL.
      existingSecret: ""
      # The key of the password in the Secret.
      passwordKey: password

# Redis, in which ledgers store the chain.
redis:
  # bundled (one server in this release, with a generated password that only ledgers get) or external.
  mode: bundled
  # A single server with an append-only file on its own volume, and without eviction.
  bundled:
    # An image with redis-server and redis-cli on the PATH.
    image: redis:8.12.2
    # The size of its volume.
    storage: 5Gi
    # The storage class of the volume; "" means the cluster's default.
    storageClassName: ""
    # Resource requests and limits of the pod. Redis uses half of the memory limit (maxmemory) for 7 models (23 with the
    # codec int16), and 8 kB per kept block with ten nodes. When it is full, ledgers keep fewer models and blocks.
    resources:
      requests: {cpu: 50m, memory: 64Mi}
      limits: {memory: 1Gi}
    # Additional labels of the pod.
    podLabels: {}
    # Additional annotations of the pod.
    podAnnotations: {}
    # The node selector of the pod.
    nodeSelector: {}
    # The tolerations of the pod.
    tolerations: []
    # The affinity rules of the pod.
    affinity: {}
    # The priority class of the pod.
    priorityClassName: ""
  # An existing Redis; `flobc docs security` lists the rights that its user needs.
  external:
    # The address, HOST:PORT. With `sentinel.master`, the addresses of the Sentinels, separated by commas.
    address: ""
    # Failover with Redis Sentinel.
    sentinel:
      # The name under which the Sentinels watch the master; "" means that there are no Sentinels.
      master: ""
      # The port of the master and its replicas, for the network policies.
      serverPort: 6379
      # Whether the Sentinels require a password, which the Secret contains as `sentinel-password`.
      password: false
    # Connect with TLS.
    tls: false
    # The CA of the server's certificate.
    ca:
      # A Secret with the CA; "" if it is in the Secret with the credentials.
      existingSecret: ""
      # The key of the CA in that Secret; "" to trust the system's CAs, as for most managed services.
      key: ca.crt
    # The user name of the ledgers; "" means the default user.
    user: ""
    # The Secret with `password`, and tls.crt and tls.key for `clientCertificate`.
    existingSecret: ""
    # Whether the Secret contains a password.
    password: true
    # Whether the server requires a client certificate.
    clientCertificate: false

# Authentication between services over gRPC.
grpc:
  # Your own certificates for mutual TLS, for all roles or for none. Each Secret contains tls.crt and tls.key. Without them,
  # a release with ledgers or validators generates one certificate for all its services.
  tls:
    # The trainers' Secret.
    trainer: ""
    # The validators' Secret; the certificate must contain their host names.
    validator: ""
    # The ledgers' Secret; the certificate must contain their host names. `helm test` uses it as well.
    ledger: ""
    # The Secret with which the explorer and the tracker connect to ledgers.
    explorer: ""
  # The CA of all services' certificates.
  ca:
    # A Secret with the CA; "" if it is in the Secret with the credentials.
    existingSecret: ""
    # The key of the CA in that Secret.
    key: ca.crt

# Additional labels of all objects and pods. Kubernetes does not let the volume claims of a StatefulSet have them.
commonLabels: {}
# Additional labels of all pods.
podLabels: {}
# Additional annotations of all pods.
podAnnotations: {}
# The node selector of all pods. A role's own is added, key by key.
nodeSelector: {}
# The tolerations of all pods. A role's own are added.
tolerations: []
# The affinity rules of all pods. A role's own replace those of the same kind.
affinity: {}
# The priority class of all pods, unless a role has its own.
priorityClassName: ""
# The ServiceAccounts of all pods, unless a role has its own.
serviceAccount:
  # Your own account; "" to let the chart create one for each role. It gets the rights of the Jobs while they run.
  # Only Jobs and the bundled Prometheus mount its token.
  name: ""
  # The annotations of the created accounts.
  annotations: {}
# Pods that run to completion: hooks and tests. They ask Istio and Linkerd for a sidecar that ends with them, or for none.
jobs:
  # Additional labels of these pods.
  podLabels: {}
  # Additional annotations of these pods, for example to keep them out of another service mesh.
  podAnnotations: {}
# Additional objects of the release. A string entry is rendered as a template first.
extraObjects: []

# The security context of all pods. Every image runs under any user. If the platform assigns the ids, as OpenShift does,
# set runAsUser, runAsGroup and fsGroup to null.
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

# NetworkPolicies that allow only the necessary connections. They require a network plugin that enforces them.
networkPolicy:
  # Whether to create them.
  enabled: true
  # The ports of the cluster's name servers, as their pods listen; OpenShift has 5353.
  dnsPorts: [53]
  # The ports of the Kubernetes API, for the chart's Jobs and the bundled Prometheus; minikube has 8443, and MicroK8s 16443.
  # `kubectl get endpointslice kubernetes -n default` shows yours.
  kubernetesPorts: [443, 6443, 8443, 16443]
  # The ports of an HTTP proxy that trainers use (FLOBC_HTTP_PROXY in `trainers.extraEnv`).
  proxyPorts: []
  # Where all pods may also connect, such as to the control plane of a service mesh; as `egress` in a NetworkPolicy.
  extraEgress: []
  # Who may also connect to all pods, such as the proxies of a service mesh; as `ingress` in a NetworkPolicy.
  extraIngress: []
  # Other clients of validators, ledgers and the bundled Kafka, such as invited trainers; as `from` in a NetworkPolicy.
  # They also need the release's Secrets (`flobc docs kubernetes`).
  peers: []
  # Other clients of ledgers, as `from` in a NetworkPolicy.
  clients: []
  # Clients of the explorer, as `from` in a NetworkPolicy. `kubectl port-forward` always works.
  viewers: []
  # Clients that read metrics, as `from` in a NetworkPolicy.
  monitoring: []

# PodDisruptionBudgets, which limit how many pods a node drain evicts at once.
podDisruptionBudgets:
  # Whether to create them. Validators get one only if there are at least 4.
  enabled: true

# Spreading the pods of a role over different nodes.
topologySpread:
  # Whether to spread them.
  enabled: true
  # The node label by which pods are spread.
  topologyKey: kubernetes.io/hostname
  # ScheduleAnyway, or DoNotSchedule to leave pods pending instead.
  whenUnsatisfiable: ScheduleAnyway

# Distributed tracing of updates (`flobc docs monitoring tracing`).
tracing:
  # An OpenTelemetry collector (OTLP over gRPC), such as http://collector.monitoring:4317; "" to disable tracing.
  endpoint: ""
  # The share of traces that is recorded, from 0 to 1.
  sampleRatio: 1

# Monitoring with Prometheus and Grafana. Every service exposes metrics at port 9100.
monitoring:
  # Prometheus and Grafana in this release, for evaluation. Their data is lost when the pods restart.
  bundled:
    # Whether to start Prometheus, and Grafana with FLoBC's dashboards.
    enabled: false
    # Prometheus, which scrapes the metrics of all services.
    prometheus:
      # The container image.
      image: prom/prometheus:v3.17.1
      # How long metrics are stored.
      retention: 24h
      # Resource requests and limits of the pod.
      resources:
        requests: {cpu: 50m, memory: 128Mi}
        limits: {memory: 512Mi}
    # Grafana, with read-only dashboards. It needs no login, because it shows only what the metrics ports do.
    grafana:
      # The container image.
      image: grafana/grafana:13.2.3
      # Resource requests and limits of the pod.
      resources:
        requests: {cpu: 50m, memory: 256Mi}
        limits: {memory: 1Gi}
  # A PodMonitor for the Prometheus Operator.
  podMonitor:
    # Whether to create it.
    enabled: false
    # The scrape interval.
    interval: 15s
    # The labels by which the operator selects it.
    labels: {}
  # Alerts, as PrometheusRules for the same operator.
  rules:
    # Whether to create them.
    enabled: false
    # The labels by which the operator selects them.
    labels: {}
  # Grafana dashboards, as ConfigMaps.
  dashboards:
    # Whether to create them.
    enabled: false
    # The labels by which Grafana's sidecar selects them.
    labels: {grafana_dashboard: "1"}
