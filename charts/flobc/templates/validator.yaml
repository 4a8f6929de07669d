{{- $count := include "flobc.validators" . | int -}}
{{- if $count -}}
{{- $name := printf "%s-validator" (include "flobc.name" .) -}}
{{- $ids := dict "root" . "role" "validator" -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # nodes that are catching up serve models, too
  selector: {{- include "flobc.selector" $ids | nindent 4 }}
  ports:
    - {name: grpc, port: 7000, targetPort: grpc}
    - {name: metrics, port: 9100, targetPort: metrics}
{{- range $set := include "flobc.statefulSets" $ids | fromYamlArray }}
{{- $ids := dict "root" $ "role" "validator" "group" $set.group }}
{{- with $ }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $set.name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
  annotations: {{- include "flobc.fixedAnnotation" . | nindent 4 }}
spec:
  serviceName: {{ $name | quote }}
  replicas: {{ int $set.count }}
  {{- with int $set.first }}
  ordinals: {start: {{ . }}}
  {{- end }}
  podManagementPolicy: Parallel
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain} # the volume holds the validator's last seal
  selector:
    matchLabels: {{- include "flobc.selector" $ids | nindent 6 }}
  template:
    {{- include "flobc.pod" $ids | nindent 4 }}
      {{- include "flobc.spread" (omit $ids "group") | nindent 6 }}
      terminationGracePeriodSeconds: 30 # shutdown takes at most 10 s
      shareProcessNamespace: true # as process 1, a program that still starts would miss SIGTERM, and be killed later
      initContainers:
        {{- include "flobc.enrol" $ids | nindent 8 }}
        {{- include "flobc.codeContainer" $ids | nindent 8 }}
      containers:
        - name: validator
          image: {{ include "flobc.image" $ids | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: {{ include "flobc.codeCommand" $ids }}
          env:
            {{- include "flobc.learnerSettings" $ids | nindent 12 }}
            - {name: FLOBC_KEY, value: /data/keys/validator-$(FLOBC_INDEX)}
            - {name: FLOBC_VALIDATORS, value: "file:/addresses/validators"}
            - {name: FLOBC_SCORERS, value: {{ .Values.validators.scorers | quote }}}
            - {name: FLOBC_KEEP_PAYLOADS, value: {{ .Values.validators.keepPayloads | quote }}}
            {{- /* Others may own a chain that was created elsewhere, and its rounds would wait for these validators. */}}
            - {name: FLOBC_REST, value: {{ and .Values.rest .Values.genesis.create (not .Values.rounds) | quote }}}
          ports:
            - {name: grpc, containerPort: 7000}
            - {name: metrics, containerPort: 9100}
          {{- include "flobc.probes" $ids | nindent 10 }}
          securityContext: {{- toYaml $.Values.containerSecurityContext | nindent 12 }}
          resources: {{- toYaml .Values.validators.resources | nindent 12 }}
          volumeMounts: {{- include "flobc.learnerMounts" $ids | nindent 12 }}
      volumes: {{- include "flobc.learnerVolumes" $ids | nindent 8 }}
  volumeClaimTemplates: {{- include "flobc.learnerClaims" $ids | nindent 4 }}
{{- end }}
{{- end }}
{{- end }}
