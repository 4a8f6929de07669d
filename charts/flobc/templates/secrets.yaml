{{/* The rights of the Job. Takes the names of its Secrets. */}}
{{- define "flobc.secretsRules" -}}
- apiGroups: [""]
  resources: [secrets]
  verbs: [create] # Kubernetes cannot restrict creation by name
- apiGroups: [""]
  resources: [secrets]
  resourceNames: {{ toJson . }}
  verbs: [get]
{{- end -}}

{{- $secrets := include "flobc.generatedSecrets" . | fromYaml -}}
{{- if $secrets -}}
{{- $ids := dict "root" . "role" "secrets" -}}
{{- $name := include "flobc.name" . -}}
{{- $certificates := dict -}}
{{- with $secrets.grpc -}}
{{- $ledger := printf "%s-ledger" $name -}}
{{- $domain := printf "%s.svc" $.Release.Namespace -}}
{{- $hosts := list $ledger (printf "%s.%s" $ledger $.Release.Namespace) (printf "%s.%s" $ledger $domain) (printf "%s.%s.cluster.local" $ledger $domain) -}}
{{- $hosts = append $hosts (printf "*.%s-validator.%s" $name $domain) -}}
{{- range $.Values.ledgers.external -}}
{{- $hosts = append $hosts (regexReplaceAll `:[0-9]+$` . "" | trimAll "[]") -}}
{{- end -}}
{{- $certificates = dict . $hosts -}}
{{- end -}}
{{- include "flobc.hookAccount" (merge (dict "rules" (include "flobc.secretsRules" (values $secrets | sortAlpha))) $ids) }}
---
# Generates the Secrets that do not exist yet. It runs after the Jobs that may refuse the values.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-secrets
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
  annotations: {{- include "flobc.roleHook" (merge (dict "weight" -4) $ids) | nindent 4 }}
spec:
  {{- include "flobc.job" . | nindent 2 }}
  podFailurePolicy: {{- include "flobc.refusal" "secrets" | nindent 4 }}
  template:
    {{- include "flobc.pod" (merge (dict "token" true "sidecar" "none") $ids) | nindent 4 }}
      restartPolicy: Never
      containers:
        - name: secrets
          image: {{ include "flobc.image" (dict "root" . "role" "ledger") | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [python, -m, flobc.ops.k8s_jobs, generate-secrets]
          args: {{ omit $secrets "grpc" | values | sortAlpha | toJson }}
          env:
            - {name: CERTIFICATES, value: {{ toJson $certificates | quote }}}
            - {name: NAMESPACE, value: {{ .Release.Namespace | quote }}}
            - {name: INSTANCE, value: {{ .Release.Name | quote }}}
            - {name: COMMON_LABELS, value: {{ toJson .Values.commonLabels | quote }}}
          securityContext: {{- toYaml $.Values.containerSecurityContext | nindent 12 }}
          resources: {{- toYaml .Values.ledgers.resources | nindent 12 }}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: tmp
          emptyDir: {sizeLimit: 16Mi}
{{- end }}
