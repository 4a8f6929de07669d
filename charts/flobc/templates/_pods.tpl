{{/* Settings of all pods. Takes root, role, and token: whether the pod uses the Kubernetes API. */}}
{{- define "flobc.pod" -}}
{{- $options := include "flobc.options" . | fromYaml -}}
enableServiceLinks: false
serviceAccountName: {{ include "flobc.name" .root }}-{{ .role }}
automountServiceAccountToken: {{ .token | default false }}
securityContext: {{- toYaml .root.Values.podSecurityContext | nindent 2 }}
{{- with .root.Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - {name: {{ . | quote }}}
  {{- end }}
{{- end }}
{{- with $options.priorityClassName }}
priorityClassName: {{ . | quote }}
{{- end }}
{{- with $options.runtimeClassName }}
runtimeClassName: {{ . | quote }}
{{- end }}
{{- with $options.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with $options.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with $options.affinity }}
affinity: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/* Labels and annotations of a role's pods. They contain no version, which would restart all pods on each upgrade. */}}
{{- define "flobc.podMetadata" -}}
{{- $options := include "flobc.options" . | fromYaml -}}
labels:
  {{- include "flobc.selector" . | nindent 2 }}
  {{- with $options.podLabels }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- with merge (deepCopy (.annotations | default dict)) ($options.podAnnotations | default dict) }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/* Spreads the pods of a role over different nodes. Takes root and role. */}}
{{- define "flobc.spread" -}}
{{- if .root.Values.topologySpread.enabled }}
topologySpreadConstraints:
  - maxSkew: 1
    topologyKey: {{ .root.Values.topologySpread.topologyKey | quote }}
    whenUnsatisfiable: {{ .root.Values.topologySpread.whenUnsatisfiable }}
    labelSelector:
      matchLabels: {{- include "flobc.selector" . | nindent 8 }}
{{- end }}
{{- end -}}

{{/* Settings of the Jobs that are hooks. A Job is immutable, so without Helm it must expire before it can run with other
     values. Its name stays the same, so that two changes never run at once. */}}
{{- define "flobc.job" -}}
backoffLimit: 6
{{- if include "flobc.isRenderOnly" . }}
ttlSecondsAfterFinished: 60
{{- end }}
{{- end -}}

{{/* Annotations of the genesis Job and of what it needs. They come first, because all pods need the genesis. */}}
{{- define "flobc.genesisHook" -}}
helm.sh/hook: pre-install,pre-upgrade,pre-rollback
helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end -}}

{{/* Do not retry a Job that exits with 2, because it needs a change by the user. Takes the container's name. */}}
{{- define "flobc.refusal" -}}
rules:
  - action: FailJob
    onExitCodes: {containerName: {{ . }}, operator: In, values: [2]}
    onPodConditions: [] # required by Kubernetes 1.28
{{- end -}}

{{- define "flobc.indexVariable" -}}
- name: FLOBC_INDEX
  valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
{{- end -}}

{{/* Settings of all services that take part in the chain. Takes root and role. */}}
{{- define "flobc.settings" -}}
- {name: FLOBC_KAFKA, value: {{ include "flobc.kafkaAddress" .root | quote }}}
{{- if ne .role "trainer" }}
- {name: FLOBC_LISTEN, value: "[::]:7000"}
{{- end }}
- {name: FLOBC_METRICS, value: "[::]:9100"}
- {name: FLOBC_LOG_LEVEL, value: {{ .root.Values.logLevel | quote }}}
- {name: OMP_NUM_THREADS, value: "1"}
{{- with .root.Values.tracing }}
{{- if .endpoint }}
- {name: OTEL_EXPORTER_OTLP_ENDPOINT, value: {{ .endpoint | quote }}}
- {name: OTEL_TRACES_SAMPLER, value: parentbased_traceidratio}
- {name: OTEL_TRACES_SAMPLER_ARG, value: {{ .sampleRatio | quote }}}
{{- end }}
{{- end }}
{{- include "flobc.kafkaAccess" . }}
{{- include "flobc.grpcAccess" . }}
{{- end -}}

{{/* A role's certificate for mutual TLS between services. Takes root and role. */}}
{{- define "flobc.grpcAccess" -}}
{{- if get .root.Values.grpc.tls .role }}
- {name: FLOBC_GRPC_CA, value: /secrets/grpc/ca.crt}
- {name: FLOBC_GRPC_CERTIFICATE, value: /secrets/grpc/tls.crt}
- {name: FLOBC_GRPC_KEY, value: /secrets/grpc/tls.key}
{{- end }}
{{- end -}}

{{/* A role's credentials for an external Kafka. Their names may contain $(FLOBC_INDEX). Takes root and role. */}}
{{- define "flobc.kafkaAccess" -}}
{{- $kafka := .root.Values.kafka -}}
{{- $own := get $kafka.external .role | default dict -}}
{{- if and (eq $kafka.mode "external") (ne $kafka.external.security "plaintext") }}
- {name: FLOBC_KAFKA_SECURITY, value: {{ $kafka.external.security | quote }}}
{{- if hasPrefix "sasl" $kafka.external.security }}
{{- with $kafka.external.saslMechanism }}
- {name: FLOBC_KAFKA_SASL_MECHANISM, value: {{ . | quote }}}
{{- end }}
- {name: FLOBC_KAFKA_USER, value: {{ $own.user | quote }}}
- {name: FLOBC_KAFKA_PASSWORD_FILE, value: {{ printf "/secrets/kafka/%s" $own.passwordKey | quote }}}
{{- end }}
{{- if or (eq $kafka.external.security "ssl") (eq $kafka.external.security "sasl_ssl") }}
- {name: FLOBC_KAFKA_CA, value: /secrets/kafka/ca.crt}
{{- end }}
{{- if eq $kafka.external.security "ssl" }}
- {name: FLOBC_KAFKA_CERTIFICATE, value: /secrets/kafka/tls.crt}
- {name: FLOBC_KAFKA_KEY, value: /secrets/kafka/tls.key}
{{- end }}
{{- end }}
{{- end -}}

{{/* A ledger's credentials for an external Redis. */}}
{{- define "flobc.redisAccess" -}}
{{- $redis := .Values.redis.external -}}
- {name: FLOBC_REDIS, value: {{ include "flobc.redisAddress" . | quote }}}
{{- if eq .Values.redis.mode "external" }}
{{- with $redis.user }}
- {name: FLOBC_REDIS_USER, value: {{ . | quote }}}
{{- end }}
{{- if $redis.existingSecret }}
{{- if $redis.password }}
- {name: FLOBC_REDIS_PASSWORD_FILE, value: /secrets/redis/password}
{{- end }}
{{- if $redis.sentinel.password }}
- {name: FLOBC_REDIS_SENTINEL_PASSWORD_FILE, value: /secrets/redis/sentinel-password}
{{- end }}
{{- if $redis.tls }}
- {name: FLOBC_REDIS_CA, value: /secrets/redis/ca.crt}
{{- if $redis.clientCertificate }}
- {name: FLOBC_REDIS_CERTIFICATE, value: /secrets/redis/tls.crt}
- {name: FLOBC_REDIS_KEY, value: /secrets/redis/tls.key}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end -}}

{{/* The Secrets with a role's credentials, by mount path. Takes root and role; returns YAML. */}}
{{- define "flobc.accessSecrets" -}}
{{- $values := .root.Values -}}
{{- $found := dict -}}
{{- if and (eq $values.kafka.mode "external") (ne $values.kafka.external.security "plaintext") (hasKey $values.kafka.external .role) -}}
{{- $_ := set $found "kafka" (get (get $values.kafka.external .role) "existingSecret") -}}
{{- end -}}
{{- if and (eq .role "ledger") (eq $values.redis.mode "external") $values.redis.external.existingSecret -}}
{{- $_ := set $found "redis" $values.redis.external.existingSecret -}}
{{- end -}}
{{- with get $values.grpc.tls .role -}}
{{- $_ := set $found "grpc" . -}}
{{- end -}}
{{- toYaml $found -}}
{{- end -}}

{{- define "flobc.accessMounts" -}}
{{- range $place, $_ := include "flobc.accessSecrets" . | fromYaml }}
- {name: secret-{{ $place }}, mountPath: /secrets/{{ $place }}, readOnly: true}
{{- end }}
{{- end -}}

{{- define "flobc.accessVolumes" -}}
{{- range $place, $secret := include "flobc.accessSecrets" . | fromYaml }}
- name: secret-{{ $place }}
  secret: {secretName: {{ $secret | quote }}, defaultMode: 0440}
{{- end }}
{{- end -}}

{{/* A volume claim template. Kubernetes does not allow changes to it, so it contains no version. The volumes outlive the
     release. Takes root, role, name, storage and storageClassName. */}}
{{- define "flobc.claim" -}}
- apiVersion: v1
  kind: PersistentVolumeClaim
  metadata:
    name: {{ .name | quote }}
    labels: {{- include "flobc.selector" . | nindent 6 }}
    annotations: {helm.sh/resource-policy: keep}
  spec:
    accessModes: [ReadWriteOnce]
    {{- with .storageClassName }}
    storageClassName: {{ . | quote }}
    {{- end }}
    resources: {requests: {storage: {{ .storage }}}}
{{- end -}}

{{/* For development: a writable volume with a copy of the image's code. Takes root and role. */}}
{{- define "flobc.codeContainer" -}}
{{- if .root.Values.development -}}
- name: code
  image: {{ include "flobc.image" . | quote }}
  imagePullPolicy: {{ .root.Values.image.pullPolicy }}
  command: [cp, -r, /app/., /code]
  securityContext: {{- toYaml .root.Values.containerSecurityContext | nindent 4 }}
  resources: {{- toYaml (include "flobc.options" . | fromYaml).resources | nindent 4 }}
  volumeMounts:
    - {name: code, mountPath: /code}
{{- end -}}
{{- end -}}

{{/* The command of a service; a task's image contains two programs. For development, a shell starts the service again
     after skaffold's hook has ended it, because Kubernetes waits longer before each restart of a container. */}}
{{- define "flobc.codeCommand" -}}
{{- if .root.Values.development -}}
{{- $stop := "trap 'kill $!; wait; exit' TERM" -}}
{{- $loop := printf "while :; do python -m flobc_%s & echo $! >/tmp/service.pid; wait; sleep 1; done" .role -}}
[sh, -c, {{ printf "%s; %s" $stop $loop | quote }}]
{{- else -}}
[python, -m, flobc_{{ .role }}]
{{- end -}}
{{- end -}}

{{- define "flobc.codeMount" -}}
{{- if .root.Values.development }}
- {name: code, mountPath: /app}
{{- end }}
{{- end -}}

{{- define "flobc.codeVolume" -}}
{{- if .root.Values.development }}
- name: code
  emptyDir: {sizeLimit: 64Mi}
{{- end }}
{{- end -}}
