{{/* Refuses values that fit values.schema.json but not each other. Each message says what is wrong, why, and what to do.
     Helm may render other templates first, so those must render every value that the schema accepts. */}}
{{- define "flobc.check" -}}
{{- include "flobc.checkTask" . -}}
{{- include "flobc.checkParties" . -}}
{{- include "flobc.checkGroups" . -}}
{{- include "flobc.checkRules" . -}}
{{- include "flobc.checkOptions" . -}}
{{- include "flobc.checkImages" . -}}
{{- include "flobc.checkPods" . -}}
{{- include "flobc.checkMounts" . -}}
{{- include "flobc.checkSizes" . -}}
{{- include "flobc.checkCounts" . -}}
{{- include "flobc.checkGenesis" . -}}
{{- include "flobc.checkServers" . -}}
{{- include "flobc.checkTracker" . -}}
{{- include "flobc.checkAccess" . -}}
{{- include "flobc.checkArchive" . -}}
{{- include "flobc.checkObjects" . -}}
{{- include "flobc.checkHookNeeds" . -}}
{{- include "flobc.checkChain" . -}}
{{- end -}}

{{/* The genesis holds the task for the life of the chain, so a task without its data or code would cost the chain. */}}
{{- define "flobc.checkTask" -}}
{{- $values := .Values -}}
{{- $task := splitList ":" $values.chain.task | first -}}
{{- $trainers := mul (include "flobc.trainers" .) $values.trainers.perPod -}}
{{- $isPartitionedAlike := eq ($values.data.shards | default $trainers | int) ($values.genesis.founders | default $trainers | int) -}}
{{- if and (eq $task "script") (contains "{count}" $values.chain.task) (not $values.data.parties) (not $isPartitionedAlike) -}}
{{- fail "chain.task has {count}, which is data.shards for trainers and genesis.founders for validators; omit both or set both to the same number, or validators would score on training data." -}}
{{- end -}}
{{- if and (eq $task "data") (not (or $values.data.existingClaim $values.data.parties)) -}}
{{- fail (printf "chain.task is %s, but the pods have no volume with your data; set data.existingClaim to a volume claim that contains it (`flobc docs kubernetes`)." $values.chain.task) -}}
{{- end -}}
{{- range $role, $count := dict "trainers" (include "flobc.trainers" .) "validators" (include "flobc.validators" .) -}}
{{- $own := get $values $role -}}
{{- $image := get $values.image.references (trimSuffix "s" $role) -}}
{{- $hasData := or $values.data.existingClaim $values.data.parties $own.dataStorage $image -}}
{{- range $own.extraEnv -}}
{{- if eq .name "FLOBC_DATA_SETS" -}}{{- $hasData = true -}}{{- end -}}
{{- end -}}
{{- if and (has $task (list "fashion-mnist" "mnist")) (int $count) (not $hasData) -}}
{{- fail (printf "chain.task is %s, but the images do not contain its data set; set data.existingClaim to a volume claim with it (or %s.dataStorage), use images of your own with the data (image.references), or use the task digits." $values.chain.task $role) -}}
{{- end -}}
{{- if not (or (has $task (list "data" "digits" "fashion-mnist" "mnist" "synthetic")) $image $own.extraVolumeMounts) -}}
{{- fail (printf "chain.task is %s, but the images of this chart do not contain your module; set image.references.%s to an image that does, such as one of flobc ops build-image (`flobc docs task-image`)." $values.chain.task (trimSuffix "s" $role)) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- define "flobc.checkRules" -}}
{{- $known := .Files.Get "files/names.yaml" | fromYaml -}}
{{- range $key, $flag := include "flobc.ruleFlags" . | fromYaml -}}
{{- with $given := get $.Values.chain $key -}}
{{- if regexMatch (printf `(^| )%s([ =]|$)` $flag) (join " " $.Values.chain.options) -}}
{{- fail (printf "chain.%s is %s, but chain.options contains %s too; omit it there." $key $given $flag) -}}
{{- end -}}
{{- if hasKey $known $key -}}
{{- if not $.Values.genesis.create -}}
{{- fail (printf "chain.%s has no effect, because genesis.create is false; give %s to flobc ops genesis, and omit the value." $key $flag) -}}
{{- end -}}
{{- include "flobc.checkName" (dict "key" (printf "chain.%s" $key) "given" $given "known" (get $known $key) "image" $.Values.image.references.validator) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Refuses a misspelt NAME:OPTION=VALUE. A plug-in is MODULE:OBJECT, or has a plain name if an image of the user's
     installs it; the genesis Job checks those. Takes key, given, image, and known: the options of each shipped name. */}}
{{- define "flobc.checkName" -}}
{{- $parts := splitn ":" 2 .given -}}
{{- $name := $parts._0 -}}
{{- $options := $parts._1 | default "" -}}
{{- if hasKey .known $name -}}
{{- $allowed := get .known $name -}}
{{- range splitList "," $options | compact -}}
{{- $option := splitList "=" . | first -}}
{{- if not (has $option $allowed) -}}
{{- fail (printf "%s is %s, but %s has no option %s; %s." $.key $.given $name $option ($allowed | empty | ternary "it takes none" (printf "use %s" (join ", " $allowed)))) -}}
{{- end -}}
{{- end -}}
{{- else if not (or .image (regexMatch `^[^=:]+(:|$)` $options)) -}}
{{- fail (printf "%s is %s, which does not exist; use one of %s, or your own as module:object." .key $name (keys .known | sortAlpha | join ", ")) -}}
{{- end -}}
{{- end -}}

{{/* `flobc ops genesis` checks the values of its options, but takes the last one of an option that is repeated. */}}
{{- define "flobc.checkOptions" -}}
{{- $flags := list -}}
{{- range .Values.chain.options -}}
{{- $flag := regexFind `^--[^=]+` . -}}
{{- if and $flag (has $flag $flags) -}}
{{- fail (printf "chain.options contains %s twice; omit one of them." $flag) -}}
{{- end -}}
{{- if and $flag (not $.Values.genesis.create) (ne $flag "--round-timeout") -}}
{{- fail (printf "In chain.options, %s has no effect, because genesis.create is false; give it to flobc ops genesis, and omit it here." $flag) -}}
{{- end -}}
{{- $flags = append $flags $flag -}}
{{- end -}}
{{- $rounds := int64 .Values.rounds -}}
{{- with $planned := include "flobc.wholeOption" (list . "--rounds") | int64 -}}
{{- if and (has "--dp-epsilon" $flags) (or (not $rounds) (gt $rounds $planned)) -}}
{{- fail (printf "rounds is %d, but the privacy budget in chain.options lasts for --rounds %d, so the chain would stall instead of finishing; set rounds to %d." $rounds $planned $planned) -}}
{{- else if gt $rounds $planned -}}
{{- fail (printf "rounds is %d, but chain.options plan the training for --rounds %d; set rounds to %d, or replace --rounds with --schedule-rounds to train beyond the schedule." $rounds $planned $planned) -}}
{{- end -}}
{{- end -}}
{{- $trainers := mul (include "flobc.trainers" .) .Values.trainers.perPod -}}
{{- with $maximum := include "flobc.wholeOption" (list . "--max-trainers") | int64 -}}
{{- if gt $trainers $maximum -}}
{{- fail (printf "chain.options has --max-trainers %d, so not all %d trainers could join; raise it to %d." $maximum $trainers $trainers) -}}
{{- end -}}
{{- end -}}
{{- /* Under bsp a trainer has one update in a round. Trainers outside the release count too, if they can reach Kafka. */ -}}
{{- $sync := include "flobc.chainOptions" . | fromYamlArray | join " " | regexFind `--sync[ =]\S+` -}}
{{- $isBsp := or (not $sync) (regexMatch `[ =]bsp$` $sync) -}}
{{- $isAlone := and (eq .Values.kafka.mode "bundled") .Values.networkPolicy.enabled (not .Values.networkPolicy.peers) -}}
{{- $minimum := include "flobc.wholeOption" (list . "--min-updates") | int64 -}}
{{- if and $isBsp $isAlone $trainers (lt $trainers $minimum) -}}
{{- fail (printf "chain.options has --min-updates %d, so the updates of %d trainers would close no round; run more trainers, or lower it to %d." $minimum $trainers $trainers) -}}
{{- end -}}
{{- if .Values.chain.secureAggregation -}}
{{- if not .Values.genesis.create -}}
{{- fail "chain.secureAggregation has no effect, because genesis.create is false; give --secure-aggregation to flobc ops genesis, and omit the value." -}}
{{- else if or (gt $trainers 64) (and $isAlone $trainers (lt $trainers 3)) -}}
{{- fail (printf "chain.secureAggregation needs 3 to 64 trainers, but the release has %d; choose another ratio, such as 3:4." $trainers) -}}
{{- end -}}
{{- end -}}
{{- $timeout := include "flobc.roundTimeoutSeconds" . | int64 -}}
{{- if and $timeout (ge (int64 .Values.trainers.minIntervalMs) (mul 1000 $timeout)) -}}
{{- fail (printf "trainers.minIntervalMs is %d, so trainers would miss the round timeout of %d s; lower it, or raise chain.roundTimeout." (int64 .Values.trainers.minIntervalMs) $timeout) -}}
{{- end -}}
{{- end -}}

{{/* The whole number that chain.options gives an option, or nothing. Takes a list: root, and the option. */}}
{{- define "flobc.wholeOption" -}}
{{- join " " (first .).Values.chain.options | regexFind (printf `%s[ =]\d+( |$)` (last .)) | regexFind `[1-9]\d*` -}}
{{- end -}}

{{/* A schema could exclude these images too, but Helm would only say "'not' failed". */}}
{{- define "flobc.checkImages" -}}
{{- $values := .Values -}}
{{- $monitoring := $values.monitoring.bundled -}}
{{- $images := dict "image.tag" $values.image.tag "kafka.bundled.image" $values.kafka.bundled.image "redis.bundled.image" $values.redis.bundled.image -}}
{{- $images = merge $images (dict "monitoring.bundled.prometheus.image" $monitoring.prometheus.image "monitoring.bundled.grafana.image" $monitoring.grafana.image) -}}
{{- range $role, $image := $values.image.references -}}
{{- $images = set $images (printf "image.references.%s" $role) $image -}}
{{- end -}}
{{- range $key, $image := $images -}}
{{- if regexMatch `(^|:)latest$` $image -}}
{{- fail (printf "%s is %s, which is another image after each build, so pods would run different versions; name a version." $key $image) -}}
{{- end -}}
{{- end -}}
{{- if and (eq $values.kafka.mode "bundled") (regexMatch `(^|/)(bitnami[a-z]*/kafka|cp-kafka|redpanda)[:@]` $values.kafka.bundled.image) -}}
{{- fail (printf "kafka.bundled.image is %s, which does not have Kafka's jars in /opt/kafka/libs; use for example apache/kafka:4.4.0." $values.kafka.bundled.image) -}}
{{- end -}}
{{- end -}}

{{/* Helm merges the given resources with the defaults, so a limit can fall below a request that the user never wrote. */}}
{{- define "flobc.checkPods" -}}
{{- $values := .Values -}}
{{- $monitoring := $values.monitoring.bundled -}}
{{- $pods := pick $values "trainers" "validators" "ledgers" "explorer" "tracker" "genesis" -}}
{{- $pods = merge $pods (dict "kafka.bundled" $values.kafka.bundled "redis.bundled" $values.redis.bundled) -}}
{{- $pods = merge $pods (dict "monitoring.bundled.prometheus" $monitoring.prometheus "monitoring.bundled.grafana" $monitoring.grafana) -}}
{{- range $values.trainers.groups -}}
{{- $merged := include "flobc.options" (dict "root" $ "role" "trainer" "group" .) | fromYaml -}}
{{- $_ := set $pods (printf "trainers.groups[%s]" .name) (pick $merged "resources") -}}
{{- end -}}
{{- range $key, $pod := $pods -}}
{{- range $name, $limit := $pod.resources.limits -}}
{{- $request := get $pod.resources.requests $name -}}
{{- if and $request (lt (include "flobc.amount" $limit | float64) (include "flobc.amount" $request | float64)) -}}
{{- fail (printf "%s.resources.limits.%s is %v, but the pod requests %v, so Kubernetes would refuse it; raise the limit to %v, or lower %s.resources.requests.%s." $key $name $limit $request $request $key $name) -}}
{{- end -}}
{{- end -}}
{{- include "flobc.checkLabels" (dict (printf "%s.podLabels" $key) $pod.podLabels) -}}
{{- end -}}
{{- include "flobc.checkLabels" (merge (dict "jobs.podLabels" $values.jobs.podLabels) (pick $values "podLabels" "commonLabels")) -}}
{{- $accounts := dict "serviceAccount" $values.serviceAccount "archive.serviceAccount" $values.archive.serviceAccount -}}
{{- range $key, $pod := $pods -}}
{{- $_ := set $accounts (printf "%s.serviceAccount" $key) $pod.serviceAccount -}}
{{- end -}}
{{- range $key, $account := $accounts -}}
{{- include "flobc.checkAccount" (list $key ($account).annotations (($account).name | default $values.serviceAccount.name)) -}}
{{- end -}}
{{- if and (eq $values.trainers.updateStrategy.type "OnDelete") $values.trainers.updateStrategy.rollingUpdate -}}
{{- fail "trainers.updateStrategy.rollingUpdate is set, but the type is OnDelete; omit it, or set the type to RollingUpdate." -}}
{{- end -}}
{{- end -}}

{{/* A tracker that could not start, or would keep its metrics in its pod. */}}
{{- define "flobc.checkTracker" -}}
{{- $values := .Values -}}
{{- if and (ne $values.monitor "loss") (not $values.patience) -}}
{{- fail (printf "monitor is %s, but patience is 0, so nothing watches it; set patience, or omit monitor." $values.monitor) -}}
{{- end -}}
{{- with $values.tracker.to -}}
{{- if not (or $values.tracker.image $values.image.references.trainer) -}}
{{- fail (printf "tracker.to has %s, which FLoBC's own images lack; set tracker.image to an image with it (flobc docs tracking)." (first .)) -}}
{{- end -}}
{{- if not (include "flobc.ledgerAddresses" $) -}}
{{- fail "tracker.to needs ledgers, but ledgers.replicas is 0 and ledgers.external is empty; set one of them, or omit tracker.to." -}}
{{- end -}}
{{- $given := list -}}
{{- range $values.tracker.extraEnv }}{{ $given = append $given .name }}{{ end -}}
{{- if and (has "mlflow" .) (not (has "MLFLOW_TRACKING_URI" $given)) -}}
{{- fail "tracker.to has mlflow, but nothing names its server; add MLFLOW_TRACKING_URI to tracker.extraEnv." -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Volumes and mounts that contradict each other or the chart's own. */}}
{{- define "flobc.checkMounts" -}}
{{- range $role, $pod := pick .Values "trainers" "validators" "ledgers" "explorer" "tracker" -}}
{{- $names := list "addresses" "chain" "code" "data" "data-sets" "invitation" "keys" "scripts" "shared-memory" "tmp" -}}
{{- $paths := list "/addresses" "/app" "/chain" "/data" "/data-sets" "/dev/shm" "/tmp" -}}
{{- range list "explorer" "grpc" "grpc-ca" "kafka" "kafka-ca" "kafka-token" "kafka-token-ca" "redis" "redis-ca" -}}
{{- $names = append $names (printf "secret-%s" .) -}}
{{- $paths = append $paths (printf "/secrets/%s" .) -}}
{{- end -}}
{{- range $pod.extraVolumes -}}
{{- if has .name $names -}}
{{- fail (printf "%s.extraVolumes contains %s, but these pods already have a volume of that name; use another name, such as more-%s." $role .name .name) -}}
{{- end -}}
{{- $names = append $names .name -}}
{{- end -}}
{{- range $pod.extraVolumeMounts -}}
{{- if not (has .name $names) -}}
{{- fail (printf "%s.extraVolumeMounts uses the volume %s, but %s.extraVolumes does not contain it; add it there." $role .name $role) -}}
{{- end -}}
{{- if has (trimSuffix "/" .mountPath) $paths -}}
{{- fail (printf "%s.extraVolumeMounts uses the path %s, where a volume is mounted already; use another path, such as /more%s." $role .mountPath .mountPath) -}}
{{- end -}}
{{- $paths = append $paths (trimSuffix "/" .mountPath) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Volumes and memory with which a pod would fill up or be killed, without a message of its own. */}}
{{- define "flobc.checkSizes" -}}
{{- $values := .Values -}}
{{- $memoryMi := include "flobc.startMemoryMi" . | fromJson -}}
{{- range $role, $needed := $memoryMi -}}
{{- $limit := dig "limits" "memory" "" (get $values $role).resources -}}
{{- $purpose := eq $role "validators" | ternary "for the processes that score (validators.scorers)" "to start" -}}
{{- include "flobc.checkSize" (list (printf "%s.resources.limits.memory" $role) $limit (printf "%dMi" (int $needed)) $purpose) -}}
{{- end -}}
{{- if and $values.genesis.create (hasPrefix "script:" $values.chain.task) -}}
{{- $limit := dig "limits" "memory" "" $values.validators.resources -}}
{{- $purpose := "for the genesis Job, which has a validator's resources if the task is a script" -}}
{{- include "flobc.checkSize" (list "validators.resources.limits.memory" $limit (printf "%dMi" (int $memoryMi.genesis)) $purpose) -}}
{{- end -}}
{{- range $values.trainers.groups -}}
{{- $key := printf "trainers.groups[%s].resources.limits.memory" .name -}}
{{- include "flobc.checkSize" (list $key (dig "resources" "limits" "memory" "" .) (printf "%dMi" (int $memoryMi.trainers)) "to start") -}}
{{- end -}}
{{- include "flobc.checkSize" (list "trainers.storage" $values.trainers.storage "32Mi" "for keys and unsent updates") -}}
{{- include "flobc.checkSize" (list "validators.storage" $values.validators.storage "128Mi" "for updates and models") -}}
{{- include "flobc.checkSize" (list "explorer.indexSize" $values.explorer.indexSize "16Mi" "for the index of the chain") -}}
{{- if eq $values.kafka.mode "bundled" -}}
{{- $kafka := $values.kafka.bundled -}}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace (printf "%s-kafka" (include "flobc.name" .)) -}}
{{- /* Only three brokers start in parallel. The number of pods would be wrong while they are scaled to 0. */ -}}
{{- $had := eq (dig "spec" "podManagementPolicy" "" (default dict $live)) "Parallel" | ternary 3 1 -}}
{{- if and $live (ne $had (int $kafka.replicas)) -}}
{{- fail (printf "kafka.bundled.replicas is %d, but this release's Kafka was created with %d, which cannot change; restore it, or move the chain to another Kafka (`flobc docs production`)." (int $kafka.replicas) $had) -}}
{{- end -}}
{{- $heapMi := div (include "flobc.amount" ($kafka.heap | replace "m" "Mi" | replace "g" "Gi") | float64) 1048576 -}}
{{- $limit := dig "limits" "memory" "" $kafka.resources -}}
{{- $purpose := printf "because Java uses a quarter of it besides kafka.bundled.heap, which is %s" $kafka.heap -}}
{{- include "flobc.checkSize" (list "kafka.bundled.resources.limits.memory" $limit (printf "%dMi" (div (add (mul 4 $heapMi) 2) 3)) $purpose) -}}
{{- include "flobc.checkSize" (list "kafka.bundled.storage" $kafka.storage "256Mi" "for the chain's log and the newest updates") -}}
{{- end -}}
{{- if eq $values.redis.mode "bundled" -}}
{{- $redis := $values.redis.bundled -}}
{{- $limit := dig "limits" "memory" "" $redis.resources -}}
{{- include "flobc.checkSize" (list "redis.bundled.resources.limits.memory" $limit "64Mi" "for blocks and models") -}}
{{- include "flobc.checkSize" (list "redis.bundled.storage" $redis.storage ($limit | default "1Gi") "because Redis sometimes writes its data a second time (redis.bundled.resources.limits.memory)") -}}
{{- end -}}
{{- end -}}

{{/* Takes a list: the key, its quantity ("" for no limit), the minimum, and what the minimum is for. */}}
{{- define "flobc.checkSize" -}}
{{- $size := index . 1 -}}
{{- $minimum := index . 2 -}}
{{- if and $size (lt (include "flobc.amount" $size | float64) (include "flobc.amount" $minimum | float64)) -}}
{{- fail (printf "%s is %v, but it needs at least %v %s; set it to %v or more." (first .) $size $minimum (last .) $minimum) -}}
{{- end -}}
{{- end -}}

{{- define "flobc.checkCounts" -}}
{{- $values := .Values -}}
{{- if and $values.nodes (not $values.ratio) -}}
{{- fail "nodes and ratio belong together; set a ratio, such as 7:3, or set trainers.replicas and validators.replicas instead of nodes." -}}
{{- end -}}
{{- if $values.ratio -}}
{{- range $role := list "trainers" "validators" -}}
{{- if not (kindIs "invalid" (index $values $role "replicas")) -}}
{{- fail (printf "%s.replicas and ratio both set the number of pods; use ratio, and set %s.replicas to null." $role $role) -}}
{{- end -}}
{{- end -}}
{{- /* The schema's limits for replicas. */ -}}
{{- range $role, $maximum := dict "trainers" 1000 "validators" 100 -}}
{{- $count := include (printf "flobc.%s" $role) $ | int -}}
{{- if gt $count $maximum -}}
{{- fail (printf "ratio %s gives %d pods of %s, but a release can have at most %d; use smaller numbers." $values.ratio $count $role $maximum) -}}
{{- end -}}
{{- end -}}
{{- $parts := splitList ":" $values.ratio -}}
{{- $whole := add (index $parts 0 | int) (index $parts 1 | int) | int -}}
{{- if mod (mul (include "flobc.nodes" . | int) (index $parts 0 | int)) $whole -}}
{{- fail (printf "nodes %d cannot be divided evenly by ratio %s; use a multiple of %d." (int $values.nodes) $values.ratio $whole) -}}
{{- end -}}
{{- end -}}
{{- $scaler := $values.ledgers.autoscaling -}}
{{- if $scaler.enabled -}}
{{- range $key, $count := dict "ledgers.autoscaling.minReplicas" $scaler.minReplicas "ledgers.replicas" $values.ledgers.replicas -}}
{{- if gt (int $count) (int $scaler.maxReplicas) -}}
{{- fail (printf "%s %d is above ledgers.autoscaling.maxReplicas %d; lower it, or raise the maximum." $key (int $count) (int $scaler.maxReplicas)) -}}
{{- end -}}
{{- end -}}
{{- if not (include "flobc.hasLedgers" .) -}}
{{- fail "ledgers.autoscaling.enabled needs ledgers, but ledgers.replicas is 0; increase it, or disable autoscaling." -}}
{{- end -}}
{{- end -}}
{{- range $role := list "trainers" "validators" -}}
{{- if and $values.data.existingClaim (get (get $values $role) "dataStorage") -}}
{{- fail (printf "%s.dataStorage and data.existingClaim both provide data sets; omit one of them." $role) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- define "flobc.checkGenesis" -}}
{{- if and .Values.trainers.dataStorage (gt (int .Values.data.shards) 1) -}}
{{- fail (printf "data.shards is %d, so each trainer would use only a part of the data on its own volume (trainers.dataStorage); omit data.shards, or set it to 1." (int .Values.data.shards)) -}}
{{- end -}}
{{- $values := .Values -}}
{{- $validators := include "flobc.validators" . | int -}}
{{- $trainers := include "flobc.trainers" . | int -}}
{{- $genesis := $values.genesis -}}
{{- if $genesis.create -}}
{{- if $genesis.existingConfigMap -}}
{{- fail "genesis.existingConfigMap is set, but genesis.create is true and would create another chain; set genesis.create to false, or omit existingConfigMap." -}}
{{- end -}}
{{- if not $validators -}}
{{- fail "validators.replicas is 0, so the new chain could never seal a block; increase it, or set genesis.create to false to join another party's chain." -}}
{{- end -}}
{{- if $values.trainers.firstIndex -}}
{{- fail "trainers.firstIndex is for a release that joins another party's chain, but genesis.create makes founders from trainer-0 on, which would never run; omit it, or set genesis.create to false." -}}
{{- end -}}
{{- $invited := $genesis.founders | empty | ternary 0 (sub (mul $trainers $values.trainers.perPod) $genesis.founders) | int -}}
{{- if and (eq $genesis.admission "allowlist") (gt $invited 0) -}}
{{- fail (printf "genesis.founders is %d and genesis.admission is allowlist, so not all %d trainers could join; omit genesis.founders, or set genesis.admission to invite." (int $genesis.founders) (mul $trainers $values.trainers.perPod)) -}}
{{- end -}}
{{- if and (ne $genesis.admission "invite") (or $genesis.operator.existingSecret $genesis.invitation.existingSecret) -}}
{{- fail (printf "genesis.admission is %s, which does not use invitations; omit genesis.operator.existingSecret and genesis.invitation.existingSecret." $genesis.admission) -}}
{{- end -}}
{{- if and (eq $genesis.admission "invite") (not $genesis.invitation.existingSecret) (gt $invited (int $genesis.invitation.maxJoins)) -}}
{{- fail (printf "genesis.invitation.maxJoins is %d, but %d trainers join with the invitation; set it to %d or more." (int $genesis.invitation.maxJoins) $invited $invited) -}}
{{- end -}}
{{- else -}}
{{- if not $genesis.existingConfigMap -}}
{{- fail "genesis.existingConfigMap is missing, but genesis.create is false; name the ConfigMap with the chain's genesis, or set genesis.create to true." -}}
{{- end -}}
{{- if and $validators (not $values.validators.existingKeysSecret) -}}
{{- fail "validators.existingKeysSecret is missing, but genesis.create is false; name the Secret with the keys validator-N of the genesis." -}}
{{- end -}}
{{- if and $trainers (eq $genesis.admission "invite") (not $values.trainers.existingKeysSecret) (not $genesis.invitation.existingSecret) -}}
{{- fail "genesis.invitation.existingSecret is missing, so no trainer could join the existing chain; name the Secret with an invitation, or set trainers.existingKeysSecret to keys of the chain's trainers." -}}
{{- end -}}
{{- if and (or $trainers (eq $values.scaling "external")) (not $values.data.shards) (not (include "flobc.trainersOwnData" .)) -}}
{{- fail (printf "data.shards is missing, but genesis.create is false, so no Job records how the data is divided; set it to %d if these trainers divide their own data, or to the owner's number if they continue at trainers.firstIndex." (mul $trainers $values.trainers.perPod | int | default 1)) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- define "flobc.checkServers" -}}
{{- $values := .Values -}}
{{- if and (eq $values.kafka.mode "external") (not $values.kafka.external.address) (include "flobc.takesPart" .) -}}
{{- fail "kafka.external.address is missing, but kafka.mode is external; set it to HOST:PORT." -}}
{{- end -}}
{{- if and (eq $values.kafka.mode "bundled") (or $values.kafka.external.address $values.kafka.external.topicPrefix (ne $values.kafka.external.security "plaintext")) -}}
{{- fail "kafka.external is set, but kafka.mode is bundled; set kafka.mode to external, or omit kafka.external." -}}
{{- end -}}
{{- if and (eq $values.redis.mode "external") (not $values.redis.external.address) (include "flobc.hasLedgers" .) -}}
{{- fail "redis.external.address is missing, but redis.mode is external; set it to HOST:PORT." -}}
{{- end -}}
{{- if and (eq $values.redis.mode "bundled") (or $values.redis.external.address $values.redis.external.tls $values.redis.external.existingSecret $values.redis.external.sentinel.master) -}}
{{- fail "redis.external is set, but redis.mode is bundled; set redis.mode to external, or omit redis.external." -}}
{{- end -}}
{{- if and (or (include "flobc.trainers" . | int) (eq $values.scaling "external")) (not (include "flobc.ledgerAddresses" .)) -}}
{{- fail "ledgers.replicas is 0 and ledgers.external is empty, so trainers could not follow the chain; set one of them." -}}
{{- end -}}
{{- $explorer := $values.explorer -}}
{{- if and $explorer.enabled (not (include "flobc.ledgerAddresses" .)) -}}
{{- fail "explorer.enabled needs ledgers, but ledgers.replicas is 0 and ledgers.external is empty; set one of them, or set explorer.enabled to false." -}}
{{- end -}}
{{- range $key := list "host" "tlsSecret" "className" -}}
{{- if and (get $explorer.ingress $key) (not $explorer.ingress.enabled) -}}
{{- fail (printf "explorer.ingress.%s is set, but explorer.ingress.enabled is false, so there would be no Ingress; set explorer.ingress.enabled to true, or omit %s." $key $key) -}}
{{- end -}}
{{- end -}}
{{- if and $explorer.ingress.enabled (not $explorer.enabled) -}}
{{- fail "explorer.ingress.enabled is true, but explorer.enabled is false; enable the explorer, or disable its Ingress." -}}
{{- end -}}
{{- if and $explorer.ingress.enabled $values.networkPolicy.enabled (not $values.networkPolicy.viewers) -}}
{{- fail "networkPolicy.viewers is empty, so the Ingress controller of explorer.ingress could not reach the explorer; add the controller, or set networkPolicy.enabled to false." -}}
{{- end -}}
{{- if $values.networkPolicy.enabled -}}
{{- if and $explorer.enabled (ne $explorer.service.type "ClusterIP") (not $values.networkPolicy.viewers) -}}
{{- fail (printf "networkPolicy.viewers is empty, so no client could reach the explorer's Service of type %s; add its clients, for example [{ipBlock: {cidr: 10.0.0.0/8}}]." $explorer.service.type) -}}
{{- end -}}
{{- if and (include "flobc.hasLedgers" .) (ne $values.ledgers.service.type "ClusterIP") (not (concat $values.networkPolicy.clients $values.networkPolicy.peers)) -}}
{{- fail (printf "networkPolicy.clients is empty, so no client could reach the ledgers' Service of type %s; add its clients, for example [{ipBlock: {cidr: 10.0.0.0/8}}]." $values.ledgers.service.type) -}}
{{- end -}}
{{- if and $values.monitoring.podMonitor.enabled (not $values.networkPolicy.monitoring) -}}
{{- fail "networkPolicy.monitoring is empty, so Prometheus could not read the metrics of monitoring.podMonitor; add its pods, for example [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]." -}}
{{- end -}}
{{- end -}}
{{- if and (include "flobc.hasLedgers" .) (not (include "flobc.validatorAddresses" .)) -}}
{{- fail "ledgers.replicas is above 0, but this release has no validators from which its ledgers could download models; set it to 0, and name the owner's ledgers in ledgers.external." -}}
{{- end -}}
{{- end -}}

{{- define "flobc.checkAccess" -}}
{{- $values := .Values -}}
{{- $kafka := $values.kafka.external -}}
{{- $roles := without (include "flobc.roles" . | fromYamlArray) "kafka" "redis" "prometheus" "grafana" "test" "tracker" -}}
{{- if .Values.tracker.to }}{{ $roles = append $roles "explorer" }}{{ end -}}{{/* the tracker has its certificate */}}
{{- if and $kafka.saslMechanism (not (hasPrefix "sasl" $kafka.security)) -}}
{{- fail (printf "kafka.external.saslMechanism is set, but kafka.external.security is %s, which uses no password; set security to sasl_ssl, or omit the mechanism." $kafka.security) -}}
{{- end -}}
{{- $oauth := $kafka.oauth -}}
{{- if ne $kafka.saslMechanism "OAUTHBEARER" -}}
{{- if or $oauth.tokenUrl $oauth.scope $oauth.ca.existingSecret $oauth.audience $oauth.extensions -}}
{{- fail "kafka.external.oauth is set, but kafka.external.saslMechanism is not OAUTHBEARER; set it, or omit oauth." -}}
{{- end -}}
{{- else if eq (empty $oauth.tokenUrl) (empty $oauth.audience) -}}
{{- fail "kafka.external.saslMechanism is OAUTHBEARER, which needs one token source; set either kafka.external.oauth.tokenUrl or kafka.external.oauth.audience." -}}
{{- else if and (or $oauth.scope $oauth.ca.existingSecret) (not $oauth.tokenUrl) -}}
{{- fail "kafka.external.oauth.scope and .ca apply only to kafka.external.oauth.tokenUrl; omit them." -}}
{{- end -}}
{{- $hasTls := dict "kafka.external" (hasSuffix "ssl" $kafka.security) "redis.external" $values.redis.external.tls "grpc" (values $values.grpc.tls | join "") -}}
{{- range $key, $ca := dict "kafka.external" $kafka.ca "redis.external" $values.redis.external.ca "grpc" $values.grpc.ca -}}
{{- if and $ca.existingSecret (not (get $hasTls $key)) -}}
{{- fail (printf "%s.ca.existingSecret is set, but these connections do not use TLS; turn it on in %s, or omit the Secret." $key $key) -}}
{{- else if and $ca.existingSecret (not $ca.key) -}}
{{- fail (printf "%s.ca.key is empty, which means the system's CAs, but %s.ca.existingSecret is set; name the key of the CA in that Secret, or omit the Secret." $key $key) -}}
{{- end -}}
{{- end -}}
{{- if and (ne $kafka.security "plaintext") (not $oauth.audience) (include "flobc.takesPart" .) -}}
{{- range $role := append (without $roles "explorer") "ledger" | uniq -}}
{{- $own := get $kafka $role -}}
{{- if not $own.existingSecret -}}
{{- fail (printf "kafka.external.%s.existingSecret is missing, but kafka.external.security is %s; name the Secret with its credentials (helm test uses those of ledgers)." $role $kafka.security) -}}
{{- end -}}
{{- if and (hasPrefix "sasl" $kafka.security) (not $own.user) -}}
{{- fail (printf "kafka.external.%s.user is empty, but kafka.external.security is %s; set the user name." $role $kafka.security) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- $redis := $values.redis.external -}}
{{- if and $redis.user (not (and $redis.existingSecret $redis.password)) -}}
{{- fail "redis.external.user needs a password; set redis.external.existingSecret to a Secret with the key password." -}}
{{- end -}}
{{- if and (contains "," $redis.address) (not $redis.sentinel.master) -}}
{{- fail "redis.external.address has several addresses, which only Sentinels may have; set redis.external.sentinel.master, or give one address." -}}
{{- end -}}
{{- if and $redis.sentinel.password (not (and $redis.sentinel.master $redis.existingSecret)) -}}
{{- fail "redis.external.sentinel.password needs redis.external.sentinel.master and redis.external.existingSecret with sentinel-password; set them." -}}
{{- end -}}
{{- if and $redis.clientCertificate (not (and $redis.tls $redis.existingSecret)) -}}
{{- fail "redis.external.clientCertificate needs redis.external.tls and redis.external.existingSecret with tls.crt and tls.key; set them." -}}
{{- end -}}
{{- if values $values.grpc.tls | join "" -}}
{{- range $role := append $roles "ledger" | uniq -}}
{{- if not (get $values.grpc.tls $role) -}}
{{- fail (printf "grpc.tls.%s is missing, but another role has mutual TLS, which needs all roles; name its Secret as well." $role) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Compares the values with the options of the existing chain. The Jobs check them again, because tools that only render
     the chart cannot look them up. */}}
{{- define "flobc.checkChain" -}}
{{- if .Values.genesis.create -}}
{{- $name := include "flobc.chainMap" . -}}
{{- $live := lookup "v1" "ConfigMap" .Release.Namespace $name -}}
{{- $annotations := dig "metadata" "annotations" dict (default dict $live) -}}
{{- $fixed := include "flobc.fixedValues" . | fromJson -}}
{{- range $key, $before := get $annotations "flobc/fixed" | default "{}" | fromJson -}}
{{- if ne (toJson $before) (toJson (get $fixed $key)) -}}
{{- fail (printf "%s is %s, but the chain in ConfigMap %s has %s, which is fixed for the life of a chain; restore it, or install another release for a new chain." $key (toJson (get $fixed $key)) $name (toJson $before)) -}}
{{- end -}}
{{- end -}}
{{- $before := get $annotations "flobc/options" -}}
{{- $now := include "flobc.genesisOptions" . | fromYamlArray | join " " -}}
{{- if and $before (ne $before $now) .Release.IsInstall -}}
{{- fail (printf "The chain in ConfigMap %s has '%s', but the values say '%s', and a chain can change only while it runs; install with its number of validators and its rules, then upgrade." $name $before $now) -}}
{{- end -}}
{{- end -}}
{{- end -}}
