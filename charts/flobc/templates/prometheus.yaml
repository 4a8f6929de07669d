{{- define "flobc.scrapeInterval" -}}5s{{- end -}}

{{- if .Values.monitoring.bundled.enabled -}}
{{- $name := printf "%s-prometheus" (include "flobc.name" .) -}}
{{- $ids := dict "root" . "role" "prometheus" -}}
{{- $own := .Values.monitoring.bundled.prometheus -}}
{{- /* Prometheus reads its rules and settings only when it starts. */ -}}
{{- $checksum := list (.Files.Glob "files/rules/*.yaml").AsConfig $own.retention | join "/" | sha256sum -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
data:
  # Pods are found through the Kubernetes API. DNS has no names for the pods of Deployments, and loses pods that are not ready.
  prometheus.yml: |
    global: {scrape_interval: {{ include "flobc.scrapeInterval" . }}, evaluation_interval: 15s}
    storage: {tsdb: {retention: {time: {{ $own.retention | quote }}}}}
    rule_files: [/etc/prometheus/*.rules.yaml]
    scrape_configs:
      - job_name: pods
        kubernetes_sd_configs:
          - role: pod
            namespaces: {names: [{{ .Release.Namespace | quote }}]}
            selectors:
              - {role: pod, label: "app.kubernetes.io/name=flobc,app.kubernetes.io/instance={{ .Release.Name }}"}
        relabel_configs:
          - {source_labels: [__meta_kubernetes_pod_container_port_name], regex: metrics, action: keep}
          - {source_labels: [__meta_kubernetes_pod_phase], regex: Succeeded|Failed, action: drop}
          # Dashboards and alerts use these labels.
          - {source_labels: [__meta_kubernetes_pod_label_app_kubernetes_io_component], target_label: job}
          - {source_labels: [__meta_kubernetes_pod_name], target_label: instance}
          - {target_label: namespace, replacement: {{ .Release.Namespace | quote }}}
          - {target_label: release, replacement: {{ .Release.Name | quote }}}
  {{- range $path, $_ := .Files.Glob "files/rules/*.yaml" }}
  {{ base $path | trimSuffix ".yaml" }}.rules.yaml: {{ $.Files.Get $path | toJson }}
  {{- end }}
{{- include "flobc.account" (merge (dict "rules" `- {apiGroups: [""], resources: [pods], verbs: [list, watch]}`) $ids) }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
spec:
  selector: {{- include "flobc.selector" $ids | nindent 4 }}
  ports:
    - {name: http, port: 9090, targetPort: http}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
spec:
  replicas: 1
  selector:
    matchLabels: {{- include "flobc.selector" $ids | nindent 6 }}
  template:
    {{- include "flobc.pod" (merge (dict "token" true "annotations" (dict "checksum/rules" $checksum)) $ids) | nindent 4 }}
      terminationGracePeriodSeconds: 30
      containers:
        - name: prometheus
          image: {{ $own.image | quote }}
          args:
            - --config.file=/etc/prometheus/prometheus.yml
            - --storage.tsdb.path=/prometheus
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
          securityContext: {{- toYaml $.Values.containerSecurityContext | nindent 12 }}
          resources: {{- toYaml $own.resources | nindent 12 }}
          volumeMounts:
            - {name: config, mountPath: /etc/prometheus, readOnly: true}
            - {name: data, mountPath: /prometheus}
      volumes:
        - name: config
          configMap: {name: {{ $name | quote }}}
        - name: data
          emptyDir: {sizeLimit: 2Gi}
{{- end }}
