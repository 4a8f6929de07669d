{{/* The rights of the site's pod. */}}
{{- define "site.rules" -}}
{{- $name := include "site.name" . -}}
- {apiGroups: [""], resources: [pods], verbs: [create, list, delete]}
- {apiGroups: [""], resources: [configmaps], verbs: [get, patch], resourceNames: [{{ $name }}-proposals, {{ $name }}-decisions]}
{{- with include "site.dataClaims" . | fromYamlArray }}
- {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get], resourceNames: {{ toJson . }}}
{{- end }}
{{- end -}}

{{- $name := include "site.name" . -}}
{{- $ids := dict "root" . "role" "site" -}}
{{- include "site.account" (merge (dict "rules" (include "site.rules" .)) $ids) }}
{{- /* It has no rights. The namespace's default account might have some, or an identity at a cloud provider. */}}
{{- include "site.account" (dict "root" . "role" "study") }}
{{- range $role, $queue := dict "researcher" "proposals" "steward" "decisions" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-{{ $role }}
  labels: {{- include "site.labels" $ids | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [configmaps], verbs: [patch], resourceNames: [{{ $name }}-{{ $queue }}]}
  - {apiGroups: [""], resources: [pods], verbs: [list]}
  # Only the site's pod: a port-forward to a study's pod would reach its nodes.
  - {apiGroups: [""], resources: [pods/portforward], verbs: [get, create], resourceNames: [{{ $name }}-0]}
{{- end }}
