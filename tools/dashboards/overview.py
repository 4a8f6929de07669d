"""Grafana's home: the ratio, the trust policy and the synchronisation in force, and their effects, on one screen."""

from tools.dashboards.layout import (
    CHAIN,
    HALF,
    PER_SECOND,
    QUARTER,
    SIXTH,
    Dashboard,
    Panel,
    Query,
    Row,
    chain_config,
    chain_max,
    chain_state,
    pick,
    rate,
)

_STAGE_MEAN = (
    f"sum by ({CHAIN}, stage) ({rate('flobc_round_stage_seconds_sum')}) / "
    f"sum by ({CHAIN}, stage) ({rate('flobc_round_stage_seconds_count')})"
)
_DECIDED = chain_max(f"sum by ({CHAIN}, instance) ({rate('flobc_updates_decided_total')})")
_BUSY = rate("flobc_busy_seconds_total", 'job=~"trainer|validator"')
# Several trainers may have the same shard. With the partition "shared", the shards overlap and sum to more than 1.
_UNTRAINED = f"clamp_min(1 - sum by ({CHAIN}) ({chain_max(pick('flobc_shard_share_ratio'), 'shard')}), 0)"


def _by_trainer(gauge: str) -> Query:
    return Query(chain_state(pick(gauge), "trainer"), "{{trainer}}")


IN_FORCE = Row(
    "In force",
    Panel(
        "Trainers to validators",
        "The ratio of trainers that take part to validators in force.",
        Query(chain_config("ratio"), "{{ratio}}"),
        kind="name",
        width=SIXTH,
    ),
    Panel(
        "Trust policy",
        "How validators' scores change the weight of a trainer.",
        Query(chain_config("trust"), "{{trust}}"),
        kind="name",
        width=SIXTH,
    ),
    Panel(
        "Synchronisation",
        "Under bsp and ssp, a round waits for all trainers until its timeout. Under bap, it waits for most of them.",
        Query(chain_config("sync"), "{{sync}}"),
        kind="name",
        width=SIXTH,
    ),
    Panel(
        "Round timeout",
        "How long a round waits for missing updates.",
        Query(chain_state(pick("flobc_round_timeout_seconds")), "timeout"),
        unit="s",
        kind="present",
        width=SIXTH,
    ),
    Panel(
        "Converged",
        "Yes if the model is good and no longer improves. flobc status then says how to end the training and export "
        "the best model.",
        Query(chain_state(pick("flobc_converged")), "converged"),
        kind="flag",
        width=SIXTH,
    ),
    Panel(
        "Data without a trainer",
        "Normally 0. The share of all training examples that are in no shard of a running trainer.",
        Query(_UNTRAINED, "untrained"),
        unit="percentunit",
        kind="present",
        width=SIXTH,
        decimals=0,
    ),
)
RESULTS = Row(
    "Model and speed",
    Panel(
        "Accuracy, or the task's metric",
        "The previous block's model on the validators' shards (median). Normally levels off.",
        Query(chain_state(pick("flobc_model_metric"), "metric"), "{{metric}}"),
        width=QUARTER,
    ),
    Panel(
        "Loss",
        "The previous block's model on the validators' shards (median). It may jump when the validators change.",
        Query(chain_state(pick("flobc_model_loss")), "loss"),
        width=QUARTER,
    ),
    Panel(
        "Time of a round",
        "Mean time in which a round waits for trainers (collect), and for validators (score, aggregate and seal).",
        Query(_STAGE_MEAN, "{{stage}}"),
        unit="s",
        kind="stack",
        width=QUARTER,
    ),
    Panel(
        "Updates decided",
        "Grows with the number of trainers, up to the limit of the validators or the machines.",
        Query(_DECIDED, "updates"),
        unit=PER_SECOND,
        width=QUARTER,
    ),
)
WEIGHTS = Row(
    "Reward and penalty",
    Panel(
        "Weight by trainer",
        "Each trainer's share of the steps in the last ten blocks. It follows from the trainer's trust and number of "
        "examples, and falls for long or stale updates. Only the first 32 trainers have a line.",
        _by_trainer("flobc_trainer_weight_ratio"),
        unit="percentunit",
        width=HALF,
    ),
    Panel(
        "Trust by trainer",
        "Equal at first. A harmful trainer's trust falls to the minimum, and with it the weight of its updates.",
        _by_trainer("flobc_trainer_trust_share_ratio"),
        unit="percentunit",
        width=HALF,
    ),
)
WAITING = Row(
    "Who waits for whom",
    Panel(
        "Whom a round waits for",
        "Time from the start of a round until each trainer's update for it arrives; the mean of ten blocks. The round "
        "waits for the highest line. A trainer without a line has had only late updates.",
        _by_trainer("flobc_trainer_arrival_seconds"),
        unit="s",
    ),
    Panel(
        "Who is idle",
        "Share of the time in which a trainer's or validator's process computes nothing. Under bsp, fast trainers are "
        "idle while a slow one trains.",
        Query(f"clamp_min(1 - max by ({CHAIN}, instance) ({_BUSY}), 0)", "{{instance}}"),
        unit="percentunit",
    ),
    Panel(
        "Whose updates are late",
        "Rounds by which each trainer's newest update is behind; the mean of ten blocks. 0 if rounds wait for it. "
        "Under ssp and bap, a late update counts less in a later round. Under bsp, it is lost.",
        _by_trainer("flobc_trainer_lag_rounds"),
    ),
)
DASHBOARD = Dashboard(
    "flobc-overview",
    "FLoBC: overview",
    "The ratio, the trust policy and the synchronisation, and what they do to the model, the speed and each trainer.",
    (IN_FORCE, RESULTS, WEIGHTS, WAITING),
    fits_screen=True,
)
