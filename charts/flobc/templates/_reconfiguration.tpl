{{/* Generations of a chain: the genesis Job creates the first, and each reconfiguration starts the next. */}}

{{/* The existing chain: its generation and number of validators, as YAML; 0 validators if there is no chain.
     Without access to a cluster, `reconfiguration.live` provides them. */}}
{{- define "flobc.live" -}}
{{- $live := dict "generation" 1 "validators" 0 -}}
{{- if .Values.genesis.create -}}
{{- $base := printf "%s-chain" (include "flobc.name" .) -}}
{{- range $generation := untilStep 1 1000 1 -}}
{{- $name := printf "%s%s" $base (eq $generation 1 | ternary "" (printf "-%d" $generation)) -}}
{{- $found := lookup "v1" "ConfigMap" $.Release.Namespace $name -}}
{{- if not $found -}}{{- break -}}{{- end -}}
{{- $live = dict "generation" $generation "validators" (dig "metadata" "annotations" "flobc/validators" "0" $found | int) -}}
{{- end -}}
{{- with .Values.reconfiguration.live -}}
{{- if .generation -}}{{- $live = dict "generation" (int .generation) "validators" (int .validators) -}}{{- end -}}
{{- end -}}
{{- end -}}
{{- toYaml $live -}}
{{- end -}}

{{/* Whether this revision ends the existing chain and starts a successor: "yes" or nothing. */}}
{{- define "flobc.succeeds" -}}
{{- $live := include "flobc.live" . | fromYaml -}}
{{- if and .Values.genesis.create $live.validators (ne (int $live.validators) (include "flobc.validators" . | int)) -}}yes{{- end -}}
{{- end -}}

{{/* The generation of this revision's pods. */}}
{{- define "flobc.generation" -}}
{{- $live := include "flobc.live" . | fromYaml -}}
{{- add (int $live.generation) (ternary 1 0 (eq "yes" (include "flobc.succeeds" .))) -}}
{{- end -}}

{{/* The suffix of a generation's names. */}}
{{- define "flobc.suffix" -}}
{{- if gt (int .) 1 -}}-{{ . }}{{- end -}}
{{- end -}}

{{/* The name of the plan's ConfigMap, and the prefix of the approvals' names. Takes root and generation. */}}
{{- define "flobc.plan" -}}
{{- printf "%s-reconfiguration-%d" (include "flobc.name" .root) (int .generation) -}}
{{- end -}}

{{/* The settings of a ledger that the Jobs of a reconfiguration need. Takes root and role. */}}
{{- define "flobc.reconfigurationSettings" -}}
- {name: FLOBC_KAFKA, value: {{ include "flobc.kafkaAddress" .root | quote }}}
{{- include "flobc.kafkaAccess" . }}
{{- include "flobc.grpcAccess" . }}
- {name: FLOBC_GENESIS, value: /tmp/genesis}
- {name: FLOBC_DATA, value: /tmp}
- {name: FLOBC_REDIS, value: none}
- {name: FLOBC_VALIDATORS, value: none}
- {name: LEDGERS, value: {{ include "flobc.ledgerAddresses" .root | quote }}}
{{- end -}}

{{/* A Job of a reconfiguration. Takes root, role, name, weight, job, env, and optionally volumes and mounts. */}}
{{- define "flobc.reconfigurationJob" -}}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .name | quote }}
  labels: {{- include "flobc.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-weight: {{ .weight | quote }}
spec:
  backoffLimit: 6
  podFailurePolicy: {{- include "flobc.refusal" "reconfiguration" | nindent 4 }}
  template:
    metadata: {{- include "flobc.podMetadata" . | nindent 6 }}
    spec:
      {{- include "flobc.pod" (dict "root" .root "role" "reconfiguration" "user" 10001 "token" true) | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: reconfiguration
          image: {{ include "flobc.image" (dict "root" .root "role" "validator") | quote }}
          imagePullPolicy: {{ .root.Values.image.pullPolicy }}
          command: [python, -m, flobc.ops.k8s_jobs, {{ .job }}]
          env: {{- toYaml .env | nindent 12 }}
          securityContext: {{- include "flobc.container" . | nindent 12 }}
          resources: {{- toYaml .root.Values.reconfiguration.resources | nindent 12 }}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            {{- with .mounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: tmp
          emptyDir: {medium: Memory, sizeLimit: 256Mi} # keeps secret keys off the disk
        {{- with .volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
{{- end -}}
