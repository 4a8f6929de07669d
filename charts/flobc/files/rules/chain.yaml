groups:
  - name: flobc-chain
    rules:
      - alert: ChainStalled
        expr: >-
          flobc:block_age_seconds:min > 60 + 5 * max by (namespace, release) (flobc_round_timeout_seconds)
          unless on (namespace, release) flobc:finished:min == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No block for {{ $value | humanizeDuration }}."
          description: "Five round timeouts and a minute have gone by without a new certified block: training stands still."
          runbook: flobc docs ChainStalled
      - alert: QuorumAtRisk
        expr: >-
          max by (namespace, release) (flobc_validators_heard) <= max by (namespace, release) (flobc_quorum)
          and max by (namespace, release) (flobc_validators) > max by (namespace, release) (flobc_quorum)
          unless on (namespace, release) flobc:finished:min == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Only {{ $value }} validators take part, no more than must agree."
          description: "The next validator that goes away stops the chain."
          runbook: flobc docs QuorumAtRisk
      - alert: ValidatorSilent
        expr: >-
          max by (namespace, release) (flobc_validators) - max by (namespace, release) (flobc_validators_heard) > 0
          and max by (namespace, release) (flobc_validators_heard) > max by (namespace, release) (flobc_quorum)
          unless on (namespace, release) flobc:finished:min == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} of the validators took no part in the last five rounds."
          description: "The chain continues without them, but fewer may fail."
          runbook: flobc docs ValidatorSilent
      - alert: ReadyMismatch
        expr: max by (namespace, release, validator) (increase(flobc_ready_mismatches_total[15m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "Validator {{ $labels.validator }} computes another model than the quorum."
          description: "Aggregation is exact, so a different model means a broken machine, other code or damaged payloads."
          runbook: flobc docs ReadyMismatch
      - alert: EvidenceRecorded
        expr: max by (namespace, release, role) (increase(flobc_evidence_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "A block holds evidence against a {{ $labels.role }}."
          description: "It signed two records of which an honest key signs one: it cheats, or its key is used twice."
          runbook: flobc docs EvidenceRecorded
      - alert: FollowerBehind
        expr: flobc:height:max - on (namespace, release) group_right () flobc_height > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is {{ $value }} blocks behind."
          description: "A service knows an older head than others do."
          runbook: flobc docs FollowerBehind
