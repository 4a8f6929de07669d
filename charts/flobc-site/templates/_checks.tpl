{{/* Refuses values that do not fit together. values.schema.json checks each value alone. */}}
{{- define "site.checks" -}}
{{- $values := .Values -}}
{{- $name := $values.secrets.name -}}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,39}$" .Release.Name) -}}
{{- fail "The release's name must begin with a letter, and have at most 40 small letters, digits and hyphens." -}}
{{- end -}}
{{- if not $values.id -}}
{{- fail "The federation's id is missing; compare it with the other members, and give it with --set id=ID." -}}
{{- end -}}
{{- include "site.checkObjects" . -}}
{{- include "site.checkLabels" (merge (dict "studies.podLabels" $values.studies.podLabels) (pick $values "commonLabels" "podLabels")) -}}
{{- range $values.site.extraEnv -}}
{{- if and (hasPrefix "FLOBC_KAFKA_" .name) (regexMatch `/run/secrets/kubernetes\.io/.*token$` (toString .value)) -}}
{{- fail (printf "site.extraEnv sets %s to the site's token for Kubernetes, which every study's code would get; mount a projected token with Kafka's audience through site.extraVolumes." .name) -}}
{{- end -}}
{{- end -}}
{{- range $key, $pod := pick $values "site" "studies" -}}
{{- include "site.checkAccount" (list (printf "%s.serviceAccount" $key) $pod.serviceAccount.annotations $pod.serviceAccount.name) -}}
{{- end -}}
{{- if $values.existingSecret -}}
{{- if or $values.secrets.key $values.secrets.tlsKey (not $name) -}}
{{- fail "With existingSecret, leave out secrets.json, and give the site's name with --set secrets.name=NAME." -}}
{{- end -}}
{{- else if not (and $name $values.secrets.key $values.secrets.tlsKey) -}}
{{- fail "The site's keys are missing; add -f SITE/secrets.json, which `flobc site init` wrote, or set existingSecret." -}}
{{- end -}}
{{- if or (hasKey $values "readable") (hasKey $values "sandbox") -}}
{{- fail "The keys readable and sandbox are for sites on a machine; remove them from site.yaml." -}}
{{- end -}}
{{- if and $values.kafka.password $values.kafka.existingSecret -}}
{{- fail "kafka.password and kafka.existingSecret are both set; use only one." -}}
{{- end -}}
{{- range $dataset, $_ := $values.datasets -}}
{{- range list .path .validation | compact -}}
{{- if or (not (regexMatch "^claim:[a-z0-9][a-z0-9.-]*(/([^/].*)?)?$" .)) (has ".." (splitList "/" .)) -}}
{{- fail (printf "The data set %s has the path %s; on Kubernetes, write claim:NAME or claim:NAME/PATH." $dataset .) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- if has (include "site.claim" .) (include "site.dataClaims" . | fromYamlArray) -}}
{{- fail (printf "The claim %s holds the site's own files, which no study may read; put data sets into another claim." (include "site.claim" .)) -}}
{{- end -}}
{{- $port := include "site.port" . | int -}}
{{- range (include "site.members" . | fromJson).cards -}}
{{- if and (eq .name $name) (ne (splitList ":" .address | last | int) $port) -}}
{{- fail (printf "service.port is %d, but the card of %s has the address %q; remove service.port." $port $name .address) -}}
{{- end -}}
{{- end -}}
{{- $last := add $port $values.slots -1 | int -}}
{{- range list 6379 9100 9101 9102 65536 -}}
{{- if and $port (le $port .) (ge $last .) -}}
{{- fail (printf "The slots need the ports %d to %d, but a study's pod cannot use %d for them; choose another address or fewer slots." $port $last .) -}}
{{- end -}}
{{- end -}}
{{- end -}}
