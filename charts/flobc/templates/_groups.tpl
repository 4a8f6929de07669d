{{/* The pods of one StatefulSet are all alike. So each entry of trainers.groups has a StatefulSet of trainers, and each
     of data.parties has one for each role: a party is a group with one pod and a volume. Pods are numbered through all
     StatefulSets of a role, and a pod's number selects its shard. */}}

{{/* The StatefulSets of trainers or validators, as a list of name, first, count and group. Takes root and role. The one
     for the pods outside all groups is the last, so that scaling it changes no other pod's number. */}}
{{- define "flobc.statefulSets" -}}
{{- $values := .root.Values -}}
{{- $isTrainer := eq .role "trainer" -}}
{{- $name := include "flobc.roleName" . -}}
{{- $next := $isTrainer | ternary $values.trainers.firstIndex 0 | int -}}
{{- $left := include (printf "flobc.%ss" .role) .root | int -}}
{{- $sets := list -}}

{{- range $group := $values.data.parties | default ($isTrainer | ternary $values.trainers.groups list) -}}
{{- $size := hasKey $group "replicas" | ternary $group.replicas 1 | int -}}
{{- /* A party beyond the count keeps an empty StatefulSet, because a tool that prunes would delete it too early. */ -}}
{{- $count := min $size $left -}}
{{- $sets = append $sets (dict "name" (printf "%s-%s" $name $group.name) "first" $next "count" $count "group" $group) -}}
{{- $next = add $next $size -}}
{{- $left = sub $left $count -}}
{{- end -}}

{{- if not $values.data.parties -}}
{{- /* Its label keeps its selector apart from those of the groups. */ -}}
{{- $sets = append $sets (dict "name" $name "first" $next "count" $left "group" ($isTrainer | ternary (dict "name" "default") dict) "isRest" true) -}}
{{- end -}}
{{- toYaml $sets -}}
{{- end -}}

{{/* The name of a StatefulSet's entry in trainers.groups or data.parties, or nothing. Takes an item of flobc.statefulSets. */}}
{{- define "flobc.groupName" -}}
{{- if not .isRest -}}{{ .group.name }}{{- end -}}
{{- end -}}

{{/* The number of pods in trainers.groups. */}}
{{- define "flobc.groupPods" -}}
{{- $pods := 0 -}}
{{- range .Values.trainers.groups -}}{{- $pods = add $pods .replicas -}}{{- end -}}
{{- $pods -}}
{{- end -}}

{{/* With external scaling, what the Job sets if it has changed: the trainers outside the groups, and after colons the
     other numbers that make a new ratio. */}}
{{- define "flobc.wantedScale" -}}
{{- sub (include "flobc.trainers" .) (include "flobc.groupPods" .) -}}
{{- if .Values.ratio }}:{{ include "flobc.validators" . }}{{ end -}}
{{- if .Values.trainers.groups }}:{{ include "flobc.groupPods" . }}{{ end -}}
{{- end -}}

{{/* The trainer pods that will run: those of the values, unless another tool has scaled them and the Job leaves that. */}}
{{- define "flobc.runningTrainers" -}}
{{- $name := include "flobc.name" . -}}
{{- $record := lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-scale" $name) | default dict -}}
{{- $applied := dig "metadata" "annotations" (printf "statefulsets/%s-trainer" $name) "" $record -}}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace (printf "%s-trainer" $name) -}}
{{- if and (eq .Values.scaling "external") $live (eq $applied (include "flobc.wantedScale" .)) -}}
{{- add $live.spec.replicas (include "flobc.groupPods" .) -}}
{{- else -}}
{{- include "flobc.trainers" . -}}
{{- end -}}
{{- end -}}

{{/* What a group does differently from honest, fast trainers; nothing for other groups. Takes the group. */}}
{{- define "flobc.describeExperiment" -}}
{{- $slowdown := .slowdown | default "" | toString -}}
{{- list .attack (and $slowdown (printf "%s times slower" $slowdown)) | compact | join ", " -}}
{{- end -}}

{{/* That text for each pod that has one, as JSON; nothing if the release is no experiment. */}}
{{- define "flobc.experiment" -}}
{{- $pods := dict -}}
{{- range $set := include "flobc.statefulSets" (dict "root" . "role" "trainer") | fromYamlArray -}}
{{- with $description := include "flobc.describeExperiment" $set.group -}}
{{- range until (int $set.count) -}}
{{- $_ := set $pods (printf "%s-%d" $set.name (add $set.first .)) $description -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- with $pods }}{{ toJson . }}{{ end -}}
{{- end -}}

{{/* The volume with data sets, if the values name one. Takes root, and group unless all pods share the data. */}}
{{- define "flobc.dataVolume" -}}
{{- $volume := deepCopy ((.group).volume | default dict) -}}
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

{{/* Whether the pods of a role have data sets: "yes" or nothing. Takes root, role and group. */}}
{{- define "flobc.hasData" -}}
{{- if or (include "flobc.dataVolume" .) (include "flobc.options" . | fromYaml).dataStorage -}}yes{{- end -}}
{{- end -}}

{{/* Takes root, key and groups. */}}
{{- define "flobc.checkGroupNames" -}}
{{- $names := list -}}
{{- $room := sub 41 (len (include "flobc.name" .root)) -}}
{{- range .groups -}}
{{- if has .name $names -}}
{{- fail (printf "%s contains %s twice; give each entry its own name." $.key .name) -}}
{{- end -}}
{{- if gt (len .name) $room -}}
{{- fail (printf "%s contains %s, but Kubernetes' limit for names leaves %d characters for it; use a shorter name, or a shorter fullnameOverride." $.key .name $room) -}}
{{- end -}}
{{- $names = append $names .name -}}
{{- end -}}
{{- end -}}

{{- define "flobc.checkGroups" -}}
{{- $values := .Values -}}
{{- include "flobc.checkGroupNames" (dict "root" . "key" "trainers.groups" "groups" $values.trainers.groups) -}}
{{- $pods := include "flobc.groupPods" . | int -}}
{{- $trainers := include "flobc.trainers" . | int -}}
{{- if gt $pods $trainers -}}
{{- $source := $values.ratio | empty | ternary "trainers.replicas" (printf "ratio %s" $values.ratio) -}}
{{- fail (printf "trainers.groups has %d pods, but %s gives only %d trainer pods, of which the groups are a part; make the groups smaller, or run at least %d trainers." $pods $source $trainers $pods) -}}
{{- end -}}

{{- range $values.trainers.groups -}}
{{- if or (eq .name "default") (regexMatch `^[0-9]+$` .name) -}}
{{- fail (printf "trainers.groups contains the name %s, which stands for trainers outside the groups; use another one, such as gpu." .name) -}}
{{- end -}}
{{- if and .slowdown (gt (int $values.trainers.perPod) 1) -}}
{{- fail (printf "trainers.groups gives %s a slowdown, but the trainers of a pod share its workers, and would also wait for each other; set trainers.perPod to 1." .name) -}}
{{- end -}}
{{- if .attack -}}
{{- include "flobc.checkAttack" (dict "root" $ "group" .) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Checks an attack's name and the names of its options. The genesis Job checks their values, in a validator's image.
     Takes root and group. */}}
{{- define "flobc.checkAttack" -}}
{{- $known := .root.Files.Get "files/names.yaml" | fromYaml -}}
{{- $attack := .group.attack -}}
{{- $name := splitList ":" $attack | first -}}
{{- $key := printf "The attack of %s in trainers.groups" .group.name -}}
{{- if contains "@" $attack -}}
{{- fail (printf "%s is %s, but all trainers of a group attack; omit the @ and what follows it, and set the group's replicas." $key $attack) -}}
{{- end -}}
{{- if has $name $known.omniscientAttacks -}}
{{- fail (printf "%s is %s, which needs the updates of honest trainers, and a separate trainer cannot read them; use it with flobc run." $key $name) -}}
{{- end -}}
{{- include "flobc.checkName" (dict "key" $key "given" $attack "known" $known.attacks "image" .root.Values.image.references.validator) -}}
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
{{- if $values.trainers.groups -}}
{{- fail "trainers.groups and data.parties both divide the trainers; omit trainers.groups, and place a party with its nodeSelector." -}}
{{- end -}}
{{- if $values.data.shards -}}
{{- fail "data.shards is set, but with data.parties each trainer uses all data of its party; omit data.shards." -}}
{{- end -}}
{{- if not (has $values.data.partition (list "" "iid")) -}}
{{- fail (printf "data.partition is %s, but with data.parties each trainer uses all data of its party; omit data.partition." $values.data.partition) -}}
{{- end -}}
{{- range $role := list "trainers" "validators" -}}
{{- $count := include (printf "flobc.%s" $role) $ | int -}}
{{- if gt $count (len $parties) -}}
{{- fail (printf "%s.replicas (or its part of nodes) is %d, but data.parties has data for %d; lower it, or add parties." $role $count (len $parties)) -}}
{{- end -}}
{{- end -}}
{{- include "flobc.checkGroupNames" (dict "root" . "key" "data.parties" "groups" $parties) -}}
{{- $volumes := list -}}
{{- range $parties -}}
{{- if has (toJson .volume) $volumes -}}
{{- fail (printf "data.parties gives %s the volume of another party, so it would see that party's data; give each party its own volume." .name) -}}
{{- end -}}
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
{{- if and $set.group (regexMatch $pattern .metadata.name) (ne .metadata.name (printf "data-%s-%d" $set.name (int $set.first))) -}}
{{- fail (printf "data.parties makes %s validator %d, but that validator's last seal is on the volume claim %s; restore the names and the order of the parties, and add new ones at the end." $set.group.name (int $set.first) .metadata.name) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
