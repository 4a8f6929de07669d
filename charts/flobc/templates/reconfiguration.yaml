{{/* The rights of the Jobs. Takes root, and protected: the StatefulSets that only they may scale down. */}}
{{- define "flobc.reconfigurationRules" -}}
- apiGroups: [""]
  resources: [configmaps]
  resourceNames: [{{ include "flobc.chainMap" .root | quote }}]
  verbs: [get, patch] # only its annotations can change
- apiGroups: [""]
  resources: [secrets]
  resourceNames: [{{ include "flobc.validatorKeys" .root | quote }}]
  verbs: [get{{ if not .root.Values.validators.existingKeysSecret }}, patch{{ end }}]
{{- with .protected }}
- apiGroups: [apps]
  resources: [statefulsets/scale]
  resourceNames: {{ keys . | sortAlpha | toJson }}
  verbs: [get, patch]
{{- end }}
{{- end -}}

{{- if .Values.genesis.create -}}
{{- $ids := dict "root" . "role" "reconfiguration" -}}
{{- /* The Jobs write to the chain's log, so they use the credentials of the first validator. */ -}}
{{- $validator := dict "root" . "role" "validator" -}}
{{- $data := include "flobc.dataVolume" (dict "root" .) -}}
{{- $protected := dict -}}
{{- range include "flobc.protectedStatefulSets" . | fromYamlArray -}}
{{- $_ := set $protected .name (int .count) -}}
{{- end -}}
{{- include "flobc.hookAccount" (merge (dict "rules" (include "flobc.reconfigurationRules" (dict "root" . "protected" $protected))) $ids) }}
{{- /* Before Helm changes pods, validators approve the values. Afterwards, Helm waits until a block carries them out. */}}
{{- range $step, $when := dict "approve" "pre-upgrade,pre-rollback" "await" "post-upgrade,post-rollback" }}
{{- with $ }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "flobc.name" . }}-{{ $step }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
  annotations: {{- include "flobc.hook" (dict "events" $when "weight" -3) | nindent 4 }}
spec:
  {{- include "flobc.job" . | nindent 2 }}
  podFailurePolicy: {{- include "flobc.refusal" "reconfiguration" | nindent 4 }}
  template:
    {{- include "flobc.pod" (merge (dict "token" true "sidecar" "native") $ids) | nindent 4 }}
      restartPolicy: Never
      containers:
        - name: reconfiguration
          image: {{ include "flobc.image" $validator | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [python, -m, flobc.ops.k8s_jobs, {{ $step }}-values]
          args: {{- include "flobc.genesisOptions" . | nindent 12 }}
          env:
            - {name: CHAIN, value: {{ include "flobc.chainMap" . | quote }}}
            - {name: VALUES, value: {{ include "flobc.jobValues" . | quote }}}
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
        {{- /* In Argo CD's first sync these Secrets may not exist yet. The Job reads them only to change the chain. */}}
        {{- include "flobc.accessVolumes" (merge (dict "optional" true) $validator) | nindent 8 }}
        {{- with $data }}
        {{- . | nindent 8 }}
        {{- end }}
{{- end }}
{{- end }}
{{- end }}
