{{- /* Images without a reference have one version, so one of them is checked. The genesis Job checks a validator's. */ -}}
{{- $checked := .Values.genesis.create | ternary (list (get .Values.image.references "validator")) (list) -}}
{{- $roles := list -}}
{{- range $role := include "flobc.roles" . | fromYamlArray -}}
{{- $reference := get $.Values.image.references $role -}}
{{- if and (has $role (list "trainer" "validator" "ledger" "explorer")) (not (has $reference $checked)) -}}
{{- $checked = append $checked $reference -}}
{{- $roles = append $roles $role -}}
{{- end -}}
{{- end -}}
{{- $hasHooks := or .Release.IsUpgrade (not (include "flobc.isRenderOnly" .)) -}}
{{- if and $hasHooks $roles -}}
{{- $name := printf "%s-check" (include "flobc.name" .) -}}
{{- $ids := dict "root" . "role" "check" -}}
{{- $hook := dict "helm.sh/hook" "pre-upgrade,pre-rollback" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
  annotations: {{- merge (dict "helm.sh/hook-weight" "-10") $hook | toYaml | nindent 4 }}
automountServiceAccountToken: false
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
  annotations: {{- merge (dict "helm.sh/hook-weight" "-10") $hook | toYaml | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "flobc.selector" $ids | nindent 6 }}
  policyTypes: [Ingress, Egress]
  ingress: []
  egress: []
{{- end }}
{{- range $index, $role := $roles }}
---
# Fails before any pod changes if the new images cannot continue the chain.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ printf "%s-%d" $name $index | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
  annotations: {{- merge (dict "helm.sh/hook-weight" "-5" "helm.sh/hook-output-log-policy" "hook-failed") $hook | toYaml | nindent 4 }}
spec:
  {{- include "flobc.job" $ | nindent 2 }}
  podFailurePolicy: {{- include "flobc.refusal" "check" | nindent 4 }}
  template:
    metadata: {{- include "flobc.podMetadata" $ids | nindent 6 }}
    spec:
      {{- include "flobc.pod" $ids | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: check
          image: {{ include "flobc.image" (dict "root" $ "role" $role) | quote }}
          imagePullPolicy: {{ $.Values.image.pullPolicy }}
          command: [python, -m, flobc.ops.k8s_jobs, check-genesis]
          args: [/chain/genesis, {{ include "flobc.chainMap" $ | quote }}]
          securityContext: {{- toYaml $.Values.containerSecurityContext | nindent 12 }}
          resources: {{- toYaml $.Values.genesis.resources | nindent 12 }}
          volumeMounts:
            - {name: chain, mountPath: /chain, readOnly: true}
      volumes:
        - name: chain
          configMap: {name: {{ include "flobc.chainMap" $ | quote }}, optional: true}
{{- end }}
{{- end }}
