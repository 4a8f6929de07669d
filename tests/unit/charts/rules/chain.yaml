# Every alert once as it fires and once as it stays silent (promtool test rules).
rule_files: [../../../../charts/flobc/files/rules/recording.yaml, ../../../../charts/flobc/files/rules/chain.yaml]
evaluation_interval: 1m
group_eval_order: [flobc-recording, flobc-chain]
tests:
  - name: "ChainStalled: no block for ten minutes"
    interval: 1m
    input_series:
      - series: 'flobc_height{namespace="n", release="r", job="validator", instance="v"}'
        values: '7x60'
      - series: 'flobc_last_block_timestamp_seconds{namespace="n", release="r", job="validator", instance="v"}'
        values: '0x60'
      - series: 'flobc_round_timeout_seconds{namespace="n", release="r", job="validator", instance="v"}'
        values: '60x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: ChainStalled
        exp_alerts:
          - exp_labels: {severity: "critical", namespace: "n", release: "r"}
            exp_annotations:
              summary: "No block for 10m 0s."
              description: "Five round timeouts and a minute have gone by without a new certified block: training stands still."
              runbook: flobc docs ChainStalled
  - name: "ChainStalled: a block every minute"
    interval: 1m
    input_series:
      - series: 'flobc_height{namespace="n", release="r", job="validator", instance="v"}'
        values: '0+1x60'
      - series: 'flobc_last_block_timestamp_seconds{namespace="n", release="r", job="validator", instance="v"}'
        values: '0+60x60'
      - series: 'flobc_round_timeout_seconds{namespace="n", release="r", job="validator", instance="v"}'
        values: '60x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: ChainStalled
        exp_alerts: []
  - name: "ChainStalled: the chain is finished"
    interval: 1m
    input_series:
      - series: 'flobc_height{namespace="n", release="r", job="validator", instance="v"}'
        values: '7x60'
      - series: 'flobc_last_block_timestamp_seconds{namespace="n", release="r", job="validator", instance="v"}'
        values: '0x60'
      - series: 'flobc_round_timeout_seconds{namespace="n", release="r", job="validator", instance="v"}'
        values: '60x60'
      - series: 'flobc_validators{namespace="n", release="r", job="validator", instance="v"}'
        values: '7x60'
      - series: 'flobc_quorum{namespace="n", release="r", job="validator", instance="v"}'
        values: '5x60'
      - series: 'flobc_validators_heard{namespace="n", release="r", job="validator", instance="v"}'
        values: '6x20 5x40'
      - series: 'flobc_finished{namespace="n", release="r", job="validator", instance="v"}'
        values: '1x60'
      - series: 'flobc_finished{namespace="n", release="r", job="trainer", instance="t"}'
        values: '1x30 0x30'
    alert_rule_test:
      - eval_time: 20m
        alertname: ChainStalled
        exp_alerts: []
      - eval_time: 20m
        alertname: ValidatorSilent
        exp_alerts: []
      - eval_time: 30m
        alertname: QuorumAtRisk
        exp_alerts: []
      - eval_time: 40m
        alertname: ChainStalled
        exp_alerts:
          - exp_labels: {severity: "critical", namespace: "n", release: "r"}
            exp_annotations:
              summary: "No block for 40m 0s."
              description: "Five round timeouts and a minute have gone by without a new certified block: training stands still."
              runbook: flobc docs ChainStalled
  - name: "ChainStalled: the chain rests, although one validator has restarted"
    interval: 1m
    input_series:
      - series: 'flobc_height{namespace="n", release="r", job="validator", instance="v"}'
        values: '100x60'
      - series: 'flobc_last_block_timestamp_seconds{namespace="n", release="r", job="validator", instance="v"}'
        values: '0x60'
      - series: 'flobc_round_timeout_seconds{namespace="n", release="r", job="validator", instance="v"}'
        values: '60x60'
      - series: 'flobc_finished{namespace="n", release="r", job="validator", instance="v"}'
        values: '0x60'
      - series: 'flobc_resting{namespace="n", release="r", job="validator", instance="v"}'
        values: '1x30 0x30'
      - series: 'flobc_resting{namespace="n", release="r", job="validator", instance="w"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 20m
        alertname: ChainStalled
        exp_alerts: []
      - eval_time: 40m
        alertname: ChainStalled
        exp_alerts:
          - exp_labels: {severity: "critical", namespace: "n", release: "r"}
            exp_annotations:
              summary: "No block for 40m 0s."
              description: "Five round timeouts and a minute have gone by without a new certified block: training stands still."
              runbook: flobc docs ChainStalled
  - name: "ChainStalled: the chain has stopped early, although a new validator does not know it"
    interval: 1m
    input_series:
      - series: 'flobc_height{namespace="n", release="r", job="validator", instance="v"}'
        values: '12x30'
      - series: 'flobc_last_block_timestamp_seconds{namespace="n", release="r", job="validator", instance="v"}'
        values: '0x30'
      - series: 'flobc_round_timeout_seconds{namespace="n", release="r", job="validator", instance="v"}'
        values: '60x30'
      - series: 'flobc_finished{namespace="n", release="r", job="validator", instance="v"}'
        values: '0x30'
      - series: 'flobc_stopped_early{namespace="n", release="r", job="ledger", instance="a"}'
        values: '1x30'
    alert_rule_test:
      - eval_time: 20m
        alertname: ChainStalled
        exp_alerts: []
  - name: "ChainStalled: one service knows of new blocks"
    interval: 1m
    input_series:
      - series: 'flobc_height{namespace="n", release="r", job="validator", instance="v"}'
        values: '0x60'
      - series: 'flobc_last_block_timestamp_seconds{namespace="n", release="r", job="validator", instance="v"}'
        values: '0x60'
      - series: 'flobc_height{namespace="n", release="r", job="ledger", instance="a"}'
        values: '0+1x60'
      - series: 'flobc_last_block_timestamp_seconds{namespace="n", release="r", job="ledger", instance="a"}'
        values: '0+60x60'
      - series: 'flobc_round_timeout_seconds{namespace="n", release="r", job="validator", instance="v"}'
        values: '60x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: ChainStalled
        exp_alerts: []
  - name: "ChainStalled: a service restarts every two minutes and learns of the same block again"
    interval: 1m
    input_series:
      - series: 'flobc_height{namespace="n", release="r", job="validator", instance="v"}'
        values: '7x60'
      - series: 'flobc_last_block_timestamp_seconds{namespace="n", release="r", job="validator", instance="v"}'
        values: '0x60'
      - series: 'flobc_height{namespace="n", release="r", job="trainer", instance="t"}'
        values: '7x60'
      - series: 'flobc_last_block_timestamp_seconds{namespace="n", release="r", job="trainer", instance="t"}'
        values: '0 0 120 120 240 240 360 360 480 480 600 600 720'
      - series: 'flobc_round_timeout_seconds{namespace="n", release="r", job="validator", instance="v"}'
        values: '60x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: ChainStalled
        exp_alerts:
          - exp_labels: {severity: "critical", namespace: "n", release: "r"}
            exp_annotations:
              summary: "No block for 10m 0s."
              description: "Five round timeouts and a minute have gone by without a new certified block: training stands still."
              runbook: flobc docs ChainStalled
  - name: "ValidatorSilent: one of seven has no pod"
    interval: 1m
    input_series:
      - series: 'flobc_validators_heard{namespace="n", release="r", job="validator", instance="v"}'
        values: '6x60'
      - series: 'flobc_quorum{namespace="n", release="r", job="validator", instance="v"}'
        values: '5x60'
      - series: 'flobc_validators{namespace="n", release="r", job="validator", instance="v"}'
        values: '7x60'
    alert_rule_test:
      - eval_time: 15m
        alertname: ValidatorSilent
        exp_alerts:
          - exp_labels: {severity: "warning", namespace: "n", release: "r"}
            exp_annotations:
              summary: "1 of the validators took no part in the last five rounds."
              description: "The chain continues without them, but fewer may fail."
              runbook: flobc docs ValidatorSilent
  - name: "ValidatorSilent: all take part"
    interval: 1m
    input_series:
      - series: 'flobc_validators_heard{namespace="n", release="r", job="validator", instance="v"}'
        values: '7x60'
      - series: 'flobc_quorum{namespace="n", release="r", job="validator", instance="v"}'
        values: '5x60'
      - series: 'flobc_validators{namespace="n", release="r", job="validator", instance="v"}'
        values: '7x60'
    alert_rule_test:
      - eval_time: 15m
        alertname: ValidatorSilent
        exp_alerts: []
  - name: "ValidatorSilent: QuorumAtRisk says more"
    interval: 1m
    input_series:
      - series: 'flobc_validators_heard{namespace="n", release="r", job="validator", instance="v"}'
        values: '5x60'
      - series: 'flobc_quorum{namespace="n", release="r", job="validator", instance="v"}'
        values: '5x60'
      - series: 'flobc_validators{namespace="n", release="r", job="validator", instance="v"}'
        values: '7x60'
    alert_rule_test:
      - eval_time: 15m
        alertname: ValidatorSilent
        exp_alerts: []
  - name: "QuorumAtRisk: three of four"
    interval: 1m
    input_series:
      - series: 'flobc_validators_heard{namespace="n", release="r", job="validator", instance="v"}'
        values: '3x60'
      - series: 'flobc_quorum{namespace="n", release="r", job="validator", instance="v"}'
        values: '3x60'
      - series: 'flobc_validators{namespace="n", release="r", job="validator", instance="v"}'
        values: '4x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: QuorumAtRisk
        exp_alerts:
          - exp_labels: {severity: "warning", namespace: "n", release: "r"}
            exp_annotations:
              summary: "Only 3 validators take part, no more than must agree."
              description: "The next validator that goes away stops the chain."
              runbook: flobc docs QuorumAtRisk
  - name: "QuorumAtRisk: all four"
    interval: 1m
    input_series:
      - series: 'flobc_validators_heard{namespace="n", release="r", job="validator", instance="v"}'
        values: '4x60'
      - series: 'flobc_quorum{namespace="n", release="r", job="validator", instance="v"}'
        values: '3x60'
      - series: 'flobc_validators{namespace="n", release="r", job="validator", instance="v"}'
        values: '4x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: QuorumAtRisk
        exp_alerts: []
  - name: "QuorumAtRisk: three of three, which can never lose one"
    interval: 1m
    input_series:
      - series: 'flobc_validators_heard{namespace="n", release="r", job="validator", instance="v"}'
        values: '3x60'
      - series: 'flobc_quorum{namespace="n", release="r", job="validator", instance="v"}'
        values: '3x60'
      - series: 'flobc_validators{namespace="n", release="r", job="validator", instance="v"}'
        values: '3x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: QuorumAtRisk
        exp_alerts: []
  - name: "ReadyMismatch: one in fourteen minutes"
    interval: 1m
    input_series:
      - series: 'flobc_ready_mismatches_total{namespace="n", release="r", job="validator", instance="v", validator="2"}'
        values: '0 0 0 0 0 1x30'
    alert_rule_test:
      - eval_time: 10m
        alertname: ReadyMismatch
        exp_alerts:
          - exp_labels: {severity: "critical", namespace: "n", release: "r", validator: "2"}
            exp_annotations:
              summary: "Validator 2 computes another model than the quorum."
              description: "Aggregation is exact, so a different model means a broken machine, other code or damaged payloads."
              runbook: flobc docs ReadyMismatch
  - name: "ReadyMismatch: none"
    interval: 1m
    input_series:
      - series: 'flobc_ready_mismatches_total{namespace="n", release="r", job="validator", instance="v", validator="2"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: ReadyMismatch
        exp_alerts: []
  - name: "ReadyMismatch: one long ago"
    interval: 1m
    input_series:
      - series: 'flobc_ready_mismatches_total{namespace="n", release="r", job="validator", instance="v", validator="2"}'
        values: '0 0 1x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: ReadyMismatch
        exp_alerts: []
  - name: "EvidenceRecorded: against a trainer"
    interval: 1m
    input_series:
      - series: 'flobc_evidence_total{namespace="n", release="r", job="validator", instance="v", role="trainer"}'
        values: '0 0 0 1x30'
      - series: 'flobc_evidence_total{namespace="n", release="r", job="validator", instance="v", role="validator"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: EvidenceRecorded
        exp_alerts:
          - exp_labels: {severity: "warning", namespace: "n", release: "r", role: "trainer"}
            exp_annotations:
              summary: "A block holds evidence against a trainer."
              description: "It signed two records of which an honest key signs one: it cheats, or its key is used twice."
              runbook: flobc docs EvidenceRecorded
  - name: "EvidenceRecorded: none"
    interval: 1m
    input_series:
      - series: 'flobc_evidence_total{namespace="n", release="r", job="validator", instance="v", role="trainer"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: EvidenceRecorded
        exp_alerts: []
  - name: "FollowerBehind: a ledger stands still"
    interval: 1m
    input_series:
      - series: 'flobc_height{namespace="n", release="r", job="validator", instance="v"}'
        values: '0+1x60'
      - series: 'flobc_height{namespace="n", release="r", job="ledger", instance="a"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 20m
        alertname: FollowerBehind
        exp_alerts:
          - exp_labels: {severity: "warning", namespace: "n", release: "r", job: "ledger", instance: "a"}
            exp_annotations:
              summary: "a is 19 blocks behind."
              description: "A service knows an older head than others do."
              runbook: flobc docs FollowerBehind
  - name: "FollowerBehind: a ledger one block behind"
    interval: 1m
    input_series:
      - series: 'flobc_height{namespace="n", release="r", job="validator", instance="v"}'
        values: '1+1x60'
      - series: 'flobc_height{namespace="n", release="r", job="ledger", instance="a"}'
        values: '0+1x60'
    alert_rule_test:
      - eval_time: 20m
        alertname: FollowerBehind
        exp_alerts: []
