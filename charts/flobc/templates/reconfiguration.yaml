{{- if include "flobc.succeeds" . -}}
{{- $name := printf "%s-reconfiguration" (include "flobc.name" .) -}}
{{- /* Shorter, because the name of a Job may have only 63 characters. */ -}}
{{- $jobs := printf "%s-reconfig" (include "flobc.name" .) -}}
{{- $ids := dict "root" . "role" "reconfiguration" -}}
{{- $live := include "flobc.live" . | fromYaml -}}
{{- $before := dict "root" . "generation" (int $live.generation) -}}
{{- $after := dict "root" . "generation" (include "flobc.generation" . | int) -}}
{{- $plan := include "flobc.plan" $after -}}
{{- $validator := printf "%s-validator" (include "flobc.name" .) -}}
{{- $approvals := list -}}
{{- range until (int $live.validators) -}}
{{- $approvals = append $approvals (printf "%s-approval-%d" $plan .) -}}
{{- end -}}
{{- /* These hooks run in order: store the plan, approve it for each old validator on its volume, create the successor.
       Helm updates the pods only afterwards. If a Job fails, the next upgrade resumes from there. */ -}}
{{- $hook := dict "helm.sh/hook" "pre-upgrade" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" -}}
{{- $early := merge (dict "helm.sh/hook-weight" "-4") $hook -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
  annotations: {{- toYaml $early | nindent 4 }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
  annotations: {{- toYaml $early | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [configmaps, secrets]
    verbs: [create] # Kubernetes cannot restrict creation by name
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: {{- concat (list (include "flobc.chainOf" $before) (include "flobc.chainOf" $after) $plan) $approvals | toYaml | nindent 6 }}
    verbs: [get]
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: {{- list (include "flobc.validatorKeysOf" $before) (include "flobc.validatorKeysOf" $after) (include "flobc.operatorKey" .) (include "flobc.invitationOf" $after) | uniq | toYaml | nindent 6 }}
    verbs: [get]
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [{{ $validator }}]
    verbs: [delete] # its volumes remain, and Helm creates it again
  - apiGroups: [""]
    resources: [pods]
    verbs: [list]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
  annotations: {{- toYaml $early | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name | quote }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name | quote }}, namespace: {{ .Release.Namespace | quote }}}
{{- $common := list (dict "name" "NAMESPACE" "value" .Release.Namespace) (dict "name" "INSTANCE" "value" .Release.Name) (dict "name" "OMP_NUM_THREADS" "value" "1") }}
{{- $named := list (dict "name" "CHAIN" "value" (include "flobc.chainOf" $before)) (dict "name" "NEXT" "value" (include "flobc.chainOf" $after)) (dict "name" "PLAN" "value" $plan) }}
{{- if eq .Values.genesis.admission "invite" }}
{{- $named = append $named (dict "name" "OPERATOR_KEY" "value" (include "flobc.operatorKey" .)) }}
{{- end }}
{{- $begin := list (dict "name" "KEYS" "value" (include "flobc.validatorKeysOf" $before)) (dict "name" "NEXT_KEYS" "value" (include "flobc.validatorKeysOf" $after)) }}
{{- $begin = append $begin (dict "name" "VALIDATORS" "value" (include "flobc.validators" .)) }}
{{- $begin = append $begin (dict "name" "STATEFUL_SET" "value" $validator) }}
{{- $begin = append $begin (dict "name" "SELECTOR" "value" (printf "app.kubernetes.io/instance=%s,app.kubernetes.io/component=validator" .Release.Name)) }}
{{- $ledger := dict "root" . "role" "ledger" }}
{{- $access := include "flobc.reconfigurationSettings" $ledger | fromYamlArray }}
{{- $secrets := dict "volumes" (include "flobc.accessVolumes" $ledger | fromYamlArray) "mounts" (include "flobc.accessMounts" $ledger | fromYamlArray) }}
{{- $job := dict "root" . "role" "reconfiguration" "job" "begin-reconfiguration" "name" (printf "%s-begin" $jobs) "weight" "-3" }}
{{ include "flobc.reconfigurationJob" (merge (dict "env" (concat $named $begin $access $common)) $secrets $job) }}
{{- range $index, $approval := $approvals }}
{{- $approve := list (dict "name" "APPROVAL" "value" $approval) (dict "name" "INDEX" "value" (toString $index)) }}
{{- $volumes := list (dict "name" "plan" "configMap" (dict "name" $plan)) (dict "name" "chain" "configMap" (dict "name" (include "flobc.chainOf" $before))) }}
{{- $volumes = append $volumes (dict "name" "data" "persistentVolumeClaim" (dict "claimName" (printf "data-%s-%d" $validator $index))) }}
{{- $mounts := list (dict "name" "plan" "mountPath" "/plan" "readOnly" true) (dict "name" "chain" "mountPath" "/chain" "readOnly" true) (dict "name" "data" "mountPath" "/data") }}
{{- $job := dict "root" $ "role" "reconfiguration" "job" "approve-reconfiguration" "name" (printf "%s-approve-%d" $jobs $index) "weight" "-2" }}
{{ include "flobc.reconfigurationJob" (merge (dict "env" (concat $approve $common) "volumes" $volumes "mounts" $mounts) $job) }}
{{- end }}
{{- $complete := list (dict "name" "APPROVALS" "value" (join "," $approvals)) }}
{{- $complete = append $complete (dict "name" "INVITATION" "value" (include "flobc.invitationOf" $after)) }}
{{- $complete = append $complete (dict "name" "MAX_JOINS" "value" (.Values.genesis.invitation.maxJoins | int64 | toString)) }}
{{- $complete = append $complete (dict "name" "UNTIL_HEIGHT" "value" (.Values.genesis.invitation.untilHeight | int64 | toString)) }}
{{- $job := dict "root" . "role" "reconfiguration" "job" "complete-reconfiguration" "name" (printf "%s-complete" $jobs) "weight" "-1" }}
{{ include "flobc.reconfigurationJob" (merge (dict "env" (concat $named $complete $access $common)) $secrets $job) }}
{{- end }}
