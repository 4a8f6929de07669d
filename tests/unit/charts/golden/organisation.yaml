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
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: validator}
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
  - ports:
    - {port: 9092, protocol: TCP}
  - ports:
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
    - namespaceSelector:
        matchLabels: {kubernetes.io/metadata.name: north}
    ports:
    - {port: 7000, protocol: TCP}
  egress:
  - ports:
    - {port: 53, protocol: UDP}
    - {port: 53, protocol: TCP}
  - ports:
    - {port: 9092, protocol: TCP}
  - to:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: validator}
    ports:
    - {port: 7000, protocol: TCP}
  - ports:
    - {port: 7000, protocol: TCP}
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
  - ports:
    - {port: 9092, protocol: TCP}
  - ports:
    - {port: 7000, protocol: TCP}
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
    command: [python, -m, flobc.ops.k8s_jobs, verify-chain, 'north-flobc-ledger.north.svc:7000']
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
    configMap: {name: shared-chain}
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
    env:
    - {name: FLOBC_KAFKA, value: 'north-flobc-kafka.north.svc:9092'}
    - {name: FLOBC_LISTEN, value: '0.0.0.0:7000'}
    - {name: FLOBC_METRICS, value: '0.0.0.0:9100'}
    - {name: FLOBC_LOG_LEVEL, value: INFO}
    - {name: OMP_NUM_THREADS, value: '1'}
    - {name: FLOBC_GENESIS, value: /chain/genesis}
    - {name: FLOBC_DATA, value: /tmp}
    - {name: FLOBC_VALIDATORS, value: ''}
    - {name: FLOBC_REDIS, value: ''}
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
      name: shared-chain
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
  replicas: 3
  ordinals: {start: 4}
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
        - {name: FLOBC_KAFKA, value: 'north-flobc-kafka.north.svc:9092'}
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
        - {name: FLOBC_LEDGERS, value: 'north-flobc-ledger.north.svc:7000'}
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
        configMap: {name: shared-chain}
      - name: keys
        secret: {secretName: r1-flobc-trainer-keys, defaultMode: 288, optional: true}
      - name: invitation
        secret: {secretName: our-invitation, defaultMode: 288, optional: false}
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
  replicas: 2
  ordinals: {start: 2}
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
        - {name: FLOBC_KAFKA, value: 'north-flobc-kafka.north.svc:9092'}
        - {name: FLOBC_LISTEN, value: '0.0.0.0:7000'}
        - {name: FLOBC_METRICS, value: '0.0.0.0:9100'}
        - {name: FLOBC_LOG_LEVEL, value: INFO}
        - {name: OMP_NUM_THREADS, value: '1'}
        - {name: FLOBC_GENESIS, value: /data/genesis}
        - {name: FLOBC_DATA, value: /data}
        - {name: FLOBC_SHARDS, value: '6'}
        - {name: FLOBC_SHARDING, value: iid}
        - {name: FLOBC_ROUNDS, value: '0'}
        - {name: FLOBC_KEEP_UPDATES, value: 'false'}
        - {name: FLOBC_SEED, value: '0'}
        - {name: FLOBC_KEY, value: /data/keys/validator-$(FLOBC_INDEX)}
        - {name: FLOBC_VALIDATORS, value: 'r1-flobc-validator-2.r1-flobc-validator.prod.svc:7000,r1-flobc-validator-3.r1-flobc-validator.prod.svc:7000,north-flobc-validator-0.north-flobc-validator.north.svc:7000,south.example.org:7000'}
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
        configMap: {name: shared-chain}
      - name: keys
        secret: {secretName: our-validator-keys, defaultMode: 288}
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
