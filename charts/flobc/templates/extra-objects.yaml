{{- range include "flobc.extraObjects" . | fromYamlArray }}
---
{{ toYaml . }}
{{- end }}
