{{- include "site.checks" . -}}
{{- $name := include "site.name" . -}}
{{- $ids := dict "root" . "role" "site" -}}
{{- $kafka := .Values.kafka -}}
{{- $config := dict "federation.json" .Values.federation -}}
{{- $_ := set $config "site.yaml" (pick .Values "slots" "datasets" "environment" "trainer" "validator" "hosts" | toPrettyJson) -}}
{{- $_ := set $config "study-pod.json" (include "site.studyPod" . | fromYaml | toPrettyJson) -}}
{{- $secrets := dict -}}
{{- if not .Values.existingSecret }}{{ $_ := set $secrets "secrets.json" (pick .Values "secrets" | toJson | b64enc) }}{{ end -}}
{{- with $kafka.password }}{{ $_ := set $secrets "password" (b64enc .) }}{{ end -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "site.labels" $ids | nindent 4 }}
data: {{- toYaml $config | nindent 2 }}
{{- with $secrets }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "site.labels" $ids | nindent 4 }}
data: {{- toYaml . | nindent 2 }}
{{- end }}
{{- range list "proposals" "decisions" }}
---
# Commands add their requests as keys. The chart declares none, so an upgrade leaves them alone.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-{{ . }}
  labels: {{- include "site.labels" $ids | nindent 4 }}
{{- end }}
{{- if not .Values.storage.existingClaim }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name }}
  labels: {{- include "site.labels" $ids | nindent 4 }}
  annotations: # it holds the account of the privacy budgets
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
spec:
  accessModes: [{{ .Values.storage.accessMode }}]
  {{- with .Values.storage.storageClassName }}
  storageClassName: {{ . | quote }}
  {{- end }}
  resources: {requests: {storage: {{ .Values.storage.size | quote }}}}
{{- end }}
---
# Not a Deployment, which starts a second pod while a deleted one still runs. Also, Roles can name this pod.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "site.labels" $ids | nindent 4 }}
spec:
  serviceName: {{ $name }}
  replicas: 1
  podManagementPolicy: Parallel # otherwise an upgrade never replaces a pod that is not ready
  selector:
    matchLabels: {{- include "site.selector" $ids | nindent 6 }}
  template:
    {{- $checksum := dict "checksum/config" (list $config $secrets | toJson | sha256sum) }}
    {{- include "site.pod" (merge (dict "token" true "annotations" $checksum) $ids) | nindent 4 }}
      terminationGracePeriodSeconds: 45 # it first stops its studies
      containers:
        - name: site
          {{- include "site.image" . | nindent 10 }}
          command: [python, -m, flobc_site.pod]
          args:
            - --id={{ .Values.id }}
            - --release={{ .Release.Name }}
            - --namespace={{ .Release.Namespace }}
            - --pod=$(POD_NAME)
            - --uid=$(POD_UID)
            - --ip=$(POD_IP)
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_UID
              valueFrom: {fieldRef: {fieldPath: metadata.uid}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            {{- if or $kafka.password $kafka.existingSecret }}
            - {name: FLOBC_KAFKA_PASSWORD_FILE, value: /secrets/password}
            {{- end }}
            {{- with .Values.site.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: metrics, containerPort: 9100}
            - {name: proxy, containerPort: 3128}
          # Not whether Kafka answers, because commands need a ready pod, and a steward must be able to withdraw.
          readinessProbe:
            tcpSocket: {port: metrics}
            periodSeconds: 2
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext: {{ toJson .Values.containerSecurityContext }}
          resources: {{ toJson .Values.site.resources }}
          volumeMounts:
            - {name: site, mountPath: /site}
            - {name: config, mountPath: /config, readOnly: true}
            - {name: secrets, mountPath: /secrets, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            {{- with .Values.site.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: site
          persistentVolumeClaim: {claimName: {{ include "site.claim" . | quote }}}
        - name: config
          configMap: {name: {{ $name }}}
        - name: secrets
          projected:
            defaultMode: 0440
            sources:
              - secret:
                  name: {{ .Values.existingSecret | default $name | quote }}
                  items: [{key: secrets.json, path: secrets.json}]
              {{- if or $kafka.password $kafka.existingSecret }}
              - secret:
                  name: {{ $kafka.existingSecret | default $name | quote }}
                  items: [{key: password, path: password}]
              {{- end }}
        - name: tmp
          emptyDir: {}
        {{- with .Values.site.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
