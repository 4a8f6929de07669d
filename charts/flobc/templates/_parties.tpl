{{/* Pods of one StatefulSet cannot mount different volumes. So with data.parties, each party has a StatefulSet with one
     pod for each role. Pods keep their numbers, which select their keys. */}}

{{/* The StatefulSets of trainers or validators, as a list of name, first, count and party. Takes root and role. */}}
{{- define "flobc.statefulSets" -}}
{{- $name := printf "%s-%s" (include "flobc.name" .root) .role -}}
{{- $first := eq .role "trainer" | ternary .root.Values.trainers.firstIndex 0 | int -}}
{{- $count := include (printf "flobc.%ss" .role) .root | int -}}
{{- $sets := list -}}
{{- range $index, $party := .root.Values.data.parties -}}
{{- /* A party beyond the count keeps an empty StatefulSet, because a tool that prunes would delete it too early. */ -}}
{{- $sets = append $sets (dict "name" (printf "%s-%s" $name $party.name) "first" (add $first $index) "count" (lt $index $count | ternary 1 0) "party" $party) -}}
{{- end -}}
{{- $sets | default (list (dict "name" $name "first" $first "count" $count)) | toYaml -}}
{{- end -}}

{{/* The volume with data sets, if the values name one. Takes root, and party unless all pods share the data. */}}
{{- define "flobc.dataVolume" -}}
{{- $volume := deepCopy ((.party).volume | default dict) -}}
{{- with .root.Values.data.existingClaim -}}
{{- $volume = dict "persistentVolumeClaim" (dict "claimName" .) -}}
{{- end -}}
{{- with $volume.persistentVolumeClaim -}}
{{- $_ := set . "readOnly" true -}}{{/* otherwise Kubernetes changes the owner of the files */}}
{{- end -}}
{{- if $volume -}}
{{- list (set $volume "name" "data-sets") | toYaml -}}
{{- end -}}
{{- end -}}

{{/* Whether the pods of a role have data sets: "yes" or nothing. Takes root, role and party. */}}
{{- define "flobc.hasData" -}}
{{- if or (include "flobc.dataVolume" .) (include "flobc.options" . | fromYaml).dataStorage -}}yes{{- end -}}
{{- end -}}

{{- define "flobc.checkParties" -}}
{{- $values := .Values -}}
{{- $parties := $values.data.parties -}}
{{- if $parties -}}
{{- $others := dict "data.existingClaim" $values.data.existingClaim "trainers.dataStorage" $values.trainers.dataStorage "validators.dataStorage" $values.validators.dataStorage -}}
{{- range $key, $value := $others -}}
{{- if $value -}}
{{- fail (printf "%s and data.parties both provide data sets; omit one of them." $key) -}}
{{- end -}}
{{- end -}}
{{- if ne $values.scaling "helm" -}}
{{- fail "scaling is external, but with data.parties each trainer needs a party's volume; set scaling to helm." -}}
{{- end -}}
{{- if gt (int $values.trainers.perPod) 1 -}}
{{- fail "trainers.perPod is above 1, but with data.parties the trainers of a pod would all train on the same data; set it to 1." -}}
{{- end -}}
{{- if ne $values.data.partition "iid" -}}
{{- fail (printf "data.partition is %s, but with data.parties each trainer uses all data of its party; omit data.partition." $values.data.partition) -}}
{{- end -}}
{{- range $role := list "trainers" "validators" -}}
{{- $count := include (printf "flobc.%s" $role) $ | int -}}
{{- if gt $count (len $parties) -}}
{{- fail (printf "%s.replicas (or its part of nodes) is %d, but data.parties has data for %d; lower it, or add parties." $role $count (len $parties)) -}}
{{- end -}}
{{- end -}}
{{- $names := list -}}
{{- $volumes := list -}}
{{- $room := sub 41 (len (include "flobc.name" .)) -}}
{{- range $parties -}}
{{- if has .name $names -}}
{{- fail (printf "data.parties contains %s twice; give each party its own name." .name) -}}
{{- end -}}
{{- if has (toJson .volume) $volumes -}}
{{- fail (printf "data.parties gives %s the volume of another party, so it would see that party's data; give each party its own volume." .name) -}}
{{- end -}}
{{- if gt (len .name) $room -}}
{{- fail (printf "data.parties contains %s, but Kubernetes' limit for names leaves %d characters for a party; use a shorter name, or a shorter fullnameOverride." .name $room) -}}
{{- end -}}
{{- $names = append $names .name -}}
{{- $volumes = append $volumes (toJson .volume) -}}
{{- end -}}
{{- include "flobc.checkPartyOrder" . -}}
{{- end -}}
{{- end -}}

{{/* A validator that keeps its key but gets a new volume would forget its last seal, and could sign a second block. */}}
{{- define "flobc.checkPartyOrder" -}}
{{- $claims := (lookup "v1" "PersistentVolumeClaim" .Release.Namespace "").items -}}
{{- range $set := include "flobc.statefulSets" (dict "root" . "role" "validator") | fromYamlArray -}}
{{- $pattern := printf "^data-%s-validator-(.+-)?%d$" (include "flobc.name" $) (int $set.first) -}}
{{- range $claims -}}
{{- if and $set.party (regexMatch $pattern .metadata.name) (ne .metadata.name (printf "data-%s-%d" $set.name (int $set.first))) -}}
{{- fail (printf "data.parties makes %s validator %d, but that validator's last seal is on the volume claim %s; restore the names and the order of the parties, and add new ones at the end." $set.party.name (int $set.first) .metadata.name) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
