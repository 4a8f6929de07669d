# Every alert once as it fires and once as it stays silent (promtool test rules).
rule_files: [../../../../charts/flobc/files/rules/recording.yaml, ../../../../charts/flobc/files/rules/services.yaml]
evaluation_interval: 1m
group_eval_order: [flobc-recording, flobc-services]
tests:
  - name: "TargetDown: no answer"
    interval: 1m
    input_series:
      - series: 'up{namespace="n", release="r", job="validator", instance="v"}'
        values: '1x5 0x30'
    alert_rule_test:
      - eval_time: 10m
        alertname: TargetDown
        exp_alerts:
          - exp_labels: {severity: "critical", namespace: "n", release: "r", job: "validator", instance: "v"}
            exp_annotations:
              summary: "validator v does not answer Prometheus."
              description: "The service is gone, hangs, or cannot be reached."
              runbook: flobc docs TargetDown
  - name: "TargetDown: it answers"
    interval: 1m
    input_series:
      - series: 'up{namespace="n", release="r", job="validator", instance="v"}'
        values: '1x30'
    alert_rule_test:
      - eval_time: 10m
        alertname: TargetDown
        exp_alerts: []
  - name: "TargetDown: another's validator"
    interval: 1m
    input_series:
      - series: 'up{job="validator", instance="x"}'
        values: '0x30'
    alert_rule_test:
      - eval_time: 10m
        alertname: TargetDown
        exp_alerts: []
  - name: "NodeHindered: one of its trainers lacks a value"
    interval: 1m
    input_series:
      - series: 'flobc_nodes_hindered{namespace="n", release="r", job="trainer", instance="t"}'
        values: '0x5 1x30'
    alert_rule_test:
      - eval_time: 15m
        alertname: NodeHindered
        exp_alerts:
          - exp_labels: {severity: "warning", namespace: "n", release: "r", job: "trainer", instance: "t"}
            exp_annotations:
              summary: "1 of the nodes of trainer t cannot take part."
              description: "Its data lacks a value, its updates come too late or are never decided, or the chain does not let it in."
              runbook: flobc docs NodeHindered
  - name: "NodeHindered: for a moment"
    interval: 1m
    input_series:
      - series: 'flobc_nodes_hindered{namespace="n", release="r", job="trainer", instance="t"}'
        values: '0x5 1x2 0x30'
    alert_rule_test:
      - eval_time: 15m
        alertname: NodeHindered
        exp_alerts: []
  - name: "NotReady: for a quarter of an hour"
    interval: 1m
    input_series:
      - series: 'flobc_ready{namespace="n", release="r", job="validator", instance="v"}'
        values: '0x30'
    alert_rule_test:
      - eval_time: 15m
        alertname: NotReady
        exp_alerts:
          - exp_labels: {severity: "warning", namespace: "n", release: "r", job: "validator", instance: "v"}
            exp_annotations:
              summary: "validator v runs and is not ready."
              description: "It has not caught up with the chain, or lacks what it needs to begin."
              runbook: flobc docs NotReady
  - name: "NotReady: only at the start"
    interval: 1m
    input_series:
      - series: 'flobc_ready{namespace="n", release="r", job="validator", instance="v"}'
        values: '0x5 1x30'
    alert_rule_test:
      - eval_time: 15m
        alertname: NotReady
        exp_alerts: []
  - name: "ServiceRestarting: as often as Kubernetes lets it, after a minute each"
    interval: 1m
    input_series:
      - series: 'process_start_time_seconds{namespace="n", release="r", job="validator", instance="v"}'
        values: '0 _x5 360 _x5 720 _x5 1080 _x5 1440 _x5 1800 _x5 2160 _x5 2520 _x5'
      - series: 'flobc_restarts{namespace="n", release="r", job="validator", instance="v"}'
        values: '0 _x5 1 _x5 2 _x5 3 _x5 4 _x5 5 _x5 6 _x5 7 _x5'
    alert_rule_test:
      - eval_time: 45m
        alertname: ServiceRestarting
        exp_alerts:
          - exp_labels: {severity: "warning", namespace: "n", release: "r", job: "validator", instance: "v"}
            exp_annotations:
              summary: "validator v has started 4 times in half an hour."
              description: "It ends again and again for a reason that a restart does not fix."
              runbook: flobc docs ServiceRestarting
  - name: "ServiceRestarting: scaled down and up every two minutes, and one failure"
    interval: 1m
    input_series:
      - series: 'process_start_time_seconds{namespace="n", release="r", job="validator", instance="v"}'
        values: '0 stale 120 stale 240 stale 360 stale 480 stale 600x9'
      - series: 'flobc_restarts{namespace="n", release="r", job="validator", instance="v"}'
        values: '0 stale 0 stale 0 stale 0 stale 0 stale 1x9'
    alert_rule_test:
      - eval_time: 15m
        alertname: ServiceRestarting
        exp_alerts: []
  - name: "ServiceRestarting: once"
    interval: 1m
    input_series:
      - series: 'process_start_time_seconds{namespace="n", release="r", job="validator", instance="v"}'
        values: '0 0 120x20'
      - series: 'flobc_restarts{namespace="n", release="r", job="validator", instance="v"}'
        values: '8 8 9x20'
    alert_rule_test:
      - eval_time: 15m
        alertname: ServiceRestarting
        exp_alerts: []
  - name: "GrpcErrors: a third of them"
    interval: 1m
    input_series:
      - series: 'flobc_grpc_requests_total{namespace="n", release="r", job="ledger", instance="a", method="Ledger/GetHead", code="OK"}'
        values: '0+20x60'
      - series: 'flobc_grpc_requests_total{namespace="n", release="r", job="ledger", instance="a", method="Ledger/GetHead", code="UNAVAILABLE"}'
        values: '0+15x60'
      - series: 'flobc_grpc_requests_total{namespace="n", release="r", job="ledger", instance="a", method="Ledger/GetBlock", code="NOT_FOUND"}'
        values: '0+10x60'
    alert_rule_test:
      - eval_time: 20m
        alertname: GrpcErrors
        exp_alerts:
          - exp_labels: {severity: "warning", namespace: "n", release: "r", job: "ledger"}
            exp_annotations:
              summary: "33.33% of the ledgers' answers are errors."
              description: "Their stores are away or damaged, or clients take nothing from their streams."
              runbook: flobc docs GrpcErrors
  - name: "GrpcErrors: one in a hundred; not to hold something is no error"
    interval: 1m
    input_series:
      - series: 'flobc_grpc_requests_total{namespace="n", release="r", job="ledger", instance="a", method="Ledger/GetHead", code="OK"}'
        values: '0+189x60'
      - series: 'flobc_grpc_requests_total{namespace="n", release="r", job="ledger", instance="a", method="Ledger/GetHead", code="UNAVAILABLE"}'
        values: '0+1x60'
      - series: 'flobc_grpc_requests_total{namespace="n", release="r", job="ledger", instance="a", method="Ledger/GetBlock", code="NOT_FOUND"}'
        values: '0+10x60'
    alert_rule_test:
      - eval_time: 20m
        alertname: GrpcErrors
        exp_alerts: []
  - name: "CertificateExpiresSoon: three days left"
    interval: 1m
    input_series:
      - series: 'flobc_certificate_expiry_timestamp_seconds{namespace="n", release="r", job="ledger", instance="a", setting="FLOBC_KAFKA_CA"}'
        values: '259800x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: CertificateExpiresSoon
        exp_alerts:
          - exp_labels: {severity: "warning", namespace: "n", release: "r", job: "ledger", instance: "a", setting: "FLOBC_KAFKA_CA"}
            exp_annotations:
              summary: "The certificate in FLOBC_KAFKA_CA of ledger a has 3 days left."
              description: "After that, the service's new connections fail."
              runbook: flobc docs CertificateExpiresSoon
  - name: "CertificateExpiresSoon: renewed"
    interval: 1m
    input_series:
      - series: 'flobc_certificate_expiry_timestamp_seconds{namespace="n", release="r", job="ledger", instance="a", setting="FLOBC_KAFKA_CA"}'
        values: '259800x8 7776000x50'
    alert_rule_test:
      - eval_time: 10m
        alertname: CertificateExpiresSoon
        exp_alerts: []
