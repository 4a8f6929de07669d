{{- /* Tools that only render the chart would run this hook before the first install, when there is no claim yet. Helm
       also needs it in the first revision, for a rollback to that one; lookup returns an object if it has a cluster. */ -}}
{{- if or .Release.IsUpgrade (lookup "v1" "ServiceAccount" .Release.Namespace "") -}}
{{- $name := include "site.name" . -}}
{{- $ids := dict "root" . "role" "upgrade" -}}
{{- $events := dict "events" "pre-upgrade,pre-rollback" -}}
{{- include "site.account" (merge (dict "hook" (include "site.hook" $events | fromYaml)) $ids) }}
---
# Fails before any pod changes if the new image cannot continue a running study, or cannot read the site's state.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-upgrade
  labels: {{- include "site.labels" $ids | nindent 4 }}
  annotations: {{- include "site.hook" (merge (dict "weight" -5) $events) | nindent 4 }}
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 270 # before Helm's own timeout, so that the Job's events say why it had no pod
  template:
    {{- /* On the site's node. The labels match this pod too, so it runs on any node if the site has no pod. */}}
    {{- $beside := include "site.beside" (dict "root" . "labels" (omit (include "site.selector" $ids | fromYaml) "app.kubernetes.io/component")) | fromYaml }}
    {{- $pod := include "site.pod" (merge (dict "sidecar" "none" "affinity" $beside) $ids) | fromYaml }}
    {{- if and $beside ((lookup "v1" "Pod" .Release.Namespace (printf "%s-0" $name)).spec).nodeName }}
    {{- /* The volume is on the site's present node, even if the new values move the site, or that node is cordoned. */}}
    {{- $_ := unset $pod.spec "nodeSelector" }}
    {{- $_ := set $pod.spec "affinity" $beside }}
    {{- $_ := set $pod.spec "tolerations" (list (dict "operator" "Exists")) }}
    {{- end }}
    {{- toYaml $pod | nindent 4 }}
      restartPolicy: Never
      containers:
        - name: upgrade
          {{- include "site.image" . | nindent 10 }}
          command: [python, -m, flobc_site.upgrade_check]
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext: {{ toJson .Values.containerSecurityContext }}
          resources: {{ toJson .Values.site.resources }}
          volumeMounts:
            - {name: site, mountPath: /site, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: site
          persistentVolumeClaim: {claimName: {{ include "site.claim" . | quote }}}
        - name: tmp
          emptyDir: {}
{{- end }}
