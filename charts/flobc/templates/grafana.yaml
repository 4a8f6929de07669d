{{- if .Values.monitoring.bundled.enabled -}}
{{- $name := printf "%s-grafana" (include "flobc.name" .) -}}
{{- $ids := dict "root" . "role" "grafana" -}}
{{- $own := .Values.monitoring.bundled.grafana -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
data:
  source.yaml: |
    apiVersion: 1
    datasources:
      - name: Prometheus
        uid: prometheus
        type: prometheus
        url: http://{{ include "flobc.name" . }}-prometheus.{{ .Release.Namespace }}.svc:9090
        isDefault: true
        # Grafana would assume 15s, and blur each rate over a minute.
        jsonData: {timeInterval: {{ include "flobc.scrapeInterval" . }}}
  boards.yaml: |
    apiVersion: 1
    providers:
      - {name: flobc, type: file, options: {path: /boards}}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
spec:
  selector: {{- include "flobc.selector" $ids | nindent 4 }}
  ports:
    - {name: http, port: 3000, targetPort: http}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
spec:
  replicas: 1
  selector:
    matchLabels: {{- include "flobc.selector" $ids | nindent 6 }}
  template:
    {{- include "flobc.pod" $ids | nindent 4 }}
      terminationGracePeriodSeconds: 30
      containers:
        - name: grafana
          image: {{ $own.image | quote }}
          env:
            # Everyone who can reach Grafana has read access, and there is no login.
            - {name: GF_AUTH_ANONYMOUS_ENABLED, value: "true"}
            - {name: GF_AUTH_DISABLE_LOGIN_FORM, value: "true"}
            - {name: GF_AUTH_BASIC_ENABLED, value: "false"}
            - {name: GF_SECURITY_DISABLE_INITIAL_ADMIN_CREATION, value: "true"}
            - {name: GF_ANALYTICS_REPORTING_ENABLED, value: "false"}
            - {name: GF_ANALYTICS_CHECK_FOR_UPDATES, value: "false"}
            # An update would stop the plug-in for Prometheus, and then fail on the read-only file system.
            - {name: GF_PLUGINS_PREINSTALL_DISABLED, value: "true"}
            - {name: GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH, value: /boards/flobc-overview.json}
            - {name: GF_LOG_MODE, value: console}
            - {name: GF_PATHS_DATA, value: /data}
            - {name: GF_PATHS_PLUGINS, value: /data/plugins}
          ports:
            - {name: http, containerPort: 3000}
          startupProbe:
            httpGet: {path: /api/health, port: http}
            periodSeconds: 2
            failureThreshold: 90
          livenessProbe:
            httpGet: {path: /api/health, port: http}
            periodSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /api/health, port: http}
            periodSeconds: 5
          securityContext: {{- toYaml $.Values.containerSecurityContext | nindent 12 }}
          resources: {{- toYaml $own.resources | nindent 12 }}
          volumeMounts:
            - {name: config, mountPath: /etc/grafana/provisioning/datasources/source.yaml, subPath: source.yaml, readOnly: true}
            - {name: config, mountPath: /etc/grafana/provisioning/dashboards/boards.yaml, subPath: boards.yaml, readOnly: true}
            - {name: boards, mountPath: /boards, readOnly: true}
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: config
          configMap: {name: {{ $name | quote }}}
        - name: boards
          projected:
            sources:
              {{- range $path, $_ := .Files.Glob "files/dashboards/*.json" }}
              - configMap: {name: {{ include "flobc.dashboardName" (dict "root" $ "path" $path) }}}
              {{- end }}
        - name: data
          emptyDir: {sizeLimit: 256Mi}
        - name: tmp
          emptyDir: {sizeLimit: 64Mi}
{{- end }}
