{{- if include "flobc.ledgerAddresses" . -}}
{{- $name := printf "%s-test-chain" (include "flobc.name" .) -}}
{{- $ids := dict "root" . "role" "test" -}}
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation # keep the pod until the next test, because Helm 3 reads the logs after deleting
spec:
  {{- include "flobc.pod" $ids | nindent 2 }}
  restartPolicy: Never
  activeDeadlineSeconds: 300
  containers:
    - name: chain
      image: {{ include "flobc.image" (dict "root" . "role" "ledger") | quote }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      command: [python, -m, flobc.ops.k8s_jobs, verify-chain, {{ include "flobc.ledgerAddresses" . | quote }}]
      {{- with include "flobc.grpcAccess" (dict "root" . "role" "ledger") }}
      env: {{- . | nindent 8 }}
      {{- end }}
      securityContext: {{- toYaml $.Values.containerSecurityContext | nindent 8 }}
      resources: {{- toYaml .Values.ledgers.resources | nindent 8 }}
      volumeMounts:
        - {name: chain, mountPath: /chain, readOnly: true}
        - {name: tmp, mountPath: /tmp}
        {{- with .Values.grpc.tls.ledger }}
        - {name: secret-grpc, mountPath: /secrets/grpc, readOnly: true}
        {{- end }}
  volumes:
    - name: chain
      configMap: {name: {{ include "flobc.chainMap" . | quote }}}
    - name: tmp
      emptyDir: {sizeLimit: 256Mi}
    {{- with .Values.grpc.tls.ledger }}
    - name: secret-grpc
      secret: {secretName: {{ . | quote }}, defaultMode: 0440}
    {{- end }}
{{- end }}
