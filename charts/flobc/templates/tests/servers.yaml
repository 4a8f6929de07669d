{{- if include "flobc.takesPart" . -}}
{{- $name := printf "%s-test-servers" (include "flobc.name" .) -}}
{{- $ledger := dict "root" . "role" "ledger" -}}
# The test uses a ledger's credentials. It writes to a temporary topic of the bundled Kafka; an external Kafka allows
# ledgers only to read, so the test reads the chain's log there.
apiVersion: v1
kind: Pod
{{ include "flobc.testPod" (dict "root" . "name" $name) }}
  restartPolicy: Never
  activeDeadlineSeconds: 300
  containers:
    - name: servers
      image: {{ include "flobc.image" $ledger | quote }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      command: [python, -m, flobc.ops.k8s_jobs, try-servers]
      {{- if eq .Values.kafka.mode "bundled" }}
      args: [--write]
      {{- end }}
      env:
        {{- include "flobc.settings" $ledger | nindent 8 }}
        - {name: FLOBC_GENESIS, value: /chain/genesis}
        - {name: FLOBC_DATA, value: /tmp}
        - {name: FLOBC_VALIDATORS, value: ""}
        {{- include "flobc.redisAccess" . | nindent 8 }}
      securityContext: {{- toYaml $.Values.containerSecurityContext | nindent 8 }}
      resources: {{- toYaml .Values.ledgers.resources | nindent 8 }}
      volumeMounts:
        - {name: chain, mountPath: /chain, readOnly: true}
        - {name: tmp, mountPath: /tmp}
        {{- include "flobc.accessMounts" $ledger | nindent 8 }}
  volumes:
    - name: chain
      configMap:
        name: {{ include "flobc.chainMap" . | quote }}
        items: [{key: genesis, path: genesis}]
    - name: tmp
      emptyDir: {sizeLimit: 256Mi}
    {{- include "flobc.accessVolumes" $ledger | nindent 4 }}
{{- end }}
