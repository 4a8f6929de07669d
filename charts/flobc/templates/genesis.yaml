{{/* The rights of the Job. Takes root, and creates: whether it creates Secrets. */}}
{{- define "flobc.genesisRules" -}}
- apiGroups: [""]
  resources: [configmaps{{ if .creates }}, secrets{{ end }}]
  verbs: [create] # Kubernetes cannot restrict creation by name
- apiGroups: [""]
  resources: [configmaps]
  resourceNames: [{{ include "flobc.chainMap" .root | quote }}]
  verbs: [get, patch] # only its annotations can change
- apiGroups: [""]
  resources: [secrets]
  resourceNames:
    - {{ include "flobc.trainerKeys" .root | quote }}
    - {{ include "flobc.validatorKeys" .root | quote }}
    - {{ include "flobc.operatorKey" .root | quote }}
    - {{ include "flobc.invitation" .root | quote }}
  verbs: [get]
{{- end -}}

{{- if .Values.genesis.create -}}
{{- $name := printf "%s-genesis" (include "flobc.name" .) -}}
{{- $ids := dict "root" . "role" "genesis" -}}
{{- $chain := include "flobc.chainMap" . -}}
{{- $keys := include "flobc.validatorKeys" . -}}
{{- $invitation := include "flobc.invitation" . -}}
{{- /* Secrets that the values name. The Job never creates these. */ -}}
{{- $provided := list .Values.trainers.existingKeysSecret .Values.validators.existingKeysSecret -}}
{{- $creates := has "" $provided -}}
{{- if eq .Values.genesis.admission "invite" -}}
{{- $provided = concat $provided (list .Values.genesis.operator.existingSecret .Values.genesis.invitation.existingSecret) -}}
{{- $creates = true -}}
{{- end -}}
{{- /* Some tasks need examples to build their model. Once the chain exists, a running pod may hold the volume. */ -}}
{{- $party := first .Values.data.parties -}}
{{- $data := include "flobc.dataVolume" (dict "root" . "group" $party) -}}
{{- if and $party (lookup "v1" "ConfigMap" .Release.Namespace $chain) -}}{{- $data = "" -}}{{- end -}}
{{- include "flobc.hookAccount" (merge (dict "rules" (include "flobc.genesisRules" (dict "root" . "creates" $creates))) $ids) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
  annotations: {{- include "flobc.roleHook" (merge (dict "weight" -5) $ids) | nindent 4 }}
spec:
  {{- include "flobc.job" . | nindent 2 }}
  podFailurePolicy: {{- include "flobc.refusal" "genesis" | nindent 4 }}
  template:
    {{- include "flobc.pod" (merge (dict "group" $party "token" true "sidecar" "none") $ids) | nindent 4 }}
      restartPolicy: Never
      containers:
        - name: genesis
          image: {{ include "flobc.image" (dict "root" . "role" "validator") | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [python, -m, flobc.ops.k8s_jobs, publish-genesis]
          args: {{- include "flobc.genesisOptions" . | nindent 12 }}
          env:
            - {name: CHAIN, value: {{ $chain | quote }}}
            {{- with include "flobc.laterGeneration" . }}
            - {name: GENERATION, value: {{ . | quote }}}
            {{- end }}
            - {name: VALUES, value: {{ include "flobc.jobValues" . | quote }}}
            - {name: CAPACITY, value: {{ include "flobc.capacity" . | quote }}}
            - {name: ROUNDS, value: {{ .Values.rounds | int64 | quote }}}
            - {name: TRAINER_KEYS, value: {{ include "flobc.trainerKeys" . | quote }}}
            - {name: VALIDATOR_KEYS, value: {{ $keys | quote }}}
            {{- with compact $provided }}
            - {name: PROVIDED, value: {{ join " " . | quote }}}
            {{- end }}
            {{- if eq .Values.genesis.admission "invite" }}
            - {name: OPERATOR_KEY, value: {{ include "flobc.operatorKey" . | quote }}}
            - {name: INVITATION, value: {{ $invitation | quote }}}
            - {name: MAX_JOINS, value: {{ .Values.genesis.invitation.maxJoins | int64 | quote }}}
            - {name: UNTIL_HEIGHT, value: {{ .Values.genesis.invitation.untilHeight | int64 | quote }}}
            {{- end }}
            - {name: NAMESPACE, value: {{ .Release.Namespace | quote }}}
            - {name: INSTANCE, value: {{ .Release.Name | quote }}}
            - {name: COMMON_LABELS, value: {{ toJson .Values.commonLabels | quote }}}
            - {name: OMP_NUM_THREADS, value: "1"}
            {{- with .Values.validators.launcher }}
            - {name: FLOBC_LAUNCHER, value: {{ . | quote }}}
            {{- end }}
            {{- if $data }}
            - {name: FLOBC_DATA_DIR, value: /data-sets}
            {{- end }}
          securityContext: {{- toYaml $.Values.containerSecurityContext | nindent 12 }}
          resources: {{- include "flobc.genesisResources" . | nindent 12 }}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            {{- if $data }}
            - {name: data-sets, mountPath: /data-sets, readOnly: true}
            {{- end }}
      volumes:
        - name: tmp
          emptyDir: {medium: Memory, sizeLimit: {{ .Values.genesis.tmpSize }}} # keeps secret keys off the disk
        {{- with $data }}
        {{- . | nindent 8 }}
        {{- end }}
{{- end }}
