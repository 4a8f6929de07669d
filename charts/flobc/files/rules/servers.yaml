groups:
  - name: flobc-servers
    rules:
      - alert: ConsumerBehind
        expr: flobc_kafka_lag_seconds > 30
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} {{ $labels.instance }} reads what was written {{ $value | humanizeDuration }} ago."
          description: "It reads the topic {{ $labels.topic }} more slowly than others write it."
          runbook: flobc docs ConsumerBehind
      - alert: TopicFlooded
        expr: max by (namespace, release, topic, cause, sender) (flobc_flood) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The topic {{ $labels.topic }} is flooded with records of no use ({{ $labels.cause }})."
          description: "They name {{ or $labels.sender \"no member\" }}, but any client can copy or forge records."
          runbook: flobc docs TopicFlooded
      - alert: PublishErrors
        expr: increase(flobc_kafka_publish_errors_total[5m]) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Kafka does not take what {{ $labels.job }} {{ $labels.instance }} writes."
          description: "Appends to the topic {{ $labels.topic }} fail; they are tried again."
          runbook: flobc docs PublishErrors
      - alert: LedgerWriteErrors
        expr: increase(flobc_job_failures_total{work="record"}[5m]) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Ledger {{ $labels.instance }} cannot record blocks."
          description: "Redis does not take them, or no validator gives the newest model. The chain continues; trainers do not see it."
          runbook: flobc docs LedgerWriteErrors
      - alert: RedisDown
        expr: max by (namespace, release) (flobc_redis_up) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No ledger reaches Redis."
          description: "Blocks wait to be recorded and no client can read the chain."
          runbook: flobc docs RedisDown
      - alert: RedisEvicting
        expr: max by (namespace, release) (increase(flobc_redis_evicted_keys_total[10m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "Redis drops keys for want of memory."
          description: "Parts of blocks and models are lost; its maxmemory-policy has been changed."
          runbook: flobc docs RedisEvicting
      - alert: RedisPersistenceFailing
        expr: min by (namespace, release) (flobc_redis_persistence_ok and flobc_redis_up == 1) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Redis cannot write to its disk."
          description: "A Redis restart would lose the newest blocks."
          runbook: flobc docs RedisPersistenceFailing
      - alert: StoreFillsSoon
        expr: (flobc:store_days_left:min > 0) < 7
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The store {{ $labels.store }}{{ with $labels.instance }} of {{ . }}{{ end }} is full in {{ printf \"%.1f\" $value }} days."
          description: "It grows by as much as is still free within this time."
          runbook: flobc docs StoreFillsSoon
      - alert: StoreFull
        expr: flobc:store_days_left:min == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The store {{ $labels.store }}{{ with $labels.instance }} of {{ . }}{{ end }} is full."
          description: "Writes there fail, or will soon. The chain waits for what it cannot write."
          runbook: flobc docs StoreFull
