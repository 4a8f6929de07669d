# Made by `make charts`; not to be edited.
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: r1-flobc-trainer
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: trainer, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
automountServiceAccountToken: false
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: r1-flobc-validator
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: validator, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
automountServiceAccountToken: false
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: r1-flobc-ledger
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: ledger, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
automountServiceAccountToken: false
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: r1-flobc-explorer
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: explorer, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
automountServiceAccountToken: false
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: r1-flobc-kafka
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: kafka, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
automountServiceAccountToken: false
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: r1-flobc-redis
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: redis, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
automountServiceAccountToken: false
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: r1-flobc-test
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: test, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
automountServiceAccountToken: false
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: r1-flobc-validator
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: validator, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
spec:
  maxUnavailable: 2
  selector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: validator}
---
apiVersion: v1
kind: Service
metadata:
  name: r1-flobc-explorer
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: explorer, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
spec:
  type: ClusterIP
  sessionAffinity: ClientIP
  selector: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: explorer}
  ports:
  - {name: http, port: 80, targetPort: http}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: r1-flobc-explorer
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: explorer, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
spec:
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: explorer}
  template:
    metadata:
      labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: explorer}
    spec:
      enableServiceLinks: false
      serviceAccountName: r1-flobc-explorer
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
        labelSelector:
          matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: explorer}
      terminationGracePeriodSeconds: 15
      containers:
      - name: explorer
        image: flobc-explorer:0.1.0
        imagePullPolicy: IfNotPresent
        env:
        - {name: FLOBC_GENESIS, value: /chain/genesis}
        - {name: FLOBC_LEDGERS, value: 'r1-flobc-ledger.prod.svc:7000'}
        - {name: FLOBC_ROUNDS, value: '0'}
        - {name: FLOBC_LISTEN, value: '0.0.0.0:8080'}
        - {name: FLOBC_METRICS, value: '0.0.0.0:9100'}
        - {name: FLOBC_DATA, value: /tmp/index}
        - {name: FLOBC_LOG_LEVEL, value: INFO}
        - {name: OMP_NUM_THREADS, value: '1'}
        ports:
        - {name: http, containerPort: 8080}
        - {name: metrics, containerPort: 9100}
        lifecycle:
          preStop:
            exec:
              command: [sleep, '3']
        startupProbe:
          httpGet: {path: /healthz, port: http}
          periodSeconds: 2
          timeoutSeconds: 3
          failureThreshold: 300
        livenessProbe:
          httpGet: {path: /healthz, port: http}
          periodSeconds: 10
          timeoutSeconds: 5
          failureThreshold: 6
        readinessProbe:
          httpGet: {path: /readyz, port: http}
          periodSeconds: 5
          timeoutSeconds: 3
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
        resources:
          limits: {memory: 512Mi}
          requests: {cpu: 50m, memory: 256Mi}
        volumeMounts:
        - {name: chain, mountPath: /chain, readOnly: true}
        - {name: tmp, mountPath: /tmp}
      volumes:
      - name: chain
        configMap:
          name: r1-flobc-chain-2
          items:
          - {key: genesis, path: genesis}
      - name: tmp
        emptyDir: {sizeLimit: 1Gi}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: r1-flobc-genesis
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: genesis, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
  annotations: {helm.sh/hook: 'pre-install,pre-upgrade,pre-rollback', helm.sh/hook-delete-policy: 'before-hook-creation,hook-succeeded',
    helm.sh/hook-weight: '-10'}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: r1-flobc-genesis
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: genesis, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
  annotations: {helm.sh/hook: 'pre-install,pre-upgrade,pre-rollback', helm.sh/hook-delete-policy: 'before-hook-creation,hook-succeeded',
    helm.sh/hook-weight: '-10'}
rules:
- apiGroups: ['']
  resources: [configmaps, secrets]
  verbs: [create]
- apiGroups: ['']
  resources: [configmaps]
  resourceNames: [r1-flobc-chain, r1-flobc-chain-3]
  verbs: [get]
- apiGroups: ['']
  resources: [secrets]
  resourceNames: [r1-flobc-trainer-keys, r1-flobc-validator-keys, r1-flobc-operator-key, r1-flobc-invitation]
  verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: r1-flobc-genesis
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: genesis, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
  annotations: {helm.sh/hook: 'pre-install,pre-upgrade,pre-rollback', helm.sh/hook-delete-policy: 'before-hook-creation,hook-succeeded',
    helm.sh/hook-weight: '-10'}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: r1-flobc-genesis}
subjects:
- {kind: ServiceAccount, name: r1-flobc-genesis, namespace: prod}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: r1-flobc-genesis
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: genesis, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
  annotations: {helm.sh/hook: 'pre-install,pre-upgrade,pre-rollback', helm.sh/hook-delete-policy: 'before-hook-creation,hook-succeeded',
    helm.sh/hook-weight: '-5'}
spec:
  backoffLimit: 6
  podFailurePolicy:
    rules:
    - action: FailJob
      onExitCodes:
        containerName: genesis
        operator: In
        values: [2]
      onPodConditions: []
  template:
    metadata:
      labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: genesis}
    spec:
      enableServiceLinks: false
      serviceAccountName: r1-flobc-genesis
      automountServiceAccountToken: true
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      restartPolicy: Never
      containers:
      - name: genesis
        image: flobc-validator:0.1.0
        imagePullPolicy: IfNotPresent
        command: [python, -m, flobc.ops.k8s_jobs, publish-genesis]
        args: [--task, digits, --seed, '0', --trainers, '1', --validators, '7', --admission, invite]
        env:
        - {name: CHAIN, value: r1-flobc-chain}
        - {name: NEWEST, value: r1-flobc-chain}
        - {name: SUCCESSOR, value: r1-flobc-chain-3}
        - {name: SUCCEEDED, value: 'yes'}
        - {name: TRAINER_KEYS, value: r1-flobc-trainer-keys}
        - {name: VALIDATOR_KEYS, value: r1-flobc-validator-keys}
        - {name: OPERATOR_KEY, value: r1-flobc-operator-key}
        - {name: INVITATION, value: r1-flobc-invitation}
        - {name: MAX_JOINS, value: '10000'}
        - {name: UNTIL_HEIGHT, value: '1000000000'}
        - {name: NAMESPACE, value: prod}
        - {name: INSTANCE, value: r1}
        - {name: OMP_NUM_THREADS, value: '1'}
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
        resources:
          limits: {memory: 1Gi}
          requests: {cpu: 100m, memory: 512Mi}
        volumeMounts:
        - {name: tmp, mountPath: /tmp}
      volumes:
      - name: tmp
        emptyDir: {medium: Memory, sizeLimit: 256Mi}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: r1-flobc-kafka
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: kafka, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
data: {server.properties: 'process.roles=broker,controller

    node.id=1

    controller.quorum.bootstrap.servers=localhost:9093

    listeners=PLAINTEXT://0.0.0.0:9092,CONTROLLER://localhost:9093

    advertised.listeners=PLAINTEXT://r1-flobc-kafka-0.r1-flobc-kafka.prod.svc:9092,CONTROLLER://localhost:9093

    controller.listener.names=CONTROLLER

    listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT

    log.dirs=/var/lib/kafka/data

    default.replication.factor=1

    offsets.topic.replication.factor=1

    transaction.state.log.replication.factor=1

    transaction.state.log.min.isr=1

    share.coordinator.state.topic.replication.factor=1

    share.coordinator.state.topic.min.isr=1

    group.initial.rebalance.delay.ms=0

    auto.create.topics.enable=false

    log.retention.check.interval.ms=60000

    ', log4j2.properties: 'rootLogger.level = INFO

    rootLogger.appenderRef.console.ref = console

    appender.console.type = Console

    appender.console.name = console

    appender.console.layout.type = PatternLayout

    appender.console.layout.pattern = %d %p %c{1}: %m%n

    ', start.sh: "set -eu\nif [ ! -e /var/lib/kafka/data/meta.properties ]; then\n    java -cp '/opt/kafka/libs/*' kafka.tools.StorageTool\
    \ format --standalone --ignore-formatted \\\n        -t 1a62efac2debdb7348686A -c /config/server.properties\nfi\nexec\
    \ java -Xms512m -Xmx512m -XX:+UseSerialGC -XX:+ExitOnOutOfMemoryError \\\n    -Dlog4j2.configurationFile=/config/log4j2.properties\
    \ \\\n    -cp '/opt/kafka/libs/*' kafka.Kafka /config/server.properties\n"}
---
apiVersion: v1
kind: Service
metadata:
  name: r1-flobc-kafka
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: kafka, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: kafka}
  ports:
  - {name: kafka, port: 9092, targetPort: kafka}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: r1-flobc-kafka
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: kafka, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
spec:
  serviceName: r1-flobc-kafka
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: kafka}
  template:
    metadata:
      labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: kafka}
      annotations: {checksum/config: 5dde1c5c23c34050b127649690c67d27fd3f192e0640d8cf76cbd39e3302e87d}
    spec:
      enableServiceLinks: false
      serviceAccountName: r1-flobc-kafka
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      terminationGracePeriodSeconds: 60
      containers:
      - name: kafka
        image: apache/kafka:4.1.1
        command: [sh, /config/start.sh]
        ports:
        - {name: kafka, containerPort: 9092}
        startupProbe:
          tcpSocket: {port: kafka}
          periodSeconds: 5
          failureThreshold: 60
        livenessProbe:
          tcpSocket: {port: kafka}
          periodSeconds: 10
          failureThreshold: 6
        readinessProbe:
          tcpSocket: {port: kafka}
          periodSeconds: 5
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
        resources:
          limits: {memory: 1Gi}
          requests: {cpu: 200m, memory: 768Mi}
        volumeMounts:
        - {name: data, mountPath: /var/lib/kafka}
        - {name: config, mountPath: /config, readOnly: true}
        - {name: tmp, mountPath: /tmp}
      volumes:
      - name: config
        configMap: {name: r1-flobc-kafka}
      - name: tmp
        emptyDir: {}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  volumeClaimTemplates:
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata:
      name: data
      labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: kafka}
      annotations: {helm.sh/resource-policy: keep}
    spec:
      accessModes: [ReadWriteOnce]
      resources:
        requests: {storage: 10Gi}
---
apiVersion: v1
kind: Service
metadata:
  name: r1-flobc-ledger
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: ledger, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
spec:
  type: ClusterIP
  selector: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: ledger}
  ports:
  - {name: grpc, port: 7000, targetPort: grpc}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: r1-flobc-ledger
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: ledger, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
spec:
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: ledger}
  template:
    metadata:
      labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: ledger}
    spec:
      enableServiceLinks: false
      serviceAccountName: r1-flobc-ledger
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
        labelSelector:
          matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: ledger}
      terminationGracePeriodSeconds: 30
      containers:
      - name: ledger
        image: flobc-ledger:0.1.0
        imagePullPolicy: IfNotPresent
        env:
        - {name: FLOBC_KAFKA, value: 'r1-flobc-kafka.prod.svc:9092'}
        - {name: FLOBC_LISTEN, value: '0.0.0.0:7000'}
        - {name: FLOBC_METRICS, value: '0.0.0.0:9100'}
        - {name: FLOBC_LOG_LEVEL, value: INFO}
        - {name: OMP_NUM_THREADS, value: '1'}
        - {name: FLOBC_GENESIS, value: /chain/genesis}
        - {name: FLOBC_DATA, value: /tmp}
        - {name: FLOBC_KEEP_BLOCKS, value: '20000'}
        - {name: FLOBC_VALIDATORS, value: 'r1-flobc-validator-0.r1-flobc-validator.prod.svc:7000,r1-flobc-validator-1.r1-flobc-validator.prod.svc:7000,r1-flobc-validator-2.r1-flobc-validator.prod.svc:7000,r1-flobc-validator-3.r1-flobc-validator.prod.svc:7000,r1-flobc-validator-4.r1-flobc-validator.prod.svc:7000,r1-flobc-validator-5.r1-flobc-validator.prod.svc:7000,r1-flobc-validator-6.r1-flobc-validator.prod.svc:7000'}
        - {name: FLOBC_REDIS, value: 'r1-flobc-redis.prod.svc:6379'}
        ports:
        - {name: grpc, containerPort: 7000}
        - {name: metrics, containerPort: 9100}
        lifecycle:
          preStop:
            exec:
              command: [sleep, '3']
        startupProbe:
          grpc: {port: 7000, service: grpc.health.v1.Health}
          periodSeconds: 2
          timeoutSeconds: 3
          failureThreshold: 300
        livenessProbe:
          grpc: {port: 7000, service: grpc.health.v1.Health}
          periodSeconds: 10
          timeoutSeconds: 5
          failureThreshold: 6
        readinessProbe:
          grpc: {port: 7000}
          periodSeconds: 5
          timeoutSeconds: 3
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
        resources:
          limits: {memory: 512Mi}
          requests: {cpu: 50m, memory: 256Mi}
        volumeMounts:
        - {name: chain, mountPath: /chain, readOnly: true}
        - {name: tmp, mountPath: /tmp}
      volumes:
      - name: chain
        configMap:
          name: r1-flobc-chain-2
          items:
          - {key: genesis, path: genesis}
      - name: tmp
        emptyDir: {sizeLimit: 1Gi}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: r1-flobc-trainer
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: trainer, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: trainer}
  policyTypes: [Ingress, Egress]
  ingress: null
  egress:
  - ports:
    - {port: 53, protocol: UDP}
    - {port: 53, protocol: TCP}
  - to:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: kafka}
    ports:
    - {port: 9092, protocol: TCP}
  - to:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: ledger}
    ports:
    - {port: 7000, protocol: TCP}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: r1-flobc-validator
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: validator, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: validator}
  policyTypes: [Ingress, Egress]
  ingress:
  - from:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: validator}
    ports:
    - {port: 7000, protocol: TCP}
  - from:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: ledger}
    ports:
    - {port: 7000, protocol: TCP}
  egress:
  - ports:
    - {port: 53, protocol: UDP}
    - {port: 53, protocol: TCP}
  - to:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: kafka}
    ports:
    - {port: 9092, protocol: TCP}
  - to:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: validator}
    ports:
    - {port: 7000, protocol: TCP}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: r1-flobc-ledger
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: ledger, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: ledger}
  policyTypes: [Ingress, Egress]
  ingress:
  - from:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: trainer}
    ports:
    - {port: 7000, protocol: TCP}
  - from:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: explorer}
    ports:
    - {port: 7000, protocol: TCP}
  - from:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: test}
    ports:
    - {port: 7000, protocol: TCP}
  - from:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: reconfiguration}
    ports:
    - {port: 7000, protocol: TCP}
  egress:
  - ports:
    - {port: 53, protocol: UDP}
    - {port: 53, protocol: TCP}
  - to:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: kafka}
    ports:
    - {port: 9092, protocol: TCP}
  - to:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: redis}
    ports:
    - {port: 6379, protocol: TCP}
  - to:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: validator}
    ports:
    - {port: 7000, protocol: TCP}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: r1-flobc-explorer
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: explorer, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: explorer}
  policyTypes: [Ingress, Egress]
  ingress: null
  egress:
  - ports:
    - {port: 53, protocol: UDP}
    - {port: 53, protocol: TCP}
  - to:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: ledger}
    ports:
    - {port: 7000, protocol: TCP}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: r1-flobc-kafka
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: kafka, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: kafka}
  policyTypes: [Ingress, Egress]
  ingress:
  - from:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: trainer}
    ports:
    - {port: 9092, protocol: TCP}
  - from:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: validator}
    ports:
    - {port: 9092, protocol: TCP}
  - from:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: ledger}
    ports:
    - {port: 9092, protocol: TCP}
  - from:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: test}
    ports:
    - {port: 9092, protocol: TCP}
  - from:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: reconfiguration}
    ports:
    - {port: 9092, protocol: TCP}
  egress:
  - ports:
    - {port: 53, protocol: UDP}
    - {port: 53, protocol: TCP}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: r1-flobc-redis
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: redis, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: redis}
  policyTypes: [Ingress, Egress]
  ingress:
  - from:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: ledger}
    ports:
    - {port: 6379, protocol: TCP}
  - from:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: test}
    ports:
    - {port: 6379, protocol: TCP}
  egress: null
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: r1-flobc-test
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: test, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: test}
  policyTypes: [Ingress, Egress]
  ingress: null
  egress:
  - ports:
    - {port: 53, protocol: UDP}
    - {port: 53, protocol: TCP}
  - to:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: kafka}
    ports:
    - {port: 9092, protocol: TCP}
  - to:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: redis}
    ports:
    - {port: 6379, protocol: TCP}
  - to:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: ledger}
    ports:
    - {port: 7000, protocol: TCP}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: r1-flobc-genesis
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: genesis, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: genesis}
  policyTypes: [Ingress, Egress]
  ingress: null
  egress:
  - ports:
    - {port: 53, protocol: UDP}
    - {port: 53, protocol: TCP}
  - ports:
    - {port: 443, protocol: TCP}
    - {port: 6443, protocol: TCP}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: r1-flobc-reconfiguration
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: reconfiguration, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: reconfiguration}
  policyTypes: [Ingress, Egress]
  ingress: null
  egress:
  - ports:
    - {port: 53, protocol: UDP}
    - {port: 53, protocol: TCP}
  - to:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: kafka}
    ports:
    - {port: 9092, protocol: TCP}
  - to:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: ledger}
    ports:
    - {port: 7000, protocol: TCP}
  - ports:
    - {port: 443, protocol: TCP}
    - {port: 6443, protocol: TCP}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: r1-flobc-reconfiguration
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: reconfiguration, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
  annotations: {helm.sh/hook: pre-upgrade, helm.sh/hook-delete-policy: 'before-hook-creation,hook-succeeded', helm.sh/hook-weight: '-4'}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: r1-flobc-reconfiguration
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: reconfiguration, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
  annotations: {helm.sh/hook: pre-upgrade, helm.sh/hook-delete-policy: 'before-hook-creation,hook-succeeded', helm.sh/hook-weight: '-4'}
rules:
- apiGroups: ['']
  resources: [configmaps, secrets]
  verbs: [create]
- apiGroups: ['']
  resources: [configmaps]
  resourceNames: [r1-flobc-chain, r1-flobc-chain-2, r1-flobc-reconfiguration-2, r1-flobc-reconfiguration-2-approval-0, r1-flobc-reconfiguration-2-approval-1,
    r1-flobc-reconfiguration-2-approval-2, r1-flobc-reconfiguration-2-approval-3]
  verbs: [get]
- apiGroups: ['']
  resources: [secrets]
  resourceNames: [r1-flobc-validator-keys, r1-flobc-validator-keys-2, r1-flobc-operator-key, r1-flobc-invitation-2]
  verbs: [get]
- apiGroups: [apps]
  resources: [statefulsets]
  resourceNames: [r1-flobc-validator]
  verbs: [delete]
- apiGroups: ['']
  resources: [pods]
  verbs: [list]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: r1-flobc-reconfiguration
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: reconfiguration, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
  annotations: {helm.sh/hook: pre-upgrade, helm.sh/hook-delete-policy: 'before-hook-creation,hook-succeeded', helm.sh/hook-weight: '-4'}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: r1-flobc-reconfiguration}
subjects:
- {kind: ServiceAccount, name: r1-flobc-reconfiguration, namespace: prod}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: r1-flobc-reconfiguration-begin
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: reconfiguration, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
  annotations: {helm.sh/hook: pre-upgrade, helm.sh/hook-delete-policy: 'before-hook-creation,hook-succeeded', helm.sh/hook-weight: '-3'}
spec:
  backoffLimit: 6
  podFailurePolicy:
    rules:
    - action: FailJob
      onExitCodes:
        containerName: reconfiguration
        operator: In
        values: [2]
      onPodConditions: []
  template:
    metadata:
      labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: reconfiguration}
    spec:
      enableServiceLinks: false
      serviceAccountName: r1-flobc-reconfiguration
      automountServiceAccountToken: true
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      restartPolicy: Never
      containers:
      - name: reconfiguration
        image: flobc-validator:0.1.0
        imagePullPolicy: IfNotPresent
        command: [python, -m, flobc.ops.k8s_jobs, begin-reconfiguration]
        env:
        - {name: CHAIN, value: r1-flobc-chain}
        - {name: NEXT, value: r1-flobc-chain-2}
        - {name: PLAN, value: r1-flobc-reconfiguration-2}
        - {name: OPERATOR_KEY, value: r1-flobc-operator-key}
        - {name: KEYS, value: r1-flobc-validator-keys}
        - {name: NEXT_KEYS, value: r1-flobc-validator-keys-2}
        - {name: VALIDATORS, value: '7'}
        - {name: STATEFUL_SET, value: r1-flobc-validator}
        - {name: SELECTOR, value: 'app.kubernetes.io/instance=r1,app.kubernetes.io/component=validator'}
        - {name: FLOBC_KAFKA, value: 'r1-flobc-kafka.prod.svc:9092'}
        - {name: FLOBC_GENESIS, value: /tmp/genesis}
        - {name: FLOBC_DATA, value: /tmp}
        - {name: FLOBC_REDIS, value: none}
        - {name: FLOBC_VALIDATORS, value: none}
        - {name: LEDGERS, value: 'r1-flobc-ledger.prod.svc:7000'}
        - {name: NAMESPACE, value: prod}
        - {name: INSTANCE, value: r1}
        - {name: OMP_NUM_THREADS, value: '1'}
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
        resources:
          limits: {memory: 1Gi}
          requests: {cpu: 100m, memory: 256Mi}
        volumeMounts:
        - {name: tmp, mountPath: /tmp}
      volumes:
      - name: tmp
        emptyDir: {medium: Memory, sizeLimit: 256Mi}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: r1-flobc-reconfiguration-approve-0
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: reconfiguration, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
  annotations: {helm.sh/hook: pre-upgrade, helm.sh/hook-delete-policy: 'before-hook-creation,hook-succeeded', helm.sh/hook-weight: '-2'}
spec:
  backoffLimit: 6
  podFailurePolicy:
    rules:
    - action: FailJob
      onExitCodes:
        containerName: reconfiguration
        operator: In
        values: [2]
      onPodConditions: []
  template:
    metadata:
      labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: reconfiguration}
    spec:
      enableServiceLinks: false
      serviceAccountName: r1-flobc-reconfiguration
      automountServiceAccountToken: true
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      restartPolicy: Never
      containers:
      - name: reconfiguration
        image: flobc-validator:0.1.0
        imagePullPolicy: IfNotPresent
        command: [python, -m, flobc.ops.k8s_jobs, approve-reconfiguration]
        env:
        - {name: APPROVAL, value: r1-flobc-reconfiguration-2-approval-0}
        - {name: INDEX, value: '0'}
        - {name: NAMESPACE, value: prod}
        - {name: INSTANCE, value: r1}
        - {name: OMP_NUM_THREADS, value: '1'}
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
        resources:
          limits: {memory: 1Gi}
          requests: {cpu: 100m, memory: 256Mi}
        volumeMounts:
        - {name: tmp, mountPath: /tmp}
        - {mountPath: /plan, name: plan, readOnly: true}
        - {mountPath: /chain, name: chain, readOnly: true}
        - {mountPath: /data, name: data}
      volumes:
      - name: tmp
        emptyDir: {medium: Memory, sizeLimit: 256Mi}
      - configMap: {name: r1-flobc-reconfiguration-2}
        name: plan
      - configMap: {name: r1-flobc-chain}
        name: chain
      - name: data
        persistentVolumeClaim: {claimName: data-r1-flobc-validator-0}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: r1-flobc-reconfiguration-approve-1
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: reconfiguration, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
  annotations: {helm.sh/hook: pre-upgrade, helm.sh/hook-delete-policy: 'before-hook-creation,hook-succeeded', helm.sh/hook-weight: '-2'}
spec:
  backoffLimit: 6
  podFailurePolicy:
    rules:
    - action: FailJob
      onExitCodes:
        containerName: reconfiguration
        operator: In
        values: [2]
      onPodConditions: []
  template:
    metadata:
      labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: reconfiguration}
    spec:
      enableServiceLinks: false
      serviceAccountName: r1-flobc-reconfiguration
      automountServiceAccountToken: true
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      restartPolicy: Never
      containers:
      - name: reconfiguration
        image: flobc-validator:0.1.0
        imagePullPolicy: IfNotPresent
        command: [python, -m, flobc.ops.k8s_jobs, approve-reconfiguration]
        env:
        - {name: APPROVAL, value: r1-flobc-reconfiguration-2-approval-1}
        - {name: INDEX, value: '1'}
        - {name: NAMESPACE, value: prod}
        - {name: INSTANCE, value: r1}
        - {name: OMP_NUM_THREADS, value: '1'}
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
        resources:
          limits: {memory: 1Gi}
          requests: {cpu: 100m, memory: 256Mi}
        volumeMounts:
        - {name: tmp, mountPath: /tmp}
        - {mountPath: /plan, name: plan, readOnly: true}
        - {mountPath: /chain, name: chain, readOnly: true}
        - {mountPath: /data, name: data}
      volumes:
      - name: tmp
        emptyDir: {medium: Memory, sizeLimit: 256Mi}
      - configMap: {name: r1-flobc-reconfiguration-2}
        name: plan
      - configMap: {name: r1-flobc-chain}
        name: chain
      - name: data
        persistentVolumeClaim: {claimName: data-r1-flobc-validator-1}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: r1-flobc-reconfiguration-approve-2
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: reconfiguration, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
  annotations: {helm.sh/hook: pre-upgrade, helm.sh/hook-delete-policy: 'before-hook-creation,hook-succeeded', helm.sh/hook-weight: '-2'}
spec:
  backoffLimit: 6
  podFailurePolicy:
    rules:
    - action: FailJob
      onExitCodes:
        containerName: reconfiguration
        operator: In
        values: [2]
      onPodConditions: []
  template:
    metadata:
      labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: reconfiguration}
    spec:
      enableServiceLinks: false
      serviceAccountName: r1-flobc-reconfiguration
      automountServiceAccountToken: true
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      restartPolicy: Never
      containers:
      - name: reconfiguration
        image: flobc-validator:0.1.0
        imagePullPolicy: IfNotPresent
        command: [python, -m, flobc.ops.k8s_jobs, approve-reconfiguration]
        env:
        - {name: APPROVAL, value: r1-flobc-reconfiguration-2-approval-2}
        - {name: INDEX, value: '2'}
        - {name: NAMESPACE, value: prod}
        - {name: INSTANCE, value: r1}
        - {name: OMP_NUM_THREADS, value: '1'}
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
        resources:
          limits: {memory: 1Gi}
          requests: {cpu: 100m, memory: 256Mi}
        volumeMounts:
        - {name: tmp, mountPath: /tmp}
        - {mountPath: /plan, name: plan, readOnly: true}
        - {mountPath: /chain, name: chain, readOnly: true}
        - {mountPath: /data, name: data}
      volumes:
      - name: tmp
        emptyDir: {medium: Memory, sizeLimit: 256Mi}
      - configMap: {name: r1-flobc-reconfiguration-2}
        name: plan
      - configMap: {name: r1-flobc-chain}
        name: chain
      - name: data
        persistentVolumeClaim: {claimName: data-r1-flobc-validator-2}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: r1-flobc-reconfiguration-approve-3
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: reconfiguration, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
  annotations: {helm.sh/hook: pre-upgrade, helm.sh/hook-delete-policy: 'before-hook-creation,hook-succeeded', helm.sh/hook-weight: '-2'}
spec:
  backoffLimit: 6
  podFailurePolicy:
    rules:
    - action: FailJob
      onExitCodes:
        containerName: reconfiguration
        operator: In
        values: [2]
      onPodConditions: []
  template:
    metadata:
      labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: reconfiguration}
    spec:
      enableServiceLinks: false
      serviceAccountName: r1-flobc-reconfiguration
      automountServiceAccountToken: true
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      restartPolicy: Never
      containers:
      - name: reconfiguration
        image: flobc-validator:0.1.0
        imagePullPolicy: IfNotPresent
        command: [python, -m, flobc.ops.k8s_jobs, approve-reconfiguration]
        env:
        - {name: APPROVAL, value: r1-flobc-reconfiguration-2-approval-3}
        - {name: INDEX, value: '3'}
        - {name: NAMESPACE, value: prod}
        - {name: INSTANCE, value: r1}
        - {name: OMP_NUM_THREADS, value: '1'}
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
        resources:
          limits: {memory: 1Gi}
          requests: {cpu: 100m, memory: 256Mi}
        volumeMounts:
        - {name: tmp, mountPath: /tmp}
        - {mountPath: /plan, name: plan, readOnly: true}
        - {mountPath: /chain, name: chain, readOnly: true}
        - {mountPath: /data, name: data}
      volumes:
      - name: tmp
        emptyDir: {medium: Memory, sizeLimit: 256Mi}
      - configMap: {name: r1-flobc-reconfiguration-2}
        name: plan
      - configMap: {name: r1-flobc-chain}
        name: chain
      - name: data
        persistentVolumeClaim: {claimName: data-r1-flobc-validator-3}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: r1-flobc-reconfiguration-complete
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: reconfiguration, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
  annotations: {helm.sh/hook: pre-upgrade, helm.sh/hook-delete-policy: 'before-hook-creation,hook-succeeded', helm.sh/hook-weight: '-1'}
spec:
  backoffLimit: 6
  podFailurePolicy:
    rules:
    - action: FailJob
      onExitCodes:
        containerName: reconfiguration
        operator: In
        values: [2]
      onPodConditions: []
  template:
    metadata:
      labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: reconfiguration}
    spec:
      enableServiceLinks: false
      serviceAccountName: r1-flobc-reconfiguration
      automountServiceAccountToken: true
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      restartPolicy: Never
      containers:
      - name: reconfiguration
        image: flobc-validator:0.1.0
        imagePullPolicy: IfNotPresent
        command: [python, -m, flobc.ops.k8s_jobs, complete-reconfiguration]
        env:
        - {name: CHAIN, value: r1-flobc-chain}
        - {name: NEXT, value: r1-flobc-chain-2}
        - {name: PLAN, value: r1-flobc-reconfiguration-2}
        - {name: OPERATOR_KEY, value: r1-flobc-operator-key}
        - {name: APPROVALS, value: 'r1-flobc-reconfiguration-2-approval-0,r1-flobc-reconfiguration-2-approval-1,r1-flobc-reconfiguration-2-approval-2,r1-flobc-reconfiguration-2-approval-3'}
        - {name: INVITATION, value: r1-flobc-invitation-2}
        - {name: MAX_JOINS, value: '10000'}
        - {name: UNTIL_HEIGHT, value: '1000000000'}
        - {name: FLOBC_KAFKA, value: 'r1-flobc-kafka.prod.svc:9092'}
        - {name: FLOBC_GENESIS, value: /tmp/genesis}
        - {name: FLOBC_DATA, value: /tmp}
        - {name: FLOBC_REDIS, value: none}
        - {name: FLOBC_VALIDATORS, value: none}
        - {name: LEDGERS, value: 'r1-flobc-ledger.prod.svc:7000'}
        - {name: NAMESPACE, value: prod}
        - {name: INSTANCE, value: r1}
        - {name: OMP_NUM_THREADS, value: '1'}
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
        resources:
          limits: {memory: 1Gi}
          requests: {cpu: 100m, memory: 256Mi}
        volumeMounts:
        - {name: tmp, mountPath: /tmp}
      volumes:
      - name: tmp
        emptyDir: {medium: Memory, sizeLimit: 256Mi}
---
apiVersion: v1
kind: Service
metadata:
  name: r1-flobc-redis
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: redis, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
spec:
  clusterIP: None
  selector: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: redis}
  ports:
  - {name: redis, port: 6379, targetPort: redis}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: r1-flobc-redis
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: redis, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
spec:
  serviceName: r1-flobc-redis
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: redis}
  template:
    metadata:
      labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: redis}
    spec:
      enableServiceLinks: false
      serviceAccountName: r1-flobc-redis
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        runAsGroup: 999
        fsGroup: 999
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      terminationGracePeriodSeconds: 30
      containers:
      - name: redis
        image: redis:8.2.2
        command: [sh, -c, exec redis-server --dir /data --appendonly yes --appendfsync everysec --save "" --rdbcompression
            no --maxmemory $((MEMORY_BYTES / 2)) --maxmemory-policy noeviction --protected-mode no]
        env:
        - name: MEMORY_BYTES
          valueFrom:
            resourceFieldRef: {resource: limits.memory}
        ports:
        - {name: redis, containerPort: 6379}
        livenessProbe:
          tcpSocket: {port: redis}
          periodSeconds: 10
          failureThreshold: 6
        readinessProbe:
          exec:
            command: [sh, -c, test "$(redis-cli ping)" = PONG]
          periodSeconds: 5
          timeoutSeconds: 3
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
        resources:
          limits: {memory: 1Gi}
          requests: {cpu: 50m, memory: 128Mi}
        volumeMounts:
        - {name: data, mountPath: /data}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  volumeClaimTemplates:
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata:
      name: data
      labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: redis}
      annotations: {helm.sh/resource-policy: keep}
    spec:
      accessModes: [ReadWriteOnce]
      resources:
        requests: {storage: 5Gi}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: r1-flobc-scripts
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: scripts, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
data: {enrol.sh: files/enrol.sh}
---
apiVersion: v1
kind: Pod
metadata:
  name: r1-flobc-test-chain
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: test, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
  annotations: {helm.sh/hook: test, helm.sh/hook-delete-policy: before-hook-creation}
spec:
  enableServiceLinks: false
  serviceAccountName: r1-flobc-test
  automountServiceAccountToken: false
  securityContext:
    runAsNonRoot: true
    runAsUser: 10001
    runAsGroup: 10001
    fsGroup: 10001
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile: {type: RuntimeDefault}
  restartPolicy: Never
  activeDeadlineSeconds: 300
  containers:
  - name: chain
    image: flobc-ledger:0.1.0
    imagePullPolicy: IfNotPresent
    command: [python, -m, flobc.ops.k8s_jobs, verify-chain, 'r1-flobc-ledger.prod.svc:7000']
    securityContext:
      allowPrivilegeEscalation: false
      readOnlyRootFilesystem: true
      capabilities:
        drop: [ALL]
    resources:
      requests: {cpu: 50m, memory: 128Mi}
      limits: {memory: 512Mi}
    volumeMounts:
    - {name: chain, mountPath: /chain, readOnly: true}
    - {name: tmp, mountPath: /tmp}
  volumes:
  - name: chain
    configMap: {name: r1-flobc-chain-2}
  - name: tmp
    emptyDir: {sizeLimit: 256Mi}
---
apiVersion: v1
kind: Pod
metadata:
  name: r1-flobc-test-servers
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: test, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
  annotations: {helm.sh/hook: test, helm.sh/hook-delete-policy: before-hook-creation}
spec:
  enableServiceLinks: false
  serviceAccountName: r1-flobc-test
  automountServiceAccountToken: false
  securityContext:
    runAsNonRoot: true
    runAsUser: 10001
    runAsGroup: 10001
    fsGroup: 10001
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile: {type: RuntimeDefault}
  restartPolicy: Never
  activeDeadlineSeconds: 300
  containers:
  - name: servers
    image: flobc-ledger:0.1.0
    imagePullPolicy: IfNotPresent
    command: [python, -m, flobc.ops.k8s_jobs, try-servers]
    args: [--write]
    env:
    - {name: FLOBC_KAFKA, value: 'r1-flobc-kafka.prod.svc:9092'}
    - {name: FLOBC_LISTEN, value: '0.0.0.0:7000'}
    - {name: FLOBC_METRICS, value: '0.0.0.0:9100'}
    - {name: FLOBC_LOG_LEVEL, value: INFO}
    - {name: OMP_NUM_THREADS, value: '1'}
    - {name: FLOBC_GENESIS, value: /chain/genesis}
    - {name: FLOBC_DATA, value: /tmp}
    - {name: FLOBC_VALIDATORS, value: ''}
    - {name: FLOBC_REDIS, value: 'r1-flobc-redis.prod.svc:6379'}
    securityContext:
      allowPrivilegeEscalation: false
      readOnlyRootFilesystem: true
      capabilities:
        drop: [ALL]
    resources:
      requests: {cpu: 50m, memory: 128Mi}
      limits: {memory: 512Mi}
    volumeMounts:
    - {name: chain, mountPath: /chain, readOnly: true}
    - {name: tmp, mountPath: /tmp}
  volumes:
  - name: chain
    configMap:
      name: r1-flobc-chain-2
      items:
      - {key: genesis, path: genesis}
  - name: tmp
    emptyDir: {sizeLimit: 256Mi}
---
apiVersion: v1
kind: Service
metadata:
  name: r1-flobc-trainer
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: trainer, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
spec:
  clusterIP: None
  selector: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: trainer}
  ports:
  - {name: metrics, port: 9100, targetPort: metrics}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: r1-flobc-trainer
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: trainer, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
spec:
  serviceName: r1-flobc-trainer
  replicas: 6
  podManagementPolicy: Parallel
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: trainer}
  template:
    metadata:
      labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: trainer}
    spec:
      enableServiceLinks: false
      serviceAccountName: r1-flobc-trainer
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
        labelSelector:
          matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: trainer}
      terminationGracePeriodSeconds: 30
      initContainers:
      - name: enrol
        image: flobc-trainer:0.1.0
        imagePullPolicy: IfNotPresent
        command: [sh, /scripts/enrol.sh, trainer]
        env:
        - name: FLOBC_INDEX
          valueFrom:
            fieldRef: {fieldPath: 'metadata.labels[''apps.kubernetes.io/pod-index'']'}
        - {name: PER_POD, value: '1'}
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
        resources:
          requests: {cpu: 10m, memory: 64Mi}
          limits: {memory: 512Mi}
        volumeMounts:
        - {name: data, mountPath: /data}
        - {name: chain, mountPath: /chain, readOnly: true}
        - {name: keys, mountPath: /keys, readOnly: true}
        - {name: invitation, mountPath: /invitation, readOnly: true}
        - {name: scripts, mountPath: /scripts, readOnly: true}
        - {name: tmp, mountPath: /tmp}
      containers:
      - name: trainer
        image: flobc-trainer:0.1.0
        imagePullPolicy: IfNotPresent
        env:
        - name: FLOBC_INDEX
          valueFrom:
            fieldRef: {fieldPath: 'metadata.labels[''apps.kubernetes.io/pod-index'']'}
        - {name: FLOBC_KAFKA, value: 'r1-flobc-kafka.prod.svc:9092'}
        - {name: FLOBC_METRICS, value: '0.0.0.0:9100'}
        - {name: FLOBC_LOG_LEVEL, value: INFO}
        - {name: OMP_NUM_THREADS, value: '1'}
        - {name: FLOBC_GENESIS, value: /data/genesis}
        - {name: FLOBC_DATA, value: /data}
        - {name: FLOBC_SHARDS, value: '10'}
        - {name: FLOBC_SHARDING, value: iid}
        - {name: FLOBC_ROUNDS, value: '0'}
        - {name: FLOBC_KEEP_UPDATES, value: 'false'}
        - {name: FLOBC_SEED, value: '0'}
        - {name: FLOBC_REUSE_SHARDS, value: 'true'}
        - {name: FLOBC_KEY, value: '/data/keys/trainer-{index}'}
        - {name: FLOBC_TRAINERS_PER_PROCESS, value: '1'}
        - {name: FLOBC_LEDGERS, value: 'r1-flobc-ledger.prod.svc:7000'}
        - {name: FLOBC_INVITATION, value: /data/invitation}
        ports:
        - {name: metrics, containerPort: 9100}
        startupProbe:
          tcpSocket: {port: metrics}
          periodSeconds: 2
          failureThreshold: 300
        livenessProbe:
          tcpSocket: {port: metrics}
          periodSeconds: 10
          timeoutSeconds: 5
          failureThreshold: 6
        readinessProbe:
          tcpSocket: {port: metrics}
          periodSeconds: 5
          timeoutSeconds: 3
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
        resources:
          limits: {memory: 1Gi}
          requests: {cpu: 100m, memory: 512Mi}
        volumeMounts:
        - {name: data, mountPath: /data}
        - {name: tmp, mountPath: /tmp}
      volumes:
      - name: chain
        configMap: {name: r1-flobc-chain-2}
      - name: keys
        secret: {secretName: r1-flobc-trainer-keys, defaultMode: 288}
      - name: invitation
        secret: {secretName: r1-flobc-invitation-2, defaultMode: 288, optional: false}
      - name: scripts
        configMap: {name: r1-flobc-scripts}
      - name: tmp
        emptyDir: {sizeLimit: 1Gi}
  volumeClaimTemplates:
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata:
      name: data
      labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: trainer}
      annotations: {helm.sh/resource-policy: keep}
    spec:
      accessModes: [ReadWriteOnce]
      resources:
        requests: {storage: 1Gi}
---
apiVersion: v1
kind: Service
metadata:
  name: r1-flobc-validator
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: validator, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: validator}
  ports:
  - {name: grpc, port: 7000, targetPort: grpc}
  - {name: metrics, port: 9100, targetPort: metrics}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: r1-flobc-validator
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: validator, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
spec:
  serviceName: r1-flobc-validator
  replicas: 7
  podManagementPolicy: Parallel
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: validator}
  template:
    metadata:
      labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: validator}
    spec:
      enableServiceLinks: false
      serviceAccountName: r1-flobc-validator
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
        labelSelector:
          matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: validator}
      terminationGracePeriodSeconds: 30
      initContainers:
      - name: enrol
        image: flobc-validator:0.1.0
        imagePullPolicy: IfNotPresent
        command: [sh, /scripts/enrol.sh, validator]
        env:
        - name: FLOBC_INDEX
          valueFrom:
            fieldRef: {fieldPath: 'metadata.labels[''apps.kubernetes.io/pod-index'']'}
        - {name: PER_POD, value: '1'}
        - {name: SEED, value: '0'}
        - {name: OMP_NUM_THREADS, value: '1'}
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
        resources:
          requests: {cpu: 10m, memory: 64Mi}
          limits: {memory: 1Gi}
        volumeMounts:
        - {name: data, mountPath: /data}
        - {name: chain, mountPath: /chain, readOnly: true}
        - {name: keys, mountPath: /keys, readOnly: true}
        - {name: scripts, mountPath: /scripts, readOnly: true}
        - {name: tmp, mountPath: /tmp}
      containers:
      - name: validator
        image: flobc-validator:0.1.0
        imagePullPolicy: IfNotPresent
        env:
        - name: FLOBC_INDEX
          valueFrom:
            fieldRef: {fieldPath: 'metadata.labels[''apps.kubernetes.io/pod-index'']'}
        - {name: FLOBC_KAFKA, value: 'r1-flobc-kafka.prod.svc:9092'}
        - {name: FLOBC_LISTEN, value: '0.0.0.0:7000'}
        - {name: FLOBC_METRICS, value: '0.0.0.0:9100'}
        - {name: FLOBC_LOG_LEVEL, value: INFO}
        - {name: OMP_NUM_THREADS, value: '1'}
        - {name: FLOBC_GENESIS, value: /data/genesis}
        - {name: FLOBC_DATA, value: /data}
        - {name: FLOBC_SHARDS, value: '7'}
        - {name: FLOBC_SHARDING, value: iid}
        - {name: FLOBC_ROUNDS, value: '0'}
        - {name: FLOBC_KEEP_UPDATES, value: 'false'}
        - {name: FLOBC_SEED, value: '0'}
        - {name: FLOBC_KEY, value: /data/keys/validator-$(FLOBC_INDEX)}
        - {name: FLOBC_VALIDATORS, value: 'r1-flobc-validator-0.r1-flobc-validator.prod.svc:7000,r1-flobc-validator-1.r1-flobc-validator.prod.svc:7000,r1-flobc-validator-2.r1-flobc-validator.prod.svc:7000,r1-flobc-validator-3.r1-flobc-validator.prod.svc:7000,r1-flobc-validator-4.r1-flobc-validator.prod.svc:7000,r1-flobc-validator-5.r1-flobc-validator.prod.svc:7000,r1-flobc-validator-6.r1-flobc-validator.prod.svc:7000'}
        - {name: FLOBC_INITIAL_MODEL, value: /data/initial}
        - {name: FLOBC_SCORERS, value: '1'}
        - {name: FLOBC_KEEP_PAYLOADS, value: 'false'}
        ports:
        - {name: grpc, containerPort: 7000}
        - {name: metrics, containerPort: 9100}
        startupProbe:
          grpc: {port: 7000, service: grpc.health.v1.Health}
          periodSeconds: 2
          timeoutSeconds: 3
          failureThreshold: 300
        livenessProbe:
          grpc: {port: 7000, service: grpc.health.v1.Health}
          periodSeconds: 10
          timeoutSeconds: 5
          failureThreshold: 6
        readinessProbe:
          grpc: {port: 7000}
          periodSeconds: 5
          timeoutSeconds: 3
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
        resources:
          limits: {memory: 1Gi}
          requests: {cpu: 100m, memory: 512Mi}
        volumeMounts:
        - {name: data, mountPath: /data}
        - {name: tmp, mountPath: /tmp}
      volumes:
      - name: chain
        configMap: {name: r1-flobc-chain-2}
      - name: keys
        secret: {secretName: r1-flobc-validator-keys-2, defaultMode: 288}
      - name: scripts
        configMap: {name: r1-flobc-scripts}
      - name: tmp
        emptyDir: {sizeLimit: 1Gi}
  volumeClaimTemplates:
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata:
      name: data
      labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: validator}
      annotations: {helm.sh/resource-policy: keep}
    spec:
      accessModes: [ReadWriteOnce]
      resources:
        requests: {storage: 2Gi}
