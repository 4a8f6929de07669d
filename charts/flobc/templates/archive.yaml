{{- if .Values.archive.enabled -}}
{{- $name := printf "%s-archive" (include "flobc.name" .) -}}
{{- $ids := dict "root" . "role" "archive" -}}
{{- $ledger := dict "root" . "role" "ledger" -}}
{{- $archive := .Values.archive -}}
{{- $isBucket := hasPrefix "s3://" $archive.to -}}
{{- /* It has a ledger's access to Kafka and to other ledgers, but not to Redis. */ -}}
{{- $access := merge (dict "servers" (list "kafka" "grpc")) $ledger -}}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
spec:
  schedule: {{ $archive.schedule | quote }}
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  successfulJobsHistoryLimit: 1
  failedJobsHistoryLimit: 3
  jobTemplate:
    metadata:
      labels: {{- include "flobc.labels" $ids | nindent 8 }}
    spec:
      backoffLimit: 3
      activeDeadlineSeconds: 21600 # finished parts stay, and the next Job continues after them
      # Do not retry if blocks were lost or soon will be (1), or if the request is refused (2) or the chain is invalid (3).
      podFailurePolicy:
        rules:
          - action: FailJob
            onExitCodes: {containerName: archive, operator: In, values: [1, 2, 3]}
            onPodConditions: [] # required by Kubernetes 1.28
      template:
        {{- include "flobc.pod" (merge (dict "sidecar" "native") $ids) | nindent 8 }}
          restartPolicy: Never
          containers:
            - name: archive
              image: {{ include "flobc.image" $ledger | quote }}
              imagePullPolicy: {{ .Values.image.pullPolicy }}
              command: [python, -m, flobc.cli.main, chain, archive]
              args:
                - {{ include "flobc.ledgerAddresses" . | quote }}
                - --kafka={{ include "flobc.kafkaAddress" . }}
                - --genesis=/chain/genesis
                - --out={{ ternary $archive.to "/archive" $isBucket }}/{{ include "flobc.chainMap" . }}
                {{- if $archive.payloads }}
                - --payloads
                {{- end }}
              env:
                - {name: OMP_NUM_THREADS, value: "1"}
                {{- include "flobc.kafkaAccess" $ledger | nindent 16 }}
                {{- include "flobc.grpcAccess" $ledger | nindent 16 }}
                {{- if and $isBucket $archive.endpoint }}
                - {name: AWS_ENDPOINT_URL, value: {{ $archive.endpoint | quote }}}
                {{- end }}
              {{- with $archive.existingSecret }}
              envFrom:
                - secretRef: {name: {{ . | quote }}}
              {{- end }}
              securityContext: {{- toYaml $.Values.containerSecurityContext | nindent 16 }}
              resources: {{- toYaml $archive.resources | nindent 16 }}
              volumeMounts:
                - {name: chain, mountPath: /chain, readOnly: true}
                - {name: tmp, mountPath: /tmp}
                {{- if not $isBucket }}
                - {name: archive, mountPath: /archive}
                {{- end }}
                {{- include "flobc.accessMounts" $access | nindent 16 }}
          volumes:
            - name: chain
              configMap:
                name: {{ include "flobc.chainMap" . | quote }}
                items: [{key: genesis, path: genesis}]
            - name: tmp
              emptyDir: {sizeLimit: 256Mi}
            {{- if not $isBucket }}
            - name: archive
              persistentVolumeClaim: {claimName: {{ $archive.to | quote }}}
            {{- end }}
            {{- include "flobc.accessVolumes" $access | nindent 12 }}
{{- end }}
