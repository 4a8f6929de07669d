# Made by `make charts`; not to be edited.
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
  name: r1-flobc-test
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: test, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
automountServiceAccountToken: false
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: r1-flobc-explorer
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: explorer, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: explorer}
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
  replicas: 2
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
        - {name: FLOBC_LEDGERS, value: 'north-flobc-ledger.north.svc:7000,south.example.org:7443'}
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
          name: shared-chain
          items:
          - {key: genesis, path: genesis}
      - name: tmp
        emptyDir: {sizeLimit: 4Gi}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: r1-flobc-explorer
  labels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: r1, app.kubernetes.io/component: explorer, app.kubernetes.io/version: 0.1.0,
    app.kubernetes.io/managed-by: Helm, helm.sh/chart: flobc-0.6.0}
  annotations: {nginx.ingress.kubernetes.io/affinity: cookie, nginx.ingress.kubernetes.io/proxy-buffering: 'off', nginx.ingress.kubernetes.io/proxy-read-timeout: '3600'}
spec:
  ingressClassName: nginx
  tls:
  - secretName: chain-example-org
    hosts: [chain.example.org]
  rules:
  - http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service:
            name: r1-flobc-explorer
            port: {name: http}
    host: chain.example.org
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
  ingress:
  - from:
    - namespaceSelector:
        matchLabels: {kubernetes.io/metadata.name: ingress-nginx}
    ports:
    - {port: 8080, protocol: TCP}
  egress:
  - ports:
    - {port: 53, protocol: UDP}
    - {port: 53, protocol: TCP}
  - ports:
    - {port: 7000, protocol: TCP}
    - {port: 7443, protocol: TCP}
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
    - {port: 7000, protocol: TCP}
    - {port: 7443, protocol: TCP}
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
    command: [python, -m, flobc.ops.k8s_jobs, verify-chain, 'north-flobc-ledger.north.svc:7000,south.example.org:7443']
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
