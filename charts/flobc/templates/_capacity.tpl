{{/* What the release has room for. The genesis Job refuses a model that needs more (flobc/ops/capacity.py). */}}

{{/* The values whose resources the genesis Job has: genesis or validators. A script runs up to its loop to build the first
     model, so it needs a validator's memory and GPUs. */}}
{{- define "flobc.genesisResourcesKey" -}}
{{- hasPrefix "script:" .Values.chain.task | ternary "validators" "genesis" -}}
{{- end -}}

{{/* The resources of the genesis Job, as YAML. */}}
{{- define "flobc.genesisResources" -}}
{{- $resources := deepCopy (get .Values (include "flobc.genesisResourcesKey" .)).resources -}}
{{- /* The Job loads the data of a claim as a trainer does, so it may need as much memory. */ -}}
{{- $limit := dig "limits" "memory" "" $resources -}}
{{- $trainerLimit := dig "limits" "memory" "" .Values.trainers.resources -}}
{{- if and .Values.data.existingClaim $limit $trainerLimit (lt (include "flobc.amount" $limit | float64) (include "flobc.amount" $trainerLimit | float64)) -}}
{{- $_ := set $resources.limits "memory" $trainerLimit -}}
{{- end -}}
{{- toYaml $resources -}}
{{- end -}}

{{/* The resources of the Job that binds the first validator's volume, as YAML. It asks for all that the validator does, so
     that the volume lands where its owner can run. Not so for tools that only render: they repeat this Job while the
     validator holds the GPU. */}}
{{- define "flobc.firstModelResources" -}}
{{- $resources := include "flobc.genesisResources" . | fromYaml -}}
{{- if not (include "flobc.isRenderOnly" .) -}}
{{- range $kind, $amounts := pick .Values.validators.resources "requests" "limits" -}}
{{- range $name, $amount := $amounts -}}
{{- $own := dig $kind $name 0 $resources -}}
{{- if gt (include "flobc.amount" $amount | float64) (include "flobc.amount" $own | float64) -}}
{{- $_ := mergeOverwrite $resources (dict $kind (dict $name $amount)) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- /* A request must not exceed its limit. */ -}}
{{- range $name, $limit := $resources.limits -}}
{{- $request := dig "requests" $name 0 $resources -}}
{{- if gt (include "flobc.amount" $request | float64) (include "flobc.amount" $limit | float64) -}}
{{- $_ := set $resources.limits $name $request -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- toYaml $resources -}}
{{- end -}}

{{/* The mebibytes that each role needs to start, with the smallest model, as JSON. */}}
{{- define "flobc.startMemoryMi" -}}
{{- $values := .Values -}}
{{- $torchMi := hasPrefix "synthetic" $values.chain.task | ternary 0 200 -}}
{{- $memoryMi := dict "trainers" (add 140 $torchMi) "ledgers" 140 "explorer" 140 -}}
{{- $memoryMi = set $memoryMi "validators" (add 140 (mul $values.validators.scorers $torchMi)) -}}
{{- if $values.genesis.create -}}
{{- /* The Jobs that create and change the chain also import the Kubernetes library. */ -}}
{{- $memoryMi = set $memoryMi "genesis" (add 140 72 $torchMi) -}}
{{- end -}}
{{- toJson $memoryMi -}}
{{- end -}}

{{/* The memory limit of a pod's resources, or nothing. */}}
{{- define "flobc.memoryLimit" -}}
{{- with dig "limits" "memory" "" (. | default dict) }}{{ include "flobc.amount" . }}{{ end -}}
{{- end -}}

{{/* The release's limits, and what will use them, as JSON. */}}
{{- define "flobc.capacity" -}}
{{- $values := .Values -}}
{{- $startMi := include "flobc.startMemoryMi" . | fromJson -}}
{{- /* Each row has the resource, the mebibytes that it needs without a model, its key, and its bytes. */ -}}
{{- $rows := list
  (list "the genesis Job's memory" $startMi.genesis (printf "%s.resources.limits.memory" (include "flobc.genesisResourcesKey" .)) (include "flobc.genesisResources" . | fromYaml | include "flobc.memoryLimit"))
  (list "the genesis Job's /tmp" 0 "genesis.tmpSize" (include "flobc.amount" $values.genesis.tmpSize))
  (list "a validator's memory" $startMi.validators "validators.resources.limits.memory" (include "flobc.memoryLimit" $values.validators.resources))
  (list "a validator's volume" 0 "validators.storage" (include "flobc.amount" $values.validators.storage))
-}}

{{- range $index, $set := include "flobc.statefulSets" (dict "root" . "role" "trainer") | fromYamlArray -}}
{{- if $set.count -}}
{{- $own := include "flobc.memoryLimit" $set.group.resources -}}
{{- $owner := $own | empty | ternary "trainers" (printf "trainers.groups[%d]" $index) -}}
{{- $rows = append $rows (list "a trainer's memory" $startMi.trainers (printf "%s.resources.limits.memory" $owner) ($own | default (include "flobc.memoryLimit" $values.trainers.resources))) -}}
{{- $rows = append $rows (list "a trainer's volume" 0 "trainers.storage" (include "flobc.amount" $values.trainers.storage)) -}}
{{- end -}}
{{- end -}}

{{- if include "flobc.hasLedgers" . -}}
{{- $rows = append $rows (list "a ledger's memory" $startMi.ledgers "ledgers.resources.limits.memory" (include "flobc.memoryLimit" $values.ledgers.resources)) -}}
{{- end -}}
{{- if and (include "flobc.hasLedgers" .) (eq $values.redis.mode "bundled") -}}
{{- $rows = append $rows (list "Redis's memory" 0 "redis.bundled.resources.limits.memory" (include "flobc.memoryLimit" $values.redis.bundled.resources)) -}}
{{- $rows = append $rows (list "Redis's volume" 0 "redis.bundled.storage" (include "flobc.amount" $values.redis.bundled.storage)) -}}
{{- end -}}
{{- if eq $values.kafka.mode "bundled" -}}
{{- $rows = append $rows (list "Kafka's volume" 0 "kafka.bundled.storage" (include "flobc.amount" $values.kafka.bundled.storage)) -}}
{{- end -}}

{{- $limits := list -}}
{{- range uniq $rows -}}
{{- if last . -}}{{- $limits = append $limits (dict "resource" (first .) "startMi" (index . 1) "key" (index . 2) "bytes" (last . | float64 | int64)) -}}{{- end -}}
{{- end -}}
{{- $trainers := max 1 ($values.genesis.founders | default 0) (mul (include "flobc.trainers" .) $values.trainers.perPod) -}}
{{- $keptRounds := $values.kafka.keepUpdates | ternary $values.rounds 0 | int64 -}}
{{- dict "limits" $limits "trainers" $trainers "validators" (include "flobc.validators" . | int) "perPod" $values.trainers.perPod "keptRounds" $keptRounds | toJson -}}
{{- end -}}
