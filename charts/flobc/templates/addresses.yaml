{{- if or (include "flobc.hasLedgers" .) (include "flobc.validators" . | int) -}}
{{- /* Validators and ledgers read this file again when it changes. A variable would restart all their pods instead. */ -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "flobc.name" . }}-addresses
  labels: {{- include "flobc.labels" (dict "root" . "role" "addresses") | nindent 4 }}
data:
  validators: {{ include "flobc.validatorAddresses" . | quote }}
{{- end }}
