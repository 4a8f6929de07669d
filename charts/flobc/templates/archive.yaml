{{- if and (include "flobc.archiveClaim" .) (not .Values.archive.to) -}}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ include "flobc.archiveClaim" . | quote }}
  labels: {{- include "flobc.labels" (dict "root" . "role" "archive") | nindent 4 }}
  # It has the only copy of the blocks that ledgers have deleted, so no uninstall or rollback may take it away.
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
spec:
  accessModes: [{{ .Values.archive.accessMode }}]
  {{- with .Values.archive.storageClassName }}
  storageClassName: {{ . | quote }}
  {{- end }}
  resources: {requests: {storage: {{ .Values.archive.storage }}}}
{{- end }}
