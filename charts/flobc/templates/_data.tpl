{{/* How the trainers divide the training data. The genesis Job records the division of the install in the chain's
     ConfigMap, so a later scaling moves no example and restarts no pod. */}}

{{/* Whether each trainer pod has a data set of its own, and so divides none: "yes" or nothing. */}}
{{- define "flobc.trainersOwnData" -}}
{{- if or .Values.data.parties .Values.trainers.dataStorage -}}yes{{- end -}}
{{- end -}}

{{/* Whether the genesis Job can read the data that the trainers divide: "yes" or nothing. */}}
{{- define "flobc.jobHasData" -}}
{{- $isBuiltIn := has (splitList ":" .Values.chain.task | first) (list "digits" "synthetic") -}}
{{- if and (or $isBuiltIn .Values.data.existingClaim) (not (include "flobc.trainersOwnData" .)) -}}yes{{- end -}}
{{- end -}}

{{/* A pod's variable. Takes root, name, value, and key: the entry of the chain's ConfigMap that replaces an empty value. */}}
{{- define "flobc.divisionSetting" -}}
{{- if .value -}}
- {name: {{ .name }}, value: {{ .value | quote }}}
{{- else -}}
- name: {{ .name }}
  valueFrom:
    configMapKeyRef: {name: {{ include "flobc.chainMap" .root | quote }}, key: {{ .key }}, optional: {{ not .root.Values.genesis.create }}}
{{- end -}}
{{- end -}}

{{/* The sentence of the notes about the training data; nothing if this release cannot know how it is divided. */}}
{{- define "flobc.describeData" -}}
{{- $values := .Values -}}
{{- $trainers := mul (include "flobc.runningTrainers" .) $values.trainers.perPod | int -}}
{{- $chain := lookup "v1" "ConfigMap" .Release.Namespace (include "flobc.chainMap" .) | default dict -}}
{{- $partition := $values.data.partition | default (dig "data" "partition" "" $chain) -}}
{{- $shards := $values.data.shards | default (dig "data" "shards" $trainers $chain) | int -}}

{{- if $values.data.parties -}}
{{- if lt $trainers (len $values.data.parties) -}}
WARNING: the data of {{ sub (len $values.data.parties) $trainers }} of {{ len $values.data.parties }} parties has no trainer.
{{- end -}}
{{- else if or (not $trainers) $values.trainers.dataStorage $values.trainers.firstIndex (eq $partition "shared") -}}
{{- else if lt $trainers $shards -}}
{{- $sizes := (dig "metadata" "annotations" "flobc/division" "{}" $chain | fromJson).sizes | default list -}}
{{- $size := "" -}}
{{- if eq (len $sizes) $shards -}}
{{- $all := 0 }}{{ $unused := 0 -}}
{{- range $shard, $examples := $sizes -}}
{{- $all = add $all $examples -}}
{{- if ge $shard $trainers }}{{ $unused = add $unused $examples }}{{ end -}}
{{- end -}}
{{- $size = printf ", with %.3g %% of the training examples," (divf (mul 100 $unused) $all) -}}
{{- else if or (eq $partition "iid") (and (not $partition) (regexMatch `^(digits|synthetic|mnist|fashion-mnist)$` $values.chain.task)) -}}
{{- $size = printf ", with %.3g %% of the training examples," (divf (mul 100 (sub $shards $trainers)) $shards) -}}
{{- end -}}
WARNING: {{ sub $shards $trainers }} of {{ $shards }} shards{{ $size }} {{ eq (sub $shards $trainers) 1 | ternary "has" "have" }} no trainer.{{ if not $size }} flobc status says their size.{{ end }}
Run {{ $shards }} trainers, or see how to divide the data again: flobc docs kubernetes
{{- else if gt $trainers $shards -}}
All training data has a trainer, but {{ $trainers }} trainers share {{ $shards }} shard(s). To divide it again, see: flobc docs kubernetes
{{- else -}}
The trainers divide all training data into {{ $shards }} shard(s). Scaling keeps these: more trainers share them, and fewer leave some unused.
{{- end -}}
{{- end -}}
