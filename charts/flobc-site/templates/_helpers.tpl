{{/* The prefix of all object names. Commands compute it from the release's name too, so it cannot be overridden. */}}
{{- define "site.name" -}}
{{ .Release.Name }}-site
{{- end -}}

{{/* Labels for selectors, which must never change. Takes root and role. */}}
{{- define "site.selector" -}}
app.kubernetes.io/name: flobc-site
app.kubernetes.io/instance: {{ .root.Release.Name | quote }}
app.kubernetes.io/component: {{ .role }}
{{- end -}}

{{/* The name of a role's objects: site, study or upgrade. Takes root and role. */}}
{{- define "site.roleName" -}}
{{ include "site.name" .root }}{{ if ne .role "site" }}-{{ .role }}{{ end }}
{{- end -}}

{{/* The values of a role. Takes root and role; returns YAML. The upgrade's Job ends and needs no rights, like a study. */}}
{{- define "site.options" -}}
{{- $values := .root.Values -}}
{{- get (dict "site" $values.site "study" $values.studies "upgrade" (omit $values.studies "runtimeClassName")) .role | toYaml -}}
{{- end -}}

{{/* The affinity of a pod that shares the site's claim: if only one node can mount it, the node of the pods with these
     labels. Takes root and labels; returns YAML. */}}
{{- define "site.beside" -}}
{{- if eq .root.Values.storage.accessMode "ReadWriteOnce" -}}
podAffinity:
  requiredDuringSchedulingIgnoredDuringExecution:
    - topologyKey: kubernetes.io/hostname
      labelSelector: {matchLabels: {{ toJson .labels }}}
{{- end -}}
{{- end -}}

{{- define "site.claim" -}}
{{ .Values.storage.existingClaim | default (include "site.name" .) }}
{{- end -}}

{{/* The claims with data sets; returns a YAML list. */}}
{{- define "site.dataClaims" -}}
{{- $claims := list -}}
{{- range .Values.datasets -}}
{{- range list .path .validation | compact -}}
{{- $claims = append $claims (trimPrefix "claim:" . | splitList "/" | first) -}}
{{- end -}}
{{- end -}}
{{- $claims | uniq | toYaml -}}
{{- end -}}

{{/* The newest version in the federation file; returns JSON. Only the site checks the file against the id. */}}
{{- define "site.members" -}}
{{- $file := fromJson .Values.federation -}}
{{- if not (kindIs "map" $file.first) -}}
{{- fail "The value federation is not the text of a federation file; give it with --set-file federation=FILE." -}}
{{- end -}}
{{- if $file.changes }}{{ (last $file.changes).version | toJson }}{{ else }}{{ toJson $file.first }}{{ end -}}
{{- end -}}

{{/* The port of slot 0. It is 0 for a site without an address, which runs no validators. */}}
{{- define "site.port" -}}
{{- $port := .Values.service.port -}}
{{- range (include "site.members" . | fromJson).cards -}}
{{- if and (not $port) (eq .name $.Values.secrets.name) }}{{ $port = splitList ":" .address | last }}{{ end -}}
{{- end -}}
{{- int $port -}}
{{- end -}}

{{- define "site.image" -}}
{{- $image := .Values.image -}}
{{- $registry := $image.registry | trimSuffix "/" -}}
{{- $name := printf "flobc-site:%s" ($image.tag | default .Chart.AppVersion) -}}
image: {{ $image.reference | default (list $registry $name | compact | join "/") | quote }}
imagePullPolicy: {{ $image.pullPolicy }}
{{- end -}}
