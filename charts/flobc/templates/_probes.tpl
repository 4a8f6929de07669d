{{/* Probes of gRPC services and the tracker. Takes role.
     A service is ready when it has replayed the whole log. That can take long or wait for Kafka,
     so liveness only tests that its port is open; a service that hangs ends by itself. Kubernetes' probes cannot
     present a certificate, so the readiness probe uses the metrics port. */}}
{{- define "flobc.probes" -}}
startupProbe:
  tcpSocket: {port: {{ eq .role "tracker" | ternary "metrics" "grpc" }}}
  periodSeconds: 2
  failureThreshold: 300
livenessProbe:
  tcpSocket: {port: {{ eq .role "tracker" | ternary "metrics" "grpc" }}}
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
readinessProbe:
  httpGet: {port: metrics, path: /ready}
  periodSeconds: 2
  timeoutSeconds: 3
  failureThreshold: 8
{{- end -}}
