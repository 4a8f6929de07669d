{{/* Refuses options, tasks and settings that the images' programs would refuse in a Job or pod. `make charts` writes
     files/programs.json, which describes them. */}}
{{- define "flobc.checkPrograms" -}}
{{- $programs := .Files.Get "files/programs.json" | fromJson -}}
{{- include "flobc.checkOptions" (dict "known" $programs.options "refused" $programs.refused "given" .Values.chain.options) -}}
{{- include "flobc.checkModel" (dict "tasks" $programs.tasks "synthetic" $programs.synthetic "values" .Values) -}}
{{- range $role, $free := $programs.settings -}}
{{- $names := list -}}
{{- range (get $.Values $role).extraEnv -}}
{{- if has .name $names -}}
{{- fail (printf "%s.extraEnv sets %s twice; omit one of them." $role .name) -}}
{{- else if and (hasKey . "value") (hasKey . "valueFrom") -}}
{{- fail (printf "%s.extraEnv sets both value and valueFrom of %s, which Kubernetes refuses; omit one of them." $role .name) -}}
{{- end -}}
{{- $names = append $names .name -}}
{{- if has .name $programs.ownSettings -}}
{{- fail (printf "%s.extraEnv sets %s, which the chart sets itself; omit it, and change the chart's value for it." $role .name) -}}
{{- else if and (hasPrefix "FLOBC_" .name) (not (has .name $free)) -}}
{{- fail (printf "%s.extraEnv sets %s, which is not a setting of these pods; %s" $role .name (include "flobc.instead" (dict "name" .name "names" $free))) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Checks the options of `flobc genesis new`. Takes known, refused and given. */}}
{{- define "flobc.checkOptions" -}}
{{- $set := dict "--task" "chain.task" "--seed" "chain.seed" "--trainers" "genesis.founders" "--validators" "validators.replicas" -}}
{{- $set = merge $set (dict "--admission" "genesis.admission" "--operator" "genesis.operator" "--sharding" "data.sharding") -}}
{{- $set = merge $set (dict "--dir" "" "--draft" "" "--data-dir" "data.existingClaim" "--validator-sharding" "FLOBC_VALIDATOR_SHARDING in validators.extraEnv") -}}
{{- $open := "" -}}
{{- $flags := list -}}
{{- range $item := .given -}}
{{- if $open -}}
{{- include "flobc.checkOption" (dict "flag" $open "about" (get $.known $open) "value" $item) -}}
{{- $open = "" -}}
{{- else -}}
{{- $parts := regexSplit "=" $item 2 -}}
{{- $flag := first $parts -}}
{{- if hasKey $set $flag -}}
{{- $instead := get $set $flag | default "the corresponding value" -}}
{{- fail (printf "chain.options contains %s, which the chart sets itself; use %s instead." $flag $instead) -}}
{{- else if has $flag $flags -}}
{{- fail (printf "chain.options contains %s twice; omit one of them." $flag) -}}
{{- else if hasKey $.known $flag -}}
{{- $flags = append $flags $flag -}}
{{- if eq (len $parts) 2 -}}
{{- include "flobc.checkOption" (dict "flag" $flag "about" (get $.known $flag) "value" (last $parts)) -}}
{{- else -}}
{{- $open = $flag -}}
{{- end -}}
{{- else if hasKey $.refused $flag -}}
{{- fail (printf "chain.options contains %s, which only flobc run accepts, because %s; omit it." $flag (get $.refused $flag)) -}}
{{- else if hasKey $.known (regexFind `^--[a-z-]+` $item) -}}
{{- fail (printf "chain.options contains %q in one entry, but an option and its value are two; use %s." $item (regexSplit `\s+` $item 2 | toJson)) -}}
{{- else -}}
{{- range $known, $about := $.known -}}
{{- if has $item ($about.choices | default list) -}}
{{- fail (printf "chain.options contains %s without its option; use %s." $item (list $known $item | toJson)) -}}
{{- end -}}
{{- end -}}
{{- $name := printf "--%s" (regexFind `^[A-Za-z-]+` $flag | trimPrefix "--" | trimPrefix "-") -}}
{{- fail (printf "chain.options contains %s, which is not an option for a new chain; %s" $item (include "flobc.instead" (dict "name" $name "names" (keys $.known)))) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- if $open -}}
{{- include "flobc.checkOption" (dict "flag" $open "about" (get .known $open) "value" "") -}}
{{- end -}}
{{- if and (has "--epochs" $flags) (has "--steps" $flags) -}}
{{- fail "chain.options contains both --epochs and --steps, which exclude each other; omit one of them." -}}
{{- end -}}
{{- if and (has "--rounds" $flags) (not (has "--dp-epsilon" $flags)) -}}
{{- fail "chain.options contains --rounds, which only serves --dp-epsilon; to end the training, set rounds." -}}
{{- else if and (has "--dp-epsilon" $flags) (not (has "--rounds" $flags)) (not (has "--dp-noise" $flags)) -}}
{{- fail `chain.options contains --dp-epsilon without the number of rounds for which the budget must last; add for example "--rounds", "100".` -}}
{{- end -}}
{{- end -}}

{{/* Checks the value of one option. Takes flag, about and value. */}}
{{- define "flobc.checkOption" -}}
{{- $about := .about -}}
{{- $matches := regexMatch (printf "^(%s)$" $about.pattern) .value -}}
{{- $number := regexFind `^[0-9.]+([eE][-+]?[0-9]+)?` .value -}}
{{- $given := ne $number "" -}}
{{- $unit := regexReplaceAll `^[0-9. ]+` .value "" -}}
{{- $size := get ($about.sizes | default dict) $unit | default 1 -}}
{{- $amount := mulf (float64 $number) $size -}}
{{- $low := and $given (hasKey $about "least") (lt $amount ($about.least | default 0 | float64)) -}}
{{- $high := and $given (hasKey $about "most") (gt $amount ($about.most | default 0 | float64)) -}}
{{- if or (not $matches) $low $high -}}
{{- $near := "" -}}
{{- if $about.choices -}}
{{- $near = include "flobc.nearest" (dict "name" .value "names" $about.choices) | default (first $about.choices) -}}
{{- else if $about.sizes -}}
{{- $units := keys (omit $about.sizes "") | sortAlpha -}}
{{- $like := "" -}}
{{- range $units -}}
{{- if and $unit (hasPrefix (substr 0 1 .) (lower $unit)) (or (not $like) (hasPrefix . (lower $unit))) -}}{{- $like = . -}}{{- end -}}
{{- end -}}
{{- $unit = $like | default (has "%" $units | ternary "%" "s") -}}
{{- $near = printf "%s%s" ($number | default "10") $unit -}}
{{- if $high -}}{{- $near = printf "%v%s" (divf $about.most (get $about.sizes $unit)) $unit -}}{{- end -}}
{{- if $low -}}{{- $near = printf "%v%s" (divf $about.least (get $about.sizes $unit)) $unit -}}{{- end -}}
{{- else if $high -}}
{{- $near = int64 $about.most | toString -}}
{{- else -}}
{{- $near = $low | ternary "" (regexFind `[0-9]+` .value) | default (max 1 (int64 $about.least) | toString) -}}
{{- end -}}
{{- $wrong := empty .value | ternary "needs a value," (printf "is %q," .value) -}}
{{- fail (printf "%s in chain.options %s which %s %s; use for example %s." .flag $wrong (empty .value | ternary "is" "is not") $about.is $near) -}}
{{- end -}}
{{- end -}}

{{/* Checks the part of chain.task after the colon. Takes tasks, synthetic and values. */}}
{{- define "flobc.checkModel" -}}
{{- $values := .values -}}
{{- $parts := regexSplit ":" $values.chain.task 2 -}}
{{- $models := get .tasks (first $parts) | default list -}}
{{- if and $models (eq (len $parts) 2) (not (has (last $parts) $models)) -}}
{{- fail (printf "chain.task is %s, but the task %s has no such model; %s" $values.chain.task (first $parts) (include "flobc.instead" (dict "name" (last $parts) "names" $models))) -}}
{{- end -}}
{{- if and (eq (first $parts) "synthetic") (eq (len $parts) 2) -}}
{{- range splitList "," (last $parts) -}}
{{- $option := splitList "=" . -}}
{{- if not (has (first $option) $.synthetic) -}}
{{- fail (printf "chain.task is %s, but the task synthetic has no option %s; %s" $values.chain.task (first $option) (include "flobc.instead" (dict "name" (first $option) "names" $.synthetic))) -}}
{{- else if not (regexMatch `^[0-9]+$` (rest $option | join "=")) -}}
{{- fail (printf "chain.task is %s, but %s must be a whole number; use for example %s=%s." $values.chain.task (first $option) (first $option) (regexFind `[0-9]+` . | default "100")) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- if eq (first $parts) "data" -}}
{{- if not $values.data.existingClaim -}}
{{- fail (printf "chain.task is %s, but the pods have no volume with your data; set data.existingClaim to a volume claim that contains it (docs/kubernetes.md)." $values.chain.task) -}}
{{- end -}}
{{- else if not (hasKey .tasks (first $parts)) -}}
{{- range $role := list "trainer" "validator" -}}
{{- $own := get $values (printf "%ss" $role) -}}
{{- if not (or (get $values.image.references $role) $own.extraVolumeMounts) -}}
{{- fail (printf "chain.task is %s, but the images of this chart do not contain your module; set image.references.%s to an image that does (docs/kubernetes.md)." $values.chain.task $role) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
