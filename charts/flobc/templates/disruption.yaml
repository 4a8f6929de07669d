{{- if .Values.podDisruptionBudgets.enabled }}
{{- $name := include "flobc.name" . }}
{{- $spare := include "flobc.spareValidators" (include "flobc.validators" .) | int }}
{{- /* Below 4 validators the chain needs all of them. A budget would block node drains forever, so there is none. */}}
{{- if ge $spare 1 }}
{{- $ids := dict "root" . "role" "validator" }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}-validator
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
spec:
  maxUnavailable: {{ $spare }}
  selector:
    matchLabels: {{- include "flobc.selector" $ids | nindent 6 }}
{{- end }}
{{- $several := list }}
{{- $hasSeveralLedgers := or (gt (int .Values.ledgers.replicas) 1) (and .Values.ledgers.autoscaling.enabled (include "flobc.hasLedgers" .)) }}
{{- /* Ledgers that share a node can only leave it together, so a budget would block its drain forever. */}}
{{- if and $hasSeveralLedgers (not (include "flobc.ledgersShareNode" .)) }}
{{- $several = append $several "ledger" }}
{{- end }}
{{- if and .Values.explorer.enabled (gt (int .Values.explorer.replicas) 1) }}
{{- $several = append $several "explorer" }}
{{- end }}
{{- if include "flobc.hasSeveralBrokers" . }}
{{- $several = append $several "kafka" }}
{{- end }}
{{- range $role := $several }}
{{- $ids := dict "root" $ "role" $role }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}-{{ $role }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "flobc.selector" $ids | nindent 6 }}
{{- end }}
{{- end }}
