"""The Grafana dashboard about consensus: whether rounds close, which nodes take part, and which are faulty."""

from tools.dashboards.layout import (
    CHAIN,
    PER_SECOND,
    VALIDATORS_ONLY,
    Dashboard,
    Limit,
    Panel,
    Query,
    Row,
    chain_max,
    chain_state,
    increase,
    number,
    pick,
    quantile,
    rate,
)

_ROUNDS = f"max by ({CHAIN}) (sum by ({CHAIN}, instance) ({rate('flobc_rounds_closed_total')}))"
_CPU = f"sum by ({CHAIN}, job) ({rate('process_cpu_seconds_total')} + {rate('flobc_workers_cpu_seconds_total')})"
_BEHIND = f"{chain_max(pick('flobc_height'))} - on (namespace, release) group_right () {pick('flobc_height')}"

GLANCE = Row(
    "At a glance",
    number("Height", "Newest certified block.", chain_max(pick("flobc_height")), decimals=0),
    number(
        "Age of the newest block",
        "Normally less than a round timeout. The line shows the limit of the alert for the default timeout: five "
        "timeouts and a minute.",
        pick("flobc:block_age_seconds:min"),
        unit="s",
        limit=Limit("ChainStalled", 360),
        decimals=0,
    ),
    number(
        "Validators heard beyond the quorum",
        "Number of validators that may still fail before the chain stops. With four healthy validators, this is 1.",
        f"{chain_state(pick('flobc_validators_heard'))} - {chain_state(pick('flobc_quorum'))}",
        limit=Limit("QuorumAtRisk", 1, below=True),
        decimals=0,
    ),
    number(
        "Round, 95th percentile",
        "Over five minutes. Normally at most the round timeout.",
        pick("flobc:round_seconds:p95_5m"),
        unit="s",
        decimals=1,
    ),
    number(
        "Mismatched models",
        "Normally 0. Otherwise a validator computed another model than the quorum, so it is faulty.",
        f"sum by (namespace, release) ({chain_max(pick('flobc_ready_mismatches_total'), 'validator')})",
        limit=Limit("ReadyMismatch", 1),
        decimals=0,
    ),
    number(
        "Evidence",
        "Normally 0. Each piece of evidence proves that a member signed two contradictory messages.",
        f"sum by (namespace, release) ({chain_max(pick('flobc_evidence_total'), 'role')})",
        limit=Limit("EvidenceRecorded", 1),
        decimals=0,
    ),
)
ROUNDS = Row(
    "Rounds",
    Panel(
        "Duration",
        "Time between two certified blocks. Normally steady and at most the round timeout.",
        *(Query(quantile(share, "flobc_round_seconds"), f"q {share:g}") for share in (0.5, 0.95, 0.99)),
        unit="s",
    ),
    Panel(
        "Rounds by reason for closing",
        "Normally complete or majority. Deadline: a trainer or validator that the round waited for was too late.",
        Query(chain_max(rate("flobc_rounds_closed_total"), "closing"), "{{closing}}"),
        unit=PER_SECOND,
        kind="stack",
    ),
    Panel(
        "Height by service",
        "Normally all lines are equal; trainers are slightly later than ledgers.",
        Query(pick("flobc_height"), "{{job}} {{instance}}"),
    ),
    Panel(
        "Blocks behind the newest",
        "Normally 0 or 1, except for a service that has just started.",
        Query(_BEHIND, "{{job}} {{instance}}"),
        limit=Limit("FollowerBehind", 5),
    ),
    Panel(
        "Updates pending",
        "Updates in the log that are not decided yet. If there are many more of them than trainers, validators score "
        "too slowly.",
        Query(chain_state(pick("flobc_updates_pending")), "pending"),
    ),
)
MEMBERS = Row(
    "Members",
    Panel(
        "Validators",
        "Validators that sent messages in the last five rounds, normally all. If only a quorum is left, one more "
        "failure stops the chain.",
        Query(chain_state(pick("flobc_validators_heard")), "heard"),
        Query(chain_state(pick("flobc_quorum")), "quorum"),
        Query(chain_state(pick("flobc_validators")), "all"),
    ),
    Panel(
        "Silent validators",
        "Normally 0. Validators without a vote, ready or seal in the last five rounds.",
        Query(f"{chain_state(pick('flobc_validators'))} - {chain_state(pick('flobc_validators_heard'))}", "silent"),
        limit=Limit("ValidatorSilent", 1),
    ),
    Panel(
        "Seals by validator",
        "Seals of each validator in certificates. A certificate contains only a quorum of seals, so fast validators "
        "have more. 0 means that a validator is silent.",
        Query(chain_max(rate("flobc_seals_total"), "validator"), "{{validator}}"),
        unit=PER_SECOND,
    ),
    Panel(
        "Mismatched models by validator",
        "Normally 0, because the same updates give the same model on every machine.",
        Query(chain_max(increase("flobc_ready_mismatches_total"), "validator"), "{{validator}}"),
    ),
    Panel(
        "Evidence by role",
        "Normally 0. Otherwise a member is dishonest, or two processes use the same key.",
        Query(chain_max(increase("flobc_evidence_total"), "role"), "{{role}}"),
    ),
    Panel(
        "Refused records by rule",
        "Readys, seals and assessments that arrive after a quorum (ROUND-13 to 15, JOINT-5) are normally refused.",
        Query(chain_max(rate("flobc_records_refused_total"), "rule"), "{{rule}}"),
        unit=PER_SECOND,
    ),
    Panel(
        "Validators absent from scoring",
        "Normally 0. An absent validator assessed too late, so its data did not count in the scores.",
        Query(chain_state(pick("flobc_validators_absent")), "absent"),
    ),
    Panel(
        "New validators that have not started",
        "Normally 0. An approved change of the validators waits for them.",
        Query(chain_state(pick("flobc_validators_unconfirmed")), "unconfirmed"),
    ),
    Panel(
        "Last loss of the log",
        "Normally 0. Otherwise Kafka has lost the log, and the chain continued from this block. A mismatch means that "
        "Kafka gave a node other records on a second reading within the last day.",
        Query(chain_max(pick("flobc_log_recovered_height")), "block"),
        Query(chain_max(pick("flobc_log_mismatch")), "mismatch"),
    ),
    Panel(
        "Received updates by validator",
        "Complete updates that each validator receives. Normally these are all updates that trainers publish.",
        Query(f"sum by (namespace, release, instance) ({rate('flobc_updates_received_total')})", "{{instance}}"),
        Query(f"sum by ({CHAIN}) ({rate('flobc_updates_published_total')})", "published"),
        unit=PER_SECOND,
    ),
)
COST = Row(
    "Cost",
    Panel(
        "CPU seconds per round by role",
        "Each role's value grows with its number of nodes. With --scoring alone, the validators' also grows with the "
        "trainers.",
        Query(f"{_CPU} / on ({CHAIN}) group_left () ({_ROUNDS} > 0)", "{{job}}"),
        unit="s",
    ),
    Panel(
        "Received bytes per validator",
        "Payloads of updates. Grows with the number of trainers, not of validators.",
        Query(f"avg by ({CHAIN}) ({rate('flobc_update_received_bytes_total', VALIDATORS_ONLY)})", "payloads"),
        unit="Bps",
    ),
    Panel(
        "Steps and whole models",
        "What trainers and ledgers fetch. Whole models should be rare: at a start, and for a ledger's snapshots.",
        Query(f"sum by ({CHAIN}, job, form) ({rate('flobc_model_received_bytes_total')})", "{{job}} {{form}}"),
        unit="Bps",
    ),
)
DASHBOARD = Dashboard(
    "flobc-chain",
    "FLoBC: chain and consensus",
    "Whether rounds close and get certified, and which nodes take part.",
    (GLANCE, ROUNDS, MEMBERS, COST),
)
