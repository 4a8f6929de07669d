{{- range include "site.extraObjects" . | fromYamlArray }}
---
{{ toYaml . }}
{{- end }}
