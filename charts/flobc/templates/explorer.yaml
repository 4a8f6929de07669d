{{- if .Values.explorer.enabled -}}
{{- $name := printf "%s-explorer" (include "flobc.name" .) -}}
{{- $ids := dict "root" . "role" "explorer" -}}
{{- $own := .Values.explorer -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
  {{- with $own.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $own.service.type }}
  ipFamilyPolicy: {{ $own.service.ipFamilyPolicy }}
  # Only the pod that runs a verification knows its progress, so viewers stay at one pod.
  sessionAffinity: ClientIP
  selector: {{- include "flobc.selector" $ids | nindent 4 }}
  ports:
    - {name: http, port: 80, targetPort: http}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
spec:
  replicas: {{ $own.replicas }}
  selector:
    matchLabels: {{- include "flobc.selector" $ids | nindent 6 }}
  template:
    {{- include "flobc.pod" $ids | nindent 4 }}
      {{- include "flobc.spread" $ids | nindent 6 }}
      terminationGracePeriodSeconds: 15 # shutdown takes at most 13 s
      {{- with include "flobc.codeContainer" $ids }}
      initContainers: {{- . | nindent 8 }}
      {{- end }}
      containers:
        - name: explorer
          image: {{ include "flobc.image" $ids | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: {{ include "flobc.codeCommand" $ids }}
          env:
            - {name: FLOBC_GENESIS, value: /chain/genesis}
            - {name: FLOBC_LEDGERS, value: {{ include "flobc.ledgerAddresses" . | quote }}}
            - {name: FLOBC_ROUNDS, value: {{ .Values.rounds | int64 | quote }}}
            {{- with include "flobc.experiment" . }}
            - {name: FLOBC_EXPERIMENT, value: {{ . | quote }}}
            {{- end }}
            - {name: FLOBC_LISTEN, value: "[::]:8080"}
            - {name: FLOBC_METRICS, value: "[::]:9100"}
            - {name: FLOBC_DATA, value: /tmp/index} # survives a restart of the container
            - {name: FLOBC_LOG_LEVEL, value: {{ .Values.logLevel | quote }}}
            - {name: OMP_NUM_THREADS, value: "1"}
            {{- if $own.login }}
            - {name: FLOBC_WEB_PASSWORD_FILE, value: /secrets/explorer/password}
            {{- end }}
            {{- include "flobc.grpcAccess" $ids | nindent 12 }}
            {{- with $own.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: http, containerPort: 8080}
            - {name: metrics, containerPort: 9100}
          # Wait until the Service sends no more requests to this pod.
          lifecycle: {preStop: {exec: {command: [sleep, "3"]}}}
          startupProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Ready after indexing all existing blocks, which takes minutes for a long chain.
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 5
            timeoutSeconds: 3
          securityContext: {{- toYaml $.Values.containerSecurityContext | nindent 12 }}
          resources: {{- toYaml $own.resources | nindent 12 }}
          volumeMounts:
            - {name: chain, mountPath: /chain, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            {{- include "flobc.accessMounts" $ids | nindent 12 }}
            {{- include "flobc.codeMount" $ids | nindent 12 }}
            {{- with $own.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: chain
          configMap:
            name: {{ include "flobc.chainMap" . | quote }}
            items: [{key: genesis, path: genesis}]
        - name: tmp
          emptyDir: {sizeLimit: {{ $own.indexSize }}}
        {{- include "flobc.accessVolumes" $ids | nindent 8 }}
        {{- include "flobc.codeVolume" $ids | nindent 8 }}
        {{- with $own.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
{{- if $own.ingress.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
  {{- with $own.ingress.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with $own.ingress.className }}
  ingressClassName: {{ . | quote }}
  {{- end }}
  {{- with $own.ingress.tlsSecret }}
  tls:
    - secretName: {{ . | quote }}
      {{- with $own.ingress.host }}
      hosts: [{{ . | quote }}]
      {{- end }}
  {{- end }}
  rules:
    - http:
        paths:
          - path: /
            pathType: Prefix
            backend: {service: {name: {{ $name | quote }}, port: {name: http}}}
      {{- with $own.ingress.host }}
      host: {{ . | quote }}
      {{- end }}
{{- end }}
{{- end }}
