# The pod in which `skaffold verify` runs; to the network it is one of helm test's.
apiVersion: batch/v1
kind: Job
metadata:
  name: verify
  namespace: flobc
spec:
  backoffLimit: 0
  template:
    metadata:
      labels:
        app.kubernetes.io/name: flobc
        app.kubernetes.io/instance: flobc
        app.kubernetes.io/component: test
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      restartPolicy: Never
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: verify
          image: flobc-ledger
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          resources:
            requests: {cpu: 50m, memory: 128Mi}
            limits: {memory: 512Mi}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            - {name: grpc, mountPath: /secrets/grpc, readOnly: true}
      volumes:
        - name: tmp
          emptyDir: {sizeLimit: 256Mi}
        - name: grpc
          secret: {secretName: flobc-grpc-certificate, defaultMode: 0440}
