"""The Grafana dashboard about Kafka and Redis. It uses the metrics of FLoBC's services."""

from tools.dashboards.layout import (
    CHAIN,
    LEDGERS_ONLY,
    PER_SECOND,
    QUARTER,
    Dashboard,
    Limit,
    Panel,
    Query,
    Row,
    pick,
    quantile,
    rate,
)

SHARED = 'store!="disk"'
OWN_DISK = 'store="disk"'
DISK = "disk of {{job}} {{instance}}"
"""All ledgers measure the same Redis and Kafka, but each service has its own disk."""


def get_used_share(stores: str) -> str:
    """Return the query for the used part of the limits of some stores."""
    return f"{pick('flobc_store_used_bytes', stores)} / ({pick('flobc_store_limit_bytes', stores)} > 0)"


READING = Row(
    "Reads from Kafka",
    Panel(
        "Lag in records",
        "Normally near 0. After a start it falls from the length of the log.",
        Query(pick("flobc_kafka_lag_records"), "{{topic}} {{job}} {{instance}}"),
    ),
    Panel(
        "Lag in seconds",
        "0 if everything is read, otherwise the age of the newest record that was read.",
        Query(pick("flobc_kafka_lag_seconds"), "{{topic}} {{job}} {{instance}}"),
        unit="s",
        limit=Limit("ConsumerBehind", 30),
    ),
    Panel(
        "Floods",
        "Normally 0. It is 1 while nodes read many records of no use from a topic.",
        Query(f"max by ({CHAIN}, topic, cause, sender) ({pick('flobc_flood')})", "{{topic}} {{cause}} {{sender}}"),
        limit=Limit("TopicFlooded", 0),
    ),
    Panel(
        "Failed reads",
        "Normally 0, except while Kafka is not available.",
        Query(f"sum by ({CHAIN}, topic, job) ({rate('flobc_kafka_read_errors_total')})", "{{topic}} {{job}}"),
        unit=PER_SECOND,
    ),
    Panel(
        "Records read",
        "The log has a few dozen records per round; the updates topic has one record per chunk.",
        Query(f"sum by ({CHAIN}, topic, job) ({rate('flobc_kafka_received_records_total')})", "{{topic}} {{job}}"),
        unit=PER_SECOND,
    ),
    Panel(
        "Bytes read",
        "Mostly updates, because every validator reads every payload.",
        Query(f"sum by ({CHAIN}, topic, job) ({rate('flobc_kafka_received_bytes_total')})", "{{topic}} {{job}}"),
        unit="Bps",
    ),
)
WRITING = Row(
    "Writes to Kafka",
    Panel(
        "Time until acknowledged, 95th percentile",
        "Normally milliseconds. Seconds mean that the broker has a slow disk or is not available.",
        Query(quantile(0.95, "flobc_kafka_publish_seconds", "topic"), "{{topic}}"),
        unit="s",
    ),
    Panel(
        "Bytes written",
        "Mostly updates.",
        Query(f"sum by ({CHAIN}, topic, job) ({rate('flobc_kafka_sent_bytes_total')})", "{{topic}} {{job}}"),
        unit="Bps",
        kind="stack",
    ),
    Panel(
        "Failed writes",
        "Normally 0. Services retry failed writes.",
        Query(f"sum by ({CHAIN}, topic, job) ({rate('flobc_kafka_publish_errors_total')})", "{{topic}} {{job}}"),
        unit=PER_SECOND,
        limit=Limit("PublishErrors", 0.001),
    ),
    Panel(
        "Throttled by a quota",
        "Normally 0. The share of time for which a broker pauses a service's reads or writes.",
        Query(rate("flobc_kafka_throttled_seconds_total"), "{{topic}} {{job}} {{instance}}"),
        unit="percentunit",
    ),
)
LEDGERS = Row(
    "Ledgers and Redis",
    Panel(
        "Blocks recorded",
        "Normally one per round at every ledger.",
        Query(rate("flobc_blocks_recorded_total", LEDGERS_ONLY), "{{instance}}"),
        unit=PER_SECOND,
    ),
    Panel(
        "Failed recording",
        "Normally 0. Otherwise Redis refuses writes, or no validator provides the newest model.",
        Query(rate("flobc_job_failures_total", 'work="record"'), "{{instance}}"),
        unit=PER_SECOND,
        limit=Limit("LedgerWriteErrors", 0.001),
    ),
    Panel(
        "Failed commands",
        "Normally 0, except while Redis is not available.",
        Query(rate("flobc_redis_errors_total", LEDGERS_ONLY), "{{instance}}"),
        unit=PER_SECOND,
    ),
    Panel(
        "Commands, 95th percentile",
        "Normally below a millisecond, except for commands that transfer models.",
        Query(quantile(0.95, "flobc_redis_command_seconds", "command"), "{{command}}"),
        unit="s",
    ),
    Panel(
        "Commands",
        "A few dozen per round, and two polls of the head per second.",
        Query(f"sum by ({CHAIN}, command) ({rate('flobc_redis_command_seconds_count')})", "{{command}}"),
        unit=PER_SECOND,
        kind="stack",
    ),
    Panel(
        "Clients",
        "Each ledger has several connections. Normally constant.",
        Query(f"max by ({CHAIN}) ({pick('flobc_redis_clients', LEDGERS_ONLY)})", "clients"),
    ),
)
REDIS = Row(
    "Redis itself",
    Panel(
        "Up",
        "1 if at least one ledger reaches Redis.",
        Query(f"max by ({CHAIN}) ({pick('flobc_redis_up', LEDGERS_ONLY)})", "up"),
        limit=Limit("RedisDown", 1, below=True),
        width=QUARTER,
    ),
    Panel(
        "Evicted keys",
        "Must be 0: an evicted key is lost data.",
        Query(f"max by ({CHAIN}) ({pick('flobc_redis_evicted_keys_total', LEDGERS_ONLY)})", "dropped"),
        limit=Limit("RedisEvicting", 1),
        width=QUARTER,
    ),
    Panel(
        "Persistence",
        "1 if the last write to disk succeeded.",
        Query(f"min by ({CHAIN}) ({pick('flobc_redis_persistence_ok', LEDGERS_ONLY)})", "kept"),
        limit=Limit("RedisPersistenceFailing", 1, below=True),
        width=QUARTER,
    ),
)
SPACE = Row(
    "Space",
    Panel(
        "Days left",
        "Days until a store is full at its present rate; 0 when it is full. 30 also means later, never, or unknown.",
        Query(f"min by ({CHAIN}, store) ({pick('flobc_store_days_left', SHARED)})", "{{store}}"),
        Query(pick("flobc_store_days_left", OWN_DISK), DISK),
        unit="d",
        limit=Limit("StoreFillsSoon", 7, below=True),
    ),
    Panel(
        "Used share",
        "Normally below 95 %. Stores without a limit are missing.",
        Query(f"max by ({CHAIN}, store) ({get_used_share(SHARED)})", "{{store}}"),
        Query(get_used_share(OWN_DISK), DISK),
        unit="percentunit",
        limit=Limit("StoreFull", 0.95),
    ),
    Panel(
        "Used space",
        "Kafka and Redis grow until they delete old data. Disks also contain the files of other programs.",
        Query(f"max by ({CHAIN}, store) ({pick('flobc_store_used_bytes', SHARED)})", "{{store}}"),
        Query(pick("flobc_store_used_bytes", OWN_DISK), DISK),
        unit="bytes",
    ),
)
DASHBOARD = Dashboard(
    "flobc-servers",
    "FLoBC: Kafka and Redis",
    "Lag, latency, throughput and errors of the servers that the chain depends on.",
    (READING, WRITING, LEDGERS, REDIS, SPACE),
)
