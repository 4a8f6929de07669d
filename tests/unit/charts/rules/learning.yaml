# Every alert once as it fires and once as it stays silent (promtool test rules).
rule_files: [../../../../charts/flobc/files/rules/recording.yaml, ../../../../charts/flobc/files/rules/learning.yaml]
evaluation_interval: 1m
group_eval_order: [flobc-recording, flobc-learning]
tests:
  - name: "RejectionRateHigh: three of four"
    interval: 1m
    input_series:
      - series: 'flobc_updates_decided_total{namespace="n", release="r", job="validator", instance="v", reason="accepted"}'
        values: '0+1x60'
      - series: 'flobc_updates_decided_total{namespace="n", release="r", job="validator", instance="v", reason="low_score"}'
        values: '0+3x60'
    alert_rule_test:
      - eval_time: 20m
        alertname: RejectionRateHigh
        exp_alerts:
          - exp_labels: {severity: "warning", namespace: "n", release: "r"}
            exp_annotations:
              summary: "75% of the updates are rejected."
              description: "More than half of what trainers sent in ten minutes was worse than nothing, or faulty."
              runbook: flobc docs RejectionRateHigh
  - name: "RejectionRateHigh: one of four"
    interval: 1m
    input_series:
      - series: 'flobc_updates_decided_total{namespace="n", release="r", job="validator", instance="v", reason="accepted"}'
        values: '0+3x60'
      - series: 'flobc_updates_decided_total{namespace="n", release="r", job="validator", instance="v", reason="low_score"}'
        values: '0+1x60'
    alert_rule_test:
      - eval_time: 20m
        alertname: RejectionRateHigh
        exp_alerts: []
  - name: "RejectionRateHigh: nothing is decided"
    interval: 1m
    input_series:
      - series: 'flobc_updates_decided_total{namespace="n", release="r", job="validator", instance="v", reason="accepted"}'
        values: '0+0x60'
      - series: 'flobc_updates_decided_total{namespace="n", release="r", job="validator", instance="v", reason="low_score"}'
        values: '0+0x60'
    alert_rule_test:
      - eval_time: 20m
        alertname: RejectionRateHigh
        exp_alerts: []
  - name: "TrainerLostWeight: two trainers for long; a large claim or a site's data is no alert"
    interval: 1m
    input_series:
      - series: 'flobc_notices{namespace="n", release="r", job="validator", instance="v", kind="lost_weight"}'
        values: '2x20 0x40'
      - series: 'flobc_notices{namespace="n", release="r", job="validator", instance="v", kind="large_claim"}'
        values: '1x60'
      - series: 'flobc_notices{namespace="n", release="r", job="validator", instance="v", kind="site_data"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 15m
        alertname: TrainerLostWeight
        exp_alerts:
          - exp_labels: {severity: "warning", namespace: "n", release: "r"}
            exp_annotations:
              summary: "Trainers that get far less than their weight: 2."
              description: "The model learns too little from their data. Their logs and flobc doctor name the cause."
              runbook: flobc docs TrainerLostWeight
      - eval_time: 40m
        alertname: TrainerLostWeight
        exp_alerts: []
  - name: "TrustConcentrated: one of ten holds most"
    interval: 1m
    input_series:
      - series: 'flobc_trust_top_share_ratio{namespace="n", release="r", job="validator", instance="v", top="1"}'
        values: '0.6x60'
      - series: 'flobc_trust_top_share_ratio{namespace="n", release="r", job="validator", instance="v", top="3"}'
        values: '0.9x60'
      - series: 'flobc_trainers{namespace="n", release="r", job="validator", instance="v", standing="admitted"}'
        values: '10x60'
    alert_rule_test:
      - eval_time: 20m
        alertname: TrustConcentrated
        exp_alerts:
          - exp_labels: {severity: "warning", namespace: "n", release: "r"}
            exp_annotations:
              summary: "One trainer holds 60% of all trust."
              description: "The model follows one trainer's data more than all others' together."
              runbook: flobc docs TrustConcentrated
  - name: "TrustConcentrated: shared among ten"
    interval: 1m
    input_series:
      - series: 'flobc_trust_top_share_ratio{namespace="n", release="r", job="validator", instance="v", top="1"}'
        values: '0.2x60'
      - series: 'flobc_trust_top_share_ratio{namespace="n", release="r", job="validator", instance="v", top="3"}'
        values: '0.9x60'
      - series: 'flobc_trainers{namespace="n", release="r", job="validator", instance="v", standing="admitted"}'
        values: '10x60'
    alert_rule_test:
      - eval_time: 20m
        alertname: TrustConcentrated
        exp_alerts: []
  - name: "TrustConcentrated: one of two"
    interval: 1m
    input_series:
      - series: 'flobc_trust_top_share_ratio{namespace="n", release="r", job="validator", instance="v", top="1"}'
        values: '0.6x60'
      - series: 'flobc_trust_top_share_ratio{namespace="n", release="r", job="validator", instance="v", top="3"}'
        values: '0.9x60'
      - series: 'flobc_trainers{namespace="n", release="r", job="validator", instance="v", standing="admitted"}'
        values: '2x60'
    alert_rule_test:
      - eval_time: 20m
        alertname: TrustConcentrated
        exp_alerts: []
  - name: "ModelRegressed: the loss doubles"
    interval: 1m
    input_series:
      - series: 'flobc_model_loss{namespace="n", release="r", job="validator", instance="v"}'
        values: '1x20 2x40'
    alert_rule_test:
      - eval_time: 30m
        alertname: ModelRegressed
        exp_alerts:
          - exp_labels: {severity: "warning", namespace: "n", release: "r"}
            exp_annotations:
              summary: "The model's loss is 2, a fifth above its best of the last hour."
              description: "The validators' median says that the model has become worse."
              runbook: flobc docs ModelRegressed
  - name: "ModelRegressed: the loss falls"
    interval: 1m
    input_series:
      - series: 'flobc_model_loss{namespace="n", release="r", job="validator", instance="v"}'
        values: '2-0.02x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: ModelRegressed
        exp_alerts: []
  - name: "ModelRegressed: the loss wavers a little"
    interval: 1m
    input_series:
      - series: 'flobc_model_loss{namespace="n", release="r", job="validator", instance="v"}'
        values: '1x20 1.1x40'
    alert_rule_test:
      - eval_time: 30m
        alertname: ModelRegressed
        exp_alerts: []
  - name: "ModelRegressed: other validators have a higher loss"
    interval: 1m
    input_series:
      - series: 'flobc_model_loss{namespace="n", release="r", instance="v", configured_at="0"}'
        values: '1x20 stale'
      - series: 'flobc_model_loss{namespace="n", release="r", instance="v", configured_at="9"}'
        values: '_x21 2x40'
    alert_rule_test:
      - eval_time: 30m
        alertname: ModelRegressed
        exp_alerts: []
  - name: "ModelRegressed: the median was lower while a validator restarted"
    interval: 1m
    input_series:
      - series: 'flobc_model_loss{namespace="n", release="r", instance="v", configured_at="0"}'
        values: '1x20 0.5 1x40'
    alert_rule_test:
      - eval_time: 30m
        alertname: ModelRegressed
        exp_alerts: []
  - name: "ModelRegressed: a service reads old blocks"
    interval: 1m
    input_series:
      - series: 'flobc_model_loss{namespace="n", release="r", instance="v", configured_at="0"}'
        values: '1x60'
      - series: 'flobc_model_loss{namespace="n", release="r", instance="w", configured_at="0"}'
        values: '_x20 3x40'
    alert_rule_test:
      - eval_time: 30m
        alertname: ModelRegressed
        exp_alerts: []
  - name: "ModelRegressed: the loss doubles after a change of validators"
    interval: 1m
    input_series:
      - series: 'flobc_model_loss{namespace="n", release="r", instance="v", configured_at="0"}'
        values: '5x5 stale'
      - series: 'flobc_model_loss{namespace="n", release="r", instance="v", configured_at="9"}'
        values: '_x6 1x14 2x40'
    alert_rule_test:
      - eval_time: 30m
        alertname: ModelRegressed
        exp_alerts:
          - exp_labels: {severity: "warning", namespace: "n", release: "r"}
            exp_annotations:
              summary: "The model's loss is 2, a fifth above its best of the last hour."
              description: "The validators' median says that the model has become worse."
              runbook: flobc docs ModelRegressed
