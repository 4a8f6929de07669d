{{- $name := include "site.name" . -}}
{{- $port := include "site.port" . | int -}}
{{- $slots := int .Values.slots -}}
{{- $service := .Values.service -}}
{{- $policy := .Values.networkPolicy -}}
{{- $ids := dict "root" . "role" "site" -}}
{{- $study := dict "root" . "role" "study" -}}
{{- if $port }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "site.labels" $ids | nindent 4 }}
  annotations: {{ toJson $service.annotations }}
spec:
  type: {{ $service.type }}
  ipFamilyPolicy: {{ $service.ipFamilyPolicy }}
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
---
# By default, all egress is allowed, because a policy cannot name hosts. This pod runs no code of studies, and its proxy
# checks names.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  labels: {{- include "site.labels" $ids | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "site.selector" $ids | nindent 6 }}
  policyTypes: [Ingress, Egress]
  egress: {{ toJson $policy.egress }}
  ingress:
    # The proxy, and the port at which a study's pod checks that its own policy has effect.
    - from:
        - podSelector:
            matchLabels: {{- include "site.selector" $study | nindent 14 }}
      ports: [{port: 3128, protocol: TCP}, {port: 3129, protocol: TCP}]
  {{- with $policy.monitoring }}
    - from: {{ toJson . }}
      ports: [{port: 9100, protocol: TCP}]
  {{- end }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}-study
  labels: {{- include "site.labels" $ids | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "site.selector" $study | nindent 6 }}
  policyTypes: [Ingress, Egress]
  # Only the site's proxy. Not even DNS, because queries can carry data to any name server.
  egress:
    - to:
        - podSelector:
            matchLabels: {{- include "site.selector" $ids | nindent 14 }}
      ports: [{port: 3128, protocol: TCP}]
{{- if or $port $policy.monitoring }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}-nodes
  labels: {{- include "site.labels" $ids | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "site.selector" $study | nindent 6 }}
    matchExpressions: [{key: flobc/job, operator: DoesNotExist}]
  policyTypes: [Ingress]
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
{{- end }}
