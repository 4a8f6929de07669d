{{- if eq .Values.kafka.mode "bundled" -}}
{{- $name := printf "%s-kafka" (include "flobc.name" .) -}}
{{- $ids := dict "root" . "role" "kafka" -}}
{{- /* Kafka's cluster id, 22 characters of base64. It must stay the same for the life of a release. */ -}}
{{- $cluster := printf "%sA" (printf "%s/%s" .Release.Namespace .Release.Name | sha256sum | trunc 21) -}}
{{- $checksum := list $cluster .Values.kafka.bundled.heap (include "flobc.name" .) | join "/" | sha256sum -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
data:
  server.properties: |
    process.roles=broker,controller
    node.id=1
    controller.quorum.bootstrap.servers=localhost:9093
    listeners=PLAINTEXT://0.0.0.0:9092,CONTROLLER://localhost:9093
    advertised.listeners=PLAINTEXT://{{ $name }}-0.{{ $name }}.{{ .Release.Namespace }}.svc:9092,CONTROLLER://localhost:9093
    controller.listener.names=CONTROLLER
    listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT
    log.dirs=/var/lib/kafka/data
    default.replication.factor=1
    offsets.topic.replication.factor=1
    transaction.state.log.replication.factor=1
    transaction.state.log.min.isr=1
    share.coordinator.state.topic.replication.factor=1
    share.coordinator.state.topic.min.isr=1
    group.initial.rebalance.delay.ms=0
    socket.send.buffer.bytes=-1
    socket.receive.buffer.bytes=-1
    auto.create.topics.enable=false
    log.retention.check.interval.ms=60000
  log4j2.properties: |
    rootLogger.level = INFO
    rootLogger.appenderRef.console.ref = console
    appender.console.type = Console
    appender.console.name = console
    appender.console.layout.type = PatternLayout
    appender.console.layout.pattern = %d %p %c{1}: %m%n
  start.sh: |
    set -eu
    if [ ! -e /var/lib/kafka/data/meta.properties ]; then
        java -cp '/opt/kafka/libs/*' kafka.tools.StorageTool format --standalone --ignore-formatted \
            -t {{ $cluster }} -c /config/server.properties
    fi
    exec java -Xms{{ .Values.kafka.bundled.heap }} -Xmx{{ .Values.kafka.bundled.heap }} -XX:+UseSerialGC -XX:+ExitOnOutOfMemoryError \
        -Dlog4j2.configurationFile=/config/log4j2.properties \
        -cp '/opt/kafka/libs/*' kafka.Kafka /config/server.properties
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # the broker connects to itself by this name before it is ready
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
  replicas: 1
  selector:
    matchLabels: {{- include "flobc.selector" $ids | nindent 6 }}
  template:
    metadata: {{- include "flobc.podMetadata" (merge (dict "annotations" (dict "checksum/config" $checksum)) $ids) | nindent 6 }}
    spec:
      {{- include "flobc.pod" (dict "root" . "role" "kafka" "user" 1000) | nindent 6 }}
      terminationGracePeriodSeconds: 60
      containers:
        - name: kafka
          image: {{ .Values.kafka.bundled.image | quote }}
          # Bypass the image's start script, so that any image with Java and Kafka's jars works.
          command: [sh, /config/start.sh]
          ports:
            - {name: kafka, containerPort: 9092}
          startupProbe:
            tcpSocket: {port: kafka}
            periodSeconds: 5
            failureThreshold: 60
          livenessProbe:
            tcpSocket: {port: kafka}
            periodSeconds: 10
            failureThreshold: 6
          readinessProbe:
            tcpSocket: {port: kafka}
            periodSeconds: 5
          securityContext: {{- include "flobc.container" . | nindent 12 }}
          resources: {{- toYaml .Values.kafka.bundled.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kafka}
            - {name: config, mountPath: /config, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: config
          configMap: {name: {{ $name | quote }}}
        - name: tmp
          emptyDir: {}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain} # the chain depends on this log
  volumeClaimTemplates:
    {{- $bundled := .Values.kafka.bundled }}
    {{- include "flobc.claim" (merge (dict "name" "data" "storage" $bundled.storage "storageClassName" $bundled.storageClassName) $ids) | nindent 4 }}
{{- end }}
