{{- if include "flobc.ledgerAddresses" . -}}
{{- $name := printf "%s-test-chain" (include "flobc.name" .) -}}
{{- $access := dict "root" . "role" "ledger" "servers" (list "grpc") -}}
apiVersion: v1
kind: Pod
{{ include "flobc.testPod" (dict "root" . "name" $name) }}
  restartPolicy: Never
  activeDeadlineSeconds: 300
  containers:
    - name: chain
      image: {{ include "flobc.image" (dict "root" . "role" "ledger") | quote }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      command: [python, -m, flobc.ops.k8s_jobs, verify-chain, {{ include "flobc.ledgerAddresses" . | quote }}]
      {{- with include "flobc.grpcAccess" $access }}
      env: {{- . | nindent 8 }}
      {{- end }}
      securityContext: {{- toYaml $.Values.containerSecurityContext | nindent 8 }}
      resources: {{- toYaml .Values.ledgers.resources | nindent 8 }}
      volumeMounts:
        - {name: chain, mountPath: /chain, readOnly: true}
        - {name: tmp, mountPath: /tmp}
        {{- include "flobc.accessMounts" $access | nindent 8 }}
  volumes:
    - name: chain
      configMap: {name: {{ include "flobc.chainMap" . | quote }}}
    - name: tmp
      emptyDir: {sizeLimit: 256Mi}
    {{- include "flobc.accessVolumes" $access | nindent 4 }}
{{- end }}
