{{/* The Jobs that are hooks. Helm and Argo CD run those of the events pre-* before they create any ordinary object, and
     Argo CD runs those of upgrades in the first sync too. So all that a Job needs is a hook of the same events. */}}

{{/* The roles of this release's hooks, with the events at which their Jobs run. */}}
{{- define "flobc.hookRoles" -}}
{{- if .Values.genesis.create }}
genesis: pre-install,pre-upgrade,pre-rollback
reconfiguration: pre-upgrade,pre-rollback,post-upgrade,post-rollback
{{- end }}
{{- if include "flobc.checkedRoles" . | fromYamlArray }}
check: pre-upgrade,pre-rollback
{{- end }}
{{- if include "flobc.generatedSecrets" . }}
secrets: pre-install,pre-upgrade,pre-rollback
{{- end }}
{{- if eq .Values.scaling "external" }}
scale: post-install,post-upgrade,post-rollback
{{- end }}
{{- end -}}

{{/* The annotations of a role's hooks. Takes root and role, and weight for a Job. */}}
{{- define "flobc.roleHook" -}}
{{- include "flobc.hook" (dict "events" (get (include "flobc.hookRoles" .root | fromYaml) .role) "weight" .weight) -}}
{{- end -}}

{{/* The ServiceAccount of a role's Jobs. Takes root and role, and optionally the rules of a Role. */}}
{{- define "flobc.hookAccount" -}}
{{- include "flobc.account" (merge (dict "hook" (include "flobc.roleHook" . | fromYaml)) .) -}}
{{- end -}}

{{/* The roles whose images an upgrade checks. Images without a reference have one version, so one of them is enough.
     The genesis Job checks a validator's. */}}
{{- define "flobc.checkedRoles" -}}
{{- $checked := .Values.genesis.create | ternary (list (get .Values.image.references "validator")) (list) -}}
{{- range $role := include "flobc.roles" . | fromYamlArray -}}
{{- $reference := get $.Values.image.references $role -}}
{{- if and (has $role (list "trainer" "validator" "ledger" "explorer")) (not (has $reference $checked)) -}}
{{- $checked = append $checked $reference }}
- {{ $role }}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Settings of the Jobs. A Job is immutable, so without Helm it must expire before it can run with other values. Its
     name stays the same, so that two changes never run at once. */}}
{{- define "flobc.job" -}}
backoffLimit: 6
{{- if include "flobc.isRenderOnly" . }}
ttlSecondsAfterFinished: 60
{{- end }}
{{- end -}}

{{/* Do not retry a Job that exits with 2, because it needs a change by the user. Takes the container's name. */}}
{{- define "flobc.refusal" -}}
rules:
  - action: FailJob
    onExitCodes: {containerName: {{ . }}, operator: In, values: [2]}
    onPodConditions: [] # required by Kubernetes 1.28
{{- end -}}

{{/* The beginning of a pod of `helm test`. It stays until the next test, because Helm 3 reads the logs after it has
     deleted hooks. Takes root and name. */}}
{{- define "flobc.testPod" -}}
{{- $hook := dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" "before-hook-creation" -}}
{{- include "flobc.pod" (merge (dict "role" "test" "sidecar" "native" "annotations" $hook) .) -}}
{{- end -}}

{{/* Refuses an ordinary object of extraObjects that a hook needs, because each would wait for the other. */}}
{{- define "flobc.checkHookNeeds" -}}
{{- $values := .Values -}}
{{- $secrets := $values.image.pullSecrets -}}
{{- $needed := dict "ServiceAccount" (list $values.serviceAccount.name) "PriorityClass" (list $values.priorityClassName $values.validators.priorityClassName) -}}
{{- if $values.genesis.create -}}
{{- $secrets = concat $secrets (list $values.trainers.existingKeysSecret $values.validators.existingKeysSecret $values.genesis.operator.existingSecret) -}}
{{- $volume := first (include "flobc.dataVolume" (dict "root" . "group" (first $values.data.parties)) | fromYamlArray) -}}
{{- $_ := set $needed "PersistentVolumeClaim" (list (($volume).persistentVolumeClaim).claimName) -}}
{{- end -}}
{{- $secrets = concat $secrets (include "flobc.generatedSecrets" . | fromYaml | values) -}}
{{- $hooks := include "flobc.hookRoles" . | fromYaml -}}
{{- range include "flobc.extraObjects" . | fromYamlArray -}}
{{- $names := get $needed .kind | default list -}}
{{- $name := .metadata.name -}}
{{- if hasSuffix "Secret" .kind -}}
{{- /* ExternalSecret, SealedSecret and the like create a Secret of their own name, unless they name a target. */ -}}
{{- $names = $secrets -}}
{{- if kindIs "map" (.spec).target -}}{{- $name = .spec.target.name | default $name -}}{{- end -}}
{{- end -}}
{{- $notes := .metadata.annotations | default dict -}}
{{- $phase := get $notes "argocd.argoproj.io/hook" | default (get $notes "helm.sh/hook") -}}
{{- $weight := get $notes "argocd.argoproj.io/sync-wave" | default (get $notes "helm.sh/hook-weight") | int -}}
{{- $isEarly := and (regexMatch "PreSync|pre-install" $phase) (lt $weight -5) -}}
{{- if and (or $hooks.genesis $hooks.check $hooks.secrets) (has $name $names) -}}
{{- if eq .kind "PersistentVolumeClaim" -}}
{{- fail (printf "extraObjects contains the volume claim %s, but the genesis Job reads it before Helm creates such objects; create and fill the claim before the install." $name) -}}
{{- else if not $isEarly -}}
{{- fail (printf "extraObjects contains the %s %s, but the chart's Jobs need it before Helm creates ordinary objects; give it the annotations helm.sh/hook: pre-install,pre-upgrade and helm.sh/hook-weight: \"-20\"." .kind .metadata.name) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
