{{/* The roles with pods in this release, except Jobs. */}}
{{- define "flobc.roles" -}}
{{- if or (include "flobc.trainers" . | int) (eq .Values.scaling "external") }}
- trainer
{{- end }}
{{- if include "flobc.validators" . | int }}
- validator
{{- end }}
{{- if include "flobc.hasLedgers" . }}
- ledger
{{- end }}
{{- if .Values.explorer.enabled }}
- explorer
{{- end }}
{{- if .Values.tracker.to }}
- tracker
{{- end }}
{{- if eq .Values.kafka.mode "bundled" }}
- kafka
{{- end }}
{{- if eq .Values.redis.mode "bundled" }}
- redis
{{- end }}
{{- if .Values.monitoring.bundled.enabled }}
- prometheus
- grafana
{{- end }}
- test
{{- end -}}

{{/* All allowed connections with their ports; the NetworkPolicies are generated from this table. */}}
{{- define "flobc.flows" -}}
- {from: trainer, to: kafka, port: 9092}
- {from: trainer, to: ledger, port: 7000}
- {from: validator, to: kafka, port: 9092}
- {from: validator, to: validator, port: 7000}
- {from: validator, to: ledger, port: 7000} # for commands that need the pod's key, such as flobc ops reconfigure approve
- {from: ledger, to: kafka, port: 9092}
- {from: ledger, to: redis, port: 6379}
- {from: ledger, to: validator, port: 7000}
- {from: explorer, to: ledger, port: 7000}
- {from: tracker, to: ledger, port: 7000}
- {from: tracker, to: trackers}
- {from: ledger, to: store}
- {from: trainer, to: collector}
- {from: validator, to: collector}
- {from: ledger, to: collector}
- {from: prometheus, to: trainer, port: 9100}
- {from: prometheus, to: validator, port: 9100}
- {from: prometheus, to: ledger, port: 9100}
- {from: prometheus, to: explorer, port: 9100}
- {from: grafana, to: prometheus, port: 9090}
- {from: test, to: kafka, port: 9092}
- {from: test, to: redis, port: 6379}
- {from: test, to: ledger, port: 7000}
- {from: reconfiguration, to: kafka, port: 9092}
- {from: reconfiguration, to: ledger, port: 7000}
- {from: reconfiguration, to: kubernetes}
- {from: genesis, to: kubernetes}
- {from: scale, to: kubernetes}
- {from: secrets, to: kubernetes}
- {from: prometheus, to: kubernetes}
- {from: trainer, to: proxy}
{{- if include "flobc.hasSeveralBrokers" . }}
- {from: kafka, to: kafka, port: 9092}
- {from: kafka, to: kafka, port: 9093}
{{- end }}
{{- end -}}

{{/* Addresses of a role outside this release. Takes root and role. */}}
{{- define "flobc.outside" -}}
{{- $values := .root.Values -}}
{{- $found := list -}}
{{- if and (eq .role "kafka") (eq $values.kafka.mode "external") -}}
{{- $found = splitList "," $values.kafka.external.address -}}
{{- with $values.kafka.external.oauth.tokenUrl -}}
{{- $url := urlParse . -}}
{{- $found = append $found (regexFind `:[0-9]+$` $url.host | default (eq $url.scheme "https" | ternary ":443" ":80")) -}}
{{- end -}}
{{- else if and (eq .role "redis") (eq $values.redis.mode "external") -}}
{{- $found = splitList "," $values.redis.external.address -}}
{{- if $values.redis.external.sentinel.master -}}
{{- $found = append $found (printf "the master:%d" (int $values.redis.external.sentinel.serverPort)) -}}
{{- end -}}
{{- else if eq .role "ledger" -}}
{{- $found = $values.ledgers.external -}}
{{- else if eq .role "collector" -}}
{{- $found = list $values.tracing.endpoint -}}
{{- else if and (eq .role "store") $values.archive.enabled (hasPrefix "s3://" $values.archive.to) -}}
{{- $found = list ($values.archive.endpoint | default "https://s3.amazonaws.com:443") -}}
{{- if not $values.archive.existingSecret -}}{{- $found = append $found "the cloud's credentials:80" -}}{{- end -}}
{{- end -}}
{{- $ports := list -}}
{{- range compact $found -}}
{{- $ports = append $ports (splitList ":" . | last | trim | int) -}}
{{- end -}}
{{- if eq .role "kubernetes" -}}
{{- $ports = $values.networkPolicy.kubernetesPorts -}}
{{- else if eq .role "proxy" -}}
{{- $ports = $values.networkPolicy.proxyPorts -}}
{{- else if eq .role "trackers" -}}
{{- $ports = $values.tracker.ports -}}
{{- end -}}
{{- uniq $ports | toYaml -}}
{{- end -}}
