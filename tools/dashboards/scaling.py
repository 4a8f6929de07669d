"""The Grafana dashboard for scaling experiments. It compares releases with different numbers of trainers."""

from __future__ import annotations

from tools.dashboards.layout import (
    CHAIN,
    HALF,
    PER_SECOND,
    VALIDATORS_ONLY,
    Dashboard,
    Panel,
    Query,
    Row,
    chain_config,
    chain_state,
    pick,
    quantile,
    rate,
)

_ACTIVE = chain_state(pick("flobc_trainers", 'standing="active"'))
_VALIDATORS = chain_state(pick("flobc_validators"))
_DECIDED = f"max by ({CHAIN}) (sum by ({CHAIN}, instance) ({rate('flobc_updates_decided_total')}))"
_ROUNDS = f"max by ({CHAIN}) (sum by ({CHAIN}, instance) ({rate('flobc_rounds_closed_total')}))"
_CPU = f"sum by ({CHAIN}, job) ({rate('process_cpu_seconds_total')} + {rate('flobc_workers_cpu_seconds_total')})"
_BUSY = rate("flobc_busy_seconds_total", 'job=~"trainer|validator"')
_JOIN = f"* on ({CHAIN}) group_left (ratio, sync, trust) {chain_config('ratio', 'sync', 'trust')}"
_NAME = "{{release}} {{ratio}} {{sync}} {{trust}}"

SIZE = Row(
    "Size",
    Panel(
        "Active trainers",
        "The number that the experiment changes. Rounds wait for active trainers.",
        Query(_ACTIVE, "{{release}}"),
    ),
    Panel("Validators", "The validators in force.", Query(_VALIDATORS, "{{release}}")),
    Panel(
        "Active trainers per validator",
        "The present ratio, which may differ from that of the genesis.",
        Query(f"{_ACTIVE} / {_VALIDATORS}", "{{release}}"),
    ),
)
SPEED = Row(
    "Speed",
    Panel(
        "Rounds per minute",
        "Falls with more trainers as soon as validators have no free cores.",
        Query(f"60 * {_ROUNDS} {_JOIN}", _NAME),
    ),
    Panel(
        "Round, median and 95th percentile",
        "More validators do not shorten it, because each scores every update.",
        *(Query(quantile(share, "flobc_round_seconds"), "{{release}} q " + f"{share:g}") for share in (0.5, 0.95)),
        unit="s",
    ),
    Panel(
        "Updates decided",
        "Grows with the number of trainers, up to the limit of the machine or cluster.",
        Query(f"{_DECIDED} {_JOIN}", _NAME),
        unit=PER_SECOND,
    ),
    Panel(
        "Scoring, 95th percentile",
        "Duration of one pass over up to eight updates.",
        Query(quantile(0.95, "flobc_job_seconds", matchers=('work="score"',)), "{{release}}"),
        unit="s",
    ),
    Panel(
        "Updates published",
        "If trainers publish far more than is decided, validators are the bottleneck.",
        Query(f"sum by ({CHAIN}) ({rate('flobc_updates_published_total')})", "{{release}}"),
        unit=PER_SECOND,
    ),
    Panel(
        "Stages of a round",
        "Mean durations. collect grows with training, score with validators' shards, aggregate with the model's size.",
        Query(
            f"sum by ({CHAIN}, stage) ({rate('flobc_round_stage_seconds_sum')}) / "
            f"sum by ({CHAIN}, stage) ({rate('flobc_round_stage_seconds_count')})",
            "{{release}} {{stage}}",
        ),
        unit="s",
    ),
    Panel(
        "Time spent computing",
        "The busiest node of each role, which waits for the rest of the time. The higher line limits the speed.",
        Query(f"max by ({CHAIN}, job) ({_BUSY})", "{{release}} {{job}}"),
        unit="percentunit",
        width=2 * HALF,
    ),
)
COST = Row(
    "Cost",
    Panel(
        "CPU seconds per round by role",
        "Each role's value grows with its number of nodes. With --scoring alone, the validators' also grows with the "
        "trainers.",
        Query(f"{_CPU} / on ({CHAIN}) group_left () ({_ROUNDS} > 0)", "{{release}} {{job}}"),
        unit="s",
    ),
    Panel(
        "Kafka bytes per round",
        "Trainers write each update once, and every validator reads it once.",
        Query(
            f"sum by ({CHAIN}) ({rate('flobc_kafka_sent_bytes_total')}) / on ({CHAIN}) ({_ROUNDS} > 0)",
            "{{release}} written",
        ),
        Query(
            f"sum by ({CHAIN}) ({rate('flobc_kafka_received_bytes_total')}) / on ({CHAIN}) ({_ROUNDS} > 0)",
            "{{release}} read",
        ),
        unit="bytes",
    ),
    Panel(
        "Received bytes per validator",
        "Payloads of updates. Grows with the number of trainers, not of validators.",
        Query(f"avg by ({CHAIN}) ({rate('flobc_update_received_bytes_total', VALIDATORS_ONLY)})", "{{release}}"),
        unit="Bps",
    ),
    Panel(
        "Steps and whole models",
        "What trainers and ledgers fetch. Whole models should be rare: at a start, and for a ledger's snapshots.",
        Query(f"sum by ({CHAIN}, job, form) ({rate('flobc_model_received_bytes_total')})", "{{job}} {{form}}"),
        unit="Bps",
    ),
)
WORTH = Row(
    "Model quality",
    Panel(
        "Metric by ratio and policies",
        "The previous block's model on the validators' shards. Compare releases at the same height or time.",
        Query(f"{chain_state(pick('flobc_model_metric'), 'metric')} {_JOIN}", _NAME + " {{metric}}"),
        width=HALF,
    ),
    Panel(
        "Loss by ratio and policies",
        "The previous block's model on the validators' shards. Compare releases at the same height or time.",
        Query(f"{chain_state(pick('flobc_model_loss'))} {_JOIN}", _NAME),
        width=HALF,
    ),
)
DASHBOARD = Dashboard(
    "flobc-scaling",
    "FLoBC: scaling experiment",
    "How the numbers of trainers and validators, and the policies, affect speed, cost and model quality.",
    (SIZE, SPEED, COST, WORTH),
    many=True,
)
