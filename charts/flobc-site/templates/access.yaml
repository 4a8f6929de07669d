{{- $name := include "site.name" . -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: {{- include "site.labels" . | nindent 4 }}
---
# It has no rights. The namespace's default account might have some, or an identity at a cloud provider.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}-study
  labels: {{- include "site.labels" . | nindent 4 }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  labels: {{- include "site.labels" . | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [pods], verbs: [create, list, delete]}
  - {apiGroups: [""], resources: [configmaps], verbs: [get, patch], resourceNames: [{{ $name }}-proposals, {{ $name }}-decisions]}
  {{- with include "site.dataClaims" . | fromYamlArray }}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get], resourceNames: {{ toJson . }}}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  labels: {{- include "site.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ .Release.Namespace | quote }}}
{{- range $role, $queue := dict "researcher" "proposals" "steward" "decisions" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-{{ $role }}
  labels: {{- include "site.labels" $ | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [configmaps], verbs: [patch], resourceNames: [{{ $name }}-{{ $queue }}]}
  - {apiGroups: [""], resources: [pods], verbs: [list]}
  # Only the site's pod: a port-forward to a study's pod would reach its Redis.
  - {apiGroups: [""], resources: [pods/portforward], verbs: [get, create], resourceNames: [{{ $name }}-0]}
{{- end }}
