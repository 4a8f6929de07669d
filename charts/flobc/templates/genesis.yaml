{{- if .Values.genesis.create -}}
{{- $name := printf "%s-genesis" (include "flobc.name" .) -}}
{{- $ids := dict "root" . "role" "genesis" -}}
{{- $hook := include "flobc.genesisHook" . | fromYaml -}}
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
{{- $data := include "flobc.dataVolume" (dict "root" . "party" $party) -}}
{{- if and $party (lookup "v1" "ConfigMap" .Release.Namespace $chain) -}}{{- $data = "" -}}{{- end -}}
{{- $early := merge (dict "helm.sh/hook-weight" "-10") $hook -}}
{{- $late := merge (dict "helm.sh/hook-weight" "-5" "helm.sh/hook-output-log-policy" "hook-failed") $hook -}}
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
    resources: [configmaps{{ if $creates }}, secrets{{ end }}]
    verbs: [create] # Kubernetes cannot restrict creation by name
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [{{ $chain | quote }}]
    verbs: [get]
  - apiGroups: [""]
    resources: [secrets]
    resourceNames:
      - {{ include "flobc.trainerKeys" . | quote }}
      - {{ $keys | quote }}
      - {{ include "flobc.operatorKey" . | quote }}
      - {{ $invitation | quote }}
    verbs: [get]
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
  podFailurePolicy: {{- include "flobc.refusal" "genesis" | nindent 4 }}
  template:
    metadata: {{- include "flobc.podMetadata" $ids | nindent 6 }}
    spec:
      {{- include "flobc.pod" (dict "root" . "role" "genesis" "party" $party "token" true) | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: genesis
          image: {{ include "flobc.image" (dict "root" . "role" "validator") | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [python, -m, flobc.ops.k8s_jobs, publish-genesis]
          args: {{- include "flobc.genesisOptions" . | nindent 12 }}
          env:
            - {name: CHAIN, value: {{ $chain | quote }}}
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
            - {name: OMP_NUM_THREADS, value: "1"}
            {{- with .Values.validators.launcher }}
            - {name: FLOBC_LAUNCHER, value: {{ . | quote }}}
            {{- end }}
            {{- if $data }}
            - {name: FLOBC_DATA_DIR, value: /data-sets}
            {{- end }}
          securityContext: {{- toYaml $.Values.containerSecurityContext | nindent 12 }}
          {{- /* A script runs up to its loop to build the first model, so it needs a validator's memory and GPUs. */}}
          resources: {{- toYaml (hasPrefix "script:" .Values.chain.task | ternary .Values.validators .Values.genesis).resources | nindent 12 }}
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
