# Made by `make charts`; not to be edited.
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: r1-flobc-trainer
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: trainer, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
automountServiceAccountToken: false
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: r1-flobc-validator
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: validator, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
automountServiceAccountToken: false
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: r1-flobc-ledger
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: ledger, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
automountServiceAccountToken: false
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: r1-flobc-explorer
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: explorer, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
automountServiceAccountToken: false
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: r1-flobc-kafka
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: kafka, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
automountServiceAccountToken: false
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: r1-flobc-redis
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: redis, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
automountServiceAccountToken: false
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: r1-flobc-prometheus
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: prometheus, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
automountServiceAccountToken: false
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: r1-flobc-grafana
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: grafana, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
automountServiceAccountToken: false
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: r1-flobc-test
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: test, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
automountServiceAccountToken: false
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: r1-flobc-addresses
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: addresses, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
data: {validators: 'r1-flobc-validator-0.r1-flobc-validator.prod.svc:7000,r1-flobc-validator-1.r1-flobc-validator.prod.svc:7000'}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: r1-flobc-validator.prod
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: reconfiguration, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
spec:
  matchConstraints:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: prod}
    objectSelector:
      matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1}
    resourceRules:
    - apiGroups: [apps]
      apiVersions: [v1]
      operations: [UPDATE]
      resources: [statefulsets]
  validations:
  - {expression: '!oldObject.metadata.?annotations[?''flobc/fixed''].hasValue() || object.metadata.?annotations[?''flobc/fixed'']
      == oldObject.metadata.?annotations[?''flobc/fixed'']', message: 'chain.task and chain.seed are fixed for the life of
      a chain; restore them, or if no chain was created, delete this StatefulSet first.'}
  - {expression: 'oldObject.metadata.labels[''app.kubernetes.io/component''] != ''validator'' || object.spec.replicas >= oldObject.spec.replicas',
    message: 'Validators must leave the chain before their pods are removed, and the Job r1-flobc-approve does both; apply
      again when it has finished.'}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: r1-flobc-validator.prod
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: reconfiguration, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
spec:
  policyName: r1-flobc-validator.prod
  validationActions: [Deny]
---
apiVersion: v1
kind: Service
metadata:
  name: r1-flobc-explorer
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: explorer, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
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
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
spec:
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: explorer}
  template:
    metadata:
      labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: explorer, team: learning}
      annotations: {example.org/owner: learning}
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
      imagePullSecrets:
      - {name: registry}
      priorityClassName: learning
      nodeSelector: {kubernetes.io/arch: amd64}
      tolerations:
      - {key: learning, operator: Exists}
      affinity:
        nodeAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - preference:
              matchExpressions:
              - key: disk
                operator: In
                values: [ssd]
            weight: 1
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: topology.kubernetes.io/zone
        whenUnsatisfiable: DoNotSchedule
        labelSelector:
          matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: explorer}
      terminationGracePeriodSeconds: 15
      containers:
      - name: explorer
        image: registry.example.org/flobc/flobc-explorer:1.2.3
        imagePullPolicy: Always
        env:
        - {name: FLOBC_GENESIS, value: /chain/genesis}
        - {name: FLOBC_LEDGERS, value: 'r1-flobc-ledger.prod.svc:7000'}
        - {name: FLOBC_ROUNDS, value: '0'}
        - {name: FLOBC_LISTEN, value: '0.0.0.0:8080'}
        - {name: FLOBC_METRICS, value: '0.0.0.0:9100'}
        - {name: FLOBC_DATA, value: /tmp/index}
        - {name: FLOBC_LOG_LEVEL, value: INFO}
        - {name: OMP_NUM_THREADS, value: '1'}
        - {name: HTTPS_PROXY, value: 'http://proxy.example.org:3128'}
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
          requests: {cpu: 50m, memory: 128Mi}
        volumeMounts:
        - {name: chain, mountPath: /chain, readOnly: true}
        - {name: tmp, mountPath: /tmp}
        - {mountPath: /more, name: more}
      volumes:
      - name: chain
        configMap:
          name: r1-flobc-chain
          items:
          - {key: genesis, path: genesis}
      - name: tmp
        emptyDir: {sizeLimit: 1Gi}
      - emptyDir: {}
        name: more
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: r1-flobc-genesis
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: genesis, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
  annotations: {helm.sh/hook: 'pre-install,pre-upgrade,pre-rollback', helm.sh/hook-delete-policy: 'before-hook-creation,hook-succeeded',
    helm.sh/hook-weight: '-10'}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: r1-flobc-genesis
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: genesis, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
  annotations: {helm.sh/hook: 'pre-install,pre-upgrade,pre-rollback', helm.sh/hook-delete-policy: 'before-hook-creation,hook-succeeded',
    helm.sh/hook-weight: '-10'}
rules:
- apiGroups: ['']
  resources: [configmaps, secrets]
  verbs: [create]
- apiGroups: ['']
  resources: [configmaps]
  resourceNames: [r1-flobc-chain]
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
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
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
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
  annotations: {helm.sh/hook: 'pre-install,pre-upgrade,pre-rollback', helm.sh/hook-delete-policy: 'before-hook-creation,hook-succeeded',
    helm.sh/hook-output-log-policy: hook-failed, helm.sh/hook-weight: '-5'}
spec:
  backoffLimit: 6
  ttlSecondsAfterFinished: 60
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
      imagePullSecrets:
      - {name: registry}
      restartPolicy: Never
      containers:
      - name: genesis
        image: registry.example.org/flobc/flobc-validator:1.2.3
        imagePullPolicy: Always
        command: [python, -m, flobc.ops.k8s_jobs, publish-genesis]
        args: [--task, digits, --seed, '0', --trainers, '1', --validators, '2', --admission, open]
        env:
        - {name: CHAIN, value: r1-flobc-chain}
        - {name: ROUNDS, value: '0'}
        - {name: TRAINER_KEYS, value: r1-flobc-trainer-keys}
        - {name: VALIDATOR_KEYS, value: r1-flobc-validator-keys}
        - {name: NAMESPACE, value: prod}
        - {name: INSTANCE, value: r1}
        - {name: OMP_NUM_THREADS, value: '1'}
        - {name: FLOBC_DATA_DIR, value: /data-sets}
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
        resources:
          limits: {memory: 1Gi}
          requests: {cpu: 50m, memory: 256Mi}
        volumeMounts:
        - {name: tmp, mountPath: /tmp}
        - {name: data-sets, mountPath: /data-sets, readOnly: true}
      volumes:
      - name: tmp
        emptyDir: {medium: Memory, sizeLimit: 256Mi}
      - name: data-sets
        persistentVolumeClaim: {claimName: data-sets, readOnly: true}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: r1-flobc-grafana
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: grafana, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
data: {source.yaml: "apiVersion: 1\ndatasources:\n  - name: Prometheus\n    uid: prometheus\n    type: prometheus\n    url:\
    \ http://r1-flobc-prometheus.prod.svc:9090\n    isDefault: true\n", boards.yaml: "apiVersion: 1\nproviders:\n  - {name:\
    \ flobc, type: file, options: {path: /boards}}\n"}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: r1-flobc-grafana-boards
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: grafana, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
data: {flobc-chain.json: files/dashboards/flobc-chain.json, flobc-scaling.json: files/dashboards/flobc-scaling.json, flobc-servers.json: files/dashboards/flobc-servers.json,
  flobc-services.json: files/dashboards/flobc-services.json, flobc-training.json: files/dashboards/flobc-training.json}
---
apiVersion: v1
kind: Service
metadata:
  name: r1-flobc-grafana
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: grafana, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
spec:
  selector: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: grafana}
  ports:
  - {name: http, port: 3000, targetPort: http}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: r1-flobc-grafana
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: grafana, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
spec:
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: grafana}
  template:
    metadata:
      labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: grafana}
    spec:
      enableServiceLinks: false
      serviceAccountName: r1-flobc-grafana
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 472
        runAsGroup: 472
        fsGroup: 472
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      imagePullSecrets:
      - {name: registry}
      terminationGracePeriodSeconds: 30
      containers:
      - name: grafana
        image: grafana/grafana:12.1.1
        env:
        - {name: GF_AUTH_ANONYMOUS_ENABLED, value: 'true'}
        - {name: GF_AUTH_DISABLE_LOGIN_FORM, value: 'true'}
        - {name: GF_AUTH_BASIC_ENABLED, value: 'false'}
        - {name: GF_SECURITY_DISABLE_INITIAL_ADMIN_CREATION, value: 'true'}
        - {name: GF_ANALYTICS_REPORTING_ENABLED, value: 'false'}
        - {name: GF_ANALYTICS_CHECK_FOR_UPDATES, value: 'false'}
        - {name: GF_PLUGINS_PREINSTALL_DISABLED, value: 'true'}
        - {name: GF_LOG_MODE, value: console}
        - {name: GF_PATHS_DATA, value: /data}
        - {name: GF_PATHS_PLUGINS, value: /data/plugins}
        ports:
        - {name: http, containerPort: 3000}
        startupProbe:
          httpGet: {path: /api/health, port: http}
          periodSeconds: 2
          failureThreshold: 90
        livenessProbe:
          httpGet: {path: /api/health, port: http}
          periodSeconds: 10
          failureThreshold: 6
        readinessProbe:
          httpGet: {path: /api/health, port: http}
          periodSeconds: 5
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
        resources:
          limits: {memory: 384Mi}
          requests: {cpu: 50m, memory: 128Mi}
        volumeMounts:
        - {name: config, mountPath: /etc/grafana/provisioning/datasources/source.yaml, subPath: source.yaml, readOnly: true}
        - {name: config, mountPath: /etc/grafana/provisioning/dashboards/boards.yaml, subPath: boards.yaml, readOnly: true}
        - {name: boards, mountPath: /boards, readOnly: true}
        - {name: data, mountPath: /data}
        - {name: tmp, mountPath: /tmp}
      volumes:
      - name: config
        configMap: {name: r1-flobc-grafana}
      - name: boards
        configMap: {name: r1-flobc-grafana-boards}
      - name: data
        emptyDir: {sizeLimit: 256Mi}
      - name: tmp
        emptyDir: {sizeLimit: 64Mi}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: r1-flobc-kafka
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: kafka, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
data: {server.properties: 'process.roles=broker,controller

    controller.quorum.bootstrap.servers=localhost:9093

    listeners=PLAINTEXT://0.0.0.0:9092,CONTROLLER://localhost:9093

    controller.listener.names=CONTROLLER

    listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT

    log.dirs=/var/lib/kafka/data

    default.replication.factor=1

    min.insync.replicas=1

    offsets.topic.replication.factor=1

    transaction.state.log.replication.factor=1

    transaction.state.log.min.isr=1

    share.coordinator.state.topic.replication.factor=1

    share.coordinator.state.topic.min.isr=1

    group.initial.rebalance.delay.ms=0

    socket.send.buffer.bytes=-1

    socket.receive.buffer.bytes=-1

    auto.create.topics.enable=false

    log.retention.check.interval.ms=60000

    ', log4j2.properties: 'rootLogger.level = INFO

    rootLogger.appenderRef.console.ref = console

    appender.console.type = Console

    appender.console.name = console

    appender.console.layout.type = PatternLayout

    appender.console.layout.pattern = %d %p %c{1}: %m%n

    ', start.sh: "set -eu\nhost=r1-flobc-kafka-$FLOBC_INDEX.r1-flobc-kafka.prod.svc\n{\n    cat /config/server.properties\n\
    \    echo \"node.id=$((FLOBC_INDEX + 1))\"\n    echo \"advertised.listeners=PLAINTEXT://$host:9092,CONTROLLER://localhost:9093\"\
    \n} >/tmp/server.properties\nif [ ! -e /var/lib/kafka/data/meta.properties ]; then\n    echo 1 >/var/lib/kafka/replicas\n\
    \    java -XX:TieredStopAtLevel=1 -cp '/opt/kafka/libs/*' kafka.tools.StorageTool format --standalone --ignore-formatted\
    \ \\\n        -t 1a62efac2debdb7348686A -c /tmp/server.properties\nfi\n# Volumes outlive a release. With another number\
    \ of brokers, this one would form a second Kafka beside the others.\nreplicas=$(cat /var/lib/kafka/replicas 2>/dev/null\
    \ || echo 1)\nif [ \"$replicas\" != 1 ]; then\n    echo \"This volume belongs to a Kafka with kafka.bundled.replicas=$replicas;\
    \ restore that value.\" >&2\n    exit 2\nfi\nexec java -Xms320m -Xmx320m -XX:+UseSerialGC -XX:+ExitOnOutOfMemoryError\
    \ \\\n    -Dlog4j2.configurationFile=/config/log4j2.properties \\\n    -cp '/opt/kafka/libs/*' kafka.Kafka /tmp/server.properties\n"}
---
apiVersion: v1
kind: Service
metadata:
  name: r1-flobc-kafka
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: kafka, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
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
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
spec:
  serviceName: r1-flobc-kafka
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: kafka}
  template:
    metadata:
      labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: kafka, team: learning}
      annotations: {checksum/config: 7847e68301fd03d42a1cc3bf1af8a0d779581c1ee2cc8fe707694877af856fe7, example.org/owner: learning}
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
      imagePullSecrets:
      - {name: registry}
      priorityClassName: learning
      nodeSelector: {kubernetes.io/arch: amd64}
      tolerations:
      - {key: learning, operator: Exists}
      terminationGracePeriodSeconds: 60
      containers:
      - name: kafka
        image: apache/kafka:4.1.1
        command: [sh, /config/start.sh]
        env:
        - name: FLOBC_INDEX
          valueFrom:
            fieldRef: {fieldPath: 'metadata.labels[''apps.kubernetes.io/pod-index'']'}
        ports:
        - {name: kafka, containerPort: 9092}
        startupProbe:
          tcpSocket: {port: kafka}
          periodSeconds: 2
          failureThreshold: 900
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
          requests: {cpu: 200m, memory: 576Mi}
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
      storageClassName: fast
      resources:
        requests: {storage: 10Gi}
---
apiVersion: v1
kind: Service
metadata:
  name: r1-flobc-ledger
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: ledger, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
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
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
spec:
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: ledger}
  template:
    metadata:
      labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: ledger, team: learning}
      annotations: {example.org/owner: learning}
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
      imagePullSecrets:
      - {name: registry}
      priorityClassName: learning
      nodeSelector: {kubernetes.io/arch: amd64}
      tolerations:
      - {key: learning, operator: Exists}
      affinity:
        nodeAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - preference:
              matchExpressions:
              - key: disk
                operator: In
                values: [ssd]
            weight: 1
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: topology.kubernetes.io/zone
        whenUnsatisfiable: DoNotSchedule
        labelSelector:
          matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: ledger}
      terminationGracePeriodSeconds: 30
      containers:
      - name: ledger
        image: registry.example.org/flobc/flobc-ledger:1.2.3
        imagePullPolicy: Always
        env:
        - {name: FLOBC_KAFKA, value: 'r1-flobc-kafka.prod.svc:9092'}
        - {name: FLOBC_LISTEN, value: '0.0.0.0:7000'}
        - {name: FLOBC_METRICS, value: '0.0.0.0:9100'}
        - {name: FLOBC_LOG_LEVEL, value: INFO}
        - {name: OMP_NUM_THREADS, value: '1'}
        - {name: OTEL_EXPORTER_OTLP_ENDPOINT, value: 'http://collector.monitoring:4317'}
        - {name: OTEL_TRACES_SAMPLER, value: parentbased_traceidratio}
        - {name: OTEL_TRACES_SAMPLER_ARG, value: '0.1'}
        - {name: FLOBC_GENESIS, value: /chain/genesis}
        - {name: FLOBC_DATA, value: /tmp}
        - {name: FLOBC_KEEP_BLOCKS, value: '20000'}
        - {name: FLOBC_VALIDATORS, value: 'file:/addresses/validators'}
        - {name: FLOBC_REDIS, value: 'r1-flobc-redis.prod.svc:6379'}
        - {name: HTTPS_PROXY, value: 'http://proxy.example.org:3128'}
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
          periodSeconds: 2
          timeoutSeconds: 3
          failureThreshold: 8
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
        resources:
          limits: {memory: 512Mi}
          requests: {cpu: 50m, memory: 192Mi}
        volumeMounts:
        - {name: chain, mountPath: /chain, readOnly: true}
        - {name: addresses, mountPath: /addresses, readOnly: true}
        - {name: tmp, mountPath: /tmp}
        - {mountPath: /more, name: more}
      volumes:
      - name: chain
        configMap:
          name: r1-flobc-chain
          items:
          - {key: genesis, path: genesis}
      - name: addresses
        configMap: {name: r1-flobc-addresses}
      - name: tmp
        emptyDir: {sizeLimit: 1Gi}
      - emptyDir: {}
        name: more
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: r1-flobc
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: monitoring, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0, release: prometheus}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1}
  jobLabel: app.kubernetes.io/component
  podMetricsEndpoints:
  - port: metrics
    interval: 15s
    relabelings:
    - sourceLabels: [__meta_kubernetes_pod_name]
      targetLabel: instance
    - {targetLabel: release, replacement: r1}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: r1-flobc-chain
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: monitoring, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0, release: prometheus}
spec:
  groups:
  - name: flobc-chain
    rules:
    - alert: ChainStalled
      expr: flobc:block_age_seconds:min > 60 + 5 * max by (namespace, release) (flobc_round_timeout_seconds) unless on (namespace,
        release) flobc:finished:min == 1
      for: 1m
      labels: {severity: critical}
      annotations: {summary: 'No block for {{ $value | humanizeDuration }}.', description: 'Five round timeouts and a minute
          have gone by without a new certified block: training stands still.', runbook: flobc docs ChainStalled}
    - alert: QuorumAtRisk
      expr: max by (namespace, release) (flobc_validators_heard) <= max by (namespace, release) (flobc_quorum) and max by
        (namespace, release) (flobc_validators) > max by (namespace, release) (flobc_quorum) unless on (namespace, release)
        flobc:finished:min == 1
      for: 5m
      labels: {severity: warning}
      annotations: {summary: 'Only {{ $value }} validators take part, no more than must agree.', description: The next validator
          that goes away stops the chain., runbook: flobc docs QuorumAtRisk}
    - alert: ValidatorSilent
      expr: max by (namespace, release) (flobc_validators) - max by (namespace, release) (flobc_validators_heard) > 0 and
        max by (namespace, release) (flobc_validators_heard) > max by (namespace, release) (flobc_quorum) unless on (namespace,
        release) flobc:finished:min == 1
      for: 10m
      labels: {severity: warning}
      annotations: {summary: '{{ $value }} of the validators took no part in the last five rounds.', description: 'The chain
          continues without them, but fewer may fail.', runbook: flobc docs ValidatorSilent}
    - alert: ReadyMismatch
      expr: max by (namespace, release, validator) (increase(flobc_ready_mismatches_total[15m])) > 0
      labels: {severity: critical}
      annotations: {summary: 'Validator {{ $labels.validator }} computes another model than the quorum.', description: 'Aggregation
          is exact, so a different model means a broken machine, other code or damaged payloads.', runbook: flobc docs ReadyMismatch}
    - alert: EvidenceRecorded
      expr: max by (namespace, release, role) (increase(flobc_evidence_total[15m])) > 0
      labels: {severity: warning}
      annotations: {summary: 'A block holds evidence against a {{ $labels.role }}.', description: 'It signed two records of
          which an honest key signs one: it cheats, or its key is used twice.', runbook: flobc docs EvidenceRecorded}
    - alert: FollowerBehind
      expr: flobc:height:max - on (namespace, release) group_right () flobc_height > 5
      for: 5m
      labels: {severity: warning}
      annotations: {summary: '{{ $labels.instance }} is {{ $value }} blocks behind.', description: A service knows an older
          head than others do., runbook: flobc docs FollowerBehind}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: r1-flobc-learning
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: monitoring, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0, release: prometheus}
spec:
  groups:
  - name: flobc-learning
    rules:
    - alert: RejectionRateHigh
      expr: flobc:updates_rejected:ratio10m > 0.5
      for: 5m
      labels: {severity: warning}
      annotations: {summary: '{{ $value | humanizePercentage }} of the updates are rejected.', description: 'More than half
          of what trainers sent in ten minutes was worse than nothing, or faulty.', runbook: flobc docs RejectionRateHigh}
    - alert: TrainerLeftOut
      expr: max by (namespace, release) (flobc_notices{kind="left_out"}) > 0
      for: 10m
      labels: {severity: warning}
      annotations: {summary: 'Trainers that are left out round after round: {{ $value }}.', description: Their data does not
          reach the model. Their logs and flobc doctor name the likely cause., runbook: flobc docs TrainerLeftOut}
    - alert: TrustConcentrated
      expr: max by (namespace, release) (flobc_trust_top_share_ratio{top="1"}) > 0.5 and max by (namespace, release) (flobc_trainers{standing="admitted"})
        > 3
      for: 10m
      labels: {severity: warning}
      annotations: {summary: 'One trainer holds {{ $value | humanizePercentage }} of all trust.', description: The model follows
          one trainer's data more than all others' together., runbook: flobc docs TrustConcentrated}
    - alert: ModelRegressed
      expr: max by (namespace, release) (min by (namespace, release, configured_at) (flobc_model_loss) > 0.02 + min by (namespace,
        release, configured_at) (quantile_over_time(0.1, flobc_model_loss[1h])) + 0.2 * abs(min by (namespace, release, configured_at)
        (quantile_over_time(0.1, flobc_model_loss[1h]))))
      for: 5m
      labels: {severity: warning}
      annotations: {summary: 'The model''s loss is {{ $value }}, a fifth above its best of the last hour.', description: The
          validators' median says that the model has become worse., runbook: flobc docs ModelRegressed}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: r1-flobc-recording
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: monitoring, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0, release: prometheus}
spec:
  groups:
  - name: flobc-recording
    rules:
    - {record: 'flobc:height:max', expr: 'max by (namespace, release) (flobc_height)'}
    - {record: 'flobc:block_age_seconds:min', expr: 'time() - min by (namespace, release) (flobc_last_block_timestamp_seconds
        and flobc_height == on (namespace, release) group_left () flobc:height:max)'}
    - {record: 'flobc:finished:min', expr: 'min by (namespace, release) (flobc_finished)'}
    - {record: 'flobc:rounds:rate5m', expr: 'max by (namespace, release) (sum by (namespace, release, instance) (rate(flobc_rounds_closed_total[5m])))'}
    - {record: 'flobc:round_seconds:p95_5m', expr: 'max by (namespace, release) (histogram_quantile(0.95, sum by (namespace,
        release, instance, le) (rate(flobc_round_seconds_bucket[5m]))))'}
    - {record: 'flobc:updates_decided:increase10m', expr: 'max by (namespace, release, reason) (increase(flobc_updates_decided_total[10m]))'}
    - {record: 'flobc:updates_rejected:ratio10m', expr: 'sum by (namespace, release) (flobc:updates_decided:increase10m{reason=~"low_score|low_trust|fault"})
        / sum by (namespace, release) (flobc:updates_decided:increase10m)'}
    - {record: 'flobc:store_days_left:min', expr: 'min by (namespace, release, store) (flobc_store_days_left{store!="disk"})
        or flobc_store_days_left{store="disk"}'}
    - {record: 'flobc:grpc_errors:ratio5m', expr: '(sum by (namespace, release, job) (rate(flobc_grpc_requests_total{code=~"UNAVAILABLE|DATA_LOSS|RESOURCE_EXHAUSTED|INTERNAL|UNKNOWN"}[5m]))
        or 0 * sum by (namespace, release, job) (rate(flobc_grpc_requests_total[5m]))) / sum by (namespace, release, job)
        (rate(flobc_grpc_requests_total[5m]))'}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: r1-flobc-servers
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: monitoring, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0, release: prometheus}
spec:
  groups:
  - name: flobc-servers
    rules:
    - alert: ConsumerBehind
      expr: flobc_kafka_lag_seconds > 30
      for: 5m
      labels: {severity: warning}
      annotations: {summary: '{{ $labels.job }} {{ $labels.instance }} reads what was written {{ $value | humanizeDuration
          }} ago.', description: 'It reads the topic {{ $labels.topic }} more slowly than others write it.', runbook: flobc
          docs ConsumerBehind}
    - alert: PublishErrors
      expr: increase(flobc_kafka_publish_errors_total[5m]) > 0
      for: 2m
      labels: {severity: warning}
      annotations: {summary: 'Kafka does not take what {{ $labels.job }} {{ $labels.instance }} writes.', description: 'Appends
          to the topic {{ $labels.topic }} fail; they are tried again.', runbook: flobc docs PublishErrors}
    - alert: LedgerWriteErrors
      expr: increase(flobc_job_failures_total{work="record"}[5m]) > 0
      for: 2m
      labels: {severity: critical}
      annotations: {summary: 'Ledger {{ $labels.instance }} cannot record blocks.', description: 'Redis does not take them,
          or no validator gives the newest model. The chain goes on; trainers do not see it.', runbook: flobc docs LedgerWriteErrors}
    - alert: RedisDown
      expr: max by (namespace, release) (flobc_redis_up) == 0
      for: 1m
      labels: {severity: critical}
      annotations: {summary: No ledger reaches Redis., description: Blocks wait to be recorded and nobody can read the chain.,
        runbook: flobc docs RedisDown}
    - alert: RedisEvicting
      expr: max by (namespace, release) (increase(flobc_redis_evicted_keys_total[10m])) > 0
      labels: {severity: critical}
      annotations: {summary: Redis drops keys for want of memory., description: Parts of blocks and models are lost; its maxmemory-policy
          has been changed., runbook: flobc docs RedisEvicting}
    - alert: RedisPersistenceFailing
      expr: min by (namespace, release) (flobc_redis_persistence_ok and flobc_redis_up == 1) == 0
      for: 1m
      labels: {severity: critical}
      annotations: {summary: Redis cannot write to its disk., description: A restart of Redis would lose the newest blocks.,
        runbook: flobc docs RedisPersistenceFailing}
    - alert: StoreFillsSoon
      expr: (flobc:store_days_left:min > 0) < 7
      for: 30m
      labels: {severity: warning}
      annotations: {summary: 'The store {{ $labels.store }}{{ with $labels.instance }} of {{ . }}{{ end }} is full in {{ printf
          "%.1f" $value }} days.', description: It grows by as much as is still free within this time., runbook: flobc docs
          StoreFillsSoon}
    - alert: StoreFull
      expr: flobc:store_days_left:min == 0
      for: 2m
      labels: {severity: critical}
      annotations: {summary: 'The store {{ $labels.store }}{{ with $labels.instance }} of {{ . }}{{ end }} is full.', description: 'Writes
          there fail, or will soon. The chain waits for what it cannot write.', runbook: flobc docs StoreFull}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: r1-flobc-services
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: monitoring, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0, release: prometheus}
spec:
  groups:
  - name: flobc-services
    rules:
    - alert: TargetDown
      expr: up{job=~"trainer|validator|ledger", release!=""} == 0
      for: 2m
      labels: {severity: critical}
      annotations: {summary: '{{ $labels.job }} {{ $labels.instance }} does not answer Prometheus.', description: 'The service
          is gone, hangs, or cannot be reached.', runbook: flobc docs TargetDown}
    - alert: NotReady
      expr: flobc_ready == 0
      for: 10m
      labels: {severity: warning}
      annotations: {summary: '{{ $labels.job }} {{ $labels.instance }} runs and is not ready.', description: 'It has not caught
          up with the chain, or lacks what it needs to begin.', runbook: flobc docs NotReady}
    - alert: NodeHindered
      expr: flobc_nodes_hindered > 0
      for: 5m
      labels: {severity: warning}
      annotations: {summary: '{{ $value }} of the nodes of {{ $labels.job }} {{ $labels.instance }} cannot take part.', description: 'Its
          data lacks a value, its updates come too late or are never decided, or the chain does not let it in.', runbook: flobc
          docs NodeHindered}
    - alert: ServiceRestarting
      expr: changes(process_start_time_seconds{job=~"trainer|validator|ledger", release!=""}[30m]) > 3 and last_over_time(flobc_restarts[30m])
        > 3
      labels: {severity: warning}
      annotations: {summary: '{{ $labels.job }} {{ $labels.instance }} has started {{ $value }} times in half an hour.', description: It
          ends again and again for a reason that a restart does not mend., runbook: flobc docs ServiceRestarting}
    - alert: GrpcErrors
      expr: flobc:grpc_errors:ratio5m > 0.05
      for: 10m
      labels: {severity: warning}
      annotations: {summary: '{{ $value | humanizePercentage }} of the {{ $labels.job }}s'' answers are errors.', description: 'Their
          stores are away or damaged, or clients take nothing from their streams.', runbook: flobc docs GrpcErrors}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: r1-flobc-dashboard-flobc-chain
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: monitoring, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0, grafana_dashboard: '1'}
data: {flobc-chain.json: files/dashboards/flobc-chain.json}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: r1-flobc-dashboard-flobc-scaling
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: monitoring, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0, grafana_dashboard: '1'}
data: {flobc-scaling.json: files/dashboards/flobc-scaling.json}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: r1-flobc-dashboard-flobc-servers
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: monitoring, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0, grafana_dashboard: '1'}
data: {flobc-servers.json: files/dashboards/flobc-servers.json}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: r1-flobc-dashboard-flobc-services
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: monitoring, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0, grafana_dashboard: '1'}
data: {flobc-services.json: files/dashboards/flobc-services.json}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: r1-flobc-dashboard-flobc-training
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: monitoring, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0, grafana_dashboard: '1'}
data: {flobc-training.json: files/dashboards/flobc-training.json}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: r1-flobc-trainer
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: trainer, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: trainer}
  policyTypes: [Ingress, Egress]
  ingress:
  - from:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: prometheus}
    ports:
    - {port: 9100, protocol: TCP}
  - from:
    - namespaceSelector:
        matchLabels: {kubernetes.io/metadata.name: monitoring}
    ports:
    - {port: 9100, protocol: TCP}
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
    - {port: 4317, protocol: TCP}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: r1-flobc-validator
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: validator, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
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
  - from:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: prometheus}
    ports:
    - {port: 9100, protocol: TCP}
  - from:
    - namespaceSelector:
        matchLabels: {kubernetes.io/metadata.name: monitoring}
    ports:
    - {port: 9100, protocol: TCP}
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
  - ports:
    - {port: 4317, protocol: TCP}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: r1-flobc-ledger
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: ledger, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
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
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: prometheus}
    ports:
    - {port: 9100, protocol: TCP}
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
  - from:
    - namespaceSelector:
        matchLabels: {kubernetes.io/metadata.name: monitoring}
    ports:
    - {port: 9100, protocol: TCP}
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
  - ports:
    - {port: 4317, protocol: TCP}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: r1-flobc-explorer
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: explorer, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: explorer}
  policyTypes: [Ingress, Egress]
  ingress:
  - from:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: prometheus}
    ports:
    - {port: 9100, protocol: TCP}
  - from:
    - namespaceSelector:
        matchLabels: {kubernetes.io/metadata.name: monitoring}
    ports:
    - {port: 9100, protocol: TCP}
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
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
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
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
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
  name: r1-flobc-prometheus
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: prometheus, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: prometheus}
  policyTypes: [Ingress, Egress]
  ingress:
  - from:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: grafana}
    ports:
    - {port: 9090, protocol: TCP}
  egress:
  - ports:
    - {port: 53, protocol: UDP}
    - {port: 53, protocol: TCP}
  - to:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: trainer}
    ports:
    - {port: 9100, protocol: TCP}
  - to:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: validator}
    ports:
    - {port: 9100, protocol: TCP}
  - to:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: ledger}
    ports:
    - {port: 9100, protocol: TCP}
  - to:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: explorer}
    ports:
    - {port: 9100, protocol: TCP}
  - ports:
    - {port: 443, protocol: TCP}
    - {port: 6443, protocol: TCP}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: r1-flobc-grafana
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: grafana, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: grafana}
  policyTypes: [Ingress, Egress]
  ingress: null
  egress:
  - ports:
    - {port: 53, protocol: UDP}
    - {port: 53, protocol: TCP}
  - to:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: prometheus}
    ports:
    - {port: 9090, protocol: TCP}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: r1-flobc-test
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: test, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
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
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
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
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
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
kind: ConfigMap
metadata:
  name: r1-flobc-prometheus
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: prometheus, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
data: {prometheus.yml: "global: {scrape_interval: 5s, evaluation_interval: 15s}\nrule_files: [/etc/prometheus/*.rules.yaml]\n\
    scrape_configs:\n  - job_name: pods\n    kubernetes_sd_configs:\n      - role: pod\n        namespaces: {names: [\"prod\"\
    ]}\n        selectors:\n          - {role: pod, label: \"app.kubernetes.io/name=flobc,app.kubernetes.io/instance=r1\"\
    }\n    relabel_configs:\n      - {source_labels: [__meta_kubernetes_pod_container_port_name], regex: metrics, action:\
    \ keep}\n      - {source_labels: [__meta_kubernetes_pod_phase], regex: Succeeded|Failed, action: drop}\n      # Dashboards\
    \ and alerts use these labels.\n      - {source_labels: [__meta_kubernetes_pod_label_app_kubernetes_io_component], target_label:\
    \ job}\n      - {source_labels: [__meta_kubernetes_pod_name], target_label: instance}\n      - {target_label: namespace,\
    \ replacement: \"prod\"}\n      - {target_label: release, replacement: \"r1\"}\n", chain.rules.yaml: files/rules/chain.yaml,
  learning.rules.yaml: files/rules/learning.yaml, recording.rules.yaml: files/rules/recording.yaml, servers.rules.yaml: files/rules/servers.yaml,
  services.rules.yaml: files/rules/services.yaml}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: r1-flobc-prometheus
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: prometheus, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
rules:
- apiGroups: ['']
  resources: [pods]
  verbs: [list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: r1-flobc-prometheus
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: prometheus, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: r1-flobc-prometheus}
subjects:
- {kind: ServiceAccount, name: r1-flobc-prometheus, namespace: prod}
---
apiVersion: v1
kind: Service
metadata:
  name: r1-flobc-prometheus
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: prometheus, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
spec:
  selector: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: prometheus}
  ports:
  - {name: http, port: 9090, targetPort: http}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: r1-flobc-prometheus
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: prometheus, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
spec:
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: prometheus}
  template:
    metadata:
      labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: prometheus}
      annotations: {checksum/rules: 03650c24e0a3696cc320a6fc02b69e8d7f642712b55f7056e5edccb7a2148f02}
    spec:
      enableServiceLinks: false
      serviceAccountName: r1-flobc-prometheus
      automountServiceAccountToken: true
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534
        runAsGroup: 65534
        fsGroup: 65534
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      imagePullSecrets:
      - {name: registry}
      terminationGracePeriodSeconds: 30
      containers:
      - name: prometheus
        image: prom/prometheus:v3.5.0
        args: [--config.file=/etc/prometheus/prometheus.yml, --storage.tsdb.path=/prometheus, --storage.tsdb.retention.time=24h]
        ports:
        - {name: http, containerPort: 9090}
        startupProbe:
          httpGet: {path: /-/ready, port: http}
          periodSeconds: 2
          failureThreshold: 60
        livenessProbe:
          httpGet: {path: /-/healthy, port: http}
          periodSeconds: 10
          failureThreshold: 6
        readinessProbe:
          httpGet: {path: /-/ready, port: http}
          periodSeconds: 5
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
        resources:
          limits: {memory: 512Mi}
          requests: {cpu: 50m, memory: 256Mi}
        volumeMounts:
        - {name: config, mountPath: /etc/prometheus, readOnly: true}
        - {name: data, mountPath: /prometheus}
      volumes:
      - name: config
        configMap: {name: r1-flobc-prometheus}
      - name: data
        emptyDir: {sizeLimit: 2Gi}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: r1-flobc-reconfiguration
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: reconfiguration, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
  annotations: {helm.sh/hook: 'pre-upgrade,pre-rollback,post-upgrade,post-rollback', helm.sh/hook-delete-policy: 'before-hook-creation,hook-succeeded',
    helm.sh/hook-weight: '-4'}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: r1-flobc-reconfiguration
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: reconfiguration, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
  annotations: {helm.sh/hook: 'pre-upgrade,pre-rollback,post-upgrade,post-rollback', helm.sh/hook-delete-policy: 'before-hook-creation,hook-succeeded',
    helm.sh/hook-weight: '-4'}
rules:
- apiGroups: ['']
  resources: [configmaps]
  resourceNames: [r1-flobc-chain]
  verbs: [get, patch]
- apiGroups: ['']
  resources: [secrets]
  resourceNames: [r1-flobc-validator-keys]
  verbs: [get, patch]
- apiGroups: [apps]
  resources: [statefulsets/scale]
  resourceNames: [r1-flobc-validator]
  verbs: [get, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: r1-flobc-reconfiguration
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: reconfiguration, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
  annotations: {helm.sh/hook: 'pre-upgrade,pre-rollback,post-upgrade,post-rollback', helm.sh/hook-delete-policy: 'before-hook-creation,hook-succeeded',
    helm.sh/hook-weight: '-4'}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: r1-flobc-reconfiguration}
subjects:
- {kind: ServiceAccount, name: r1-flobc-reconfiguration, namespace: prod}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: r1-flobc-approve
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: reconfiguration, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
  annotations: {helm.sh/hook: 'pre-upgrade,pre-rollback', helm.sh/hook-delete-policy: 'before-hook-creation,hook-succeeded',
    helm.sh/hook-output-log-policy: hook-failed, helm.sh/hook-weight: '-3'}
spec:
  backoffLimit: 6
  ttlSecondsAfterFinished: 60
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
      imagePullSecrets:
      - {name: registry}
      restartPolicy: Never
      containers:
      - name: reconfiguration
        image: registry.example.org/flobc/flobc-validator:1.2.3
        imagePullPolicy: Always
        command: [python, -m, flobc.ops.k8s_jobs, approve-values]
        args: [--task, digits, --seed, '0', --trainers, '1', --validators, '2', --admission, open]
        env:
        - {name: CHAIN, value: r1-flobc-chain}
        - {name: VALIDATOR_KEYS, value: r1-flobc-validator-keys}
        - {name: SCALE_DOWN, value: '{"r1-flobc-validator":2}'}
        - {name: AUTO_APPROVE, value: 'true'}
        - {name: ROUNDS, value: '0'}
        - {name: LEDGERS, value: 'r1-flobc-ledger.prod.svc:7000'}
        - {name: NAMESPACE, value: prod}
        - {name: OMP_NUM_THREADS, value: '1'}
        - {name: FLOBC_INDEX, value: '0'}
        - {name: FLOBC_KAFKA, value: 'r1-flobc-kafka.prod.svc:9092'}
        - {name: FLOBC_DATA_DIR, value: /data-sets}
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
        resources:
          limits: {memory: 1Gi}
          requests: {cpu: 50m, memory: 256Mi}
        volumeMounts:
        - {name: chain, mountPath: /chain, readOnly: true}
        - {name: tmp, mountPath: /tmp}
        - {name: data-sets, mountPath: /data-sets, readOnly: true}
      volumes:
      - name: chain
        configMap: {name: r1-flobc-chain}
      - name: tmp
        emptyDir: {medium: Memory, sizeLimit: 256Mi}
      - name: data-sets
        persistentVolumeClaim: {claimName: data-sets, readOnly: true}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: r1-flobc-await
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: reconfiguration, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
  annotations: {helm.sh/hook: 'post-upgrade,post-rollback', helm.sh/hook-delete-policy: 'before-hook-creation,hook-succeeded',
    helm.sh/hook-output-log-policy: hook-failed, helm.sh/hook-weight: '-3'}
spec:
  backoffLimit: 6
  ttlSecondsAfterFinished: 60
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
      imagePullSecrets:
      - {name: registry}
      restartPolicy: Never
      containers:
      - name: reconfiguration
        image: registry.example.org/flobc/flobc-validator:1.2.3
        imagePullPolicy: Always
        command: [python, -m, flobc.ops.k8s_jobs, await-values]
        args: [--task, digits, --seed, '0', --trainers, '1', --validators, '2', --admission, open]
        env:
        - {name: CHAIN, value: r1-flobc-chain}
        - {name: VALIDATOR_KEYS, value: r1-flobc-validator-keys}
        - {name: SCALE_DOWN, value: '{"r1-flobc-validator":2}'}
        - {name: AUTO_APPROVE, value: 'true'}
        - {name: ROUNDS, value: '0'}
        - {name: LEDGERS, value: 'r1-flobc-ledger.prod.svc:7000'}
        - {name: NAMESPACE, value: prod}
        - {name: OMP_NUM_THREADS, value: '1'}
        - {name: FLOBC_INDEX, value: '0'}
        - {name: FLOBC_KAFKA, value: 'r1-flobc-kafka.prod.svc:9092'}
        - {name: FLOBC_DATA_DIR, value: /data-sets}
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
        resources:
          limits: {memory: 1Gi}
          requests: {cpu: 50m, memory: 256Mi}
        volumeMounts:
        - {name: chain, mountPath: /chain, readOnly: true}
        - {name: tmp, mountPath: /tmp}
        - {name: data-sets, mountPath: /data-sets, readOnly: true}
      volumes:
      - name: chain
        configMap: {name: r1-flobc-chain}
      - name: tmp
        emptyDir: {medium: Memory, sizeLimit: 256Mi}
      - name: data-sets
        persistentVolumeClaim: {claimName: data-sets, readOnly: true}
---
apiVersion: v1
kind: Service
metadata:
  name: r1-flobc-redis
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: redis, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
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
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
spec:
  serviceName: r1-flobc-redis
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: redis}
  template:
    metadata:
      labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: redis, team: learning}
      annotations: {example.org/owner: learning}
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
      imagePullSecrets:
      - {name: registry}
      priorityClassName: learning
      nodeSelector: {kubernetes.io/arch: amd64}
      tolerations:
      - {key: learning, operator: Exists}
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
          requests: {cpu: 50m, memory: 64Mi}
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
      storageClassName: fast
      resources:
        requests: {storage: 5Gi}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: r1-flobc-scripts
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: scripts, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
data: {enrol.sh: files/enrol.sh}
---
apiVersion: v1
kind: Pod
metadata:
  name: r1-flobc-test-chain
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: test, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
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
  imagePullSecrets:
  - {name: registry}
  restartPolicy: Never
  activeDeadlineSeconds: 300
  containers:
  - name: chain
    image: registry.example.org/flobc/flobc-ledger:1.2.3
    imagePullPolicy: Always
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
    configMap: {name: r1-flobc-chain}
  - name: tmp
    emptyDir: {sizeLimit: 256Mi}
---
apiVersion: v1
kind: Pod
metadata:
  name: r1-flobc-test-servers
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: test, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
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
  imagePullSecrets:
  - {name: registry}
  restartPolicy: Never
  activeDeadlineSeconds: 300
  containers:
  - name: servers
    image: registry.example.org/flobc/flobc-ledger:1.2.3
    imagePullPolicy: Always
    command: [python, -m, flobc.ops.k8s_jobs, try-servers]
    args: [--write]
    env:
    - {name: FLOBC_KAFKA, value: 'r1-flobc-kafka.prod.svc:9092'}
    - {name: FLOBC_LISTEN, value: '0.0.0.0:7000'}
    - {name: FLOBC_METRICS, value: '0.0.0.0:9100'}
    - {name: FLOBC_LOG_LEVEL, value: INFO}
    - {name: OMP_NUM_THREADS, value: '1'}
    - {name: OTEL_EXPORTER_OTLP_ENDPOINT, value: 'http://collector.monitoring:4317'}
    - {name: OTEL_TRACES_SAMPLER, value: parentbased_traceidratio}
    - {name: OTEL_TRACES_SAMPLER_ARG, value: '0.1'}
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
      name: r1-flobc-chain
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
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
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
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
  annotations: {flobc/fixed: 'task digits, seed 0'}
spec:
  serviceName: r1-flobc-trainer
  replicas: 2
  podManagementPolicy: Parallel
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: trainer}
  template:
    metadata:
      labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: trainer, team: learning}
      annotations: {example.org/owner: learning}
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
      imagePullSecrets:
      - {name: registry}
      priorityClassName: learning
      nodeSelector: {kubernetes.io/arch: amd64}
      tolerations:
      - {key: learning, operator: Exists}
      affinity:
        nodeAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - preference:
              matchExpressions:
              - key: disk
                operator: In
                values: [ssd]
            weight: 1
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: topology.kubernetes.io/zone
        whenUnsatisfiable: DoNotSchedule
        labelSelector:
          matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: trainer}
      terminationGracePeriodSeconds: 30
      shareProcessNamespace: true
      initContainers:
      - name: enrol
        image: registry.example.org/flobc/flobc-trainer:1.2.3
        imagePullPolicy: Always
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
        image: registry.example.org/flobc/flobc-trainer:1.2.3
        imagePullPolicy: Always
        command: [python, -m, flobc_trainer]
        env:
        - name: FLOBC_INDEX
          valueFrom:
            fieldRef: {fieldPath: 'metadata.labels[''apps.kubernetes.io/pod-index'']'}
        - {name: FLOBC_KAFKA, value: 'r1-flobc-kafka.prod.svc:9092'}
        - {name: FLOBC_METRICS, value: '0.0.0.0:9100'}
        - {name: FLOBC_LOG_LEVEL, value: INFO}
        - {name: OMP_NUM_THREADS, value: '1'}
        - {name: OTEL_EXPORTER_OTLP_ENDPOINT, value: 'http://collector.monitoring:4317'}
        - {name: OTEL_TRACES_SAMPLER, value: parentbased_traceidratio}
        - {name: OTEL_TRACES_SAMPLER_ARG, value: '0.1'}
        - {name: FLOBC_GENESIS, value: /data/genesis}
        - {name: FLOBC_DATA, value: /data}
        - {name: FLOBC_REUSE_SHARDS, value: 'true'}
        - {name: FLOBC_PARTITION, value: iid}
        - {name: FLOBC_ROUNDS, value: '0'}
        - {name: FLOBC_KEEP_UPDATES, value: 'false'}
        - {name: FLOBC_SEED, value: '0'}
        - {name: FLOBC_DATA_SETS, value: /data-sets}
        - {name: HTTPS_PROXY, value: 'http://proxy.example.org:3128'}
        - {name: FLOBC_SHARDS, value: '10'}
        - {name: FLOBC_KEY, value: '/data/keys/trainer-{index}'}
        - {name: FLOBC_TRAINERS_PER_PROCESS, value: '1'}
        - {name: FLOBC_MIN_INTERVAL_MS, value: '500'}
        - {name: FLOBC_LEDGERS, value: 'r1-flobc-ledger.prod.svc:7000'}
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
          httpGet: {port: metrics, path: /ready}
          periodSeconds: 2
          timeoutSeconds: 3
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
        resources:
          limits: {memory: 2Gi}
          requests: {cpu: 100m, memory: 288Mi}
        volumeMounts:
        - {name: data, mountPath: /data}
        - {name: tmp, mountPath: /tmp}
        - {name: shared-memory, mountPath: /dev/shm}
        - {name: data-sets, mountPath: /data-sets, readOnly: true}
        - {mountPath: /more, name: more}
      volumes:
      - name: chain
        configMap: {name: r1-flobc-chain}
      - name: keys
        secret: {secretName: r1-flobc-trainer-keys, defaultMode: 288}
      - name: invitation
        secret: {secretName: r1-flobc-invitation, defaultMode: 288, optional: true}
      - name: scripts
        configMap: {name: r1-flobc-scripts}
      - name: tmp
        emptyDir: {sizeLimit: 1Gi}
      - name: shared-memory
        emptyDir: {medium: Memory, sizeLimit: 1Gi}
      - name: data-sets
        persistentVolumeClaim: {claimName: data-sets, readOnly: true}
      - emptyDir: {}
        name: more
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
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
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
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.7.0}
  annotations: {flobc/fixed: 'task digits, seed 0'}
spec:
  serviceName: r1-flobc-validator
  replicas: 2
  podManagementPolicy: Parallel
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: validator}
  template:
    metadata:
      labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: validator, team: learning}
      annotations: {example.org/owner: learning}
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
      imagePullSecrets:
      - {name: registry}
      priorityClassName: learning
      nodeSelector: {kubernetes.io/arch: amd64}
      tolerations:
      - {key: learning, operator: Exists}
      affinity:
        nodeAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - preference:
              matchExpressions:
              - key: disk
                operator: In
                values: [ssd]
            weight: 1
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: topology.kubernetes.io/zone
        whenUnsatisfiable: DoNotSchedule
        labelSelector:
          matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: validator}
      terminationGracePeriodSeconds: 30
      shareProcessNamespace: true
      initContainers:
      - name: enrol
        image: registry.example.org/flobc/flobc-validator:1.2.3
        imagePullPolicy: Always
        command: [sh, /scripts/enrol.sh, validator]
        env:
        - name: FLOBC_INDEX
          valueFrom:
            fieldRef: {fieldPath: 'metadata.labels[''apps.kubernetes.io/pod-index'']'}
        - {name: PER_POD, value: '1'}
        - {name: SEED, value: '0'}
        - {name: OMP_NUM_THREADS, value: '1'}
        - {name: FLOBC_DATA_DIR, value: /data-sets}
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
        resources:
          requests: {cpu: 10m, memory: 64Mi}
          limits: {memory: 2Gi}
        volumeMounts:
        - {name: data, mountPath: /data}
        - {name: chain, mountPath: /chain, readOnly: true}
        - {name: keys, mountPath: /keys, readOnly: true}
        - {name: data-sets, mountPath: /data-sets, readOnly: true}
        - {name: scripts, mountPath: /scripts, readOnly: true}
        - {name: tmp, mountPath: /tmp}
      containers:
      - name: validator
        image: registry.example.org/flobc/flobc-validator:1.2.3
        imagePullPolicy: Always
        command: [python, -m, flobc_validator]
        env:
        - name: FLOBC_INDEX
          valueFrom:
            fieldRef: {fieldPath: 'metadata.labels[''apps.kubernetes.io/pod-index'']'}
        - {name: FLOBC_KAFKA, value: 'r1-flobc-kafka.prod.svc:9092'}
        - {name: FLOBC_LISTEN, value: '0.0.0.0:7000'}
        - {name: FLOBC_METRICS, value: '0.0.0.0:9100'}
        - {name: FLOBC_LOG_LEVEL, value: INFO}
        - {name: OMP_NUM_THREADS, value: '1'}
        - {name: OTEL_EXPORTER_OTLP_ENDPOINT, value: 'http://collector.monitoring:4317'}
        - {name: OTEL_TRACES_SAMPLER, value: parentbased_traceidratio}
        - {name: OTEL_TRACES_SAMPLER_ARG, value: '0.1'}
        - {name: FLOBC_GENESIS, value: /data/genesis}
        - {name: FLOBC_DATA, value: /data}
        - {name: FLOBC_REUSE_SHARDS, value: 'true'}
        - {name: FLOBC_PARTITION, value: iid}
        - {name: FLOBC_ROUNDS, value: '0'}
        - {name: FLOBC_KEEP_UPDATES, value: 'false'}
        - {name: FLOBC_SEED, value: '0'}
        - {name: FLOBC_DATA_SETS, value: /data-sets}
        - {name: HTTPS_PROXY, value: 'http://proxy.example.org:3128'}
        - {name: FLOBC_KEY, value: /data/keys/validator-$(FLOBC_INDEX)}
        - {name: FLOBC_VALIDATORS, value: 'file:/addresses/validators'}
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
          periodSeconds: 2
          timeoutSeconds: 3
          failureThreshold: 8
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
        resources:
          limits: {memory: 2Gi}
          requests: {cpu: 100m, memory: 384Mi}
        volumeMounts:
        - {name: data, mountPath: /data}
        - {name: tmp, mountPath: /tmp}
        - {name: shared-memory, mountPath: /dev/shm}
        - {name: addresses, mountPath: /addresses, readOnly: true}
        - {name: data-sets, mountPath: /data-sets, readOnly: true}
        - {mountPath: /more, name: more}
      volumes:
      - name: chain
        configMap: {name: r1-flobc-chain}
      - name: keys
        secret: {secretName: r1-flobc-validator-keys, defaultMode: 288}
      - name: addresses
        configMap: {name: r1-flobc-addresses}
      - name: scripts
        configMap: {name: r1-flobc-scripts}
      - name: tmp
        emptyDir: {sizeLimit: 1Gi}
      - name: shared-memory
        emptyDir: {medium: Memory, sizeLimit: 1Gi}
      - name: data-sets
        persistentVolumeClaim: {claimName: data-sets, readOnly: true}
      - emptyDir: {}
        name: more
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
