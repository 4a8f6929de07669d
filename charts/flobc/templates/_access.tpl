{{/* How a role logs in at Kafka, at Redis and at other services. Each Secret is mounted at /secrets/PLACE. */}}

{{/* The names of the Secrets that the Job in secrets.yaml generates for this release, by their place. Returns YAML. */}}
{{- define "flobc.generatedSecrets" -}}
{{- $name := include "flobc.name" . -}}
{{- if eq .Values.kafka.mode "bundled" }}
kafka: {{ $name }}-kafka-password
{{- end }}
{{- if eq .Values.redis.mode "bundled" }}
redis: {{ $name }}-redis-password
{{- end }}
{{- if and .Values.explorer.enabled .Values.explorer.login }}
explorer: {{ $name }}-explorer-password
{{- end }}
{{- $serves := or (include "flobc.hasLedgers" .) (include "flobc.validators" . | int) -}}
{{- if and $serves (not (values .Values.grpc.tls | join "")) }}
grpc: {{ $name }}-grpc-certificate
{{- end }}
{{- end -}}

{{/* A role's Secret for mutual TLS and the values of its CA, as YAML; nothing without TLS. Takes root and role. */}}
{{- define "flobc.grpcLogin" -}}
{{- $grpc := .root.Values.grpc -}}
{{- $generated := (include "flobc.generatedSecrets" .root | fromYaml).grpc -}}
{{- $role := eq .role "tracker" | ternary "explorer" .role -}}{{/* both only read from ledgers */}}
{{- if get $grpc.tls $role -}}
{{- dict "existingSecret" (get $grpc.tls $role) "ca" $grpc.ca | toYaml -}}
{{- else if and $generated (hasKey $grpc.tls $role) -}}
{{- dict "existingSecret" $generated "ca" (dict "key" "ca.crt") | toYaml -}}
{{- end -}}
{{- end -}}

{{/* The variable with the file of a server's CA; nothing if the system's CAs apply. Takes server, ca: its values, and
     secret: the role's own Secret. */}}
{{- define "flobc.caVariable" -}}
{{- if and .ca.key (or .ca.existingSecret .secret) }}
- {name: FLOBC_{{ upper .server }}_CA, value: /secrets/{{ .server }}{{ if .ca.existingSecret }}-ca{{ end }}/{{ .ca.key }}}
{{- end }}
{{- end -}}

{{/* A role's certificate for mutual TLS between services. Takes root and role. */}}
{{- define "flobc.grpcAccess" -}}
{{- with include "flobc.grpcLogin" . | fromYaml }}
{{- include "flobc.caVariable" (dict "server" "grpc" "ca" .ca "secret" .existingSecret) }}
- {name: FLOBC_GRPC_CERTIFICATE, value: /secrets/grpc/tls.crt}
- {name: FLOBC_GRPC_KEY, value: /secrets/grpc/tls.key}
{{- end }}
{{- end -}}

{{/* A role's settings for Kafka. Their values may contain $(FLOBC_INDEX). Takes root and role. */}}
{{- define "flobc.kafkaAccess" -}}
{{- $kafka := .root.Values.kafka.external -}}
{{- $own := get $kafka .role -}}
{{- if eq .root.Values.kafka.mode "bundled" }}
- {name: FLOBC_KAFKA_SECURITY, value: sasl_plaintext}
- {name: FLOBC_KAFKA_SASL_MECHANISM, value: PLAIN}
- {name: FLOBC_KAFKA_USER, value: flobc}
- {name: FLOBC_KAFKA_PASSWORD_FILE, value: /secrets/kafka/password}
{{- end }}
{{- with $kafka.topicPrefix }}
- {name: FLOBC_KAFKA_TOPIC_PREFIX, value: {{ . | quote }}}
{{- end }}
{{- if ne $kafka.security "plaintext" }}
- {name: FLOBC_KAFKA_SECURITY, value: {{ $kafka.security | quote }}}
{{- end }}
{{- with $kafka.saslMechanism }}
- {name: FLOBC_KAFKA_SASL_MECHANISM, value: {{ . | quote }}}
{{- end }}
{{- if $kafka.oauth.audience }}
- {name: FLOBC_KAFKA_TOKEN_FILE, value: /secrets/kafka-token/token}
{{- else if hasPrefix "sasl" $kafka.security }}
- {name: FLOBC_KAFKA_USER, value: {{ $own.user | quote }}}
- {name: FLOBC_KAFKA_PASSWORD_FILE, value: {{ printf "/secrets/kafka/%s" $own.passwordKey | quote }}}
{{- end }}
{{- with $kafka.oauth.tokenUrl }}
- {name: FLOBC_KAFKA_TOKEN_URL, value: {{ . | quote }}}
{{- end }}
{{- if $kafka.oauth.ca.existingSecret }}
- {name: FLOBC_KAFKA_TOKEN_CA, value: /secrets/kafka-token-ca/{{ $kafka.oauth.ca.key }}}
{{- end }}
{{- with $kafka.oauth.scope }}
- {name: FLOBC_KAFKA_TOKEN_SCOPE, value: {{ . | quote }}}
{{- end }}
{{- with $kafka.oauth.extensions }}
{{- $pairs := list }}
{{- range $name, $value := . }}{{ $pairs = append $pairs (printf "%s=%s" $name $value) }}{{ end }}
- {name: FLOBC_KAFKA_SASL_EXTENSIONS, value: {{ join "," $pairs | quote }}}
{{- end }}
{{- if hasSuffix "ssl" $kafka.security }}
{{- include "flobc.caVariable" (dict "server" "kafka" "ca" $kafka.ca "secret" $own.existingSecret) }}
{{- end }}
{{- if eq $kafka.security "ssl" }}
- {name: FLOBC_KAFKA_CERTIFICATE, value: /secrets/kafka/{{ $kafka.certificateKey }}}
- {name: FLOBC_KAFKA_KEY, value: /secrets/kafka/{{ $kafka.privateKeyKey }}}
{{- end }}
{{- end -}}

{{/* A ledger's settings for Redis. */}}
{{- define "flobc.redisAccess" -}}
{{- $redis := .Values.redis.external -}}
- {name: FLOBC_REDIS, value: {{ include "flobc.redisAddress" . | quote }}}
{{- with $redis.user }}
- {name: FLOBC_REDIS_USER, value: {{ . | quote }}}
{{- end }}
{{- if or (eq .Values.redis.mode "bundled") (and $redis.existingSecret $redis.password) }}
- {name: FLOBC_REDIS_PASSWORD_FILE, value: /secrets/redis/password}
{{- end }}
{{- if $redis.sentinel.password }}
- {name: FLOBC_REDIS_SENTINEL_PASSWORD_FILE, value: /secrets/redis/sentinel-password}
{{- end }}
{{- if $redis.tls }}
{{- include "flobc.caVariable" (dict "server" "redis" "ca" $redis.ca "secret" $redis.existingSecret) }}
{{- end }}
{{- if $redis.clientCertificate }}
- {name: FLOBC_REDIS_CERTIFICATE, value: /secrets/redis/tls.crt}
- {name: FLOBC_REDIS_KEY, value: /secrets/redis/tls.key}
{{- end }}
{{- end -}}

{{/* The volumes with a role's credentials, by their place. Takes root and role, and optionally servers: those that the
     pod uses, and optional: true if it may start without the Secrets. Returns YAML. */}}
{{- define "flobc.accessSecrets" -}}
{{- $values := .root.Values -}}
{{- $kafka := $values.kafka.external -}}
{{- $logins := dict -}}
{{- if and (ne $kafka.security "plaintext") (hasKey $kafka .role) -}}
{{- $_ := set $logins "kafka" (merge (pick (get $kafka .role) "existingSecret") (pick $kafka "ca" "oauth")) -}}
{{- end -}}
{{- if eq .role "ledger" -}}
{{- $_ := set $logins "redis" $values.redis.external -}}
{{- end -}}
{{- $_ := set $logins "grpc" (include "flobc.grpcLogin" . | fromYaml) -}}
{{- $holders := dict "kafka" (list "kafka" "trainer" "validator" "ledger") "redis" (list "redis" "ledger") "explorer" (list "explorer") -}}
{{- range $place, $secret := include "flobc.generatedSecrets" .root | fromYaml -}}
{{- if has $.role (get $holders $place | default list) -}}
{{- $_ := set $logins $place (dict "existingSecret" $secret) -}}
{{- end -}}
{{- end -}}
{{- range $server := .servers | default (list "kafka" "redis" "grpc" "explorer") -}}
{{- $login := get $logins $server | default dict -}}
{{- with $login.existingSecret }}
{{ $server }}:
  secret: {secretName: {{ . | quote }}, defaultMode: 0440{{ if $.optional }}, optional: true{{ end }}}
{{- end }}
{{- range $place, $ca := dict "ca" $login.ca "token-ca" ($login.oauth).ca }}
{{- with ($ca).existingSecret }}
{{ $server }}-{{ $place }}:
  secret:
    secretName: {{ . | quote }}
    items: [{key: {{ $ca.key | quote }}, path: {{ $ca.key | quote }}}] # the Secret may also hold the CA's private key
    {{- if $.optional }}
    optional: true
    {{- end }}
{{- end }}
{{- end }}
{{- with ($login.oauth).audience }}
{{ $server }}-token:
  projected:
    sources: [{serviceAccountToken: {audience: {{ . | quote }}, path: token}}]
{{- end }}
{{- end -}}
{{- end -}}

{{- define "flobc.accessMounts" -}}
{{- range $place, $_ := include "flobc.accessSecrets" . | fromYaml }}
- {name: secret-{{ $place }}, mountPath: /secrets/{{ $place }}, readOnly: true}
{{- end }}
{{- end -}}

{{- define "flobc.accessVolumes" -}}
{{- range $place, $source := include "flobc.accessSecrets" . | fromYaml }}
- name: secret-{{ $place }}
  {{- toYaml $source | nindent 2 }}
{{- end }}
{{- end -}}
