{{/* Refuses an archive that could not work. */}}
{{- define "flobc.checkArchive" -}}
{{- $archive := .Values.archive -}}
{{- if $archive.enabled -}}
{{- if and $archive.to (not (include "flobc.hasLedgers" .)) -}}
{{- fail "archive.to is set, but this release has no ledgers, which write the archive; set it in the release with the ledgers, or run flobc chain archive yourself." -}}
{{- end -}}
{{- if and (or $archive.endpoint $archive.existingSecret) (not (hasPrefix "s3://" $archive.to)) -}}
{{- fail "archive.endpoint and archive.existingSecret are for S3, but the archive is on a volume; omit them, or set archive.to to s3://BUCKET/PREFIX." -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* The claim that ledgers mount for their archive, or nothing. */}}
{{- define "flobc.archiveClaim" -}}
{{- if and .Values.archive.enabled (include "flobc.hasLedgers" .) (not (hasPrefix "s3://" .Values.archive.to)) -}}
{{- .Values.archive.to | default (printf "%s-archive" (include "flobc.name" .)) -}}
{{- end -}}
{{- end -}}

{{/* Whether all ledgers must run on one node, because only one can mount that claim. "yes" or nothing. */}}
{{- define "flobc.ledgersShareNode" -}}
{{- if and (include "flobc.archiveClaim" .) (eq .Values.archive.accessMode "ReadWriteOnce") -}}yes{{- end -}}
{{- end -}}

{{/* The settings with which ledgers archive blocks, and delete old ones. Without an archive, they delete none. */}}
{{- define "flobc.archiveSettings" -}}
{{- $archive := .Values.archive -}}
- {name: FLOBC_KEEP_BLOCKS, value: {{ $archive.enabled | ternary .Values.ledgers.keepBlocks 0 | int | quote }}}
{{- if $archive.enabled }}
- {name: FLOBC_ARCHIVE, value: {{ printf "%s/%s" (hasPrefix "s3://" $archive.to | ternary $archive.to "/archive") (include "flobc.chainMap" .) | quote }}}
- {name: FLOBC_ARCHIVE_PAYLOADS, value: {{ $archive.payloads | quote }}}
{{- with $archive.endpoint }}
- {name: AWS_ENDPOINT_URL, value: {{ . | quote }}}
{{- end }}
{{- end }}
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
