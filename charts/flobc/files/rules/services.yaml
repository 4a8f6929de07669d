groups:
  - name: flobc-services
    rules:
      - alert: TargetDown
        expr: up{job=~"trainer|validator|ledger", release!=""} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} {{ $labels.instance }} does not answer Prometheus."
          description: "The service is gone, hangs, or cannot be reached."
          runbook: flobc docs TargetDown
      - alert: NotReady
        expr: flobc_ready == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} {{ $labels.instance }} runs and is not ready."
          description: "It has not caught up with the chain, or lacks what it needs to begin."
          runbook: flobc docs NotReady
      - alert: NodeHindered
        expr: flobc_nodes_hindered > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} of the nodes of {{ $labels.job }} {{ $labels.instance }} cannot take part."
          description: "Its data lacks a value, its updates come too late or are never decided, or the chain does not let it in."
          runbook: flobc docs NodeHindered
      - alert: ServiceRestarting
        # Kubernetes waits up to five minutes between two restarts.
        # Scaling and upgrades start services too, but they reset flobc_restarts.
        expr: >-
          changes(process_start_time_seconds{job=~"trainer|validator|ledger", release!=""}[30m]) > 3
          and last_over_time(flobc_restarts[30m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} {{ $labels.instance }} has started {{ $value }} times in half an hour."
          description: "It ends again and again for a reason that a restart does not fix."
          runbook: flobc docs ServiceRestarting
      - alert: CertificateExpiresSoon
        expr: (flobc_certificate_expiry_timestamp_seconds - time()) / 86400 < 14
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The certificate in {{ $labels.setting }} of {{ $labels.job }} {{ $labels.instance }} has {{ printf \"%.0f\" $value }} days left."
          description: "After that, the service's new connections fail."
          runbook: flobc docs CertificateExpiresSoon
      - alert: GrpcErrors
        expr: flobc:grpc_errors:ratio5m > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the {{ $labels.job }}s' answers are errors."
          description: "Their stores are away or damaged, or clients take nothing from their streams."
          runbook: flobc docs GrpcErrors
