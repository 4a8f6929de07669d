{{/* Refuses an archive that could not work, or that would surely lose blocks. */}}
{{- define "flobc.checkArchive" -}}
{{- $archive := .Values.archive -}}
{{- if $archive.enabled -}}
{{- if not $archive.to -}}
{{- fail "archive.to is missing, but archive.enabled is true; set it to s3://BUCKET/PREFIX or to the name of a PersistentVolumeClaim." -}}
{{- end -}}
{{- if not (and (include "flobc.ledgerAddresses" .) (include "flobc.kafkaAddress" .)) -}}
{{- fail "archive.enabled needs ledgers and Kafka, but this release has none and names no others; set ledgers.external and kafka.external.address, or archive the chain in the release with its ledgers." -}}
{{- end -}}
{{- if and (or $archive.endpoint $archive.existingSecret) (not (hasPrefix "s3://" $archive.to)) -}}
{{- fail (printf "archive.endpoint and archive.existingSecret are for S3, but archive.to is the volume claim %s; omit them, or set archive.to to s3://BUCKET/PREFIX." $archive.to) -}}
{{- end -}}
{{- $every := include "flobc.scheduleMinutes" $archive.schedule | int -}}
{{- $kept := div (mul (int .Values.ledgers.keepBlocks) (include "flobc.roundTimeoutSeconds" . | int)) 60 | int -}}
{{- if and $kept (gt (mul 2 $every | int) $kept) -}}
{{- fail (printf "archive.schedule %q runs every %d minutes, but ledgers keep %d blocks, which are %d minutes at most; archive at least twice in this time, or increase ledgers.keepBlocks." $archive.schedule $every (int .Values.ledgers.keepBlocks) $kept) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* The minutes between two runs of a schedule; 0 for schedules that are not of a common form. */}}
{{- define "flobc.scheduleMinutes" -}}
{{- $named := dict "@hourly" 60 "@daily" 1440 "@midnight" 1440 "@weekly" 10080 "@monthly" 43200 -}}
{{- if hasKey $named . -}}{{ get $named . }}
{{- else if regexMatch `^\*/[0-9]+( \*){4}$` . -}}{{ regexFind `[0-9]+` . }}
{{- else if regexMatch `^[0-9]+( \*){4}$` . -}}60
{{- else if regexMatch `^[0-9]+ \*/[0-9]+( \*){3}$` . -}}{{ mul 60 (splitList "/" . | last | splitList " " | first | int) }}
{{- else if regexMatch `^[0-9]+ [0-9]+( \*){3}$` . -}}1440
{{- else if regexMatch `^[0-9]+ [0-9]+ \* \* [0-7]$` . -}}10080
{{- else if regexMatch `^[0-9]+ [0-9]+ [0-9]+ \* \*$` . -}}43200
{{- else -}}0
{{- end -}}
{{- end -}}

{{/* The chain's round timeout, in seconds. A round usually ends sooner, but hardly later. */}}
{{- define "flobc.roundTimeoutSeconds" -}}
{{- $given := "1min" -}}
{{- $options := include "flobc.chainOptions" . | fromYamlArray -}}
{{- range $place, $option := $options -}}
{{- if hasPrefix "--round-timeout=" $option -}}{{- $given = trimPrefix "--round-timeout=" $option -}}{{- end -}}
{{- if and (eq $option "--round-timeout") (lt (add1 $place | int) (len $options)) -}}
{{- $given = index $options (add1 $place | int) -}}
{{- end -}}
{{- end -}}
{{- $units := dict "ms" 0.001 "min" 60 "h" 3600 -}}
{{- $unit := regexFind `[a-z]+$` $given -}}
{{- mulf (regexFind `^[0-9.]+` $given | float64) (get $units $unit | default 1 | float64) | ceil | int -}}
{{- end -}}
