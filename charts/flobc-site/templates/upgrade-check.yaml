{{- /* Tools that only render the chart would run this hook before the first install, when there is no claim yet. Helm
       also needs it in the first revision, for a rollback to that one; lookup returns an object if it has a cluster. */ -}}
{{- if or .Release.IsUpgrade (lookup "v1" "ServiceAccount" .Release.Namespace "") -}}
{{- $name := include "site.name" . -}}
# Fails before any pod changes if the new image cannot continue a running study, or cannot read the site's state.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-upgrade
  labels: {{- include "site.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 270 # before Helm's own timeout, so that the Job's events say why it had no pod
  template:
    metadata:
      labels: {{- include "site.selector" (dict "root" . "role" "upgrade") | nindent 8 }}
    spec:
      {{- $pod := include "site.pod" . | fromYaml }}
      {{- if and (eq .Values.storage.accessMode "ReadWriteOnce") ((lookup "v1" "Pod" .Release.Namespace (printf "%s-0" $name)).spec).nodeName }}
      {{- /* The volume is on the site's present node, also if the new values move the site, or that node is cordoned. */}}
      {{- $_ := set $pod "nodeSelector" dict }}
      {{- $_ := set $pod "tolerations" (list (dict "operator" "Exists")) }}
      {{- end }}
      {{- toYaml $pod | nindent 6 }}
      serviceAccountName: {{ $name }}-study
      automountServiceAccountToken: false
      restartPolicy: Never
      securityContext: {{ toJson .Values.podSecurityContext }}
      {{- if eq .Values.storage.accessMode "ReadWriteOnce" }}
      # On the site's node. The term matches this pod too, so it runs on any node if the site has no pod.
      affinity:
        podAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: flobc-site
                  app.kubernetes.io/instance: {{ .Release.Name | quote }}
      {{- end }}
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
