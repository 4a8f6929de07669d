{{/* Templates for both trainers and validators. All take root, role and group. */}}

{{/* The GPUs in a role's resources: names of whole GPUs, shared ones, and parts of one (MIG). Nothing if there are none. */}}
{{- define "flobc.gpus" -}}
{{- range $name, $amount := .limits -}}
{{- if and (regexMatch `(^|/|\.)gpu|^nvidia\.com/mig-` $name) (ne "0" (toString $amount)) -}}{{ $name }} {{ end -}}
{{- end -}}
{{- end -}}

{{/* Settings. None depends on a number of pods, so that scaling restarts no pod. */}}
{{- define "flobc.learnerSettings" -}}
{{ include "flobc.indexVariable" . }}
- name: FLOBC_NAME
  valueFrom: {fieldRef: {fieldPath: metadata.name}}
{{ include "flobc.settings" . }}
- {name: FLOBC_GENESIS, value: /data/genesis}
- {name: FLOBC_DATA, value: /data}
- {name: FLOBC_REUSE_SHARDS, value: "true"}
{{- $partition := .root.Values.data.partition | default (include "flobc.trainersOwnData" .root | empty | ternary "" "iid") }}
{{ include "flobc.divisionSetting" (dict "root" .root "name" "FLOBC_PARTITION" "value" $partition "key" "partition") }}
- {name: FLOBC_ROUNDS, value: {{ .root.Values.rounds | int64 | quote }}}
- {name: FLOBC_KEEP_UPDATES, value: {{ .root.Values.kafka.keepUpdates | quote }}}
- {name: FLOBC_SEED, value: {{ .root.Values.chain.seed | int64 | quote }}}
{{- $options := include "flobc.options" . | fromYaml }}
{{- $given := list }}
{{- range $options.extraEnv }}{{ $given = append $given .name }}{{ end }}
{{- if and (include "flobc.gpus" $options.resources) (not (has "FLOBC_DEVICE" $given)) }}
- {name: FLOBC_DEVICE, value: cuda}
{{- end }}
{{- with $options.launcher }}
- {name: FLOBC_LAUNCHER, value: {{ . | quote }}}
{{- end }}
{{- if and (include "flobc.hasData" .) (not (has "FLOBC_DATA_SETS" $given)) }}
- {name: FLOBC_DATA_SETS, value: /data-sets}
{{- end }}
{{- if eq .role "validator" }}
{{- /* A party's validator scores on all of its validation data. A Flower app selects its data itself. */}}
{{- $isShared := and (.group).volume (not (hasPrefix "flower:" .root.Values.chain.task)) }}
{{ include "flobc.divisionSetting" (dict "root" .root "name" "FLOBC_VALIDATOR_PARTITION" "value" ($isShared | empty | ternary "" "shared") "key" "validator-partition") }}
{{- end }}
{{- with $options.extraEnv }}
{{ toYaml . }}
{{- end }}
{{- end -}}

{{/* Copies the node's own key and the genesis to its volume, so that the service never has access to other keys.
     Also takes groupName, for the trainer of a group or party. */}}
{{- define "flobc.enrol" -}}
{{- $options := include "flobc.options" . | fromYaml -}}
- name: enrol
  image: {{ include "flobc.image" . | quote }}
  imagePullPolicy: {{ .root.Values.image.pullPolicy }}
  command: [sh, /scripts/enrol.sh, {{ .role }}]
  env:
    {{- include "flobc.indexVariable" . | nindent 4 }}
    - {name: PER_POD, value: {{ eq .role "trainer" | ternary .root.Values.trainers.perPod 1 | quote }}}
    {{- with include "flobc.laterGeneration" .root }}
    - {name: GENERATION, value: {{ . | quote }}}
    {{- end }}
    {{- with .groupName }}
    - {name: GROUP, value: {{ . | quote }}}
    {{- end }}
  securityContext: {{- toYaml .root.Values.containerSecurityContext | nindent 4 }}
  {{- /* A pod reserves the greater of this and its service's resources, so it costs nothing to use the same. */}}
  resources: {{- toYaml $options.resources | nindent 4 }}
  volumeMounts:
    - {name: data, mountPath: /data}
    - {name: chain, mountPath: /chain, readOnly: true}
    - {name: keys, mountPath: /keys, readOnly: true}
    {{- if eq .role "trainer" }}
    - {name: invitation, mountPath: /invitation, readOnly: true}
    {{- end }}
    - {name: scripts, mountPath: /scripts, readOnly: true}
    - {name: tmp, mountPath: /tmp}
{{- end -}}

{{- define "flobc.learnerMounts" -}}
{{- $options := include "flobc.options" . | fromYaml -}}
- {name: data, mountPath: /data{{ with include "flobc.laterGeneration" .root }}, subPath: chain-{{ . }}{{ end }}}
- {name: tmp, mountPath: /tmp}
- {name: shared-memory, mountPath: /dev/shm}
{{- if eq .role "validator" }}
- {name: addresses, mountPath: /addresses, readOnly: true}
{{- end }}
{{- if include "flobc.hasData" . }}
- {name: data-sets, mountPath: /data-sets, readOnly: true}
{{- end }}
{{- include "flobc.accessMounts" . }}
{{- include "flobc.codeMount" . }}
{{- with $options.extraVolumeMounts }}
{{ toYaml . }}
{{- end }}
{{- end -}}

{{- define "flobc.learnerVolumes" -}}
{{- $options := include "flobc.options" . | fromYaml -}}
- name: chain
  configMap: {name: {{ include "flobc.chainMap" .root | quote }}}
- name: keys
  secret:
    secretName: {{ include (printf "flobc.%sKeys" .role) .root | quote }}
    defaultMode: 0440
    {{- if and (eq .role "trainer") (not .root.Values.genesis.create) (not .root.Values.trainers.existingKeysSecret) }}
    optional: true # missing without founders; then all trainers create their own keys
    {{- end }}
{{- if eq .role "trainer" }}
- name: invitation
  secret:
    secretName: {{ include "flobc.invitation" .root | quote }}
    defaultMode: 0440
    optional: {{ or (ne .root.Values.genesis.admission "invite") (and (not .root.Values.genesis.create) (not .root.Values.genesis.invitation.existingSecret)) }}
{{- else }}
- name: addresses
  configMap: {name: {{ include "flobc.name" .root }}-addresses}
{{- end }}
- name: scripts
  configMap: {name: {{ include "flobc.name" .root }}-scripts}
- name: tmp
  emptyDir: {sizeLimit: {{ $options.tmpSize }}}
- name: shared-memory # for the batches of a DataLoader's workers; the default of 64 MiB holds too few
  emptyDir: {medium: Memory, sizeLimit: {{ $options.tmpSize }}}
{{- with include "flobc.dataVolume" . }}
{{ . }}
{{- end }}
{{- include "flobc.accessVolumes" . }}
{{- include "flobc.codeVolume" . }}
{{- with $options.extraVolumes }}
{{ toYaml . }}
{{- end }}
{{- end -}}

{{- define "flobc.learnerClaims" -}}
{{- $options := include "flobc.options" . | fromYaml -}}
{{ include "flobc.claim" (merge (dict "name" "data" "storage" $options.storage "storageClassName" $options.storageClassName) .) }}
{{- if $options.dataStorage }}
{{ include "flobc.claim" (merge (dict "name" "data-sets" "storage" $options.dataStorage "storageClassName" $options.storageClassName) .) }}
{{- end }}
{{- end -}}
