{{- $count := include "flobc.trainers" . | int -}}
{{- if or $count (eq .Values.scaling "external") -}}
{{- $name := printf "%s-trainer" (include "flobc.name" .) -}}
{{- $ids := dict "root" . "role" "trainer" -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
spec:
  clusterIP: None
  selector: {{- include "flobc.selector" $ids | nindent 4 }}
  ports:
    - {name: metrics, port: 9100, targetPort: metrics}
{{- range $set := include "flobc.statefulSets" $ids | fromYamlArray }}
{{- $ids := dict "root" $ "role" "trainer" "group" $set.group }}
{{- with $ }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $set.name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
  annotations:
    {{- include "flobc.fixedAnnotation" . | nindent 4 }}
    {{- with include "flobc.describeExperiment" $set.group }}
    flobc/experiment: {{ . | quote }} # for flobc explorer --release
    {{- end }}
spec:
  serviceName: {{ $name | quote }}
  {{- with include "flobc.replicas" (dict "root" . "kind" "StatefulSet" "name" $set.name "count" (int $set.count) "keep" (and $set.isRest (eq .Values.scaling "external"))) }}
  {{ . }}
  {{- end }}
  {{- with int $set.first }}
  ordinals: {start: {{ . }}}
  {{- end }}
  podManagementPolicy: Parallel
  updateStrategy:
    {{- toYaml .Values.trainers.updateStrategy | nindent 4 }}
    {{- if eq .Values.trainers.updateStrategy.type "OnDelete" }}
    rollingUpdate: null # Kubernetes may have filled it in, and refuses it beside this type
    {{- end }}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain} # a trainer keeps its key when it is scaled up again
  selector:
    matchLabels: {{- include "flobc.selector" $ids | nindent 6 }}
  template:
    {{- include "flobc.pod" $ids | nindent 4 }}
      {{- include "flobc.spread" (omit $ids "group") | nindent 6 }}
      terminationGracePeriodSeconds: 30 # shutdown takes at most 10 s
      shareProcessNamespace: true # as process 1, a program that still starts would miss SIGTERM, and be killed later
      initContainers:
        {{- include "flobc.enrol" (merge (dict "groupName" (include "flobc.groupName" $set)) $ids) | nindent 8 }}
        {{- include "flobc.codeContainer" $ids | nindent 8 }}
      containers:
        - name: trainer
          image: {{ include "flobc.image" $ids | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          {{- $isExperiment := include "flobc.describeExperiment" $set.group }}
          command: {{ include "flobc.codeCommand" (merge (dict "program" (and $isExperiment "flobc_trainer.experimental")) $ids) }}
          env:
            {{- include "flobc.learnerSettings" $ids | nindent 12 }}
            {{- $shards := include "flobc.trainersOwnData" . | empty | ternary .Values.data.shards 1 | int }}
            {{- include "flobc.divisionSetting" (dict "root" . "name" "FLOBC_SHARDS" "value" $shards "key" "shards") | nindent 12 }}
            {{- if include "flobc.trainersOwnData" . }}
            - {name: FLOBC_OWN_DATA, value: "true"}
            {{- end }}
            - {name: FLOBC_KEY, value: "/data/keys/trainer-{index}"}
            - {name: FLOBC_TRAINERS_PER_PROCESS, value: {{ .Values.trainers.perPod | quote }}}
            - {name: FLOBC_MIN_INTERVAL_MS, value: {{ .Values.trainers.minIntervalMs | int64 | quote }}}
            - {name: FLOBC_LEDGERS, value: {{ include "flobc.ledgerAddresses" . | quote }}}
            {{- if eq .Values.genesis.admission "invite" }}
            - {name: FLOBC_INVITATION, value: /data/invitation}
            {{- end }}
            {{- with $set.group.attack }}
            - {name: FLOBC_ATTACKS, value: {{ list . | toJson | quote }}}
            {{- end }}
            {{- with $set.group.slowdown }}
            - {name: FLOBC_SLOWDOWNS, value: {{ toString . | list | toJson | quote }}}
            {{- end }}
          ports:
            - {name: metrics, containerPort: 9100}
          # A trainer serves only metrics, and exits by itself after a permanent error.
          startupProbe:
            tcpSocket: {port: metrics}
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            tcpSocket: {port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Ready means that it trains. A rolling restart waits for that before it stops the next trainer.
          readinessProbe:
            httpGet: {port: metrics, path: /ready}
            periodSeconds: 2
            timeoutSeconds: 3
          securityContext: {{- toYaml $.Values.containerSecurityContext | nindent 12 }}
          resources: {{- toYaml (include "flobc.options" $ids | fromYaml).resources | nindent 12 }}
          volumeMounts: {{- include "flobc.learnerMounts" $ids | nindent 12 }}
      volumes: {{- include "flobc.learnerVolumes" $ids | nindent 8 }}
  volumeClaimTemplates: {{- include "flobc.learnerClaims" $ids | nindent 4 }}
{{- end }}
{{- end }}
{{- end }}
