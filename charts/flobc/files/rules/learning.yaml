groups:
  - name: flobc-learning
    rules:
      - alert: RejectionRateHigh
        expr: flobc:updates_rejected:ratio10m > 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the updates are rejected."
          description: "More than half of what trainers sent in ten minutes was worse than nothing, or faulty."
          runbook: flobc docs RejectionRateHigh
      - alert: TrainerLostWeight
        expr: max by (namespace, release) (flobc_notices{kind="lost_weight"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Trainers that get far less than their weight: {{ $value }}."
          description: "The model learns too little from their data. Their logs and flobc doctor name the cause."
          runbook: flobc docs TrainerLostWeight
      - alert: TrustConcentrated
        expr: >-
          max by (namespace, release) (flobc_trust_top_share_ratio{top="1"}) > 0.5
          and max by (namespace, release) (flobc_trainers{standing="admitted"}) > 3
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "One trainer holds {{ $value | humanizePercentage }} of all trust."
          description: "The model follows one trainer's data more than all others' together."
          runbook: flobc docs TrustConcentrated
      - alert: ModelRegressed
        # Only losses of the same validators are comparable. The median also moves while one of them restarts, so the
        # best loss is a percentile. A service that catches up reports an early, high loss, so the lowest report counts.
        expr: >-
          max by (namespace, release) (min by (namespace, release, configured_at) (flobc_model_loss)
          > 0.02 + min by (namespace, release, configured_at) (quantile_over_time(0.1, flobc_model_loss[1h]))
          + 0.2 * abs(min by (namespace, release, configured_at) (quantile_over_time(0.1, flobc_model_loss[1h]))))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The model's loss is {{ $value }}, a fifth above its best of the last hour."
          description: "The validators' median says that the model has become worse."
          runbook: flobc docs ModelRegressed
