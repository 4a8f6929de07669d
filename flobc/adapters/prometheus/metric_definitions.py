"""The catalogue of all metrics that the services export: name, kind, labels and meaning."""

from dataclasses import dataclass
from typing import Literal

_ROUND_S = (0.05, 0.1, 0.2, 0.3, 0.5, 0.75, 1, 1.5, 2, 3, 5, 10, 30, 60, 120, 300)
_JOB_S = (0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1, 2, 5, 10, 30, 60, 300)
_ANSWER_S = (0.0002, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1, 2, 5, 10, 60)
_STALENESS = (0, 1, 2, 3, 5, 10, 20)

Kind = Literal["counter", "gauge", "histogram"]


@dataclass(frozen=True)
class Metric:
    """One metric. Names and units follow Prometheus's conventions: base units, and ``_total`` for counters.

    Labels have few values. Only ``validator`` and ``trainer`` may have many, and ``flobc.runtime.chain_metrics`` limits
    these. An update is never a label. ``job`` and ``instance`` are set by Prometheus itself.
    """

    name: str
    help: str
    labels: tuple[str, ...] = ()
    buckets: tuple[float, ...] = ()

    @property
    def kind(self) -> Kind:
        """The metric's kind, which follows from its name and buckets."""
        if self.name.endswith("_total"):
            return "counter"
        return "histogram" if self.buckets else "gauge"


Phase = Literal["scale", "warm-up", "measure", "drain", "check"]
PHASE_FILE = "load-test-phase"
"""Name of a file in a service's data directory. It holds ``RATIO PHASE`` during a load test, and then nothing."""
PHASE_RENEWAL_S = 10
"""A load test repeats its phase this often, so that dashboards can end the phase of one that was killed."""

SERVICE = (
    Metric("flobc_build_info", "Always 1; the labels hold this service's version and role.", ("version", "role")),
    Metric(
        "flobc_config_info",
        "Always 1; the labels hold the settings in force. The ratio is trainers:validators, without absent trainers.",
        ("chain", "task", "ratio", "sync", "trust", "rule", "codec"),
    ),
    Metric("flobc_ready", "1 when the service has caught up and does its work."),
    Metric(
        "flobc_finished", "1 when the chain has all planned blocks, has stopped early or its scripts have finished."
    ),
    Metric("flobc_stopped_early", "1 when FLOBC_PATIENCE has ended the training; absent without it."),
    Metric("flobc_resting", "1 while a validator rests, because the model has converged; absent without FLOBC_REST."),
    Metric(
        "flobc_nodes_hindered", "Nodes of this service that do not take part in the chain; the service's log says why."
    ),
    Metric(
        "flobc_certificate_expiry_timestamp_seconds",
        "Time at which the certificate, or the newest CA, in the file of this setting expires.",
        ("setting",),
    ),
    Metric("flobc_restarts", "How often in a row this service has ended without being asked to."),
    Metric(
        "flobc_load_test_phase_timestamp_seconds",
        "Time at which a load test last announced its present phase.",
        ("ratio", "phase"),
    ),
    Metric("flobc_busy_seconds_total", "Seconds in which at least one job ran. Otherwise the service waits."),
    Metric("flobc_min_interval_seconds", "Shortest time between the starts of a trainer's rounds; 0 without a limit."),
    Metric("flobc_job_seconds", "Duration of a job on a worker thread.", ("work",), _JOB_S),
    Metric("flobc_job_failures_total", "Jobs that failed and are retried.", ("work",)),
    Metric("flobc_workers_cpu_seconds_total", "CPU seconds of a validator's scoring processes."),
    Metric("flobc_workers_resident_bytes", "Memory of a validator's scoring processes."),
)
CHAIN = (
    Metric("flobc_height", "Height of the newest certified block that this service knows."),
    Metric("flobc_last_block_timestamp_seconds", "Time at which this service learnt of its newest certified block."),
    Metric("flobc_round_timeout_seconds", "The round timeout in force."),
    Metric("flobc_round_seconds", "Seconds from one certified block to the next.", buckets=_ROUND_S),
    Metric(
        "flobc_round_stage_seconds",
        "Duration of a round's stage: collect (until the round has its updates), score (until joint scoring ends), "
        "aggregate (until a quorum is ready), or seal (until the block is certified).",
        ("stage",),
        _ROUND_S,
    ),
    Metric("flobc_rounds_closed_total", "Closed rounds, by the reason for closing.", ("closing",)),
    Metric("flobc_updates_decided_total", "Updates decided by blocks, by their outcome.", ("reason",)),
    Metric(
        "flobc_update_staleness_rounds",
        "Staleness of decided updates: how many blocks their base was behind the newest block.",
        buckets=_STALENESS,
    ),
    Metric(
        "flobc_updates_late_total",
        "Updates that no block decides. A trainer counts those that it abandoned, or that were too_stale "
        "for the log; nodes that read the log count those that lacked_votes.",
        ("reason",),
    ),
    Metric("flobc_updates_pending", "Updates in the log that were still undecided after the newest block."),
    Metric(
        "flobc_trainers",
        "Admitted trainers, the active ones for which rounds wait, the due ones of which a round needs enough, and how "
        "many the open round is lacking after its deadline.",
        ("standing",),
    ),
    Metric(
        "flobc_trainers_absent",
        "Admitted trainers that do not take part: stopped, failed, budget_spent, finished, deadline or unknown.",
        ("cause",),
    ),
    Metric("flobc_validators", "Validators in force."),
    Metric("flobc_quorum", "How many validators must agree."),
    Metric("flobc_validators_heard", "Validators that sent a vote, ready or seal in the last five rounds."),
    Metric("flobc_validators_absent", "Validators that missed the last scoring pass. Passes do not wait for them."),
    Metric("flobc_validators_unconfirmed", "New validators for whose start a scheduled plan waits."),
    Metric("flobc_log_recovered_height", "The block from which the chain continued after its log was lost, or 0."),
    Metric("flobc_log_mismatch", "1 for a day after the service started again because Kafka had changed records."),
    Metric("flobc_seals_total", "Seals in certificates, by validator.", ("validator",)),
    Metric(
        "flobc_ready_mismatches_total", "Readys with another model than the quorum's, by validator.", ("validator",)
    ),
    Metric("flobc_evidence_total", "Evidence in blocks, by the role of the convicted node.", ("role",)),
    Metric("flobc_records_refused_total", "Rejected records of the log, by the rule that they broke.", ("rule",)),
    Metric(
        "flobc_flood",
        "1 while a topic is flooded. The sender is the member that most of the records name; it may be innocent.",
        ("topic", "cause", "sender"),
    ),
)
LEARNING = (
    Metric(
        "flobc_model_loss",
        "Loss of the model before the newest block: the median of the validators in force since block configured_at.",
        ("configured_at",),
    ),
    Metric(
        "flobc_model_metric",
        "The chain's metric of the model before the newest block: the validators' median.",
        ("metric",),
    ),
    Metric("flobc_validator_loss", "Loss that a validator reports for the newest model.", ("validator",)),
    Metric(
        "flobc_validator_metric",
        "The chain's metric that a validator last reported, on its own data.",
        ("validator", "metric"),
    ),
    Metric("flobc_common_examples_unused", "1 if this validator lacks or refuses the chain's common examples."),
    Metric(
        "flobc_trigger_effect_ratio",
        "Largest share of examples that one of this validator's triggers moves to its target class.",
    ),
    Metric("flobc_score_ratio", "Quantiles of the newest block's scores; 0.5 is the median.", ("quantile",)),
    Metric("flobc_trust_share_ratio", "Quantiles of trainers' shares of all trust.", ("quantile",)),
    Metric("flobc_trust_gini_ratio", "Gini coefficient of trust: 0 when all trainers have the same trust."),
    Metric("flobc_trust_top_share_ratio", "Share of all trust that the first few trainers hold.", ("top",)),
    Metric(
        "flobc_weight_top_share_ratio",
        "Share of the newest block's total weight that its few heaviest updates have.",
        ("top",),
    ),
    Metric("flobc_trainer_trust_share_ratio", "A trainer's share of all trust.", ("trainer",)),
    Metric(
        "flobc_trainer_weight_ratio",
        "A trainer's mean share of the steps in the last ten blocks; absent if none of them took a step.",
        ("trainer",),
    ),
    Metric(
        "flobc_trainer_arrival_seconds",
        "Mean time from a round's start until a trainer's update for that round arrived, in the last ten blocks.",
        ("trainer",),
    ),
    Metric(
        "flobc_trainer_lag_rounds",
        "Rounds by which a trainer's newest update was behind when a round closed; the mean of the last ten blocks.",
        ("trainer",),
    ),
    Metric(
        "flobc_converged",
        "1 if the model has converged, otherwise 0; absent after a restart until the service has seen enough blocks.",
    ),
    Metric(
        "flobc_shard_share_ratio",
        "At a trainer: the share of all training examples that each of its shards has; absent if it is unknown.",
        ("shard",),
    ),
    Metric("flobc_trainer_epsilon", "Epsilon of differential privacy that a trainer has spent.", ("trainer",)),
    Metric(
        "flobc_trainer_updates_total",
        "A trainer's decided updates: accepted, rejected, left_out by the aggregation rule or the backstop, or unused.",
        ("trainer", "outcome"),
    ),
    Metric(
        "flobc_trainer_contribution",
        "A trainer's part of the fall of the validators' loss in the last 50 blocks that this service has seen.",
        ("trainer",),
    ),
    Metric(
        "flobc_trainer_contribution_margin",
        "How far the interval of that contribution reaches to each side. It is absent with one validator.",
        ("trainer",),
    ),
    Metric("flobc_backstops_total", "Blocks in which the backstop shortened or cancelled the step.", ("level",)),
    Metric(
        "flobc_notices",
        "Notices about the last ten blocks: lost_weight, large_claim, slowed, backstop, no_progress, "
        "site_data or absent. A trainer's service counts only those about its own trainers' updates.",
        ("kind",),
    ),
    Metric("flobc_updates_received_total", "Updates whose complete payload a validator has received."),
    Metric(
        "flobc_model_received_bytes_total",
        "Bytes of the steps and whole models that a trainer or ledger has fetched.",
        ("form",),
    ),
    Metric("flobc_update_received_bytes_total", "Bytes of the complete payloads that a validator has received."),
    Metric("flobc_updates_published_total", "Published updates that Kafka has acknowledged."),
    Metric("flobc_clipped_values_total", "Values of a trainer's updates that secure aggregation had to clip."),
)
GRPC = (
    Metric("flobc_grpc_requests_total", "Calls that ended, by status code.", ("method", "code")),
    Metric(
        "flobc_grpc_request_seconds",
        "Duration of a call. The call Follow lasts as long as a client follows the chain.",
        ("method",),
        _ANSWER_S,
    ),
    Metric("flobc_grpc_requests_open", "Running calls.", ("method",)),
    Metric(
        "flobc_grpc_servers_left_total",
        "Minutes in which this service left a ledger or validator for another one, by its address and the reason.",
        ("server", "fault"),
    ),
)
KAFKA = (
    Metric("flobc_kafka_lag_records", "Records of a topic that this service has not read yet.", ("topic",)),
    Metric("flobc_kafka_lag_seconds", "Age of the last record read, if more are waiting; otherwise 0.", ("topic",)),
    Metric("flobc_kafka_received_records_total", "Records read.", ("topic",)),
    Metric("flobc_kafka_received_bytes_total", "Bytes of the values read.", ("topic",)),
    Metric("flobc_kafka_read_errors_total", "Reads that Kafka did not answer.", ("topic",)),
    Metric("flobc_kafka_publish_seconds", "Seconds from an append until Kafka acknowledged it.", ("topic",), _ANSWER_S),
    Metric("flobc_kafka_sent_bytes_total", "Bytes of acknowledged keys and values.", ("topic",)),
    Metric("flobc_kafka_publish_errors_total", "Appends that were not acknowledged.", ("topic",)),
    Metric(
        "flobc_kafka_throttled_seconds_total",
        "Seconds for which a broker's quota has paused connections, summed over the connections.",
        ("topic",),
    ),
)
REDIS = (
    Metric("flobc_blocks_recorded_total", "Blocks that this ledger has found in the store or written to it."),
    Metric("flobc_redis_command_seconds", "Seconds until Redis answered a ledger.", ("command",), _ANSWER_S),
    Metric("flobc_redis_errors_total", "Commands that Redis did not answer, or refused."),
    Metric("flobc_redis_up", "1 when Redis answered this ledger's last INFO."),
    Metric("flobc_redis_clients", "Clients connected to Redis."),
    Metric("flobc_redis_persistence_ok", "1 when Redis's last write of its AOF and its last save succeeded."),
    Metric("flobc_redis_evicted_keys_total", "Keys that Redis evicted because its memory was full."),
)
STORES = (
    Metric(
        "flobc_store_used_bytes",
        "Used space: of the disk that holds a service's data, of Redis's memory, or of a Kafka broker's volume.",
        ("store",),
    ),
    Metric("flobc_store_limit_bytes", "Size of that disk or volume, or Redis's maxmemory; 0 for no limit.", ("store",)),
    Metric(
        "flobc_store_days_left",
        "Days until the store is full at its present rate; 0 when it is full. 30 also means later, never, or unknown.",
        ("store",),
    ),
)
EXPLORER = (
    Metric("flobc_web_requests_total", "Requests for web pages, by status code.", ("page", "status")),
    Metric(
        "flobc_web_request_seconds",
        "Duration of a request. For a live stream, only the time until it starts.",
        ("page",),
        _ANSWER_S,
    ),
    Metric("flobc_web_viewers", "Viewers whose browser watches the chain live."),
    Metric(
        "flobc_web_blocks_behind", "Blocks that the explorer has not processed yet, although the ledgers have them."
    ),
    Metric("flobc_web_verifications_total", "Verifications of the chain, by their verdict.", ("result",)),
)
SITE = (
    Metric(
        "flobc_site_studies", "Studies that invite this site, by its answer or status, such as waiting.", ("state",)
    ),
    Metric("flobc_site_problems", "Problems that the site's operator must fix; flobc doctor lists them."),
    Metric("flobc_site_ignored_records", "Records of the federation's board that have no effect.", ("defect",)),
    Metric(
        "flobc_site_ignored_signed_records",
        "Different records without effect that a member has signed; counting may stop at 200.",
        ("member",),
    ),
    Metric(
        "flobc_site_epsilon",
        "Epsilon that studies have spent or reserved on a data set; absent after a study without noise.",
        ("dataset",),
    ),
    Metric(
        "flobc_site_budget_spent_ratio", "Share of a data set's privacy budget that is spent or reserved.", ("dataset",)
    ),
    Metric(
        "flobc_site_member_online", "1 if a member is online, 0 if it is offline; absent while unknown.", ("member",)
    ),
    Metric(
        "flobc_site_study_condition",
        "1 for each condition of a study here: waiting, check_failed, data_changed, reports_ignored or stalled.",
        ("study", "condition"),
    ),
)
CATALOGUE = SERVICE + CHAIN + LEARNING + GRPC + KAFKA + REDIS + STORES + EXPLORER + SITE
"""All metrics. ``docs/reference/metrics.md`` lists them; dashboards and alerts can use no others."""
