{{/* The rights of the Jobs. Takes root, creates: whether they create Secrets, and claim: the first validator's. */}}
{{- define "flobc.genesisRules" -}}
- apiGroups: [""]
  resources: [configmaps, persistentvolumeclaims{{ if .creates }}, secrets{{ end }}]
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
- apiGroups: [""]
  resources: [persistentvolumeclaims]
  resourceNames: [{{ .claim | quote }}]
  verbs: [get]
{{- end -}}

{{- if .Values.genesis.create -}}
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
{{- $exists := lookup "v1" "ConfigMap" .Release.Namespace $chain -}}
{{- $party := first .Values.data.parties -}}
{{- $partyData := include "flobc.dataVolume" (dict "root" . "group" $party) -}}
{{- if and $party $exists -}}{{- $partyData = "" -}}{{- end -}}

{{- /* The first model waits on the volume of the first validator. Its claim must not be a hook, which tools delete. */ -}}
{{- $set := dict "name" "" "first" 0 -}}
{{- range include "flobc.statefulSets" (dict "root" . "role" "validator") | fromYamlArray | reverse -}}
{{- if int .count -}}{{- $set = . -}}{{- end -}}
{{- end -}}
{{- $validator := printf "%s-%d" $set.name (int $set.first) -}}
{{- $claim := include "flobc.learnerClaims" (dict "root" . "role" "validator" "group" $set.group) | fromYamlArray | first -}}
{{- $_ := set $claim.metadata "name" (printf "data-%s" $validator) -}}

{{- $events := get (include "flobc.hookRoles" . | fromYaml) "genesis" -}}
{{- $jobs := list (dict "name" "genesis" "command" "prepare-genesis" "events" $events "weight" -5 "data" $partyData "pod" (dict "group" $party)) -}}
{{- if not (or $exists (include "flobc.laterGeneration" .)) -}}
{{- /* Tools that only render run this Job in every sync, while the validator holds the volume. So it must share that
       pod's node. It has that pod's label too, because then Kubernetes places it freely while there is no such pod. */ -}}
{{- $label := dict "statefulset.kubernetes.io/pod-name" $validator -}}
{{- $term := dict "labelSelector" (dict "matchLabels" $label) "topologyKey" "kubernetes.io/hostname" -}}
{{- $affinity := dict "podAffinity" (dict "requiredDuringSchedulingIgnoredDuringExecution" (list $term)) -}}
{{- $pod := dict "group" $set.group "podLabels" $label "affinity" $affinity -}}
{{- $data := include "flobc.dataVolume" (dict "root" . "group" $set.group) -}}
{{- $jobs = append $jobs (dict "name" "first-model" "command" "publish-genesis" "events" "pre-install,pre-upgrade" "weight" -4 "data" $data "pod" $pod) -}}
{{- end -}}

{{- $rules := include "flobc.genesisRules" (dict "root" . "creates" $creates "claim" $claim.metadata.name) -}}
{{- include "flobc.hookAccount" (merge (dict "rules" $rules) $ids) }}
{{- range $job := $jobs }}
{{- $data := $job.data }}
{{- $publishes := eq $job.command "publish-genesis" }}
{{- $resources := include (ternary "flobc.firstModelResources" "flobc.genesisResources" $publishes) $ | fromYaml }}
{{- with $ }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ printf "%s-%s" (include "flobc.name" .) $job.name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
  annotations: {{- include "flobc.hook" $job | nindent 4 }}
spec:
  {{- include "flobc.job" . | nindent 2 }}
  podFailurePolicy: {{- include "flobc.refusal" "genesis" | nindent 4 }}
  template:
    {{- include "flobc.pod" (merge (dict "token" true "sidecar" "none" "resources" $resources) $job.pod $ids) | nindent 4 }}
      restartPolicy: Never
      containers:
        - name: genesis
          image: {{ include "flobc.image" (dict "root" . "role" "validator") | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [python, -m, flobc.ops.k8s_jobs, {{ $job.command }}]
          args: {{- include "flobc.genesisOptions" . | nindent 12 }}
          env:
            - {name: CHAIN, value: {{ $chain | quote }}}
            {{- with include "flobc.laterGeneration" . }}
            - {name: GENERATION, value: {{ . | quote }}}
            {{- end }}
            {{- if $publishes }}
            - {name: MODELS, value: /validator/models}
            {{- else if gt (len $jobs) 1 }}
            - {name: CLAIM, value: {{ toJson $claim | quote }}}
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
          resources: {{- toYaml $resources | nindent 12 }}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            {{- if $publishes }}
            - {name: validator, mountPath: /validator}
            {{- end }}
            {{- if $data }}
            - {name: data-sets, mountPath: /data-sets, readOnly: true}
            {{- end }}
      volumes:
        - name: tmp
          emptyDir: {medium: Memory, sizeLimit: {{ .Values.genesis.tmpSize }}} # keeps secret keys off the disk
        {{- if $publishes }}
        - name: validator
          persistentVolumeClaim: {claimName: {{ $claim.metadata.name | quote }}}
        {{- end }}
        {{- with $data }}
        {{- . | nindent 8 }}
        {{- end }}
{{- end }}
{{- end }}
{{- end }}
