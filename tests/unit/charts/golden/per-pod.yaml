# Made by `make charts`; not to be edited.
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: lab-trainer
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: trainer, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
automountServiceAccountToken: false
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: lab-validator
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: validator, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
automountServiceAccountToken: false
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: lab-ledger
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: ledger, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
automountServiceAccountToken: false
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: lab-explorer
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: explorer, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
automountServiceAccountToken: false
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: lab-kafka
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: kafka, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
automountServiceAccountToken: false
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: lab-redis
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: redis, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
automountServiceAccountToken: false
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: lab-test
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: test, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
automountServiceAccountToken: false
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: lab-validator
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: validator, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: validator}
---
apiVersion: v1
kind: Service
metadata:
  name: lab-explorer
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
  name: lab-explorer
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
      serviceAccountName: lab-explorer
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
        - {name: FLOBC_LEDGERS, value: 'lab-ledger.prod.svc:7000'}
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
          name: lab-chain
          items:
          - {key: genesis, path: genesis}
      - name: tmp
        emptyDir: {sizeLimit: 1Gi}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: lab-genesis
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: genesis, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
  annotations: {helm.sh/hook: 'pre-install,pre-upgrade,pre-rollback', helm.sh/hook-delete-policy: 'before-hook-creation,hook-succeeded',
    helm.sh/hook-weight: '-10'}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: lab-genesis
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
  resourceNames: [lab-chain, lab-chain-2]
  verbs: [get]
- apiGroups: ['']
  resources: [secrets]
  resourceNames: [lab-trainer-keys, lab-validator-keys, lab-operator-key, lab-invitation]
  verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: lab-genesis
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: genesis, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
  annotations: {helm.sh/hook: 'pre-install,pre-upgrade,pre-rollback', helm.sh/hook-delete-policy: 'before-hook-creation,hook-succeeded',
    helm.sh/hook-weight: '-10'}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: lab-genesis}
subjects:
- {kind: ServiceAccount, name: lab-genesis, namespace: prod}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: lab-genesis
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
      serviceAccountName: lab-genesis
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
        args: [--task, digits, --seed, '0', --trainers, '1', --validators, '4', --admission, invite]
        env:
        - {name: CHAIN, value: lab-chain}
        - {name: NEWEST, value: lab-chain}
        - {name: SUCCESSOR, value: lab-chain-2}
        - {name: TRAINER_KEYS, value: lab-trainer-keys}
        - {name: VALIDATOR_KEYS, value: lab-validator-keys}
        - {name: OPERATOR_KEY, value: lab-operator-key}
        - {name: INVITATION, value: lab-invitation}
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
  name: lab-kafka
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: kafka, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
data: {server.properties: 'process.roles=broker,controller

    node.id=1

    controller.quorum.bootstrap.servers=localhost:9093

    listeners=PLAINTEXT://0.0.0.0:9092,CONTROLLER://localhost:9093

    advertised.listeners=PLAINTEXT://lab-kafka-0.lab-kafka.prod.svc:9092,CONTROLLER://localhost:9093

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
  name: lab-kafka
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
  name: lab-kafka
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: kafka, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
spec:
  serviceName: lab-kafka
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: kafka}
  template:
    metadata:
      labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: kafka}
      annotations: {checksum/config: 48262a387719ea5b5087cea731f8ddb4adfed6afa5756dca81dc525f86963a2e}
    spec:
      enableServiceLinks: false
      serviceAccountName: lab-kafka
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
        configMap: {name: lab-kafka}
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
  name: lab-ledger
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
  name: lab-ledger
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
      serviceAccountName: lab-ledger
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
        - {name: FLOBC_KAFKA, value: 'lab-kafka.prod.svc:9092'}
        - {name: FLOBC_LISTEN, value: '0.0.0.0:7000'}
        - {name: FLOBC_METRICS, value: '0.0.0.0:9100'}
        - {name: FLOBC_LOG_LEVEL, value: INFO}
        - {name: OMP_NUM_THREADS, value: '1'}
        - {name: FLOBC_GENESIS, value: /chain/genesis}
        - {name: FLOBC_DATA, value: /tmp}
        - {name: FLOBC_KEEP_BLOCKS, value: '20000'}
        - {name: FLOBC_VALIDATORS, value: 'lab-validator-0.lab-validator.prod.svc:7000,lab-validator-1.lab-validator.prod.svc:7000,lab-validator-2.lab-validator.prod.svc:7000,lab-validator-3.lab-validator.prod.svc:7000'}
        - {name: FLOBC_REDIS, value: 'lab-redis.prod.svc:6379'}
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
          name: lab-chain
          items:
          - {key: genesis, path: genesis}
      - name: tmp
        emptyDir: {sizeLimit: 1Gi}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: lab-trainer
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
  name: lab-validator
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
  name: lab-ledger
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
  name: lab-explorer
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
  name: lab-kafka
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
  name: lab-redis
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
  name: lab-test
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
  name: lab-genesis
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
  name: lab-reconfiguration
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
kind: Service
metadata:
  name: lab-redis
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
  name: lab-redis
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: redis, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
spec:
  serviceName: lab-redis
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: redis}
  template:
    metadata:
      labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: redis}
    spec:
      enableServiceLinks: false
      serviceAccountName: lab-redis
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
  name: lab-scripts
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: scripts, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
data: {enrol.sh: files/enrol.sh}
---
apiVersion: v1
kind: Pod
metadata:
  name: lab-test-chain
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: test, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
  annotations: {helm.sh/hook: test, helm.sh/hook-delete-policy: before-hook-creation}
spec:
  enableServiceLinks: false
  serviceAccountName: lab-test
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
    command: [python, -m, flobc.ops.k8s_jobs, verify-chain, 'lab-ledger.prod.svc:7000']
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
    configMap: {name: lab-chain}
  - name: tmp
    emptyDir: {sizeLimit: 256Mi}
---
apiVersion: v1
kind: Pod
metadata:
  name: lab-test-servers
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: test, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
  annotations: {helm.sh/hook: test, helm.sh/hook-delete-policy: before-hook-creation}
spec:
  enableServiceLinks: false
  serviceAccountName: lab-test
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
    - {name: FLOBC_KAFKA, value: 'lab-kafka.prod.svc:9092'}
    - {name: FLOBC_LISTEN, value: '0.0.0.0:7000'}
    - {name: FLOBC_METRICS, value: '0.0.0.0:9100'}
    - {name: FLOBC_LOG_LEVEL, value: INFO}
    - {name: OMP_NUM_THREADS, value: '1'}
    - {name: FLOBC_GENESIS, value: /chain/genesis}
    - {name: FLOBC_DATA, value: /tmp}
    - {name: FLOBC_VALIDATORS, value: ''}
    - {name: FLOBC_REDIS, value: 'lab-redis.prod.svc:6379'}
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
      name: lab-chain
      items:
      - {key: genesis, path: genesis}
  - name: tmp
    emptyDir: {sizeLimit: 256Mi}
---
apiVersion: v1
kind: Service
metadata:
  name: lab-trainer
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
  name: lab-trainer
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: trainer, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
spec:
  serviceName: lab-trainer
  replicas: 10
  podManagementPolicy: Parallel
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: trainer}
  template:
    metadata:
      labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: trainer}
    spec:
      enableServiceLinks: false
      serviceAccountName: lab-trainer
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
        - {name: PER_POD, value: '4'}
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
        - {name: FLOBC_KAFKA, value: 'lab-kafka.prod.svc:9092'}
        - {name: FLOBC_METRICS, value: '0.0.0.0:9100'}
        - {name: FLOBC_LOG_LEVEL, value: INFO}
        - {name: OMP_NUM_THREADS, value: '1'}
        - {name: FLOBC_GENESIS, value: /data/genesis}
        - {name: FLOBC_DATA, value: /data}
        - {name: FLOBC_SHARDS, value: '1'}
        - {name: FLOBC_SHARDING, value: shared}
        - {name: FLOBC_ROUNDS, value: '0'}
        - {name: FLOBC_KEEP_UPDATES, value: 'false'}
        - {name: FLOBC_SEED, value: '0'}
        - {name: FLOBC_DEVICE, value: cuda}
        - {name: FLOBC_DATA_SETS, value: /data-sets}
        - {name: FLOBC_REUSE_SHARDS, value: 'true'}
        - {name: FLOBC_KEY, value: '/data/keys/trainer-{index}'}
        - {name: FLOBC_TRAINERS_PER_PROCESS, value: '4'}
        - {name: FLOBC_LEDGERS, value: 'lab-ledger.prod.svc:7000'}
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
          limits: {memory: 8Gi, nvidia.com/gpu: 1}
          requests: {cpu: '2', memory: 4Gi}
        volumeMounts:
        - {name: data, mountPath: /data}
        - {name: tmp, mountPath: /tmp}
        - {name: data-sets, mountPath: /data-sets, readOnly: true}
      volumes:
      - name: chain
        configMap: {name: lab-chain}
      - name: keys
        secret: {secretName: lab-trainer-keys, defaultMode: 288}
      - name: invitation
        secret: {secretName: lab-invitation, defaultMode: 288, optional: false}
      - name: scripts
        configMap: {name: lab-scripts}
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
      storageClassName: fast
      resources:
        requests: {storage: 1Gi}
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata:
      name: data-sets
      labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: trainer}
      annotations: {helm.sh/resource-policy: keep}
    spec:
      accessModes: [ReadWriteOnce]
      storageClassName: fast
      resources:
        requests: {storage: 20Gi}
---
apiVersion: v1
kind: Service
metadata:
  name: lab-validator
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
  name: lab-validator
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: validator, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
spec:
  serviceName: lab-validator
  replicas: 4
  podManagementPolicy: Parallel
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: validator}
  template:
    metadata:
      labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: validator}
    spec:
      enableServiceLinks: false
      serviceAccountName: lab-validator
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
        - {name: FLOBC_KAFKA, value: 'lab-kafka.prod.svc:9092'}
        - {name: FLOBC_LISTEN, value: '0.0.0.0:7000'}
        - {name: FLOBC_METRICS, value: '0.0.0.0:9100'}
        - {name: FLOBC_LOG_LEVEL, value: INFO}
        - {name: OMP_NUM_THREADS, value: '1'}
        - {name: FLOBC_GENESIS, value: /data/genesis}
        - {name: FLOBC_DATA, value: /data}
        - {name: FLOBC_SHARDS, value: '4'}
        - {name: FLOBC_SHARDING, value: shared}
        - {name: FLOBC_ROUNDS, value: '0'}
        - {name: FLOBC_KEEP_UPDATES, value: 'false'}
        - {name: FLOBC_SEED, value: '0'}
        - {name: FLOBC_KEY, value: /data/keys/validator-$(FLOBC_INDEX)}
        - {name: FLOBC_VALIDATORS, value: 'lab-validator-0.lab-validator.prod.svc:7000,lab-validator-1.lab-validator.prod.svc:7000,lab-validator-2.lab-validator.prod.svc:7000,lab-validator-3.lab-validator.prod.svc:7000'}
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
        configMap: {name: lab-chain}
      - name: keys
        secret: {secretName: lab-validator-keys, defaultMode: 288}
      - name: scripts
        configMap: {name: lab-scripts}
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
