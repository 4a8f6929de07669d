# Every alert once as it fires and once as it stays silent (promtool test rules).
rule_files: [../../../../charts/flobc/files/rules/recording.yaml, ../../../../charts/flobc/files/rules/servers.yaml]
evaluation_interval: 1m
group_eval_order: [flobc-recording, flobc-servers]
tests:
  - name: "ConsumerBehind: two minutes old"
    interval: 1m
    input_series:
      - series: 'flobc_kafka_lag_seconds{namespace="n", release="r", job="ledger", instance="a", topic="log"}'
        values: '120x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: ConsumerBehind
        exp_alerts:
          - exp_labels: {severity: "warning", namespace: "n", release: "r", job: "ledger", instance: "a", topic: "log"}
            exp_annotations:
              summary: "ledger a reads what was written 2m 0s ago."
              description: "It reads the topic log more slowly than others write it."
              runbook: flobc docs ConsumerBehind
  - name: "ConsumerBehind: caught up"
    interval: 1m
    input_series:
      - series: 'flobc_kafka_lag_seconds{namespace="n", release="r", job="ledger", instance="a", topic="log"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: ConsumerBehind
        exp_alerts: []
  - name: "ConsumerBehind: for a moment only"
    interval: 1m
    input_series:
      - series: 'flobc_kafka_lag_seconds{namespace="n", release="r", job="ledger", instance="a", topic="log"}'
        values: '120x3 0x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: ConsumerBehind
        exp_alerts: []
  - name: "TopicFlooded: forged records"
    interval: 1m
    input_series:
      - series: 'flobc_flood{namespace="n", release="r", job="ledger", instance="a", topic="log", cause="forged", sender="v"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: TopicFlooded
        exp_alerts:
          - exp_labels: {severity: "warning", namespace: "n", release: "r", topic: "log", cause: "forged", sender: "v"}
            exp_annotations:
              summary: "The topic log is flooded with records of no use (forged)."
              description: "They name v, but any client can copy or forge records."
              runbook: flobc docs TopicFlooded
  - name: "TopicFlooded: one burst"
    interval: 1m
    input_series:
      - series: 'flobc_flood{namespace="n", release="r", job="ledger", instance="a", topic="log", cause="strangers"}'
        values: '1 1 0x60'
    alert_rule_test:
      - eval_time: 3m
        alertname: TopicFlooded
        exp_alerts: []
  - name: "PublishErrors: again and again"
    interval: 1m
    input_series:
      - series: 'flobc_kafka_publish_errors_total{namespace="n", release="r", job="ledger", instance="a", topic="log"}'
        values: '0+1x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: PublishErrors
        exp_alerts:
          - exp_labels: {severity: "warning", namespace: "n", release: "r", job: "ledger", instance: "a", topic: "log"}
            exp_annotations:
              summary: "Kafka does not take what ledger a writes."
              description: "Appends to the topic log fail; they are tried again."
              runbook: flobc docs PublishErrors
  - name: "PublishErrors: none"
    interval: 1m
    input_series:
      - series: 'flobc_kafka_publish_errors_total{namespace="n", release="r", job="ledger", instance="a", topic="log"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: PublishErrors
        exp_alerts: []
  - name: "LedgerWriteErrors: again and again"
    interval: 1m
    input_series:
      - series: 'flobc_job_failures_total{namespace="n", release="r", job="ledger", instance="a", work="record"}'
        values: '0+3x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: LedgerWriteErrors
        exp_alerts:
          - exp_labels: {severity: "critical", namespace: "n", release: "r", job: "ledger", instance: "a", work: "record"}
            exp_annotations:
              summary: "Ledger a cannot record blocks."
              description: "Redis does not take them, or no validator gives the newest model. The chain continues; trainers do not see it."
              runbook: flobc docs LedgerWriteErrors
  - name: "LedgerWriteErrors: none, and other work fails"
    interval: 1m
    input_series:
      - series: 'flobc_job_failures_total{namespace="n", release="r", job="ledger", instance="a", work="record"}'
        values: '0x60'
      - series: 'flobc_job_failures_total{namespace="n", release="r", job="ledger", instance="a", work="score"}'
        values: '0+3x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: LedgerWriteErrors
        exp_alerts: []
  - name: "RedisDown: for every ledger"
    interval: 1m
    input_series:
      - series: 'flobc_redis_up{namespace="n", release="r", job="ledger", instance="a"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 5m
        alertname: RedisDown
        exp_alerts:
          - exp_labels: {severity: "critical", namespace: "n", release: "r"}
            exp_annotations:
              summary: "No ledger reaches Redis."
              description: "Blocks wait to be recorded and no client can read the chain."
              runbook: flobc docs RedisDown
  - name: "RedisDown: for one of two"
    interval: 1m
    input_series:
      - series: 'flobc_redis_up{namespace="n", release="r", job="ledger", instance="a"}'
        values: '0x60'
      - series: 'flobc_redis_up{namespace="n", release="r", job="ledger", instance="b"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 5m
        alertname: RedisDown
        exp_alerts: []
  - name: "RedisEvicting: two keys"
    interval: 1m
    input_series:
      - series: 'flobc_redis_evicted_keys_total{namespace="n", release="r", job="ledger", instance="a"}'
        values: '0 0 0 2x30'
    alert_rule_test:
      - eval_time: 5m
        alertname: RedisEvicting
        exp_alerts:
          - exp_labels: {severity: "critical", namespace: "n", release: "r"}
            exp_annotations:
              summary: "Redis drops keys for want of memory."
              description: "Parts of blocks and models are lost; its maxmemory-policy has been changed."
              runbook: flobc docs RedisEvicting
  - name: "RedisEvicting: none"
    interval: 1m
    input_series:
      - series: 'flobc_redis_evicted_keys_total{namespace="n", release="r", job="ledger", instance="a"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 5m
        alertname: RedisEvicting
        exp_alerts: []
  - name: "RedisPersistenceFailing: a full disk"
    interval: 1m
    input_series:
      - series: 'flobc_redis_persistence_ok{namespace="n", release="r", job="ledger", instance="a"}'
        values: '0x60'
      - series: 'flobc_redis_up{namespace="n", release="r", job="ledger", instance="a"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 5m
        alertname: RedisPersistenceFailing
        exp_alerts:
          - exp_labels: {severity: "critical", namespace: "n", release: "r"}
            exp_annotations:
              summary: "Redis cannot write to its disk."
              description: "A Redis restart would lose the newest blocks."
              runbook: flobc docs RedisPersistenceFailing
  - name: "RedisPersistenceFailing: all is kept"
    interval: 1m
    input_series:
      - series: 'flobc_redis_persistence_ok{namespace="n", release="r", job="ledger", instance="a"}'
        values: '1x60'
      - series: 'flobc_redis_up{namespace="n", release="r", job="ledger", instance="a"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 5m
        alertname: RedisPersistenceFailing
        exp_alerts: []
  - name: "RedisPersistenceFailing: nobody is there to ask"
    interval: 1m
    input_series:
      - series: 'flobc_redis_persistence_ok{namespace="n", release="r", job="ledger", instance="a"}'
        values: '0x60'
      - series: 'flobc_redis_up{namespace="n", release="r", job="ledger", instance="a"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 5m
        alertname: RedisPersistenceFailing
        exp_alerts: []
  - name: "StoreFillsSoon: Redis, as two ledgers see it, and one service's disk"
    interval: 1m
    input_series:
      - series: 'flobc_store_days_left{namespace="n", release="r", job="ledger", instance="a", store="redis"}'
        values: '3x60'
      - series: 'flobc_store_days_left{namespace="n", release="r", job="ledger", instance="b", store="redis"}'
        values: '4x60'
      - series: 'flobc_store_days_left{namespace="n", release="r", job="trainer", instance="c", store="disk"}'
        values: '5.25x60'
      - series: 'flobc_store_days_left{namespace="n", release="r", job="trainer", instance="d", store="disk"}'
        values: '30x60'
    alert_rule_test:
      - eval_time: 45m
        alertname: StoreFillsSoon
        exp_alerts:
          - exp_labels: {severity: "warning", namespace: "n", release: "r", store: "redis"}
            exp_annotations:
              summary: "The store redis is full in 3.0 days."
              description: "It grows by as much as is still free within this time."
              runbook: flobc docs StoreFillsSoon
          - exp_labels: {severity: "warning", namespace: "n", release: "r", store: "disk", job: "trainer", instance: "c"}
            exp_annotations:
              summary: "The store disk of c is full in 5.2 days."
              description: "It grows by as much as is still free within this time."
              runbook: flobc docs StoreFillsSoon
  - name: "StoreFillsSoon: later, for a moment, or full already"
    interval: 1m
    input_series:
      - series: 'flobc_store_days_left{namespace="n", release="r", job="ledger", instance="a", store="redis"}'
        values: '8x60'
      - series: 'flobc_store_days_left{namespace="n", release="r", job="ledger", instance="a", store="kafka-1"}'
        values: '30x30 1x10 30x20'
      - series: 'flobc_store_days_left{namespace="n", release="r", job="ledger", instance="a", store="disk"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 40m
        alertname: StoreFillsSoon
        exp_alerts: []
  - name: "StoreFull: a volume of Kafka"
    interval: 1m
    input_series:
      - series: 'flobc_store_days_left{namespace="n", release="r", job="ledger", instance="a", store="kafka-1"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: StoreFull
        exp_alerts:
          - exp_labels: {severity: "critical", namespace: "n", release: "r", store: "kafka-1"}
            exp_annotations:
              summary: "The store kafka-1 is full."
              description: "Writes there fail, or will soon. The chain waits for what it cannot write."
              runbook: flobc docs StoreFull
  - name: "StoreFull: almost"
    interval: 1m
    input_series:
      - series: 'flobc_store_days_left{namespace="n", release="r", job="ledger", instance="a", store="kafka-1"}'
        values: '0.1x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: StoreFull
        exp_alerts: []
