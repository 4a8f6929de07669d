{{- if .Values.genesis.create -}}
{{- $name := printf "%s-reconfiguration" (include "flobc.name" .) -}}
{{- $ids := dict "root" . "role" "reconfiguration" -}}
{{- /* The Jobs write to the chain's log, so they use the credentials of the first validator. */ -}}
{{- $validator := dict "root" . "role" "validator" -}}
{{- $data := include "flobc.dataVolume" (dict "root" .) -}}
{{- $protected := dict -}}
{{- range include "flobc.protectedStatefulSets" . | fromYamlArray -}}
{{- $_ := set $protected .name (int .count) -}}
{{- end -}}
{{- $hook := dict "helm.sh/hook" "pre-upgrade,pre-rollback,post-upgrade,post-rollback" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" -}}
{{- $early := merge (dict "helm.sh/hook-weight" "-4") $hook -}}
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
    resourceNames: [{{ include "flobc.chainMap" . | quote }}]
    verbs: [get, patch] # only its annotations can change
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [{{ include "flobc.validatorKeys" . | quote }}]
    verbs: [get{{ if not .Values.validators.existingKeysSecret }}, patch{{ end }}]
  {{- with $protected }}
  - apiGroups: [apps]
    resources: [statefulsets/scale]
    resourceNames: {{ keys . | sortAlpha | toJson }}
    verbs: [get, patch]
  {{- end }}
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
{{- /* Before Helm changes pods, validators approve the values. Afterwards, Helm waits until a block carries them out. */}}
{{- range $step, $when := dict "approve" "pre-upgrade,pre-rollback" "await" "post-upgrade,post-rollback" }}
{{- with $ }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "flobc.name" . }}-{{ $step }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
  annotations: {{- merge (dict "helm.sh/hook" $when "helm.sh/hook-weight" "-3" "helm.sh/hook-output-log-policy" "hook-failed") $hook | toYaml | nindent 4 }}
spec:
  {{- include "flobc.job" . | nindent 2 }}
  podFailurePolicy: {{- include "flobc.refusal" "reconfiguration" | nindent 4 }}
  template:
    metadata: {{- include "flobc.podMetadata" $ids | nindent 6 }}
    spec:
      {{- include "flobc.pod" (dict "root" . "role" "reconfiguration" "token" true) | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: reconfiguration
          image: {{ include "flobc.image" $validator | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [python, -m, flobc.ops.k8s_jobs, {{ $step }}-values]
          args: {{- include "flobc.genesisOptions" . | nindent 12 }}
          env:
            - {name: CHAIN, value: {{ include "flobc.chainMap" . | quote }}}
            - {name: VALIDATOR_KEYS, value: {{ include "flobc.validatorKeys" . | quote }}}
            {{- with .Values.validators.existingKeysSecret }}
            - {name: PROVIDED, value: {{ . | quote }}}
            {{- end }}
            {{- with $protected }}
            - {name: SCALE_DOWN, value: {{ toJson . | quote }}}
            {{- end }}
            - {name: AUTO_APPROVE, value: {{ .Values.reconfiguration.autoApprove | quote }}}
            - {name: ROUNDS, value: {{ .Values.rounds | int64 | quote }}}
            - {name: LEDGERS, value: {{ include "flobc.ledgerAddresses" . | quote }}}
            - {name: NAMESPACE, value: {{ .Release.Namespace | quote }}}
            - {name: OMP_NUM_THREADS, value: "1"}
            - {name: FLOBC_INDEX, value: "0"}
            - {name: FLOBC_KAFKA, value: {{ include "flobc.kafkaAddress" . | quote }}}
            {{- include "flobc.kafkaAccess" $validator | nindent 12 }}
            {{- include "flobc.grpcAccess" $validator | nindent 12 }}
            {{- if $data }}
            - {name: FLOBC_DATA_DIR, value: /data-sets}
            {{- end }}
          securityContext: {{- toYaml $.Values.containerSecurityContext | nindent 12 }}
          resources: {{- toYaml .Values.genesis.resources | nindent 12 }}
          volumeMounts:
            - {name: chain, mountPath: /chain, readOnly: true} # without hooks, this delays the pod until the chain exists
            - {name: tmp, mountPath: /tmp}
            {{- include "flobc.accessMounts" $validator | nindent 12 }}
            {{- if $data }}
            - {name: data-sets, mountPath: /data-sets, readOnly: true}
            {{- end }}
      volumes:
        - name: chain
          configMap: {name: {{ include "flobc.chainMap" . | quote }}}
        - name: tmp
          emptyDir: {medium: Memory, sizeLimit: {{ .Values.genesis.tmpSize }}} # keeps secret keys off the disk
        {{- include "flobc.accessVolumes" $validator | nindent 8 }}
        {{- with $data }}
        {{- . | nindent 8 }}
        {{- end }}
{{- end }}
{{- end }}
{{- end }}
