{{- $name := include "site.name" . -}}
{{- $port := include "site.port" . | int -}}
{{- $slots := int .Values.slots -}}
{{- $service := .Values.service -}}
{{- $policy := .Values.networkPolicy -}}
{{- $study := dict "root" . "role" "study" -}}
{{- if $port }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "site.labels" . | nindent 4 }}
  annotations: {{ toJson $service.annotations }}
spec:
  type: {{ $service.type }}
  publishNotReadyAddresses: true
  selector: {{- include "site.selector" $study | nindent 4 }}
  # Only the pod of the study in a slot has a port of that name, so this Service never changes.
  ports:
    {{- range until $slots }}
    - name: slot-{{ . }}
      port: {{ add $port . }}
      targetPort: slot-{{ . }}
      {{- if eq $service.type "NodePort" }}
      nodePort: {{ add $port . }}
      {{- end }}
    {{- end }}
{{- end }}
{{- if $policy.enabled }}
{{- $members := include "site.members" . | fromJson }}
---
# Egress stays open, because the address of the Kubernetes API is unknown here. This pod runs no code of studies.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  labels: {{- include "site.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "site.selector" (dict "root" . "role" "site") | nindent 6 }}
  policyTypes: [Ingress]
  {{- with $policy.monitoring }}
  ingress:
    - from: {{ toJson . }}
      ports: [{port: 9100, protocol: TCP}]
  {{- end }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}-study
  labels: {{- include "site.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "site.selector" $study | nindent 6 }}
  policyTypes: [Ingress, Egress]
  {{- if or $port $policy.monitoring }}
  ingress:
    {{- if $port }}
    - from: {{ toJson $policy.peers }}
      ports: [{port: {{ $port }}, endPort: {{ add $port $slots -1 }}, protocol: TCP}]
    {{- end }}
    {{- with $policy.monitoring }}
    - from: {{ toJson . }}
      ports: [{port: 9100, endPort: 9102, protocol: TCP}]
    {{- end }}
  {{- end }}
  egress:
    - ports:
        - {port: 53, protocol: UDP}
        - {port: 53, protocol: TCP}
        {{- range regexFindAll ":[0-9]+(,|$)" $members.kafka -1 | uniq }}
        - {port: {{ trimAll ":," . }}, protocol: TCP}
        {{- end }}
        {{- $firsts := list $port }}
        {{- range $members.cards }}{{ $firsts = append $firsts (splitList ":" .address | last | int) }}{{ end }}
        # Cards do not say how many slots a site has; this allows 32.
        {{- range $firsts | compact | uniq }}
        - {port: {{ . }}, endPort: {{ add . (max 32 $slots) -1 | min 65535 }}, protocol: TCP}
        {{- end }}
    {{- with $policy.extraEgress }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}
