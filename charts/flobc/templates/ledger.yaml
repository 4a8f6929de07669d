{{- if include "flobc.hasLedgers" . -}}
{{- $name := printf "%s-ledger" (include "flobc.name" .) -}}
{{- $ids := dict "root" . "role" "ledger" -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
  {{- with .Values.ledgers.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.ledgers.service.type }}
  ipFamilyPolicy: {{ .Values.ledgers.service.ipFamilyPolicy }}
  selector: {{- include "flobc.selector" $ids | nindent 4 }}
  ports:
    - {name: grpc, port: 7000, targetPort: grpc}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
spec:
  {{- $keep := or .Values.ledgers.autoscaling.enabled (eq .Values.scaling "external") }}
  {{- with include "flobc.replicas" (dict "root" . "kind" "Deployment" "name" $name "count" (int .Values.ledgers.replicas) "keep" $keep) }}
  {{ . }}
  {{- end }}
  selector:
    matchLabels: {{- include "flobc.selector" $ids | nindent 6 }}
  template:
    {{- if include "flobc.ledgersShareNode" . }}
    {{- /* The first such pod may run anywhere. Ledgers without this label, as before an upgrade, attract none. */}}
    {{- $label := dict "flobc/archive" "volume" }}
    {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (merge (include "flobc.selector" $ids | fromYaml) $label)) }}
    {{- $affinity := dict "podAffinity" (dict "requiredDuringSchedulingIgnoredDuringExecution" (list $term)) }}
    {{- include "flobc.pod" (merge (dict "podLabels" $label "affinity" $affinity) $ids) | nindent 4 }}
    {{- else }}
    {{- include "flobc.pod" $ids | nindent 4 }}
      {{- include "flobc.spread" $ids | nindent 6 }}
    {{- end }}
      terminationGracePeriodSeconds: 30 # shutdown takes at most 13 s
      {{- with include "flobc.codeContainer" $ids }}
      initContainers: {{- . | nindent 8 }}
      {{- end }}
      containers:
        - name: ledger
          image: {{ include "flobc.image" $ids | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: {{ include "flobc.codeCommand" $ids }}
          env:
            {{- include "flobc.settings" $ids | nindent 12 }}
            - {name: FLOBC_GENESIS, value: /chain/genesis}
            - {name: FLOBC_DATA, value: /tmp}
            {{- include "flobc.archiveSettings" . | nindent 12 }}
            - {name: FLOBC_VALIDATORS, value: "file:/addresses/validators"}
            {{- include "flobc.redisAccess" . | nindent 12 }}
            {{- with .Values.ledgers.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- if and .Values.archive.enabled .Values.archive.existingSecret }}
          envFrom:
            - secretRef: {name: {{ .Values.archive.existingSecret | quote }}}
          {{- end }}
          ports:
            - {name: grpc, containerPort: 7000}
            - {name: metrics, containerPort: 9100}
          # Wait until the Service sends no more requests to this pod.
          lifecycle: {preStop: {exec: {command: [sleep, "3"]}}}
          {{- include "flobc.probes" $ids | nindent 10 }}
          securityContext: {{- toYaml $.Values.containerSecurityContext | nindent 12 }}
          resources: {{- toYaml .Values.ledgers.resources | nindent 12 }}
          volumeMounts:
            - {name: chain, mountPath: /chain, readOnly: true}
            - {name: addresses, mountPath: /addresses, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            {{- if include "flobc.archiveClaim" . }}
            - {name: archive, mountPath: /archive}
            {{- end }}
            {{- include "flobc.accessMounts" $ids | nindent 12 }}
            {{- include "flobc.codeMount" $ids | nindent 12 }}
            {{- with .Values.ledgers.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: chain
          configMap:
            name: {{ include "flobc.chainMap" . | quote }}
            items: [{key: genesis, path: genesis}]
        - name: addresses
          configMap: {name: {{ include "flobc.name" . }}-addresses}
        - name: tmp
          emptyDir: {sizeLimit: 1Gi}
        {{- with include "flobc.archiveClaim" . }}
        - name: archive
          persistentVolumeClaim: {claimName: {{ . | quote }}}
        {{- end }}
        {{- include "flobc.accessVolumes" $ids | nindent 8 }}
        {{- include "flobc.codeVolume" $ids | nindent 8 }}
        {{- with .Values.ledgers.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
{{- end }}
