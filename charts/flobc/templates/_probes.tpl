{{/* Probes of gRPC services. A service is ready when it has replayed the whole log. That can take long or wait for Kafka,
     so liveness only tests that the health service answers; a service that hangs ends by itself. Kubernetes' probes
     cannot present a certificate, so with mutual TLS the readiness probe uses the metrics port. Takes root and role. */}}
{{- define "flobc.probes" -}}
{{- if get .root.Values.grpc.tls .role -}}
startupProbe:
  tcpSocket: {port: grpc}
  periodSeconds: 5
  failureThreshold: 120
livenessProbe:
  tcpSocket: {port: grpc}
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
readinessProbe:
  httpGet: {port: metrics, path: /ready}
  periodSeconds: 2
  timeoutSeconds: 3
  failureThreshold: 8
{{- else -}}
startupProbe:
  grpc: {port: 7000, service: grpc.health.v1.Health}
  periodSeconds: 2
  timeoutSeconds: 3
  failureThreshold: 300
livenessProbe:
  grpc: {port: 7000, service: grpc.health.v1.Health}
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
readinessProbe:
  grpc: {port: 7000}
  periodSeconds: 2
  timeoutSeconds: 3
  failureThreshold: 8
{{- end -}}
{{- end -}}
