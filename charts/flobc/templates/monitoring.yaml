{{- $name := include "flobc.name" . }}
{{- $monitoring := .Values.monitoring }}
{{- $ids := dict "root" . "role" "monitoring" }}
{{- if $monitoring.podMonitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" (merge (dict "labels" $monitoring.podMonitor.labels) $ids) | nindent 4 }}
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: flobc
      app.kubernetes.io/instance: {{ .Release.Name | quote }}
  # Dashboards and alerts use the labels namespace, release, job and instance.
  jobLabel: app.kubernetes.io/component
  podMetricsEndpoints:
    - port: metrics
      interval: {{ $monitoring.podMonitor.interval }}
      relabelings:
        - {sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
        - {targetLabel: release, replacement: {{ .Release.Name | quote }}}
{{- end }}
{{- if $monitoring.rules.enabled }}
{{- range $path, $_ := .Files.Glob "files/rules/*.yaml" }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}-{{ base $path | trimSuffix ".yaml" }}
  labels: {{- include "flobc.labels" (merge (dict "labels" $monitoring.rules.labels) $ids) | nindent 4 }}
spec:
  {{- $.Files.Get $path | nindent 2 }}
{{- end }}
{{- end }}
{{- /* One for each dashboard, because `kubectl apply` copies an object into an annotation of at most 256 KiB. */}}
{{- if or $monitoring.dashboards.enabled $monitoring.bundled.enabled }}
{{- $labels := $monitoring.dashboards.enabled | ternary $monitoring.dashboards.labels (dict) }}
{{- range $path, $_ := .Files.Glob "files/dashboards/*.json" }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "flobc.dashboardName" (dict "root" $ "path" $path) }}
  labels: {{- include "flobc.labels" (merge (dict "labels" $labels) $ids) | nindent 4 }}
data:
  {{ base $path }}: {{ $.Files.Get $path | toJson }}
{{- end }}
{{- end }}
