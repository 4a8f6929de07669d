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

{{- define "site.labels" -}}
{{ include "site.selector" (dict "root" . "role" "site") }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version }}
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

{{/* Settings of both kinds of pods. */}}
{{- define "site.pod" -}}
enableServiceLinks: false
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - {name: {{ . | quote }}}
  {{- end }}
{{- end }}
{{- end -}}

{{- define "site.image" -}}
{{- $image := .Values.image -}}
{{- $registry := $image.registry | trimSuffix "/" -}}
{{- $name := printf "flobc-site:%s" ($image.tag | default .Chart.AppVersion) -}}
image: {{ $image.reference | default (list $registry $name | compact | join "/") | quote }}
imagePullPolicy: {{ $image.pullPolicy }}
{{- end -}}
