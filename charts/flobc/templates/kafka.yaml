{{- if eq .Values.kafka.mode "bundled" -}}
{{- $name := printf "%s-kafka" (include "flobc.name" .) -}}
{{- $ids := dict "root" . "role" "kafka" -}}
{{- $replicas := int .Values.kafka.bundled.replicas -}}
{{- $isReplicated := gt $replicas 1 -}}
{{- $inSync := ternary 2 1 $isReplicated -}}
{{- $domain := printf "%s.%s.svc" $name .Release.Namespace -}}
{{- $voters := list -}}
{{- range until $replicas }}{{ $voters = append $voters (printf "%d@%s-%d.%s:9093" (add1 .) $name . $domain) }}{{ end -}}
{{- /* Kafka's cluster id, 22 characters of base64. It must stay the same for the life of a release. */ -}}
{{- $cluster := printf "%sA" (printf "%s/%s" .Release.Namespace .Release.Name | sha256sum | trunc 21) -}}
{{- $shared := .Files.Get "files/kafka.properties" -}}
{{- $checksum := list $cluster $shared .Values.kafka.bundled.heap (include "flobc.name" .) | join "/" | sha256sum -}}
{{- $apart := dict -}}
{{- if $isReplicated -}}
{{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (include "flobc.selector" $ids | fromYaml)) -}}
{{- $apart = dict "podAntiAffinity" (dict "preferredDuringSchedulingIgnoredDuringExecution" (list (dict "weight" 100 "podAffinityTerm" $term))) -}}
{{- end -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
data:
  server.properties: |
    {{- $shared | trim | nindent 4 }}
    {{- if $isReplicated }}
    controller.quorum.voters={{ join "," $voters }}
    listeners=PLAINTEXT://:9092,CONTROLLER://:9093
    {{- else }}
    controller.quorum.bootstrap.servers=localhost:9093
    listeners=PLAINTEXT://:9092,CONTROLLER://localhost:9093
    {{- end }}
    # Both listeners demand the password. They keep their names, which the metadata log has stored.
    listener.security.protocol.map=PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT
    log.dirs=/kafka/data
    default.replication.factor={{ $replicas }}
    min.insync.replicas={{ $inSync }}
    offsets.topic.replication.factor={{ $replicas }}
    transaction.state.log.replication.factor={{ $replicas }}
    transaction.state.log.min.isr={{ $inSync }}
    share.coordinator.state.topic.replication.factor={{ $replicas }}
    share.coordinator.state.topic.min.isr={{ $inSync }}
  log4j2.properties: |
    rootLogger.level = INFO
    rootLogger.appenderRef.console.ref = console
    appender.console.type = Console
    appender.console.name = console
    appender.console.layout.type = PatternLayout
    appender.console.layout.pattern = %d %p %c{1}: %m%n
  start.sh: |
    set -eu
    host={{ $name }}-$FLOBC_INDEX.{{ $domain }}
    password=$(cat /secrets/kafka/password)
    login="org.apache.kafka.common.security.plain.PlainLoginModule required username=\"flobc\" password=\"$password\""
    # For Kafka's tools in this pod: --command-config /tmp/client.properties
    for setting in security.protocol=SASL_PLAINTEXT sasl.mechanism=PLAIN "sasl.jaas.config=$login;"; do
        echo "$setting"
    done >/tmp/client.properties
    {
        cat /config/server.properties
        for listener in plaintext controller; do
            echo "listener.name.$listener.plain.sasl.jaas.config=$login user_flobc=\"$password\";"
        done
        echo "node.id=$((FLOBC_INDEX + 1))"
        echo "advertised.listeners=PLAINTEXT://$host:9092,CONTROLLER://{{ ternary "$host" "localhost" $isReplicated }}:9093"
    } >/tmp/server.properties
    if [ ! -e /kafka/data/meta.properties ]; then
        # Under the chart 1.0.0, the runtime left an empty folder of root here, as the mount point of the image's volume.
        rmdir /kafka/data 2>/dev/null || true
        echo {{ $replicas }} >/kafka/replicas
        : >/kafka/has-password
        java -XX:TieredStopAtLevel=1 -cp '/opt/kafka/libs/*' kafka.tools.StorageTool format {{ if not $isReplicated }}--standalone {{ end }}--ignore-formatted \
            -t {{ $cluster }} -c /tmp/server.properties
    fi
    # Volumes outlive a release. With another number of brokers, this one would form a second Kafka beside the others.
    replicas=$(cat /kafka/replicas 2>/dev/null || echo 1)
    if [ "$replicas" != {{ $replicas }} ]; then
        echo "This volume belongs to a Kafka with kafka.bundled.replicas=$replicas; restore that value." >&2
        exit 2
    fi
    {{- if $isReplicated }}
    if [ ! -e /kafka/has-password ]; then
        : >/tmp/gets-password
        : >/kafka/has-password
    fi
    {{- end }}
    exec java -Xms{{ .Values.kafka.bundled.heap }} -Xmx{{ .Values.kafka.bundled.heap }} -XX:+UseSerialGC -XX:+ExitOnOutOfMemoryError \
        -Dlog4j2.configurationFile=/config/log4j2.properties \
        -cp '/opt/kafka/libs/*' kafka.Kafka /tmp/server.properties
  {{- if $isReplicated }}
  # The first broker that an upgrade gives a password cannot open its port before a second one has it too. Until then it
  # passes for ready, or Kubernetes would never replace the second one.
  probe.sh: |
    if cat /proc/net/tcp /proc/net/tcp6 2>/dev/null | grep -q ':2384 0*:0000 0A'; then # listens at 9092
        : >/tmp/has-listened
    else
        test -e /tmp/gets-password && test ! -e /tmp/has-listened
    fi
  {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # brokers connect to themselves and to each other by name before they are ready
  selector: {{- include "flobc.selector" $ids | nindent 4 }}
  ports:
    - {name: kafka, port: 9092, targetPort: kafka}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
spec:
  serviceName: {{ $name | quote }}
  replicas: {{ $replicas }}
  {{- if $isReplicated }}
  podManagementPolicy: Parallel # no broker is ready before a second one runs
  minReadySeconds: 30 # in an upgrade, a broker catches up before the next one stops
  {{- end }}
  selector:
    matchLabels: {{- include "flobc.selector" $ids | nindent 6 }}
  template:
    {{- include "flobc.pod" (merge (dict "annotations" (dict "checksum/config" $checksum) "affinity" $apart) $ids) | nindent 4 }}
      {{- if $isReplicated }}
      {{- include "flobc.spread" $ids | nindent 6 }}
      {{- end }}
      terminationGracePeriodSeconds: 60
      containers:
        - name: kafka
          image: {{ .Values.kafka.bundled.image | quote }}
          # Bypass the image's start script, so that any image with Java and Kafka's jars works.
          command: [sh, /config/start.sh]
          env: {{- include "flobc.indexVariable" . | nindent 12 }}
          ports:
            - {name: kafka, containerPort: 9092}
            {{- if $isReplicated }}
            - {name: controller, containerPort: 9093}
            {{- end }}
          {{- $probe := ternary "exec: {command: [sh, /config/probe.sh]}" "tcpSocket: {port: kafka}" $isReplicated }}
          startupProbe:
            {{ $probe }}
            timeoutSeconds: 3
            periodSeconds: 2
            failureThreshold: 900 # after a crash, a broker first checks its newest log segments
          livenessProbe:
            {{ $probe }}
            timeoutSeconds: 3
            periodSeconds: 10
            failureThreshold: 6
          readinessProbe:
            {{ $probe }}
            timeoutSeconds: 3
            periodSeconds: 5
          securityContext: {{- toYaml $.Values.containerSecurityContext | nindent 12 }}
          resources: {{- toYaml .Values.kafka.bundled.resources | nindent 12 }}
          volumeMounts:
            # Not above a volume that the image declares, because the runtime would mount a folder of the node there.
            - {name: data, mountPath: /kafka}
            - {name: config, mountPath: /config, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            {{- include "flobc.accessMounts" $ids | nindent 12 }}
      volumes:
        - name: config
          configMap: {name: {{ $name | quote }}}
        - name: tmp
          emptyDir: {}
        {{- include "flobc.accessVolumes" $ids | nindent 8 }}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain} # the chain depends on this log
  volumeClaimTemplates:
    {{- $bundled := .Values.kafka.bundled }}
    {{- include "flobc.claim" (merge (dict "name" "data" "storage" $bundled.storage "storageClassName" $bundled.storageClassName) $ids) | nindent 4 }}
{{- end }}
