{{/* The rights of the Job. */}}
{{- define "flobc.scaleRules" -}}
- apiGroups: [""]
  resources: [configmaps]
  resourceNames: [{{ include "flobc.name" . }}-scale]
  verbs: [get, patch]
- apiGroups: [apps]
  resources: [statefulsets/scale]
  resourceNames: [{{ include "flobc.name" . }}-trainer]
  verbs: [patch]
- apiGroups: [apps]
  resources: [deployments/scale]
  resourceNames: [{{ include "flobc.name" . }}-ledger]
  verbs: [patch]
{{- end -}}

{{- if eq .Values.scaling "external" -}}
{{- $name := printf "%s-scale" (include "flobc.name" .) -}}
{{- $ids := dict "root" . "role" "scale" -}}
{{- /* The release does not contain the number of pods, because every upgrade would restore it. This Job sets it if
       the values have changed, and records them in annotations of the ConfigMap. */ -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
{{- include "flobc.hookAccount" (merge (dict "rules" (include "flobc.scaleRules" .)) $ids) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
  annotations: {{- include "flobc.roleHook" (merge (dict "weight" -5) $ids) | nindent 4 }}
spec:
  {{- include "flobc.job" . | nindent 2 }}
  podFailurePolicy: {{- include "flobc.refusal" "scale" | nindent 4 }}
  template:
    {{- include "flobc.pod" (merge (dict "token" true "sidecar" "none") $ids) | nindent 4 }}
      restartPolicy: Never
      containers:
        - name: scale
          image: {{ include "flobc.image" (dict "root" . "role" "ledger") | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [python, -m, flobc.ops.k8s_jobs, set-scale]
          args:
            - statefulsets/{{ include "flobc.name" . }}-trainer={{ include "flobc.wantedScale" . }}
            {{- if and (include "flobc.hasLedgers" .) (not .Values.ledgers.autoscaling.enabled) }}
            - deployments/{{ include "flobc.name" . }}-ledger={{ int .Values.ledgers.replicas }}
            {{- end }}
          env:
            - {name: APPLIED, value: {{ $name | quote }}}
            - {name: NAMESPACE, value: {{ .Release.Namespace | quote }}}
          securityContext: {{- toYaml $.Values.containerSecurityContext | nindent 12 }}
          resources: {{- toYaml .Values.ledgers.resources | nindent 12 }}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: tmp
          emptyDir: {sizeLimit: 16Mi}
{{- end }}
