{{- if eq .Values.redis.mode "bundled" -}}
{{- $name := printf "%s-redis" (include "flobc.name" .) -}}
{{- $ids := dict "root" . "role" "redis" -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
spec:
  clusterIP: None
  selector: {{- include "flobc.selector" $ids | nindent 4 }}
  ports:
    - {name: redis, port: 6379, targetPort: redis}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
spec:
  serviceName: {{ $name | quote }}
  replicas: 1
  selector:
    matchLabels: {{- include "flobc.selector" $ids | nindent 6 }}
  template:
    {{- include "flobc.pod" $ids | nindent 4 }}
      terminationGracePeriodSeconds: 30
      containers:
        - name: redis
          image: {{ .Values.redis.bundled.image | quote }}
          # Half of the container's memory, because pages may be duplicated while Redis rewrites its append-only file.
          # The password comes on the standard input, because every user of the node can read a command line.
          command:
            - sh
            - -c
            - |
              set -eu
              read -r password </secrets/redis/password || test -n "$password"
              exec redis-server - --dir /data --appendonly yes --appendfsync everysec --save "" --rdbcompression no \
                  --maxmemory $((MEMORY_BYTES / 2)) --maxmemory-policy noeviction <<END
              requirepass $password
              END
          env:
            - name: MEMORY_BYTES
              valueFrom: {resourceFieldRef: {resource: limits.memory}}
          ports:
            - {name: redis, containerPort: 6379}
          # Test the TCP port, because PING fails while Redis loads a long append-only file.
          livenessProbe:
            tcpSocket: {port: redis}
            periodSeconds: 10
            failureThreshold: 6
          readinessProbe:
            exec:
              command: [sh, -c, 'read -r REDISCLI_AUTH </secrets/redis/password; export REDISCLI_AUTH; test "$(redis-cli ping)" = PONG']
            periodSeconds: 5
            timeoutSeconds: 3
          securityContext: {{- toYaml $.Values.containerSecurityContext | nindent 12 }}
          resources: {{- toYaml .Values.redis.bundled.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /data}
            {{- include "flobc.accessMounts" $ids | nindent 12 }}
      volumes: {{- include "flobc.accessVolumes" $ids | nindent 8 }}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  volumeClaimTemplates:
    {{- $bundled := .Values.redis.bundled }}
    {{- include "flobc.claim" (merge (dict "name" "data" "storage" $bundled.storage "storageClassName" $bundled.storageClassName) $ids) | nindent 4 }}
{{- end }}
