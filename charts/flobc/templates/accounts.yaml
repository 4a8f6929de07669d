{{- /* A ServiceAccount without rights for each role. Roles that use the Kubernetes API define their own. */ -}}
{{- range $role := without (include "flobc.roles" . | fromYamlArray) "prometheus" }}
{{- include "flobc.account" (dict "root" $ "role" $role) }}
{{- end }}
