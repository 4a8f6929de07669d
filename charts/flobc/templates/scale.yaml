{{- if eq .Values.scaling "external" -}}
{{- $name := printf "%s-scale" (include "flobc.name" .) -}}
{{- $ids := dict "root" . "role" "scale" -}}
{{- /* The release does not contain the number of pods, because every upgrade would restore it. This Job sets it if
       the values have changed, and records them in annotations of the ConfigMap. */ -}}
{{- $hook := dict "helm.sh/hook" "post-install,post-upgrade,post-rollback" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" -}}
{{- $early := merge (dict "helm.sh/hook-weight" "-10") $hook -}}
{{- $late := merge (dict "helm.sh/hook-weight" "-5") $hook -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
  annotations: {{- toYaml $early | nindent 4 }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
  annotations: {{- toYaml $early | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [{{ $name | quote }}]
    verbs: [get, patch]
  - apiGroups: [apps]
    resources: [statefulsets/scale]
    resourceNames: [{{ include "flobc.name" . }}-trainer]
    verbs: [patch]
  - apiGroups: [apps]
    resources: [deployments/scale]
    resourceNames: [{{ include "flobc.name" . }}-ledger]
    verbs: [patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
  annotations: {{- toYaml $early | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name | quote }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name | quote }}, namespace: {{ .Release.Namespace | quote }}}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
  annotations: {{- toYaml $late | nindent 4 }}
spec:
  {{- include "flobc.job" . | nindent 2 }}
  template:
    metadata: {{- include "flobc.podMetadata" $ids | nindent 6 }}
    spec:
      {{- include "flobc.pod" (dict "root" . "role" "scale" "token" true) | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: scale
          image: {{ include "flobc.image" (dict "root" . "role" "ledger") | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [python, -m, flobc.ops.k8s_jobs, set-scale]
          args:
            - statefulsets/{{ include "flobc.name" . }}-trainer={{ include "flobc.trainers" . }}{{ if .Values.ratio }}:{{ include "flobc.validators" . }}{{ end }}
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
