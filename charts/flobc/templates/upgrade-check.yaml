{{- $roles := include "flobc.checkedRoles" . | fromYamlArray -}}
{{- if $roles -}}
{{- $name := printf "%s-check" (include "flobc.name" .) -}}
{{- $ids := dict "root" . "role" "check" -}}
{{- include "flobc.hookAccount" $ids }}
{{- range $index, $role := $roles }}
---
# Fails before any pod changes if the new images cannot continue the chain.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ printf "%s-%d" $name $index | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
  annotations: {{- include "flobc.roleHook" (merge (dict "weight" -5) $ids) | nindent 4 }}
spec:
  {{- include "flobc.job" $ | nindent 2 }}
  podFailurePolicy: {{- include "flobc.refusal" "check" | nindent 4 }}
  template:
    {{- include "flobc.pod" (merge (dict "sidecar" "none") $ids) | nindent 4 }}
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
