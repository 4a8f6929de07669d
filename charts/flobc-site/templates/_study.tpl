{{/* The template of a study's pod. flobc/adapters/kubernetes/study_pods.py adds the command, the owner, the mounts of
     the study's folders and data sets, the port of its slot, and the login for the site's proxy. */}}
{{- define "site.studyPod" -}}
{{- $studies := .Values.studies -}}
{{- $port := include "site.port" . | int -}}
{{- $beside := include "site.beside" (dict "root" . "labels" (include "site.selector" (dict "root" . "role" "site") | fromYaml)) | fromYaml -}}
{{- /* No sidecar: it could not reach its mesh, and the study's code could use its identity. */ -}}
{{- $pod := include "site.pod" (dict "root" . "role" "study" "name" (printf "%s-study" (include "site.name" .)) "sidecar" "none" "affinity" $beside) | fromYaml -}}
{{- /* No fsGroup, with which Kubernetes could change the owner of the data sets' files. */ -}}
{{- $context := omit $pod.spec.securityContext "fsGroup" "fsGroupChangePolicy" -}}
{{- if and $port (lt $port 1024) -}}
{{- $sysctl := dict "name" "net.ipv4.ip_unprivileged_port_start" "value" (toString $port) -}}
{{- $_ := set $context "sysctls" (append ($context.sysctls | default list) $sysctl) -}}
{{- end -}}
{{- $_ := set $pod.spec "securityContext" $context -}}
apiVersion: v1
kind: Pod
{{ toYaml $pod }}
  dnsPolicy: None # the site's proxy resolves names; a query of the pod's own fails at once
  dnsConfig: {nameservers: [127.0.0.1]}
  restartPolicy: Never # the site replaces a pod that has ended
  shareProcessNamespace: true # the pause container then is process 1, and reaps the detached nodes
  terminationGracePeriodSeconds: 30
  initContainers:
    - name: redis
      restartPolicy: Always # a sidecar: it stops after the ledger, and does not keep the pod alive
      image: {{ $studies.redis.image | quote }}
      # Half of the container's memory, because pages may be duplicated while Redis rewrites its append-only file.
      # Each pod has its own random password, which only its two containers can read.
      command:
        - sh
        - -c
        - |
          set -eu
          test -s /redis/password || od -An -N16 -tx1 /dev/urandom | tr -d ' ' >/redis/password
          read -r password </redis/password
          mkdir -p /study/work/redis
          exec redis-server - --bind 127.0.0.1 --dir /study/work/redis \
              --appendonly yes --appendfsync everysec --save "" --rdbcompression no \
              --maxmemory $((MEMORY_BYTES / 2)) --maxmemory-policy noeviction <<END
          requirepass $password
          END
      startupProbe:
        exec: {command: [sh, -c, test -s /redis/password]}
        periodSeconds: 1
        timeoutSeconds: 3
        failureThreshold: 60
      env:
        - name: MEMORY_BYTES
          valueFrom: {resourceFieldRef: {resource: limits.memory}}
      securityContext: {{ toJson .Values.containerSecurityContext }}
      resources: {{ toJson $studies.redis.resources }}
      volumeMounts:
        - {name: redis, mountPath: /redis}
  containers:
    - name: study
      {{- include "site.image" . | nindent 6 }}
      {{- if .Values.networkPolicy.enabled }}
      command: [python, -P, -m, flobc_site.pod_entry]
      {{- end }}
      env:
        - {name: FLOBC_REDIS, value: "127.0.0.1:6379"}
        - {name: FLOBC_REDIS_PASSWORD_FILE, value: /redis/password}
        - {name: FLOBC_METRICS, value: "[::]:9100"}
        {{- /* Without a limit, the trainer would start a thread for each core of the machine. */}}
        {{- range $kind := list "limits" "requests" }}
        {{- if dig $kind "cpu" "" $studies.resources }}
        - name: TRAINER_THREADS
          valueFrom: {resourceFieldRef: {resource: {{ $kind }}.cpu}}
        {{- break }}
        {{- end }}
        {{- end }}
      ports:
        - {name: ledger, containerPort: 9100}
        - {name: trainer, containerPort: 9101}
        - {name: validator, containerPort: 9102}
      securityContext: {{ toJson .Values.containerSecurityContext }}
      resources: {{ toJson $studies.resources }}
      volumeMounts:
        - {name: tmp, mountPath: /tmp}
        - {name: shm, mountPath: /dev/shm}
        - {name: redis, mountPath: /redis, readOnly: true}
  volumes:
    - name: site
      persistentVolumeClaim: {claimName: {{ include "site.claim" . | quote }}}
    - name: tmp
      emptyDir: {}
    - name: shm # processes share models here, and the default has only 64 MB
      emptyDir: {medium: Memory}
    - name: redis
      emptyDir: {medium: Memory, sizeLimit: 1Mi}
{{- end -}}
