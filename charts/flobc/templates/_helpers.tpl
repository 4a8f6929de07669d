{{/* The prefix of all object names: the release's and the chart's name, short enough for every suffix. Names of Services
     contain no dots and start with a letter, unlike names of releases. */}}
{{- define "flobc.name" -}}
{{- $release := .Release.Name | replace "." "-" -}}
{{- if .Values.fullnameOverride -}}
{{- .Values.fullnameOverride -}}
{{- else if not (regexMatch "^[a-z]" $release) -}}
{{- printf "flobc-%s" ($release | trunc 34 | trimSuffix "-") -}}
{{- else if contains "flobc" $release -}}
{{- $release | trunc 40 | trimSuffix "-" -}}
{{- else -}}
{{- printf "%s-flobc" ($release | trunc 34 | trimSuffix "-") -}}
{{- end -}}
{{- end -}}

{{/* Labels for selectors, which must never change. Takes root, role, and group if the pods belong to one. */}}
{{- define "flobc.selector" -}}
app.kubernetes.io/name: flobc
app.kubernetes.io/instance: {{ .root.Release.Name | quote }}
app.kubernetes.io/component: {{ .role }}
{{- with .group }}
flobc/{{ hasKey . "volume" | ternary "party" "group" }}: {{ .name | quote }}
{{- end }}
{{- end -}}

{{/* The name of a role's objects. Takes root and role. */}}
{{- define "flobc.roleName" -}}
{{ include "flobc.name" .root }}-{{ .role }}
{{- end -}}

{{/* The image of a service. Takes root and role. */}}
{{- define "flobc.image" -}}
{{- $image := .root.Values.image -}}
{{- if get $image.references .role -}}
{{- get $image.references .role -}}
{{- else if eq .role "tracker" -}}
{{- .root.Values.tracker.image | default $image.references.trainer -}}
{{- else -}}
{{- with $image.registry -}}{{ trimSuffix "/" . }}/{{- end -}}
flobc-{{ .role }}:{{ $image.tag | default .root.Chart.AppVersion }}
{{- end -}}
{{- end -}}

{{/* The values of a role. Takes root, role, and group if the pods belong to one; returns YAML. */}}
{{- define "flobc.options" -}}
{{- $values := .root.Values -}}
{{- $all := dict "trainer" $values.trainers "validator" $values.validators "ledger" $values.ledgers -}}
{{- $all = merge $all (dict "explorer" $values.explorer "tracker" $values.tracker "kafka" $values.kafka.bundled "redis" $values.redis.bundled) -}}
{{- $options := get $all .role | default dict -}}
{{- if has .role (list "genesis" "reconfiguration") -}}
{{- /* They run the validators' image, and one of them binds the first validator's volume to its node or zone. */ -}}
{{- $options = pick $values.validators "nodeSelector" "tolerations" "priorityClassName" "runtimeClassName" -}}
{{- if and (include "flobc.gpus" $values.validators.resources) (not (include "flobc.gpus" (.resources | default dict))) -}}
{{- /* The runtime for GPUs exists only on their machines, and nothing leads a Job there that asks for none. */ -}}
{{- $options = omit $options "runtimeClassName" -}}
{{- end -}}
{{- $options = merge $options (dict "affinity" (pick $values.validators.affinity "nodeAffinity")) $values.jobs -}}
{{- else if has .role (list "check" "scale" "secrets" "test") -}}
{{- $options = $values.jobs -}}
{{- else if eq .role "ledger" -}}
{{- $options = merge (deepCopy $options) (pick $values.archive "serviceAccount") -}}
{{- end -}}
{{- with .group -}}
{{- /* A group's values refine those of its role, as a role's refine those for all pods. */ -}}
{{- $group := deepCopy . -}}
{{- $options = deepCopy $options -}}
{{- $_ := set $options "tolerations" (concat $options.tolerations ($group.tolerations | default list)) -}}
{{- $options = mergeOverwrite $options (pick $group "resources" "nodeSelector" "affinity" "priorityClassName" "runtimeClassName") -}}
{{- end -}}
{{- toYaml $options -}}
{{- end -}}

{{/* The number of pods that the ratio divides: nodes, or else the sum of its two numbers. */}}
{{- define "flobc.nodes" -}}
{{- $parts := splitList ":" .Values.ratio -}}
{{- .Values.nodes | default (add (first $parts | int) (last $parts | int)) | int -}}
{{- end -}}

{{/* The number of trainer pods: replicas, their part by the ratio, or the default. */}}
{{- define "flobc.trainers" -}}
{{- if .Values.ratio -}}
{{- $parts := splitList ":" .Values.ratio -}}
{{- div (mul (include "flobc.nodes" . | int) (first $parts | int)) (add (first $parts | int) (last $parts | int)) -}}
{{- else if kindIs "invalid" .Values.trainers.replicas -}}
{{- empty .Values.trainers.groups | ternary (len .Values.data.parties | default 2) (include "flobc.groupPods" .) -}}
{{- else -}}{{ int .Values.trainers.replicas }}
{{- end -}}
{{- end -}}

{{/* The number of validators. */}}
{{- define "flobc.validators" -}}
{{- if .Values.ratio -}}
{{- sub (include "flobc.nodes" . | int) (include "flobc.trainers" . | int) -}}
{{- else if kindIs "invalid" .Values.validators.replicas -}}{{ len .Values.data.parties | default 2 }}
{{- else -}}{{ int .Values.validators.replicas }}
{{- end -}}
{{- end -}}

{{/* The number of validators that may be down: n - quorum(n), with quorum(n) = floor(2n/3) + 1. Takes n. */}}
{{- define "flobc.spareValidators" -}}
{{- $quorum := add1 (div (mul 2 (int .)) 3) -}}
{{- sub (int .) $quorum -}}
{{- end -}}

{{/* The field `replicas` of a scalable object. Takes root, kind, name, count, and keep: true with external scaling.
     With external scaling the chart omits the field: a Job sets it when the values change, and otherwise kubectl or an HPA
     does. If Helm still owns the field from an earlier scaling "helm", the current number is repeated, because the API
     server would reset an omitted one to 1. */}}
{{- define "flobc.replicas" -}}
{{- if not .keep -}}
replicas: {{ .count }}
{{- else -}}
{{- $live := lookup "apps/v1" .kind .root.Release.Namespace .name -}}
{{- $owned := false -}}
{{- range (($live.metadata).managedFields) -}}
{{- if and (ne (.subresource | default "") "scale") (hasKey (dig "fieldsV1" "f:spec" dict .) "f:replicas") -}}
{{- $owned = true -}}
{{- end -}}
{{- end -}}
{{- if $owned -}}
replicas: {{ $live.spec.replicas }}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Addresses of all validators, by their stable names. */}}
{{- define "flobc.validatorAddresses" -}}
{{- $name := printf "%s-validator" (include "flobc.name" .) -}}
{{- $addresses := list -}}
{{- range $set := include "flobc.statefulSets" (dict "root" . "role" "validator") | fromYamlArray -}}
{{- range until (int $set.count) -}}
{{- $addresses = append $addresses (printf "%s-%d.%s.%s.svc:7000" $set.name (add $set.first .) $name $.Release.Namespace) -}}
{{- end -}}
{{- end -}}
{{- join "," $addresses -}}
{{- end -}}

{{/* Addresses of the ledgers for trainers and the explorer, in this release and elsewhere. */}}
{{- define "flobc.ledgerAddresses" -}}
{{- $addresses := list -}}
{{- if include "flobc.hasLedgers" . -}}
{{- $addresses = append $addresses (printf "%s-ledger.%s.svc:7000" (include "flobc.name" .) .Release.Namespace) -}}
{{- end -}}
{{- concat $addresses .Values.ledgers.external | join "," -}}
{{- end -}}

{{/* Whether this release has ledgers: "yes" or nothing. */}}
{{- define "flobc.hasLedgers" -}}
{{- if gt (int .Values.ledgers.replicas) 0 -}}yes{{- end -}}
{{- end -}}

{{/* Whether this release takes part in the chain, and so needs Kafka; an explorer alone does not. "yes" or nothing. */}}
{{- define "flobc.takesPart" -}}
{{- $learners := add (include "flobc.trainers" . | int) (include "flobc.validators" . | int) | int -}}
{{- if or $learners (include "flobc.hasLedgers" .) (eq .Values.scaling "external") -}}yes{{- end -}}
{{- end -}}

{{/* Whether this release has a replicated Kafka of its own. "yes" or nothing. */}}
{{- define "flobc.hasSeveralBrokers" -}}
{{- if and (eq .Values.kafka.mode "bundled") (gt (int .Values.kafka.bundled.replicas) 1) -}}yes{{- end -}}
{{- end -}}

{{- define "flobc.kafkaAddress" -}}
{{- if include "flobc.hasSeveralBrokers" . -}}
{{- $name := printf "%s-kafka" (include "flobc.name" .) -}}
{{- range until (int .Values.kafka.bundled.replicas) -}}
{{- if . }},{{ end }}{{ printf "%s-%d.%s.%s.svc:9092" $name . $name $.Release.Namespace -}}
{{- end -}}
{{- else if eq .Values.kafka.mode "bundled" -}}
{{- printf "%s-kafka.%s.svc:9092" (include "flobc.name" .) .Release.Namespace -}}
{{- else -}}
{{- .Values.kafka.external.address -}}
{{- end -}}
{{- end -}}

{{- define "flobc.redisAddress" -}}
{{- if eq .Values.redis.mode "bundled" -}}
{{- printf "%s-redis.%s.svc:6379" (include "flobc.name" .) .Release.Namespace -}}
{{- else if .Values.redis.external.sentinel.master -}}
{{- $redis := .Values.redis.external -}}
{{- printf "%s+sentinel://%s/%s" (ternary "rediss" "redis" $redis.tls) $redis.address $redis.sentinel.master -}}
{{- else -}}
{{- printf "%s%s" (ternary "rediss://" "" .Values.redis.external.tls) .Values.redis.external.address -}}
{{- end -}}
{{- end -}}

{{/* genesis.generation if the release's chain continues an earlier one, and otherwise nothing. */}}
{{- define "flobc.laterGeneration" -}}
{{- if gt (int .Values.genesis.generation) 1 }}{{ int .Values.genesis.generation }}{{ end -}}
{{- end -}}

{{/* Names of the objects with genesis, keys and invitation. All generations have the same keys. */}}
{{- define "flobc.chainMap" -}}
{{- .Values.genesis.create | ternary (printf "%s-chain" (include "flobc.name" .)) .Values.genesis.existingConfigMap -}}
{{- with include "flobc.laterGeneration" . }}-{{ . }}{{ end -}}
{{- end -}}

{{- define "flobc.trainerKeys" -}}
{{- .Values.trainers.existingKeysSecret | default (printf "%s-trainer-keys" (include "flobc.name" .)) -}}
{{- end -}}

{{- define "flobc.validatorKeys" -}}
{{- .Values.validators.existingKeysSecret | default (printf "%s-validator-keys" (include "flobc.name" .)) -}}
{{- end -}}

{{- define "flobc.operatorKey" -}}
{{- .Values.genesis.operator.existingSecret | default (printf "%s-operator-key" (include "flobc.name" .)) -}}
{{- end -}}

{{- define "flobc.invitation" -}}
{{- .Values.genesis.invitation.existingSecret | default (printf "%s-invitation" (include "flobc.name" .)) -}}
{{- with include "flobc.laterGeneration" . }}-{{ . }}{{ end -}}
{{- end -}}

{{/* The name of a dashboard's ConfigMap. Takes root, and the path of its file. */}}
{{- define "flobc.dashboardName" -}}
{{ include "flobc.name" .root }}-dashboard-{{ base .path | trimSuffix ".json" }}
{{- end -}}

{{/* The values of flobc.ruleFlags as options, followed by chain.options; as a list. */}}
{{- define "flobc.chainOptions" -}}
{{- $options := list -}}
{{- range $key, $flag := include "flobc.ruleFlags" . | fromYaml -}}
{{- with get $.Values.chain $key -}}
{{- $options = concat $options (list $flag .) -}}
{{- end -}}
{{- end -}}
{{- concat $options .Values.chain.options | toYaml -}}
{{- end -}}

{{- define "flobc.ruleFlags" -}}
trust: --trust
sync: --sync
roundTimeout: --round-timeout
minAttendance: --min-attendance
{{- end -}}

{{/* The options of `flobc ops genesis`, as a list. The genesis Job adds those for the trainers of the install. */}}
{{- define "flobc.genesisOptions" -}}
{{- $options := list "--task" .Values.chain.task "--seed" (.Values.chain.seed | int64 | toString) -}}
{{- $options = concat $options (list "--validators" (include "flobc.validators" .)) -}}
{{- $options = concat $options (list "--admission" .Values.genesis.admission) (include "flobc.chainOptions" . | fromYamlArray) -}}
{{- if .Values.chain.secureAggregation -}}
{{- $options = append $options "--secure-aggregation" -}}
{{- end -}}
{{- toYaml $options -}}
{{- end -}}

{{/* The values that are fixed for the life of a chain, as JSON. A change of perPod would move founders' keys to other
     pods, which could then sign beside the old ones. */}}
{{- define "flobc.fixedValues" -}}
{{- $values := .Values -}}
{{- $fixed := dict "chain.task" $values.chain.task "chain.seed" ($values.chain.seed | int64 | toString) "data.partition" $values.data.partition -}}
{{- $fixed = set $fixed "genesis.admission" $values.genesis.admission -}}
{{- $fixed = set $fixed "genesis.founders" $values.genesis.founders -}}
{{- set $fixed "trainers.perPod" $values.trainers.perPod | toJson -}}
{{- end -}}

{{/* What the Jobs must know beside the options, as JSON (flobc/ops/k8s_jobs/release_values.py). */}}
{{- define "flobc.jobValues" -}}
{{- $sets := list -}}
{{- range include "flobc.statefulSets" (dict "root" . "role" "trainer") | fromYamlArray -}}
{{- $set := pick . "name" "first" "count" -}}
{{- $sets = append $sets (merge $set (dict "group" (include "flobc.groupName" .) "attack" (.group.attack | default ""))) -}}
{{- end -}}
{{- $validators := list -}}
{{- range $set := include "flobc.statefulSets" (dict "root" . "role" "validator") | fromYamlArray -}}
{{- range until (int $set.count) -}}
{{- $validators = append $validators (printf "%s-%d" $set.name (add $set.first .)) -}}
{{- end -}}
{{- end -}}
{{- $hasData := include "flobc.jobHasData" . | empty | not -}}
{{- $ownData := include "flobc.trainersOwnData" . | empty | not -}}
{{- dict "ownData" $ownData "fixed" (include "flobc.fixedValues" . | fromJson) "shards" .Values.data.shards "hasData" $hasData "trainerSets" $sets "validators" $validators | toJson -}}
{{- end -}}

{{/* A Kubernetes quantity as a number of bytes or cores. */}}
{{- define "flobc.amount" -}}
{{- $units := dict "" 1 "m" 0.001 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 -}}
{{- if kindIs "string" . -}}
{{- mulf (regexFind `^[0-9.]+` . | float64) (get $units (regexFind `[a-zA-Z]*$` .) | float64) | printf "%f" -}}
{{- else -}}
{{- printf "%f" (float64 .) -}}
{{- end -}}
{{- end -}}

{{/* Whether another tool applies the objects, and so may ignore hooks: "yes" or nothing. If Helm has a cluster, lookup
     returns a list object, even if the list has no items. */}}
{{- define "flobc.isRenderOnly" -}}
{{- if not (lookup "v1" "ServiceAccount" .Release.Namespace "") -}}yes{{- end -}}
{{- end -}}

{{/* The validators' StatefulSets, as in flobc.statefulSets, if an admission policy protects them; otherwise nothing. */}}
{{- define "flobc.protectedStatefulSets" -}}
{{- if and .Values.genesis.create .Values.reconfiguration.admissionPolicy (include "flobc.isRenderOnly" .) -}}
{{- include "flobc.statefulSets" (dict "root" . "role" "validator") -}}
{{- end -}}
{{- end -}}

{{/* What that policy keeps constant in the StatefulSet of a trainer or validator. */}}
{{- define "flobc.fixedAnnotation" -}}
flobc/fixed: {{ include "flobc.fixedValues" . | quote }}
{{- end -}}
