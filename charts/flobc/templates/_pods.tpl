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

{{- define "flobc.indexVariable" -}}
- name: FLOBC_INDEX
  valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
{{- end -}}

{{/* The threads of a service. A trainer gets one for each core of its CPU limit, or else of its request, unless several
     trainers or a launcher's ranks share its pod. Without this, it would start one for each core of the machine. */}}
{{- define "flobc.threadsVariable" -}}
{{- $options := dict -}}
{{- if eq .role "trainer" }}{{ $options = include "flobc.options" . | fromYaml }}{{ end -}}
{{- $given := list -}}
{{- range $options.extraEnv }}{{ $given = append $given .name }}{{ end -}}
{{- $resource := "" -}}
{{- if and $options.resources (not $options.launcher) (eq (int .root.Values.trainers.perPod) 1) -}}
{{- if dig "requests" "cpu" "" $options.resources }}{{ $resource = "requests.cpu" }}{{ end -}}
{{- if dig "limits" "cpu" "" $options.resources }}{{ $resource = "limits.cpu" }}{{ end -}}
{{- end -}}
{{- if not (has "OMP_NUM_THREADS" $given) -}}
- {name: OMP_NUM_THREADS, {{ if $resource }}valueFrom: {resourceFieldRef: {resource: {{ $resource }}}}{{ else }}value: "1"{{ end }}}
{{- end -}}
{{- end -}}

{{/* Settings of all services that take part in the chain. Takes root and role. */}}
{{- define "flobc.settings" -}}
- {name: FLOBC_KAFKA, value: {{ include "flobc.kafkaAddress" .root | quote }}}
{{- if ne .role "trainer" }}
- {name: FLOBC_LISTEN, value: "[::]:7000"}
{{- end }}
{{- if .root.Values.patience }}
- {name: FLOBC_PATIENCE, value: {{ .root.Values.patience | int64 | quote }}}
- {name: FLOBC_MONITOR, value: {{ .root.Values.monitor | quote }}}
{{- end }}
- {name: FLOBC_METRICS, value: "[::]:9100"}
- {name: FLOBC_LOG_LEVEL, value: {{ .root.Values.logLevel | quote }}}
{{ include "flobc.threadsVariable" . }}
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
     after skaffold's hook has ended it, because Kubernetes waits longer before each restart of a container.
     Takes root and role, and optionally another program. */}}
{{- define "flobc.codeCommand" -}}
{{- $program := .program | default (printf "flobc_%s" .role) -}}
{{- if .root.Values.development -}}
{{- $stop := "trap 'kill $!; wait; exit' TERM" -}}
{{- $loop := printf "while :; do python -m %s & echo $! >/tmp/service.pid; wait; sleep 1; done" $program -}}
[sh, -c, {{ printf "%s; %s" $stop $loop | quote }}]
{{- else -}}
[python, -m, {{ $program }}]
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
