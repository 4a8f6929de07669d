{{- $ids := dict "root" . "role" "site" }}
{{- if .Values.podMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "site.name" . }}
  labels: {{- include "site.labels" (merge (dict "labels" .Values.podMonitor.labels) $ids) | nindent 4 }}
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: flobc-site
      app.kubernetes.io/instance: {{ .Release.Name | quote }}
  # Dashboards and alerts expect one chain for each value of the label release, so a study's is RELEASE-STUDY.
  podMetricsEndpoints:
    - port: metrics
      relabelings:
        - {targetLabel: job, replacement: site}
        - {targetLabel: release, replacement: {{ .Release.Name | quote }}}
    {{- range list "ledger" "trainer" "validator" }}
    - port: {{ . }}
      relabelings:
        - {targetLabel: job, replacement: {{ . }}}
        - {sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance, replacement: "${1}-{{ . }}"}
        - {sourceLabels: [__meta_kubernetes_pod_label_flobc_study], targetLabel: release, replacement: "{{ $.Release.Name }}-${1}"}
    {{- end }}
{{- end }}
{{- if .Values.rules.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "site.name" . }}
  labels: {{- include "site.labels" (merge (dict "labels" .Values.rules.labels) $ids) | nindent 4 }}
spec:
  {{- .Files.Get "files/rules/site.yaml" | nindent 2 }}
{{- end }}
{{- if .Values.dashboards.enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "site.name" . }}-dashboard
  labels: {{- include "site.labels" (merge (dict "labels" .Values.dashboards.labels) $ids) | nindent 4 }}
data:
  flobc-site.json: {{ .Files.Get "files/dashboards/flobc-site.json" | toJson }}
{{- end }}
