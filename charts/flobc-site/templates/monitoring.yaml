{{- if .Values.podMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "site.name" . }}
  labels:
    {{- include "site.labels" . | nindent 4 }}
    {{- with .Values.podMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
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
