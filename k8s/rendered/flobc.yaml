# Made by `make charts`; not to be edited.
---
apiVersion: v1
kind: Namespace
metadata:
  name: flobc
  labels: {pod-security.kubernetes.io/enforce: restricted, pod-security.kubernetes.io/enforce-version: latest}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: flobc-trainer
  labels: {app.kubernetes.io/component: trainer, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm, app.kubernetes.io/name: flobc,
    app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
automountServiceAccountToken: false
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: flobc-validator
  labels: {app.kubernetes.io/component: validator, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm,
    app.kubernetes.io/name: flobc, app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
automountServiceAccountToken: false
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: flobc-ledger
  labels: {app.kubernetes.io/component: ledger, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm, app.kubernetes.io/name: flobc,
    app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
automountServiceAccountToken: false
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: flobc-explorer
  labels: {app.kubernetes.io/component: explorer, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm, app.kubernetes.io/name: flobc,
    app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
automountServiceAccountToken: false
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: flobc-kafka
  labels: {app.kubernetes.io/component: kafka, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm, app.kubernetes.io/name: flobc,
    app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
automountServiceAccountToken: false
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: flobc-redis
  labels: {app.kubernetes.io/component: redis, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm, app.kubernetes.io/name: flobc,
    app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
automountServiceAccountToken: false
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: flobc-addresses
  labels: {app.kubernetes.io/component: addresses, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm,
    app.kubernetes.io/name: flobc, app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
data: {validators: 'flobc-validator-0.flobc-validator.flobc.svc:7000,flobc-validator-1.flobc-validator.flobc.svc:7000'}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: flobc-validator.flobc
  labels: {app.kubernetes.io/component: reconfiguration, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm,
    app.kubernetes.io/name: flobc, app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
spec:
  matchConstraints:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: flobc}
    objectSelector:
      matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc}
    resourceRules:
    - apiGroups: [apps]
      apiVersions: [v1]
      operations: [UPDATE]
      resources: [statefulsets]
  validations:
  - {expression: '!oldObject.metadata.?annotations[?''flobc/fixed''].hasValue() || object.metadata.?annotations[?''flobc/fixed'']
      == oldObject.metadata.?annotations[?''flobc/fixed'']', message: 'The values in the annotation flobc/fixed, such as chain.task
      and chain.seed, are fixed for the life of a chain; restore them, or if no chain was created, delete this StatefulSet
      first.'}
  - {expression: 'oldObject.metadata.labels[''app.kubernetes.io/component''] != ''validator'' || object.spec.replicas >= oldObject.spec.replicas',
    message: 'Validators must leave the chain before their pods are removed, and the Job flobc-approve does both; apply again
      when it has finished.'}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: flobc-validator.flobc
  labels: {app.kubernetes.io/component: reconfiguration, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm,
    app.kubernetes.io/name: flobc, app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
spec:
  policyName: flobc-validator.flobc
  validationActions: [Deny]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: flobc-archive
  labels: {app.kubernetes.io/component: archive, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm, app.kubernetes.io/name: flobc,
    app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
  annotations: {helm.sh/resource-policy: keep, argocd.argoproj.io/sync-options: 'Prune=false,Delete=false'}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 10Gi}
---
apiVersion: v1
kind: Service
metadata:
  name: flobc-explorer
  labels: {app.kubernetes.io/component: explorer, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm, app.kubernetes.io/name: flobc,
    app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
spec:
  type: ClusterIP
  ipFamilyPolicy: PreferDualStack
  sessionAffinity: ClientIP
  selector: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: explorer}
  ports:
  - {name: http, port: 80, targetPort: http}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: flobc-explorer
  labels: {app.kubernetes.io/component: explorer, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm, app.kubernetes.io/name: flobc,
    app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
spec:
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: explorer}
  template:
    metadata:
      labels: {app.kubernetes.io/component: explorer, app.kubernetes.io/instance: flobc, app.kubernetes.io/name: flobc}
    spec:
      enableServiceLinks: false
      serviceAccountName: flobc-explorer
      automountServiceAccountToken: false
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
        labelSelector:
          matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: explorer}
      terminationGracePeriodSeconds: 15
      containers:
      - name: explorer
        image: flobc-explorer:3.0.0
        imagePullPolicy: IfNotPresent
        command: [python, -m, flobc_explorer]
        env:
        - {name: FLOBC_GENESIS, value: /chain/genesis}
        - {name: FLOBC_LEDGERS, value: 'flobc-ledger.flobc.svc:7000'}
        - {name: FLOBC_ROUNDS, value: '0'}
        - {name: FLOBC_LISTEN, value: '[::]:8080'}
        - {name: FLOBC_METRICS, value: '[::]:9100'}
        - {name: FLOBC_DATA, value: /tmp/index}
        - {name: FLOBC_LOG_LEVEL, value: INFO}
        - {name: OMP_NUM_THREADS, value: '1'}
        - {name: FLOBC_WEB_PASSWORD_FILE, value: /secrets/explorer/password}
        - {name: FLOBC_GRPC_CA, value: /secrets/grpc/ca.crt}
        - {name: FLOBC_GRPC_CERTIFICATE, value: /secrets/grpc/tls.crt}
        - {name: FLOBC_GRPC_KEY, value: /secrets/grpc/tls.key}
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
          capabilities:
            drop: [ALL]
          readOnlyRootFilesystem: true
        resources:
          limits: {memory: 512Mi}
          requests: {cpu: 50m, memory: 128Mi}
        volumeMounts:
        - {name: chain, mountPath: /chain, readOnly: true}
        - {name: tmp, mountPath: /tmp}
        - {name: secret-explorer, mountPath: /secrets/explorer, readOnly: true}
        - {name: secret-grpc, mountPath: /secrets/grpc, readOnly: true}
      volumes:
      - name: chain
        configMap:
          name: flobc-chain
          items:
          - {key: genesis, path: genesis}
      - name: tmp
        emptyDir: {sizeLimit: 1Gi}
      - name: secret-explorer
        secret: {defaultMode: 288, secretName: flobc-explorer-password}
      - name: secret-grpc
        secret: {defaultMode: 288, secretName: flobc-grpc-certificate}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: flobc-genesis
  labels: {app.kubernetes.io/component: genesis, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm, app.kubernetes.io/name: flobc,
    app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
  annotations: {helm.sh/hook: 'pre-install,pre-upgrade,pre-rollback', helm.sh/hook-delete-policy: 'before-hook-creation,hook-succeeded',
    helm.sh/hook-weight: '-10'}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: flobc-genesis
  labels: {app.kubernetes.io/component: genesis, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm, app.kubernetes.io/name: flobc,
    app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
  annotations: {helm.sh/hook: 'pre-install,pre-upgrade,pre-rollback', helm.sh/hook-delete-policy: 'before-hook-creation,hook-succeeded',
    helm.sh/hook-weight: '-10'}
rules:
- apiGroups: ['']
  resources: [configmaps, persistentvolumeclaims, secrets]
  verbs: [create]
- apiGroups: ['']
  resources: [configmaps]
  resourceNames: [flobc-chain]
  verbs: [get, patch]
- apiGroups: ['']
  resources: [secrets]
  resourceNames: [flobc-trainer-keys, flobc-validator-keys, flobc-operator-key, flobc-invitation]
  verbs: [get]
- apiGroups: ['']
  resources: [persistentvolumeclaims]
  resourceNames: [data-flobc-validator-0]
  verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: flobc-genesis
  labels: {app.kubernetes.io/component: genesis, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm, app.kubernetes.io/name: flobc,
    app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
  annotations: {helm.sh/hook: 'pre-install,pre-upgrade,pre-rollback', helm.sh/hook-delete-policy: 'before-hook-creation,hook-succeeded',
    helm.sh/hook-weight: '-10'}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: flobc-genesis}
subjects:
- {kind: ServiceAccount, name: flobc-genesis, namespace: flobc}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: flobc-genesis
  labels: {app.kubernetes.io/component: genesis, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm, app.kubernetes.io/name: flobc,
    app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
  annotations: {helm.sh/hook: 'pre-install,pre-upgrade,pre-rollback', helm.sh/hook-delete-policy: 'before-hook-creation,hook-succeeded',
    helm.sh/hook-weight: '-5', helm.sh/hook-output-log-policy: hook-failed}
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
      labels: {app.kubernetes.io/component: genesis, app.kubernetes.io/instance: flobc, app.kubernetes.io/name: flobc, sidecar.istio.io/inject: 'false'}
      annotations: {linkerd.io/inject: disabled}
    spec:
      enableServiceLinks: false
      serviceAccountName: flobc-genesis
      automountServiceAccountToken: true
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile: {type: RuntimeDefault}
      restartPolicy: Never
      containers:
      - name: genesis
        image: flobc-validator:3.0.0
        imagePullPolicy: IfNotPresent
        command: [python, -m, flobc.ops.k8s_jobs, prepare-genesis]
        args: [--task, digits, --seed, '0', --validators, '2', --admission, invite]
        env:
        - {name: CHAIN, value: flobc-chain}
        - {name: CLAIM, value: '{"apiVersion":"v1","kind":"PersistentVolumeClaim","metadata":{"annotations":{"helm.sh/resource-policy":"keep"},"labels":{"app.kubernetes.io/component":"validator","app.kubernetes.io/instance":"flobc","app.kubernetes.io/name":"flobc"},"name":"data-flobc-validator-0"},"spec":{"accessModes":["ReadWriteOnce"],"resources":{"requests":{"storage":"2Gi"}}}}'}
        - {name: VALUES, value: '{"fixed":{"chain.seed":"0","chain.task":"digits","data.partition":"","genesis.admission":"invite","genesis.founders":null,"trainers.perPod":1},"hasData":true,"ownData":false,"shards":null,"trainerSets":[{"attack":"","count":2,"first":0,"group":"","name":"flobc-trainer"}],"validators":["flobc-validator-0","flobc-validator-1"]}'}
        - {name: CAPACITY, value: '{"keptRounds":0,"limits":[{"bytes":1073741824,"key":"genesis.resources.limits.memory","resource":"the
            genesis Job''s memory","startMi":412},{"bytes":268435456,"key":"genesis.tmpSize","resource":"the genesis Job''s
            /tmp","startMi":0},{"bytes":2147483648,"key":"validators.resources.limits.memory","resource":"a validator''s memory","startMi":340},{"bytes":2147483648,"key":"validators.storage","resource":"a
            validator''s volume","startMi":0},{"bytes":2147483648,"key":"trainers.resources.limits.memory","resource":"a trainer''s
            memory","startMi":340},{"bytes":1073741824,"key":"trainers.storage","resource":"a trainer''s volume","startMi":0},{"bytes":2147483648,"key":"ledgers.resources.limits.memory","resource":"a
            ledger''s memory","startMi":140},{"bytes":1073741824,"key":"redis.bundled.resources.limits.memory","resource":"Redis''s
            memory","startMi":0},{"bytes":5368709120,"key":"redis.bundled.storage","resource":"Redis''s volume","startMi":0},{"bytes":10737418240,"key":"kafka.bundled.storage","resource":"Kafka''s
            volume","startMi":0}],"perPod":1,"trainers":2,"validators":2}'}
        - {name: ROUNDS, value: '0'}
        - {name: TRAINER_KEYS, value: flobc-trainer-keys}
        - {name: VALIDATOR_KEYS, value: flobc-validator-keys}
        - {name: OPERATOR_KEY, value: flobc-operator-key}
        - {name: INVITATION, value: flobc-invitation}
        - {name: MAX_JOINS, value: '10000'}
        - {name: UNTIL_HEIGHT, value: '1000000000'}
        - {name: NAMESPACE, value: flobc}
        - {name: INSTANCE, value: flobc}
        - {name: COMMON_LABELS, value: '{}'}
        - {name: OMP_NUM_THREADS, value: '1'}
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop: [ALL]
          readOnlyRootFilesystem: true
        resources:
          limits: {memory: 1Gi}
          requests: {cpu: 50m, memory: 256Mi}
        volumeMounts:
        - {name: tmp, mountPath: /tmp}
      volumes:
      - name: tmp
        emptyDir: {medium: Memory, sizeLimit: 256Mi}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: flobc-first-model
  labels: {app.kubernetes.io/component: genesis, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm, app.kubernetes.io/name: flobc,
    app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
  annotations: {helm.sh/hook: 'pre-install,pre-upgrade', helm.sh/hook-delete-policy: 'before-hook-creation,hook-succeeded',
    helm.sh/hook-weight: '-4', helm.sh/hook-output-log-policy: hook-failed}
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
      labels: {app.kubernetes.io/component: genesis, app.kubernetes.io/instance: flobc, app.kubernetes.io/name: flobc, sidecar.istio.io/inject: 'false',
        statefulset.kubernetes.io/pod-name: flobc-validator-0}
      annotations: {linkerd.io/inject: disabled}
    spec:
      enableServiceLinks: false
      serviceAccountName: flobc-genesis
      automountServiceAccountToken: true
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - labelSelector:
              matchLabels: {statefulset.kubernetes.io/pod-name: flobc-validator-0}
            topologyKey: kubernetes.io/hostname
      restartPolicy: Never
      containers:
      - name: genesis
        image: flobc-validator:3.0.0
        imagePullPolicy: IfNotPresent
        command: [python, -m, flobc.ops.k8s_jobs, publish-genesis]
        args: [--task, digits, --seed, '0', --validators, '2', --admission, invite]
        env:
        - {name: CHAIN, value: flobc-chain}
        - {name: MODELS, value: /validator/models}
        - {name: VALUES, value: '{"fixed":{"chain.seed":"0","chain.task":"digits","data.partition":"","genesis.admission":"invite","genesis.founders":null,"trainers.perPod":1},"hasData":true,"ownData":false,"shards":null,"trainerSets":[{"attack":"","count":2,"first":0,"group":"","name":"flobc-trainer"}],"validators":["flobc-validator-0","flobc-validator-1"]}'}
        - {name: CAPACITY, value: '{"keptRounds":0,"limits":[{"bytes":1073741824,"key":"genesis.resources.limits.memory","resource":"the
            genesis Job''s memory","startMi":412},{"bytes":268435456,"key":"genesis.tmpSize","resource":"the genesis Job''s
            /tmp","startMi":0},{"bytes":2147483648,"key":"validators.resources.limits.memory","resource":"a validator''s memory","startMi":340},{"bytes":2147483648,"key":"validators.storage","resource":"a
            validator''s volume","startMi":0},{"bytes":2147483648,"key":"trainers.resources.limits.memory","resource":"a trainer''s
            memory","startMi":340},{"bytes":1073741824,"key":"trainers.storage","resource":"a trainer''s volume","startMi":0},{"bytes":2147483648,"key":"ledgers.resources.limits.memory","resource":"a
            ledger''s memory","startMi":140},{"bytes":1073741824,"key":"redis.bundled.resources.limits.memory","resource":"Redis''s
            memory","startMi":0},{"bytes":5368709120,"key":"redis.bundled.storage","resource":"Redis''s volume","startMi":0},{"bytes":10737418240,"key":"kafka.bundled.storage","resource":"Kafka''s
            volume","startMi":0}],"perPod":1,"trainers":2,"validators":2}'}
        - {name: ROUNDS, value: '0'}
        - {name: TRAINER_KEYS, value: flobc-trainer-keys}
        - {name: VALIDATOR_KEYS, value: flobc-validator-keys}
        - {name: OPERATOR_KEY, value: flobc-operator-key}
        - {name: INVITATION, value: flobc-invitation}
        - {name: MAX_JOINS, value: '10000'}
        - {name: UNTIL_HEIGHT, value: '1000000000'}
        - {name: NAMESPACE, value: flobc}
        - {name: INSTANCE, value: flobc}
        - {name: COMMON_LABELS, value: '{}'}
        - {name: OMP_NUM_THREADS, value: '1'}
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop: [ALL]
          readOnlyRootFilesystem: true
        resources:
          limits: {memory: 1Gi}
          requests: {cpu: 50m, memory: 256Mi}
        volumeMounts:
        - {name: tmp, mountPath: /tmp}
        - {name: validator, mountPath: /validator}
      volumes:
      - name: tmp
        emptyDir: {medium: Memory, sizeLimit: 256Mi}
      - name: validator
        persistentVolumeClaim: {claimName: data-flobc-validator-0}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: flobc-kafka
  labels: {app.kubernetes.io/component: kafka, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm, app.kubernetes.io/name: flobc,
    app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
data: {server.properties: '# Made by `make charts`; not to be edited.

    process.roles=broker,controller

    controller.listener.names=CONTROLLER

    inter.broker.listener.name=PLAINTEXT

    # PLAIN, because SCRAM''s users are records of the metadata log, and an existing log would have none.

    sasl.enabled.mechanisms=PLAIN

    sasl.mechanism.inter.broker.protocol=PLAIN

    sasl.mechanism.controller.protocol=PLAIN

    auto.create.topics.enable=false

    group.initial.rebalance.delay.ms=0

    log.retention.check.interval.ms=10000

    # The kernel then sizes the buffers, which makes long links four times as fast.

    socket.send.buffer.bytes=-1

    socket.receive.buffer.bytes=-1

    # A request takes its whole size from the heap when its first bytes arrive. Without this bound, some hundred slow uploads

    # end the broker; with it, all further requests wait. Kafka demands that the greatest one fits. Ours have at most 2 MB.

    queued.max.request.bytes=67108864

    socket.request.max.bytes=16777216

    # By default, an idle controller writes two empty records a second, and the log cleaner allocates 128 MiB.

    metadata.max.idle.interval.ms=0

    log.cleaner.dedupe.buffer.size=4194304

    controller.quorum.bootstrap.servers=localhost:9093

    listeners=PLAINTEXT://:9092,CONTROLLER://localhost:9093

    # Both listeners demand the password. They keep their names, which the metadata log has stored.

    listener.security.protocol.map=PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT

    log.dirs=/kafka/data

    default.replication.factor=1

    min.insync.replicas=1

    offsets.topic.replication.factor=1

    transaction.state.log.replication.factor=1

    transaction.state.log.min.isr=1

    share.coordinator.state.topic.replication.factor=1

    share.coordinator.state.topic.min.isr=1

    ', log4j2.properties: 'rootLogger.level = INFO

    rootLogger.appenderRef.console.ref = console

    appender.console.type = Console

    appender.console.name = console

    appender.console.layout.type = PatternLayout

    appender.console.layout.pattern = %d %p %c{1}: %m%n

    ', start.sh: "set -eu\nhost=flobc-kafka-$FLOBC_INDEX.flobc-kafka.flobc.svc\npassword=$(cat /secrets/kafka/password)\n\
    login=\"org.apache.kafka.common.security.plain.PlainLoginModule required username=\\\"flobc\\\" password=\\\"$password\\\
    \"\"\n# For Kafka's tools in this pod: --command-config /tmp/client.properties\nfor setting in security.protocol=SASL_PLAINTEXT\
    \ sasl.mechanism=PLAIN \"sasl.jaas.config=$login;\"; do\n    echo \"$setting\"\ndone >/tmp/client.properties\n{\n    cat\
    \ /config/server.properties\n    for listener in plaintext controller; do\n        echo \"listener.name.$listener.plain.sasl.jaas.config=$login\
    \ user_flobc=\\\"$password\\\";\"\n    done\n    echo \"node.id=$((FLOBC_INDEX + 1))\"\n    echo \"advertised.listeners=PLAINTEXT://$host:9092,CONTROLLER://localhost:9093\"\
    \n} >/tmp/server.properties\nif [ ! -e /kafka/data/meta.properties ]; then\n    # Under the chart 1.0.0, the runtime left\
    \ an empty folder of root here, as the mount point of the image's volume.\n    rmdir /kafka/data 2>/dev/null || true\n\
    \    echo 1 >/kafka/replicas\n    : >/kafka/has-password\n    java -XX:TieredStopAtLevel=1 -cp '/opt/kafka/libs/*' kafka.tools.StorageTool\
    \ format --standalone --ignore-formatted \\\n        -t 0f60d3123e878cc93c536A -c /tmp/server.properties\nfi\n# Volumes\
    \ outlive a release. With another number of brokers, this one would form a second Kafka beside the others.\nreplicas=$(cat\
    \ /kafka/replicas 2>/dev/null || echo 1)\nif [ \"$replicas\" != 1 ]; then\n    echo \"This volume belongs to a Kafka with\
    \ kafka.bundled.replicas=$replicas; restore that value.\" >&2\n    exit 2\nfi\nexec java -Xms320m -Xmx320m -XX:+UseSerialGC\
    \ -XX:+ExitOnOutOfMemoryError \\\n    -Dlog4j2.configurationFile=/config/log4j2.properties \\\n    -cp '/opt/kafka/libs/*'\
    \ kafka.Kafka /tmp/server.properties\n"}
---
apiVersion: v1
kind: Service
metadata:
  name: flobc-kafka
  labels: {app.kubernetes.io/component: kafka, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm, app.kubernetes.io/name: flobc,
    app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: kafka}
  ports:
  - {name: kafka, port: 9092, targetPort: kafka}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: flobc-kafka
  labels: {app.kubernetes.io/component: kafka, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm, app.kubernetes.io/name: flobc,
    app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
spec:
  serviceName: flobc-kafka
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: kafka}
  template:
    metadata:
      labels: {app.kubernetes.io/component: kafka, app.kubernetes.io/instance: flobc, app.kubernetes.io/name: flobc}
      annotations: {checksum/config: 2df4886637359aee281858159101e3b104cb4c39fe98860679f531d7457156b1}
    spec:
      enableServiceLinks: false
      serviceAccountName: flobc-kafka
      automountServiceAccountToken: false
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile: {type: RuntimeDefault}
      terminationGracePeriodSeconds: 60
      containers:
      - name: kafka
        image: apache/kafka:4.4.0
        command: [sh, /config/start.sh]
        env:
        - name: FLOBC_INDEX
          valueFrom:
            fieldRef: {fieldPath: 'metadata.labels[''apps.kubernetes.io/pod-index'']'}
        ports:
        - {name: kafka, containerPort: 9092}
        startupProbe:
          tcpSocket: {port: kafka}
          timeoutSeconds: 3
          periodSeconds: 2
          failureThreshold: 900
        livenessProbe:
          tcpSocket: {port: kafka}
          timeoutSeconds: 3
          periodSeconds: 10
          failureThreshold: 6
        readinessProbe:
          tcpSocket: {port: kafka}
          timeoutSeconds: 3
          periodSeconds: 5
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop: [ALL]
          readOnlyRootFilesystem: true
        resources:
          limits: {memory: 1Gi}
          requests: {cpu: 200m, memory: 576Mi}
        volumeMounts:
        - {name: data, mountPath: /kafka}
        - {name: config, mountPath: /config, readOnly: true}
        - {name: tmp, mountPath: /tmp}
        - {name: secret-kafka, mountPath: /secrets/kafka, readOnly: true}
      volumes:
      - name: config
        configMap: {name: flobc-kafka}
      - name: tmp
        emptyDir: {}
      - name: secret-kafka
        secret: {defaultMode: 288, secretName: flobc-kafka-password}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  volumeClaimTemplates:
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata:
      name: data
      labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: kafka}
      annotations: {helm.sh/resource-policy: keep}
    spec:
      accessModes: [ReadWriteOnce]
      resources:
        requests: {storage: 10Gi}
---
apiVersion: v1
kind: Service
metadata:
  name: flobc-ledger
  labels: {app.kubernetes.io/component: ledger, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm, app.kubernetes.io/name: flobc,
    app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
spec:
  type: ClusterIP
  ipFamilyPolicy: PreferDualStack
  selector: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: ledger}
  ports:
  - {name: grpc, port: 7000, targetPort: grpc}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: flobc-ledger
  labels: {app.kubernetes.io/component: ledger, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm, app.kubernetes.io/name: flobc,
    app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
spec:
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: ledger}
  template:
    metadata:
      labels: {app.kubernetes.io/component: ledger, app.kubernetes.io/instance: flobc, app.kubernetes.io/name: flobc, flobc/archive: volume}
    spec:
      enableServiceLinks: false
      serviceAccountName: flobc-ledger
      automountServiceAccountToken: false
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - labelSelector:
              matchLabels: {app.kubernetes.io/component: ledger, app.kubernetes.io/instance: flobc, app.kubernetes.io/name: flobc,
                flobc/archive: volume}
            topologyKey: kubernetes.io/hostname
      terminationGracePeriodSeconds: 30
      containers:
      - name: ledger
        image: flobc-ledger:3.0.0
        imagePullPolicy: IfNotPresent
        command: [python, -m, flobc_ledger]
        env:
        - {name: FLOBC_KAFKA, value: 'flobc-kafka.flobc.svc:9092'}
        - {name: FLOBC_LISTEN, value: '[::]:7000'}
        - {name: FLOBC_METRICS, value: '[::]:9100'}
        - {name: FLOBC_LOG_LEVEL, value: INFO}
        - {name: OMP_NUM_THREADS, value: '1'}
        - {name: FLOBC_KAFKA_SECURITY, value: sasl_plaintext}
        - {name: FLOBC_KAFKA_SASL_MECHANISM, value: PLAIN}
        - {name: FLOBC_KAFKA_USER, value: flobc}
        - {name: FLOBC_KAFKA_PASSWORD_FILE, value: /secrets/kafka/password}
        - {name: FLOBC_GRPC_CA, value: /secrets/grpc/ca.crt}
        - {name: FLOBC_GRPC_CERTIFICATE, value: /secrets/grpc/tls.crt}
        - {name: FLOBC_GRPC_KEY, value: /secrets/grpc/tls.key}
        - {name: FLOBC_GENESIS, value: /chain/genesis}
        - {name: FLOBC_DATA, value: /tmp}
        - {name: FLOBC_KEEP_BLOCKS, value: '20000'}
        - {name: FLOBC_ARCHIVE, value: /archive/flobc-chain}
        - {name: FLOBC_ARCHIVE_PAYLOADS, value: 'false'}
        - {name: FLOBC_VALIDATORS, value: 'file:/addresses/validators'}
        - {name: FLOBC_REDIS, value: 'flobc-redis.flobc.svc:6379'}
        - {name: FLOBC_REDIS_PASSWORD_FILE, value: /secrets/redis/password}
        ports:
        - {name: grpc, containerPort: 7000}
        - {name: metrics, containerPort: 9100}
        lifecycle:
          preStop:
            exec:
              command: [sleep, '3']
        startupProbe:
          tcpSocket: {port: grpc}
          periodSeconds: 2
          failureThreshold: 300
        livenessProbe:
          tcpSocket: {port: grpc}
          periodSeconds: 10
          timeoutSeconds: 5
          failureThreshold: 6
        readinessProbe:
          httpGet: {port: metrics, path: /ready}
          periodSeconds: 2
          timeoutSeconds: 3
          failureThreshold: 8
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop: [ALL]
          readOnlyRootFilesystem: true
        resources:
          limits: {memory: 2Gi}
          requests: {cpu: 50m, memory: 192Mi}
        volumeMounts:
        - {name: chain, mountPath: /chain, readOnly: true}
        - {name: addresses, mountPath: /addresses, readOnly: true}
        - {name: tmp, mountPath: /tmp}
        - {name: archive, mountPath: /archive}
        - {name: secret-grpc, mountPath: /secrets/grpc, readOnly: true}
        - {name: secret-kafka, mountPath: /secrets/kafka, readOnly: true}
        - {name: secret-redis, mountPath: /secrets/redis, readOnly: true}
      volumes:
      - name: chain
        configMap:
          name: flobc-chain
          items:
          - {key: genesis, path: genesis}
      - name: addresses
        configMap: {name: flobc-addresses}
      - name: tmp
        emptyDir: {sizeLimit: 1Gi}
      - name: archive
        persistentVolumeClaim: {claimName: flobc-archive}
      - name: secret-grpc
        secret: {defaultMode: 288, secretName: flobc-grpc-certificate}
      - name: secret-kafka
        secret: {defaultMode: 288, secretName: flobc-kafka-password}
      - name: secret-redis
        secret: {defaultMode: 288, secretName: flobc-redis-password}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: flobc-trainer
  labels: {app.kubernetes.io/component: trainer, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm, app.kubernetes.io/name: flobc,
    app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: trainer}
  policyTypes: [Ingress, Egress]
  ingress: null
  egress:
  - ports:
    - {port: 53, protocol: UDP}
    - {port: 53, protocol: TCP}
  - to:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: kafka}
    ports:
    - {port: 9092, protocol: TCP}
  - to:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: ledger}
    ports:
    - {port: 7000, protocol: TCP}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: flobc-validator
  labels: {app.kubernetes.io/component: validator, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm,
    app.kubernetes.io/name: flobc, app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: validator}
  policyTypes: [Ingress, Egress]
  ingress:
  - from:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: validator}
    ports:
    - {port: 7000, protocol: TCP}
  - from:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: ledger}
    ports:
    - {port: 7000, protocol: TCP}
  egress:
  - ports:
    - {port: 53, protocol: UDP}
    - {port: 53, protocol: TCP}
  - to:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: kafka}
    ports:
    - {port: 9092, protocol: TCP}
  - to:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: validator}
    ports:
    - {port: 7000, protocol: TCP}
  - to:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: ledger}
    ports:
    - {port: 7000, protocol: TCP}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: flobc-ledger
  labels: {app.kubernetes.io/component: ledger, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm, app.kubernetes.io/name: flobc,
    app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: ledger}
  policyTypes: [Ingress, Egress]
  ingress:
  - from:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: trainer}
    ports:
    - {port: 7000, protocol: TCP}
  - from:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: validator}
    ports:
    - {port: 7000, protocol: TCP}
  - from:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: explorer}
    ports:
    - {port: 7000, protocol: TCP}
  - from:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: test}
    ports:
    - {port: 7000, protocol: TCP}
  - from:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: reconfiguration}
    ports:
    - {port: 7000, protocol: TCP}
  egress:
  - ports:
    - {port: 53, protocol: UDP}
    - {port: 53, protocol: TCP}
  - to:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: kafka}
    ports:
    - {port: 9092, protocol: TCP}
  - to:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: redis}
    ports:
    - {port: 6379, protocol: TCP}
  - to:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: validator}
    ports:
    - {port: 7000, protocol: TCP}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: flobc-explorer
  labels: {app.kubernetes.io/component: explorer, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm, app.kubernetes.io/name: flobc,
    app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: explorer}
  policyTypes: [Ingress, Egress]
  ingress: null
  egress:
  - ports:
    - {port: 53, protocol: UDP}
    - {port: 53, protocol: TCP}
  - to:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: ledger}
    ports:
    - {port: 7000, protocol: TCP}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: flobc-kafka
  labels: {app.kubernetes.io/component: kafka, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm, app.kubernetes.io/name: flobc,
    app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: kafka}
  policyTypes: [Ingress, Egress]
  ingress:
  - from:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: trainer}
    ports:
    - {port: 9092, protocol: TCP}
  - from:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: validator}
    ports:
    - {port: 9092, protocol: TCP}
  - from:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: ledger}
    ports:
    - {port: 9092, protocol: TCP}
  - from:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: test}
    ports:
    - {port: 9092, protocol: TCP}
  - from:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: reconfiguration}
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
  name: flobc-redis
  labels: {app.kubernetes.io/component: redis, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm, app.kubernetes.io/name: flobc,
    app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: redis}
  policyTypes: [Ingress, Egress]
  ingress:
  - from:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: ledger}
    ports:
    - {port: 6379, protocol: TCP}
  - from:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: test}
    ports:
    - {port: 6379, protocol: TCP}
  egress: null
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: flobc-genesis
  labels: {app.kubernetes.io/component: genesis, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm, app.kubernetes.io/name: flobc,
    app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
  annotations: {helm.sh/hook: 'pre-install,pre-upgrade,pre-rollback', helm.sh/hook-delete-policy: 'before-hook-creation,hook-succeeded',
    helm.sh/hook-weight: '-10'}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: genesis}
  policyTypes: [Ingress, Egress]
  ingress: null
  egress:
  - ports:
    - {port: 53, protocol: UDP}
    - {port: 53, protocol: TCP}
  - ports:
    - {port: 443, protocol: TCP}
    - {port: 6443, protocol: TCP}
    - {port: 8443, protocol: TCP}
    - {port: 16443, protocol: TCP}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: flobc-reconfiguration
  labels: {app.kubernetes.io/component: reconfiguration, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm,
    app.kubernetes.io/name: flobc, app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
  annotations: {helm.sh/hook: 'pre-upgrade,pre-rollback,post-upgrade,post-rollback', helm.sh/hook-delete-policy: 'before-hook-creation,hook-succeeded',
    helm.sh/hook-weight: '-10'}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: reconfiguration}
  policyTypes: [Ingress, Egress]
  ingress: null
  egress:
  - ports:
    - {port: 53, protocol: UDP}
    - {port: 53, protocol: TCP}
  - to:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: kafka}
    ports:
    - {port: 9092, protocol: TCP}
  - to:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: ledger}
    ports:
    - {port: 7000, protocol: TCP}
  - ports:
    - {port: 443, protocol: TCP}
    - {port: 6443, protocol: TCP}
    - {port: 8443, protocol: TCP}
    - {port: 16443, protocol: TCP}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: flobc-secrets
  labels: {app.kubernetes.io/component: secrets, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm, app.kubernetes.io/name: flobc,
    app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
  annotations: {helm.sh/hook: 'pre-install,pre-upgrade,pre-rollback', helm.sh/hook-delete-policy: 'before-hook-creation,hook-succeeded',
    helm.sh/hook-weight: '-10'}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: secrets}
  policyTypes: [Ingress, Egress]
  ingress: null
  egress:
  - ports:
    - {port: 53, protocol: UDP}
    - {port: 53, protocol: TCP}
  - ports:
    - {port: 443, protocol: TCP}
    - {port: 6443, protocol: TCP}
    - {port: 8443, protocol: TCP}
    - {port: 16443, protocol: TCP}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: flobc-reconfiguration
  labels: {app.kubernetes.io/component: reconfiguration, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm,
    app.kubernetes.io/name: flobc, app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
  annotations: {helm.sh/hook: 'pre-upgrade,pre-rollback,post-upgrade,post-rollback', helm.sh/hook-delete-policy: 'before-hook-creation,hook-succeeded',
    helm.sh/hook-weight: '-10'}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: flobc-reconfiguration
  labels: {app.kubernetes.io/component: reconfiguration, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm,
    app.kubernetes.io/name: flobc, app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
  annotations: {helm.sh/hook: 'pre-upgrade,pre-rollback,post-upgrade,post-rollback', helm.sh/hook-delete-policy: 'before-hook-creation,hook-succeeded',
    helm.sh/hook-weight: '-10'}
rules:
- apiGroups: ['']
  resources: [configmaps]
  resourceNames: [flobc-chain]
  verbs: [get, patch]
- apiGroups: ['']
  resources: [secrets]
  resourceNames: [flobc-validator-keys]
  verbs: [get, patch]
- apiGroups: [apps]
  resources: [statefulsets/scale]
  resourceNames: [flobc-validator]
  verbs: [get, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: flobc-reconfiguration
  labels: {app.kubernetes.io/component: reconfiguration, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm,
    app.kubernetes.io/name: flobc, app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
  annotations: {helm.sh/hook: 'pre-upgrade,pre-rollback,post-upgrade,post-rollback', helm.sh/hook-delete-policy: 'before-hook-creation,hook-succeeded',
    helm.sh/hook-weight: '-10'}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: flobc-reconfiguration}
subjects:
- {kind: ServiceAccount, name: flobc-reconfiguration, namespace: flobc}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: flobc-approve
  labels: {app.kubernetes.io/component: reconfiguration, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm,
    app.kubernetes.io/name: flobc, app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
  annotations: {helm.sh/hook: 'pre-upgrade,pre-rollback', helm.sh/hook-delete-policy: 'before-hook-creation,hook-succeeded',
    helm.sh/hook-weight: '-3', helm.sh/hook-output-log-policy: hook-failed}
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
      labels: {app.kubernetes.io/component: reconfiguration, app.kubernetes.io/instance: flobc, app.kubernetes.io/name: flobc}
      annotations: {config.alpha.linkerd.io/proxy-enable-native-sidecar: 'true', config.beta.linkerd.io/proxy-enable-native-sidecar: 'true',
        sidecar.istio.io/nativeSidecar: 'true'}
    spec:
      enableServiceLinks: false
      serviceAccountName: flobc-reconfiguration
      automountServiceAccountToken: true
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile: {type: RuntimeDefault}
      restartPolicy: Never
      containers:
      - name: reconfiguration
        image: flobc-validator:3.0.0
        imagePullPolicy: IfNotPresent
        command: [python, -m, flobc.ops.k8s_jobs, approve-values]
        args: [--task, digits, --seed, '0', --validators, '2', --admission, invite]
        env:
        - {name: CHAIN, value: flobc-chain}
        - {name: VALUES, value: '{"fixed":{"chain.seed":"0","chain.task":"digits","data.partition":"","genesis.admission":"invite","genesis.founders":null,"trainers.perPod":1},"hasData":true,"ownData":false,"shards":null,"trainerSets":[{"attack":"","count":2,"first":0,"group":"","name":"flobc-trainer"}],"validators":["flobc-validator-0","flobc-validator-1"]}'}
        - {name: VALIDATOR_KEYS, value: flobc-validator-keys}
        - {name: SCALE_DOWN, value: '{"flobc-validator":2}'}
        - {name: AUTO_APPROVE, value: 'true'}
        - {name: ROUNDS, value: '0'}
        - {name: LEDGERS, value: 'flobc-ledger.flobc.svc:7000'}
        - {name: NAMESPACE, value: flobc}
        - {name: OMP_NUM_THREADS, value: '1'}
        - {name: FLOBC_INDEX, value: '0'}
        - {name: FLOBC_KAFKA, value: 'flobc-kafka.flobc.svc:9092'}
        - {name: FLOBC_KAFKA_SECURITY, value: sasl_plaintext}
        - {name: FLOBC_KAFKA_SASL_MECHANISM, value: PLAIN}
        - {name: FLOBC_KAFKA_USER, value: flobc}
        - {name: FLOBC_KAFKA_PASSWORD_FILE, value: /secrets/kafka/password}
        - {name: FLOBC_GRPC_CA, value: /secrets/grpc/ca.crt}
        - {name: FLOBC_GRPC_CERTIFICATE, value: /secrets/grpc/tls.crt}
        - {name: FLOBC_GRPC_KEY, value: /secrets/grpc/tls.key}
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop: [ALL]
          readOnlyRootFilesystem: true
        resources:
          limits: {memory: 1Gi}
          requests: {cpu: 50m, memory: 256Mi}
        volumeMounts:
        - {name: chain, mountPath: /chain, readOnly: true}
        - {name: tmp, mountPath: /tmp}
        - {name: secret-grpc, mountPath: /secrets/grpc, readOnly: true}
        - {name: secret-kafka, mountPath: /secrets/kafka, readOnly: true}
      volumes:
      - name: chain
        configMap: {name: flobc-chain}
      - name: tmp
        emptyDir: {medium: Memory, sizeLimit: 256Mi}
      - name: secret-grpc
        secret: {defaultMode: 288, optional: true, secretName: flobc-grpc-certificate}
      - name: secret-kafka
        secret: {defaultMode: 288, optional: true, secretName: flobc-kafka-password}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: flobc-await
  labels: {app.kubernetes.io/component: reconfiguration, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm,
    app.kubernetes.io/name: flobc, app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
  annotations: {helm.sh/hook: 'post-upgrade,post-rollback', helm.sh/hook-delete-policy: 'before-hook-creation,hook-succeeded',
    helm.sh/hook-weight: '-3', helm.sh/hook-output-log-policy: hook-failed}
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
      labels: {app.kubernetes.io/component: reconfiguration, app.kubernetes.io/instance: flobc, app.kubernetes.io/name: flobc}
      annotations: {config.alpha.linkerd.io/proxy-enable-native-sidecar: 'true', config.beta.linkerd.io/proxy-enable-native-sidecar: 'true',
        sidecar.istio.io/nativeSidecar: 'true'}
    spec:
      enableServiceLinks: false
      serviceAccountName: flobc-reconfiguration
      automountServiceAccountToken: true
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile: {type: RuntimeDefault}
      restartPolicy: Never
      containers:
      - name: reconfiguration
        image: flobc-validator:3.0.0
        imagePullPolicy: IfNotPresent
        command: [python, -m, flobc.ops.k8s_jobs, await-values]
        args: [--task, digits, --seed, '0', --validators, '2', --admission, invite]
        env:
        - {name: CHAIN, value: flobc-chain}
        - {name: VALUES, value: '{"fixed":{"chain.seed":"0","chain.task":"digits","data.partition":"","genesis.admission":"invite","genesis.founders":null,"trainers.perPod":1},"hasData":true,"ownData":false,"shards":null,"trainerSets":[{"attack":"","count":2,"first":0,"group":"","name":"flobc-trainer"}],"validators":["flobc-validator-0","flobc-validator-1"]}'}
        - {name: VALIDATOR_KEYS, value: flobc-validator-keys}
        - {name: SCALE_DOWN, value: '{"flobc-validator":2}'}
        - {name: AUTO_APPROVE, value: 'true'}
        - {name: ROUNDS, value: '0'}
        - {name: LEDGERS, value: 'flobc-ledger.flobc.svc:7000'}
        - {name: NAMESPACE, value: flobc}
        - {name: OMP_NUM_THREADS, value: '1'}
        - {name: FLOBC_INDEX, value: '0'}
        - {name: FLOBC_KAFKA, value: 'flobc-kafka.flobc.svc:9092'}
        - {name: FLOBC_KAFKA_SECURITY, value: sasl_plaintext}
        - {name: FLOBC_KAFKA_SASL_MECHANISM, value: PLAIN}
        - {name: FLOBC_KAFKA_USER, value: flobc}
        - {name: FLOBC_KAFKA_PASSWORD_FILE, value: /secrets/kafka/password}
        - {name: FLOBC_GRPC_CA, value: /secrets/grpc/ca.crt}
        - {name: FLOBC_GRPC_CERTIFICATE, value: /secrets/grpc/tls.crt}
        - {name: FLOBC_GRPC_KEY, value: /secrets/grpc/tls.key}
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop: [ALL]
          readOnlyRootFilesystem: true
        resources:
          limits: {memory: 1Gi}
          requests: {cpu: 50m, memory: 256Mi}
        volumeMounts:
        - {name: chain, mountPath: /chain, readOnly: true}
        - {name: tmp, mountPath: /tmp}
        - {name: secret-grpc, mountPath: /secrets/grpc, readOnly: true}
        - {name: secret-kafka, mountPath: /secrets/kafka, readOnly: true}
      volumes:
      - name: chain
        configMap: {name: flobc-chain}
      - name: tmp
        emptyDir: {medium: Memory, sizeLimit: 256Mi}
      - name: secret-grpc
        secret: {defaultMode: 288, optional: true, secretName: flobc-grpc-certificate}
      - name: secret-kafka
        secret: {defaultMode: 288, optional: true, secretName: flobc-kafka-password}
---
apiVersion: v1
kind: Service
metadata:
  name: flobc-redis
  labels: {app.kubernetes.io/component: redis, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm, app.kubernetes.io/name: flobc,
    app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
spec:
  clusterIP: None
  selector: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: redis}
  ports:
  - {name: redis, port: 6379, targetPort: redis}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: flobc-redis
  labels: {app.kubernetes.io/component: redis, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm, app.kubernetes.io/name: flobc,
    app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
spec:
  serviceName: flobc-redis
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: redis}
  template:
    metadata:
      labels: {app.kubernetes.io/component: redis, app.kubernetes.io/instance: flobc, app.kubernetes.io/name: flobc}
    spec:
      enableServiceLinks: false
      serviceAccountName: flobc-redis
      automountServiceAccountToken: false
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile: {type: RuntimeDefault}
      terminationGracePeriodSeconds: 30
      containers:
      - name: redis
        image: redis:8.12.2
        command: [sh, -c, "set -eu\nread -r password </secrets/redis/password || test -n \"$password\"\nexec redis-server\
            \ - --dir /data --appendonly yes --appendfsync everysec --save \"\" --rdbcompression no \\\n    --maxmemory $((MEMORY_BYTES\
            \ / 2)) --maxmemory-policy noeviction <<END\nrequirepass $password\nEND\n"]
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
            command: [sh, -c, read -r REDISCLI_AUTH </secrets/redis/password; export REDISCLI_AUTH; test "$(redis-cli ping)"
                = PONG]
          periodSeconds: 5
          timeoutSeconds: 3
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop: [ALL]
          readOnlyRootFilesystem: true
        resources:
          limits: {memory: 1Gi}
          requests: {cpu: 50m, memory: 64Mi}
        volumeMounts:
        - {name: data, mountPath: /data}
        - {name: secret-redis, mountPath: /secrets/redis, readOnly: true}
      volumes:
      - name: secret-redis
        secret: {defaultMode: 288, secretName: flobc-redis-password}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  volumeClaimTemplates:
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata:
      name: data
      labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: redis}
      annotations: {helm.sh/resource-policy: keep}
    spec:
      accessModes: [ReadWriteOnce]
      resources:
        requests: {storage: 5Gi}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: flobc-scripts
  labels: {app.kubernetes.io/component: scripts, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm, app.kubernetes.io/name: flobc,
    app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
data: {enrol.sh: "# Usage: enrol.sh ROLE. Puts on a node's volume what its service needs: mounted ConfigMaps and Secrets are\
    \ links, and a\n# store takes no link for a file. A trainer whose key nobody stored makes its own, here, and joins by\
    \ the invitation.\nset -eu\nrole=$1\nvolume=${DATA:-/data} chain=${CHAIN:-/chain} keys=${KEYS:-/keys} invitation=${INVITATION:-/invitation}\n\
    \n# The release's first chain has the top of the volume. Each that continues it has a folder, which its service mounts.\n\
    folder() { # GENERATION\n    if [ \"$1\" -gt 1 ]; then echo \"$volume/chain-$1\"; else echo \"$volume\"; fi\n}\ngeneration=${GENERATION:-1}\n\
    data=$(folder \"$generation\")\n\nif [ -e \"$data/genesis\" ] && ! cmp -s \"$chain/genesis\" \"$data/genesis\"; then\n\
    \    echo \"The volume of $role-$FLOBC_INDEX belongs to another chain; delete its claim, or restore that chain's genesis.\"\
    \ >&2\n    exit 1\nfi\nif [ \"$role\" = validator ] && [ ! -e \"$keys/validator-$FLOBC_INDEX\" ]; then\n    echo \"There\
    \ is no key validator-$FLOBC_INDEX, so this pod waits; add validators with helm upgrade, not kubectl scale.\" >&2\n  \
    \  until [ -e \"$keys/validator-$FLOBC_INDEX\" ]; do sleep 1; done\nfi\n\numask 077\nplace() { # FROM TO: whole or not\
    \ at all\n    cp \"$1\" \"$2.new\"\n    mv \"$2.new\" \"$2\"\n}\n\nmkdir -p \"$volume/keys\" \"$data/keys\"\nset -- #\
    \ the keys to create\nindex=$((FLOBC_INDEX * PER_POD))\nlast=$((index + PER_POD - 1))\nwhile [ \"$index\" -le \"$last\"\
    \ ]; do\n    own=\"$volume/keys/$role-$index\"\n    stored=\"$keys/$role${GROUP:+-$GROUP}-$index\" # a number may pass\
    \ to a pod of another group, but its key must not\n    if [ -e \"$stored\" ]; then\n        place \"$stored\" \"$own\"\
    \n    elif [ ! -e \"$own\" ]; then\n        set -- \"$@\" \"$own\"\n    fi\n    index=$((index + 1))\ndone\nif [ \"$#\"\
    \ -gt 0 ]; then\n    python -m flobc.ops.k8s_jobs create-keys \"$@\"\nfi\nif [ \"$generation\" -gt 1 ]; then\n    for\
    \ own in \"$volume/keys/$role\"-*; do\n        place \"$own\" \"$data/keys/${own##*/}\"\n    done\nfi\nif [ -e \"$invitation/invitation\"\
    \ ]; then\n    place \"$invitation/invitation\" \"$data/invitation\"\nfi\nif [ \"$role\" = validator ]; then\n    mkdir\
    \ -p \"$data/models\"\n    if [ \"$generation\" -gt 1 ]; then\n        python -m flobc.ops.k8s_jobs copy-first-model \"\
    $chain/genesis\" \"$data/models\" \"$(folder $((generation - 1)))\"\n    fi\n    if [ -e \"$chain/common-examples.npz\"\
    \ ]; then\n        place \"$chain/common-examples.npz\" \"$data/common-examples.npz\"\n    fi\nfi\nplace \"$chain/genesis\"\
    \ \"$data/genesis\"\n"}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: flobc-secrets
  labels: {app.kubernetes.io/component: secrets, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm, app.kubernetes.io/name: flobc,
    app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
  annotations: {helm.sh/hook: 'pre-install,pre-upgrade,pre-rollback', helm.sh/hook-delete-policy: 'before-hook-creation,hook-succeeded',
    helm.sh/hook-weight: '-10'}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: flobc-secrets
  labels: {app.kubernetes.io/component: secrets, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm, app.kubernetes.io/name: flobc,
    app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
  annotations: {helm.sh/hook: 'pre-install,pre-upgrade,pre-rollback', helm.sh/hook-delete-policy: 'before-hook-creation,hook-succeeded',
    helm.sh/hook-weight: '-10'}
rules:
- apiGroups: ['']
  resources: [secrets]
  verbs: [create]
- apiGroups: ['']
  resources: [secrets]
  resourceNames: [flobc-explorer-password, flobc-grpc-certificate, flobc-kafka-password, flobc-redis-password]
  verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: flobc-secrets
  labels: {app.kubernetes.io/component: secrets, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm, app.kubernetes.io/name: flobc,
    app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
  annotations: {helm.sh/hook: 'pre-install,pre-upgrade,pre-rollback', helm.sh/hook-delete-policy: 'before-hook-creation,hook-succeeded',
    helm.sh/hook-weight: '-10'}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: flobc-secrets}
subjects:
- {kind: ServiceAccount, name: flobc-secrets, namespace: flobc}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: flobc-secrets
  labels: {app.kubernetes.io/component: secrets, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm, app.kubernetes.io/name: flobc,
    app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
  annotations: {helm.sh/hook: 'pre-install,pre-upgrade,pre-rollback', helm.sh/hook-delete-policy: 'before-hook-creation,hook-succeeded',
    helm.sh/hook-weight: '-4', helm.sh/hook-output-log-policy: hook-failed}
spec:
  backoffLimit: 6
  ttlSecondsAfterFinished: 60
  podFailurePolicy:
    rules:
    - action: FailJob
      onExitCodes:
        containerName: secrets
        operator: In
        values: [2]
      onPodConditions: []
  template:
    metadata:
      labels: {app.kubernetes.io/component: secrets, app.kubernetes.io/instance: flobc, app.kubernetes.io/name: flobc, sidecar.istio.io/inject: 'false'}
      annotations: {linkerd.io/inject: disabled}
    spec:
      enableServiceLinks: false
      serviceAccountName: flobc-secrets
      automountServiceAccountToken: true
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile: {type: RuntimeDefault}
      restartPolicy: Never
      containers:
      - name: secrets
        image: flobc-ledger:3.0.0
        imagePullPolicy: IfNotPresent
        command: [python, -m, flobc.ops.k8s_jobs, generate-secrets]
        args: [flobc-explorer-password, flobc-kafka-password, flobc-redis-password]
        env:
        - {name: CERTIFICATES, value: '{"flobc-grpc-certificate":["flobc-ledger","flobc-ledger.flobc","flobc-ledger.flobc.svc","flobc-ledger.flobc.svc.cluster.local","*.flobc-validator.flobc.svc"]}'}
        - {name: NAMESPACE, value: flobc}
        - {name: INSTANCE, value: flobc}
        - {name: COMMON_LABELS, value: '{}'}
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop: [ALL]
          readOnlyRootFilesystem: true
        resources:
          limits: {memory: 2Gi}
          requests: {cpu: 50m, memory: 192Mi}
        volumeMounts:
        - {name: tmp, mountPath: /tmp}
      volumes:
      - name: tmp
        emptyDir: {sizeLimit: 16Mi}
---
apiVersion: v1
kind: Service
metadata:
  name: flobc-trainer
  labels: {app.kubernetes.io/component: trainer, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm, app.kubernetes.io/name: flobc,
    app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
spec:
  clusterIP: None
  selector: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: trainer}
  ports:
  - {name: metrics, port: 9100, targetPort: metrics}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: flobc-trainer
  labels: {app.kubernetes.io/component: trainer, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm, app.kubernetes.io/name: flobc,
    app.kubernetes.io/version: 3.0.0, flobc/group: default, helm.sh/chart: flobc-3.0.0}
  annotations: {flobc/fixed: '{"chain.seed":"0","chain.task":"digits","data.partition":"","genesis.admission":"invite","genesis.founders":null,"trainers.perPod":1}'}
spec:
  serviceName: flobc-trainer
  replicas: 2
  podManagementPolicy: Parallel
  updateStrategy: {type: RollingUpdate}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: trainer,
      flobc/group: default}
  template:
    metadata:
      labels: {app.kubernetes.io/component: trainer, app.kubernetes.io/instance: flobc, app.kubernetes.io/name: flobc, flobc/group: default}
    spec:
      enableServiceLinks: false
      serviceAccountName: flobc-trainer
      automountServiceAccountToken: false
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
        labelSelector:
          matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: trainer}
      terminationGracePeriodSeconds: 30
      shareProcessNamespace: true
      initContainers:
      - name: enrol
        image: flobc-trainer:3.0.0
        imagePullPolicy: IfNotPresent
        command: [sh, /scripts/enrol.sh, trainer]
        env:
        - name: FLOBC_INDEX
          valueFrom:
            fieldRef: {fieldPath: 'metadata.labels[''apps.kubernetes.io/pod-index'']'}
        - {name: PER_POD, value: '1'}
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop: [ALL]
          readOnlyRootFilesystem: true
        resources:
          limits: {memory: 2Gi}
          requests: {cpu: 100m, memory: 288Mi}
        volumeMounts:
        - {name: data, mountPath: /data}
        - {name: chain, mountPath: /chain, readOnly: true}
        - {name: keys, mountPath: /keys, readOnly: true}
        - {name: invitation, mountPath: /invitation, readOnly: true}
        - {name: scripts, mountPath: /scripts, readOnly: true}
        - {name: tmp, mountPath: /tmp}
      containers:
      - name: trainer
        image: flobc-trainer:3.0.0
        imagePullPolicy: IfNotPresent
        command: [python, -m, flobc_trainer]
        env:
        - name: FLOBC_INDEX
          valueFrom:
            fieldRef: {fieldPath: 'metadata.labels[''apps.kubernetes.io/pod-index'']'}
        - name: FLOBC_NAME
          valueFrom:
            fieldRef: {fieldPath: metadata.name}
        - {name: FLOBC_KAFKA, value: 'flobc-kafka.flobc.svc:9092'}
        - {name: FLOBC_METRICS, value: '[::]:9100'}
        - {name: FLOBC_LOG_LEVEL, value: INFO}
        - name: OMP_NUM_THREADS
          valueFrom:
            resourceFieldRef: {resource: requests.cpu}
        - {name: FLOBC_KAFKA_SECURITY, value: sasl_plaintext}
        - {name: FLOBC_KAFKA_SASL_MECHANISM, value: PLAIN}
        - {name: FLOBC_KAFKA_USER, value: flobc}
        - {name: FLOBC_KAFKA_PASSWORD_FILE, value: /secrets/kafka/password}
        - {name: FLOBC_GRPC_CA, value: /secrets/grpc/ca.crt}
        - {name: FLOBC_GRPC_CERTIFICATE, value: /secrets/grpc/tls.crt}
        - {name: FLOBC_GRPC_KEY, value: /secrets/grpc/tls.key}
        - {name: FLOBC_GENESIS, value: /data/genesis}
        - {name: FLOBC_DATA, value: /data}
        - {name: FLOBC_REUSE_SHARDS, value: 'true'}
        - name: FLOBC_PARTITION
          valueFrom:
            configMapKeyRef: {name: flobc-chain, key: partition, optional: false}
        - {name: FLOBC_ROUNDS, value: '0'}
        - {name: FLOBC_KEEP_UPDATES, value: 'false'}
        - {name: FLOBC_SEED, value: '0'}
        - name: FLOBC_SHARDS
          valueFrom:
            configMapKeyRef: {name: flobc-chain, key: shards, optional: false}
        - {name: FLOBC_KEY, value: '/data/keys/trainer-{index}'}
        - {name: FLOBC_TRAINERS_PER_PROCESS, value: '1'}
        - {name: FLOBC_MIN_INTERVAL_MS, value: '500'}
        - {name: FLOBC_LEDGERS, value: 'flobc-ledger.flobc.svc:7000'}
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
          httpGet: {port: metrics, path: /ready}
          periodSeconds: 2
          timeoutSeconds: 3
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop: [ALL]
          readOnlyRootFilesystem: true
        resources:
          limits: {memory: 2Gi}
          requests: {cpu: 100m, memory: 288Mi}
        volumeMounts:
        - {name: data, mountPath: /data}
        - {name: tmp, mountPath: /tmp}
        - {name: shared-memory, mountPath: /dev/shm}
        - {name: secret-grpc, mountPath: /secrets/grpc, readOnly: true}
        - {name: secret-kafka, mountPath: /secrets/kafka, readOnly: true}
      volumes:
      - name: chain
        configMap: {name: flobc-chain}
      - name: keys
        secret: {secretName: flobc-trainer-keys, defaultMode: 288}
      - name: invitation
        secret: {secretName: flobc-invitation, defaultMode: 288, optional: false}
      - name: scripts
        configMap: {name: flobc-scripts}
      - name: tmp
        emptyDir: {sizeLimit: 1Gi}
      - name: shared-memory
        emptyDir: {medium: Memory, sizeLimit: 1Gi}
      - name: secret-grpc
        secret: {defaultMode: 288, secretName: flobc-grpc-certificate}
      - name: secret-kafka
        secret: {defaultMode: 288, secretName: flobc-kafka-password}
  volumeClaimTemplates:
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata:
      name: data
      labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: trainer, flobc/group: default}
      annotations: {helm.sh/resource-policy: keep}
    spec:
      accessModes: [ReadWriteOnce]
      resources:
        requests: {storage: 1Gi}
---
apiVersion: v1
kind: Service
metadata:
  name: flobc-validator
  labels: {app.kubernetes.io/component: validator, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm,
    app.kubernetes.io/name: flobc, app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: validator}
  ports:
  - {name: grpc, port: 7000, targetPort: grpc}
  - {name: metrics, port: 9100, targetPort: metrics}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: flobc-validator
  labels: {app.kubernetes.io/component: validator, app.kubernetes.io/instance: flobc, app.kubernetes.io/managed-by: Helm,
    app.kubernetes.io/name: flobc, app.kubernetes.io/version: 3.0.0, helm.sh/chart: flobc-3.0.0}
  annotations: {flobc/fixed: '{"chain.seed":"0","chain.task":"digits","data.partition":"","genesis.admission":"invite","genesis.founders":null,"trainers.perPod":1}'}
spec:
  serviceName: flobc-validator
  replicas: 2
  podManagementPolicy: Parallel
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: validator}
  template:
    metadata:
      labels: {app.kubernetes.io/component: validator, app.kubernetes.io/instance: flobc, app.kubernetes.io/name: flobc}
    spec:
      enableServiceLinks: false
      serviceAccountName: flobc-validator
      automountServiceAccountToken: false
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
        labelSelector:
          matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: validator}
      terminationGracePeriodSeconds: 30
      shareProcessNamespace: true
      initContainers:
      - name: enrol
        image: flobc-validator:3.0.0
        imagePullPolicy: IfNotPresent
        command: [sh, /scripts/enrol.sh, validator]
        env:
        - name: FLOBC_INDEX
          valueFrom:
            fieldRef: {fieldPath: 'metadata.labels[''apps.kubernetes.io/pod-index'']'}
        - {name: PER_POD, value: '1'}
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop: [ALL]
          readOnlyRootFilesystem: true
        resources:
          limits: {memory: 2Gi}
          requests: {cpu: 100m, memory: 384Mi}
        volumeMounts:
        - {name: data, mountPath: /data}
        - {name: chain, mountPath: /chain, readOnly: true}
        - {name: keys, mountPath: /keys, readOnly: true}
        - {name: scripts, mountPath: /scripts, readOnly: true}
        - {name: tmp, mountPath: /tmp}
      containers:
      - name: validator
        image: flobc-validator:3.0.0
        imagePullPolicy: IfNotPresent
        command: [python, -m, flobc_validator]
        env:
        - name: FLOBC_INDEX
          valueFrom:
            fieldRef: {fieldPath: 'metadata.labels[''apps.kubernetes.io/pod-index'']'}
        - name: FLOBC_NAME
          valueFrom:
            fieldRef: {fieldPath: metadata.name}
        - {name: FLOBC_KAFKA, value: 'flobc-kafka.flobc.svc:9092'}
        - {name: FLOBC_LISTEN, value: '[::]:7000'}
        - {name: FLOBC_METRICS, value: '[::]:9100'}
        - {name: FLOBC_LOG_LEVEL, value: INFO}
        - {name: OMP_NUM_THREADS, value: '1'}
        - {name: FLOBC_KAFKA_SECURITY, value: sasl_plaintext}
        - {name: FLOBC_KAFKA_SASL_MECHANISM, value: PLAIN}
        - {name: FLOBC_KAFKA_USER, value: flobc}
        - {name: FLOBC_KAFKA_PASSWORD_FILE, value: /secrets/kafka/password}
        - {name: FLOBC_GRPC_CA, value: /secrets/grpc/ca.crt}
        - {name: FLOBC_GRPC_CERTIFICATE, value: /secrets/grpc/tls.crt}
        - {name: FLOBC_GRPC_KEY, value: /secrets/grpc/tls.key}
        - {name: FLOBC_GENESIS, value: /data/genesis}
        - {name: FLOBC_DATA, value: /data}
        - {name: FLOBC_REUSE_SHARDS, value: 'true'}
        - name: FLOBC_PARTITION
          valueFrom:
            configMapKeyRef: {name: flobc-chain, key: partition, optional: false}
        - {name: FLOBC_ROUNDS, value: '0'}
        - {name: FLOBC_KEEP_UPDATES, value: 'false'}
        - {name: FLOBC_SEED, value: '0'}
        - name: FLOBC_VALIDATOR_PARTITION
          valueFrom:
            configMapKeyRef: {name: flobc-chain, key: validator-partition, optional: false}
        - {name: FLOBC_KEY, value: /data/keys/validator-$(FLOBC_INDEX)}
        - {name: FLOBC_VALIDATORS, value: 'file:/addresses/validators'}
        - {name: FLOBC_SCORERS, value: '1'}
        - {name: FLOBC_KEEP_PAYLOADS, value: 'false'}
        - {name: FLOBC_REST, value: 'true'}
        ports:
        - {name: grpc, containerPort: 7000}
        - {name: metrics, containerPort: 9100}
        startupProbe:
          tcpSocket: {port: grpc}
          periodSeconds: 2
          failureThreshold: 300
        livenessProbe:
          tcpSocket: {port: grpc}
          periodSeconds: 10
          timeoutSeconds: 5
          failureThreshold: 6
        readinessProbe:
          httpGet: {port: metrics, path: /ready}
          periodSeconds: 2
          timeoutSeconds: 3
          failureThreshold: 8
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop: [ALL]
          readOnlyRootFilesystem: true
        resources:
          limits: {memory: 2Gi}
          requests: {cpu: 100m, memory: 384Mi}
        volumeMounts:
        - {name: data, mountPath: /data}
        - {name: tmp, mountPath: /tmp}
        - {name: shared-memory, mountPath: /dev/shm}
        - {name: addresses, mountPath: /addresses, readOnly: true}
        - {name: secret-grpc, mountPath: /secrets/grpc, readOnly: true}
        - {name: secret-kafka, mountPath: /secrets/kafka, readOnly: true}
      volumes:
      - name: chain
        configMap: {name: flobc-chain}
      - name: keys
        secret: {secretName: flobc-validator-keys, defaultMode: 288}
      - name: addresses
        configMap: {name: flobc-addresses}
      - name: scripts
        configMap: {name: flobc-scripts}
      - name: tmp
        emptyDir: {sizeLimit: 1Gi}
      - name: shared-memory
        emptyDir: {medium: Memory, sizeLimit: 1Gi}
      - name: secret-grpc
        secret: {defaultMode: 288, secretName: flobc-grpc-certificate}
      - name: secret-kafka
        secret: {defaultMode: 288, secretName: flobc-kafka-password}
  volumeClaimTemplates:
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata:
      name: data
      labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: flobc, app.kubernetes.io/component: validator}
      annotations: {helm.sh/resource-policy: keep}
    spec:
      accessModes: [ReadWriteOnce]
      resources:
        requests: {storage: 2Gi}
