# What dashboards and alerts ask for often. Validators and ledgers count the same chain: their maximum is the chain's.
groups:
  - name: flobc-recording
    rules:
      - record: flobc:height:max
        expr: max by (namespace, release) (flobc_height)
      # Since the first service learnt of the newest block: one that restarts learns of it again.
      - record: flobc:block_age_seconds:min
        expr: >-
          time() - min by (namespace, release) (flobc_last_block_timestamp_seconds
          and flobc_height == on (namespace, release) group_left () flobc:height:max)
      # 1 if all trainers and validators stopped their work as planned (rounds in values.yaml, flobc up --rounds), or
      # if the chain rests or has stopped early. One service suffices for these, because the others may have restarted since.
      - record: flobc:finished:min
        expr: >-
          max by (namespace, release) (flobc_resting) == 1 or max by (namespace, release) (flobc_stopped_early) == 1
          or min by (namespace, release) (flobc_finished)
      - record: flobc:rounds:rate5m
        expr: max by (namespace, release) (sum by (namespace, release, instance) (rate(flobc_rounds_closed_total[5m])))
      - record: flobc:round_seconds:p95_5m
        expr: >-
          max by (namespace, release) (histogram_quantile(0.95,
          sum by (namespace, release, instance, le) (rate(flobc_round_seconds_bucket[5m]))))
      - record: flobc:updates_decided:increase10m
        expr: max by (namespace, release, reason) (increase(flobc_updates_decided_total[10m]))
      - record: flobc:updates_rejected:ratio10m
        expr: >-
          sum by (namespace, release) (flobc:updates_decided:increase10m{reason=~"low_score|low_trust|fault"})
          / sum by (namespace, release) (flobc:updates_decided:increase10m)
      # All ledgers measure the same Redis and the same Kafka, but each service has its own disk.
      - record: flobc:store_days_left:min
        expr: >-
          min by (namespace, release, store) (flobc_store_days_left{store!="disk"})
          or flobc_store_days_left{store="disk"}
      - record: flobc:grpc_errors:ratio5m
        expr: >-
          (sum by (namespace, release, job)
          (rate(flobc_grpc_requests_total{code=~"UNAVAILABLE|DATA_LOSS|RESOURCE_EXHAUSTED|INTERNAL|UNKNOWN"}[5m]))
          or 0 * sum by (namespace, release, job) (rate(flobc_grpc_requests_total[5m])))
          / sum by (namespace, release, job) (rate(flobc_grpc_requests_total[5m]))
