{{/* What a platform asks of every object and pod. `make charts` copies this file to the site chart. Each chart defines
     flobc.selector, flobc.roleName and flobc.options, which take root and role. */}}

{{/* Labels of every object. Takes root, role, and optionally further labels. */}}
{{- define "flobc.labels" -}}
{{- $root := .root -}}
{{- /* Flux appends +REVISION to a chart's version, and no label may contain a +. */ -}}
{{- $chart := printf "%s-%s" $root.Chart.Name $root.Chart.Version | replace "+" "_" | trunc 63 | trimAll "-_." -}}
{{- $own := dict "app.kubernetes.io/version" $root.Chart.AppVersion "app.kubernetes.io/managed-by" $root.Release.Service "helm.sh/chart" $chart -}}
{{- merge (include "flobc.selector" . | fromYaml) $own (.labels | default dict) $root.Values.commonLabels | toYaml -}}
{{- end -}}

{{/* The metadata of every pod, and the beginning of its spec; the caller continues the spec. Takes root and role, and
     optionally:

       name         for a pod without a controller
       annotations  the chart's own
       affinity     the chart's own terms, which apply together with those of the values
       token        true if the pod uses the Kubernetes API
       podLabels    further labels of the pod
       sidecar      for a pod that ends: "native" if it needs a service mesh, "none" if it does not

     Maps of the role's values override those for all pods key by key, and tolerations add up. The labels contain no
     version, which would restart all pods on each upgrade. */}}
{{- define "flobc.pod" -}}
{{- $all := .root.Values -}}
{{- $own := include "flobc.options" . | fromYaml -}}
{{- $mesh := get (include "flobc.sidecars" . | fromYaml) (.sidecar | default "") | default dict -}}
{{- $labels := merge (include "flobc.selector" . | fromYaml) (.podLabels | default dict) ($mesh.labels | default dict) ($own.podLabels | default dict) $all.podLabels $all.commonLabels -}}
{{- $annotations := merge (dict) (.annotations | default dict) ($mesh.annotations | default dict) ($own.podAnnotations | default dict) $all.podAnnotations -}}
{{- $affinity := mergeOverwrite (deepCopy $all.affinity) ($own.affinity | default dict) -}}
{{- range $kind, $lists := .affinity -}}
{{- range $strength, $terms := $lists -}}
{{- $_ := mergeOverwrite $affinity (dict $kind (dict $strength (concat (dig $kind $strength (list) $affinity) $terms))) -}}
{{- end -}}
{{- end -}}
metadata:
  {{- with .name }}
  name: {{ . | quote }}
  {{- end }}
  labels: {{- toYaml $labels | nindent 4 }}
  {{- with $annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  enableServiceLinks: false
  serviceAccountName: {{ include "flobc.accountName" . | quote }}
  automountServiceAccountToken: {{ .token | default false }}
  securityContext: {{- toYaml $all.podSecurityContext | nindent 4 }}
  {{- with $all.image.pullSecrets }}
  imagePullSecrets:
    {{- range . }}
    - {name: {{ . | quote }}}
    {{- end }}
  {{- end }}
  {{- with $own.priorityClassName | default $all.priorityClassName }}
  priorityClassName: {{ . | quote }}
  {{- end }}
  {{- with $own.runtimeClassName }}
  runtimeClassName: {{ . | quote }}
  {{- end }}
  {{- with mergeOverwrite (deepCopy $all.nodeSelector) ($own.nodeSelector | default dict) }}
  nodeSelector: {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with concat $all.tolerations ($own.tolerations | default list) | uniq }}
  tolerations: {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with $affinity }}
  affinity: {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end -}}

{{/* What Istio and Linkerd read from a pod. Their ordinary sidecar never ends, and so neither would a Job. Kubernetes
     stops a native sidecar when the other containers have ended. */}}
{{- define "flobc.sidecars" -}}
none:
  labels: {sidecar.istio.io/inject: "false"}
  annotations: {linkerd.io/inject: disabled}
native:
  annotations:
    sidecar.istio.io/nativeSidecar: "true"
    config.beta.linkerd.io/proxy-enable-native-sidecar: "true"
    config.alpha.linkerd.io/proxy-enable-native-sidecar: "true" # its name in older versions
{{- end -}}

{{/* A role's `serviceAccount`, completed by the one for all pods. Takes root and role; returns YAML. */}}
{{- define "flobc.accountOptions" -}}
{{- $own := (include "flobc.options" . | fromYaml).serviceAccount | default dict -}}
{{- merge (dict) $own (deepCopy (.root.Values.serviceAccount | default dict)) | toYaml -}}
{{- end -}}

{{/* The name of a role's ServiceAccount. Takes root and role. */}}
{{- define "flobc.accountName" -}}
{{- (include "flobc.accountOptions" . | fromYaml).name | default (include "flobc.roleName" .) -}}
{{- end -}}

{{/* A role's ServiceAccount unless the values name one, and its rights. Takes root and role, and optionally the rules
     of a Role, and the annotations of a hook. */}}
{{- define "flobc.account" -}}
{{- $name := include "flobc.roleName" . -}}
{{- $options := include "flobc.accountOptions" . | fromYaml -}}
{{- if not $options.name }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" . | nindent 4 }}
  {{- with merge (dict) (.hook | default dict) ($options.annotations | default dict) }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
automountServiceAccountToken: false
{{- end }}
{{- if .rules }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" . | nindent 4 }}
  {{- with .hook }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
rules: {{- .rules | trim | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" . | nindent 4 }}
  {{- with .hook }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name | quote }}}
subjects:
  - {kind: ServiceAccount, name: {{ include "flobc.accountName" . | quote }}, namespace: {{ .root.Release.Namespace | quote }}}
{{- end }}
{{- end -}}

{{/* The annotations of a hook. Takes events, and weight for a Job. Without a weight, the object is something that Jobs
     need, and is created before all of them. */}}
{{- define "flobc.hook" -}}
helm.sh/hook: {{ .events }}
helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
helm.sh/hook-weight: {{ .weight | default -10 | quote }}
{{- if .weight }}
helm.sh/hook-output-log-policy: hook-failed
{{- end }}
{{- end -}}

{{/* The objects of extraObjects with the common labels, as a YAML list. Only texts are templates, so an object may
     contain the templates of another tool, such as those of the External Secrets Operator. */}}
{{- define "flobc.extraObjects" -}}
{{- $objects := list -}}
{{- range $entry := .Values.extraObjects -}}
{{- $texts := list (toYaml $entry) -}}
{{- if kindIs "string" $entry -}}{{- $texts = regexSplit `(?m)^---[ \t]*$` (tpl $entry $) -1 -}}{{- end -}}
{{- range $texts -}}
{{- with fromYaml . -}}
{{- $objects = append $objects (merge . (dict "metadata" (dict "labels" (deepCopy $.Values.commonLabels)))) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- toYaml $objects -}}
{{- end -}}

{{/* Refuses entries of extraObjects that are not objects. */}}
{{- define "flobc.checkObjects" -}}
{{- range $index, $_ := include "flobc.extraObjects" . | fromYamlArray -}}
{{- if not (and .apiVersion .kind (kindIs "map" .metadata) (.metadata).name) -}}
{{- $reason := .Error | default "it lacks apiVersion, kind or metadata.name" -}}
{{- fail (printf "extraObjects has an entry that is not a Kubernetes object (%s); correct object number %d." $reason (add1 $index)) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Refuses labels by which the chart and its commands find pods. Takes a map from keys of the values to labels. */}}
{{- define "flobc.checkLabels" -}}
{{- range $key, $labels := . -}}
{{- range $label, $_ := $labels -}}
{{- if regexMatch `^(app\.kubernetes\.io/(name|instance|component)|flobc/.*)$` $label -}}
{{- fail (printf "%s contains %s, by which the chart finds its pods; use your own label, such as example.org/%s." $key $label (base $label)) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Refuses annotations for an account that the chart does not create. Takes a list: key, annotations, and name. */}}
{{- define "flobc.checkAccount" -}}
{{- if and (index . 1) (last .) -}}
{{- fail (printf "%s.annotations has no effect, because the pods use your ServiceAccount %s; annotate that account yourself, or omit its name." (first .) (last .)) -}}
{{- end -}}
{{- end -}}
