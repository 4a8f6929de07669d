{{- if .Values.tracker.to -}}
{{- $name := printf "%s-tracker" (include "flobc.name" .) -}}
{{- $ids := dict "root" . "role" "tracker" -}}
{{- $own := .Values.tracker -}}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
  annotations: # like the chain, its runs outlive the release
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
spec:
  accessModes: [ReadWriteOnce]
  {{- with $own.storageClassName }}
  storageClassName: {{ . | quote }}
  {{- end }}
  resources: {requests: {storage: {{ $own.storage }}}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
spec:
  replicas: 1
  strategy: {type: Recreate} # two pods would send each round twice
  selector:
    matchLabels: {{- include "flobc.selector" $ids | nindent 6 }}
  template:
    {{- include "flobc.pod" $ids | nindent 4 }}
      terminationGracePeriodSeconds: 30 # shutdown takes at most 10 s
      shareProcessNamespace: true # as process 1, a program that still starts would miss SIGTERM, and be killed later
      {{- with include "flobc.codeContainer" $ids }}
      initContainers: {{- . | nindent 8 }}
      {{- end }}
      containers:
        - name: tracker
          image: {{ include "flobc.image" $ids | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: {{ include "flobc.codeCommand" (merge (dict "program" "flobc.ops.tracker") $ids) }}
          workingDir: /data # W&B writes its files into the working directory
          env:
            - {name: FLOBC_GENESIS, value: /chain/genesis}
            - {name: FLOBC_LEDGERS, value: {{ include "flobc.ledgerAddresses" . | quote }}}
            - {name: FLOBC_TRACK, value: {{ toJson $own.to | quote }}}
            - {name: FLOBC_ROUNDS, value: {{ .Values.rounds | int64 | quote }}}
            - {name: FLOBC_DATA, value: /data}
            - {name: FLOBC_METRICS, value: "[::]:9100"}
            - {name: FLOBC_LOG_LEVEL, value: {{ .Values.logLevel | quote }}}
            - {name: OMP_NUM_THREADS, value: "1"}
            {{- include "flobc.grpcAccess" $ids | nindent 12 }}
            {{- with $own.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: metrics, containerPort: 9100}
          {{- include "flobc.probes" $ids | nindent 10 }}
          securityContext: {{- toYaml .Values.containerSecurityContext | nindent 12 }}
          resources: {{- toYaml $own.resources | nindent 12 }}
          volumeMounts:
            - {name: chain, mountPath: /chain, readOnly: true}
            - {name: data, mountPath: /data{{ with include "flobc.laterGeneration" . }}, subPath: chain-{{ . }}{{ end }}}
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
        - name: data
          persistentVolumeClaim: {claimName: {{ $name | quote }}}
        - name: tmp
          emptyDir: {sizeLimit: 256Mi}
        {{- include "flobc.accessVolumes" $ids | nindent 8 }}
        {{- include "flobc.codeVolume" $ids | nindent 8 }}
        {{- with $own.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
{{- end }}
