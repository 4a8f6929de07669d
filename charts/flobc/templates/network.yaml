{{- if .Values.networkPolicy.enabled }}
{{- $flows := include "flobc.flows" . | fromYamlArray }}
{{- $policy := .Values.networkPolicy }}
{{- $hooks := include "flobc.hookRoles" . | fromYaml }}
{{- $roles := concat (include "flobc.roles" . | fromYamlArray) (keys $hooks | sortAlpha) }}
{{- range $role := $roles }}
{{- $ids := dict "root" $ "role" $role }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "flobc.name" $ }}-{{ $role }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
  {{- if hasKey $hooks $role }}
  annotations: {{- include "flobc.roleHook" $ids | nindent 4 }}
  {{- end }}
spec:
  podSelector:
    matchLabels: {{- include "flobc.selector" $ids | nindent 6 }}
  policyTypes: [Ingress, Egress]
  ingress:
    {{- with $policy.extraIngress }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
    {{- range $flow := $flows }}
    {{- if and (eq $flow.to $role) (has $flow.from $roles) }}
    - from:
        - podSelector:
            matchLabels: {{- include "flobc.selector" (dict "root" $ "role" $flow.from) | nindent 14 }}
      ports:
        - {port: {{ $flow.port }}, protocol: TCP}
    {{- end }}
    {{- end }}
    {{- if and (has $role (list "kafka" "validator" "ledger")) $policy.peers }}
    - from: {{- toYaml $policy.peers | nindent 8 }}
      ports:
        - {port: {{ eq $role "kafka" | ternary 9092 7000 }}, protocol: TCP}
    {{- end }}
    {{- if and (eq $role "ledger") $policy.clients }}
    - from: {{- toYaml $policy.clients | nindent 8 }}
      ports:
        - {port: 7000, protocol: TCP}
    {{- end }}
    {{- if and (eq $role "explorer") $policy.viewers }}
    - from: {{- toYaml $policy.viewers | nindent 8 }}
      ports:
        - {port: 8080, protocol: TCP}
    {{- end }}
    {{- if and (has $role (list "trainer" "validator" "ledger" "explorer")) $policy.monitoring }}
    - from: {{- toYaml $policy.monitoring | nindent 8 }}
      ports:
        - {port: 9100, protocol: TCP}
    {{- end }}
  egress:
    {{- with $policy.extraEgress }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
    {{- if or $policy.extraEgress (not (has $role (list "redis" "check"))) }}
    # names
    - ports:
        {{- range $policy.dnsPorts }}
        - {port: {{ . }}, protocol: UDP}
        - {port: {{ . }}, protocol: TCP}
        {{- end }}
    {{- end }}
    {{- range $flow := $flows }}
    {{- if eq $flow.from $role }}
    {{- if has $flow.to $roles }}
    - to:
        - podSelector:
            matchLabels: {{- include "flobc.selector" (dict "root" $ "role" $flow.to) | nindent 14 }}
      ports:
        - {port: {{ $flow.port }}, protocol: TCP}
    {{- end }}
    {{- with include "flobc.outside" (dict "root" $ "role" $flow.to) | fromYamlArray }}
    # {{ $flow.to }} outside this release
    - ports:
        {{- range . }}
        - {port: {{ . }}, protocol: TCP}
        {{- end }}
    {{- end }}
    {{- end }}
    {{- end }}
{{- end }}
{{- end }}
