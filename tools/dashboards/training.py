"""The Grafana dashboard about training: whether the model improves, and which trainers contribute and are trusted."""

from tools.dashboards.layout import (
    CHAIN,
    HALF,
    PER_SECOND,
    Dashboard,
    Limit,
    Panel,
    Query,
    Row,
    chain_max,
    chain_state,
    increase,
    pick,
    quantile,
    rate,
)

_LATE_AT_TRAINERS = rate("flobc_updates_late_total", 'reason!="lacked_votes"')
_LATE_IN_LOG = rate("flobc_updates_late_total", 'reason="lacked_votes"')
_DECIDED = chain_max(rate("flobc_updates_decided_total"), "reason")
_OUTCOMES = chain_max(increase("flobc_trainer_updates_total", 'outcome="{}"'), "trainer")
_SAME_VALIDATORS = "min by (namespace, release, configured_at)"
_LOSS = f"{_SAME_VALIDATORS} ({pick('flobc_model_loss')})"
_BEST_LOSS = f"{_SAME_VALIDATORS} (quantile_over_time(0.1, {pick('flobc_model_loss')}[1h]))"

LEARNING = Row(
    "Learning",
    Panel(
        "Loss by validator",
        "The median normally falls. Validators test one model on different shards, so their lines are parallel.",
        Query(chain_state(pick("flobc_model_loss")), "median"),
        Query(chain_state(pick("flobc_validator_loss"), "validator"), "{{validator}}"),
    ),
    Panel(
        "Metric by validator",
        "The round's base model on each shard. A line far from the others means unusual data or a faulty validator.",
        Query(chain_state(pick("flobc_model_metric"), "metric"), "{{metric}}, median"),
        Query(chain_state(pick("flobc_validator_metric"), "validator", "metric"), "{{metric}}, {{validator}}"),
    ),
    Panel(
        "Rise of the loss relative to its limit",
        "Normally near 0. The limit is a fifth, plus 0.02, above the hour's 10th percentile with the same validators.",
        Query(
            chain_max(f"({_LOSS} - {_BEST_LOSS}) / (0.02 + 0.2 * abs({_BEST_LOSS}))"),
            "rise / limit",
        ),
        limit=Limit("ModelRegressed", 1),
    ),
    Panel(
        "Scores of the newest block",
        "Quantiles of the updates' scores. Above 0 at first, near 0 when the model has converged.",
        Query(chain_state(pick("flobc_score_ratio"), "quantile"), "q {{quantile}}"),
        unit="percentunit",
        width=HALF,
    ),
    Panel(
        "Training",
        "Duration of a trainer's local training: median and 95th percentile.",
        *(
            Query(quantile(share, "flobc_job_seconds", matchers=('work="train"',)), f"q {share:g}")
            for share in (0.5, 0.95)
        ),
        unit="s",
        width=HALF,
    ),
)
REWARD_AND_PENALTY = Row(
    "Reward and penalty",
    Panel(
        "Contribution by trainer",
        "The reward: each trainer's part of the fall of the loss in the last 50 blocks. Near 0 after convergence. "
        "Harm or unusual data makes it negative. Two trainers have no order unless their margins fit between them.",
        Query(f"avg by (namespace, release, trainer) ({pick('flobc_trainer_contribution')})", "{{trainer}}"),
        Query(chain_max(pick("flobc_trainer_contribution_margin"), "trainer"), "{{trainer}}, margin"),
        width=HALF,
    ),
    Panel(
        "Trust by trainer",
        "The penalty: each trainer's share of all trust. Normally equal. A trainer that does harm loses its share.",
        Query(chain_state(pick("flobc_trainer_trust_share_ratio"), "trainer"), "{{trainer}}"),
        unit="percentunit",
        width=HALF,
    ),
)
UPDATES = Row(
    "Updates",
    Panel(
        "Updates by outcome",
        "Normally mostly accepted. Superseded: valid, but the trainer had a newer update in the round. Late: no "
        "block decided it.",
        Query(_DECIDED, "{{reason}}"),
        Query(f"sum by (namespace, release, reason) ({_LATE_AT_TRAINERS})", "late: {{reason}}"),
        Query(chain_max(_LATE_IN_LOG, "reason"), "late: {{reason}}"),
        unit=PER_SECOND,
        kind="stack",
    ),
    Panel(
        "Rejected share",
        "Normally well below 50 %. Counts updates with a fault, a low score, or a trainer with low trust.",
        Query(pick("flobc:updates_rejected:ratio10m"), "over ten minutes"),
        unit="percentunit",
        limit=Limit("RejectionRateHigh", 0.5),
    ),
    Panel(
        "Staleness",
        "Mean number of blocks between an update's base and the block that includes it. 0 under bsp.",
        Query(
            f"{chain_max(rate('flobc_update_staleness_rounds_sum'))} / "
            f"{chain_max(rate('flobc_update_staleness_rounds_count'))}",
            "mean",
        ),
    ),
    Panel(
        "Rejected updates by trainer",
        "Normally few, from all trainers. If they come from one trainer only, it is faulty or malicious.",
        Query(_OUTCOMES.replace("{}", "rejected"), "{{trainer}}"),
        kind="stack",
    ),
    Panel(
        "Left-out updates by trainer",
        "Updates that validators accepted, but that the aggregation rule or the backstop did not use. Normally none.",
        Query(_OUTCOMES.replace("{}", "left_out"), "{{trainer}}"),
        kind="stack",
    ),
    Panel(
        "Epsilon spent by trainer",
        "Only with differential privacy. Grows with every update. A trainer stops when its budget is spent.",
        Query(chain_state(pick("flobc_trainer_epsilon"), "trainer"), "{{trainer}}"),
    ),
    Panel(
        "Clipped values",
        "Only with secure aggregation. Values per second that were too large for their range; it adapts in a round.",
        Query(f"sum by ({CHAIN}) ({rate('flobc_clipped_values_total')})", "{{release}}"),
        width=HALF,
    ),
    Panel(
        "Trainers",
        "Rounds wait for active trainers. Absent ones are shown by cause; flobc status names them.",
        Query(chain_state(pick("flobc_trainers"), "standing"), "{{standing}}"),
        Query(chain_state(pick("flobc_trainers_absent"), "cause"), "absent: {{cause}}"),
        width=HALF,
    ),
)
NOTICES = Row(
    "Notices",
    Panel(
        "Trainers with a notice",
        "Normally 0. These trainers get little weight for their size, or their data stands out. Their logs say why.",
        Query(
            chain_max(pick("flobc_notices", 'kind=~"lost_weight|large_claim|slowed|site_data"'), "kind"),
            "{{kind}}",
        ),
        limit=Limit("TrainerLostWeight", 1),
    ),
    Panel(
        "Backstop",
        "Blocks with a shorter step or none, because a full step raised the loss. Rare until the model converges.",
        Query(chain_max(increase("flobc_backstops_total"), "level"), "{{level}}"),
        Query(chain_max(pick("flobc_notices", 'kind=~"backstop|no_progress"')), "1 if the model does not learn"),
    ),
)
TRUST = Row(
    "Trust",
    Panel(
        "Quantiles of trust",
        "Quantiles of the trainers' shares of all trust. The further apart, the more unequal is the trust.",
        Query(chain_state(pick("flobc_trust_share_ratio"), "quantile"), "q {{quantile}}"),
        unit="percentunit",
    ),
    Panel(
        "Concentration of trust",
        "Gini coefficient: 0 if all have equal trust, near 1 if one has all. Normally grows slowly or not at all.",
        Query(chain_state(pick("flobc_trust_gini_ratio")), "Gini"),
        unit="percentunit",
    ),
    Panel(
        "Trust of the most trusted trainer",
        "Its share of all trust. With 10 trainers it begins at 10 %.",
        Query(chain_state(pick("flobc_trust_top_share_ratio", 'top="1"')), "most trusted"),
        unit="percentunit",
        limit=Limit("TrustConcentrated", 0.5),
    ),
    Panel(
        "Trust of the most trusted few",
        "Combined shares of the 1, 3 and 10 most trusted trainers.",
        Query(chain_state(pick("flobc_trust_top_share_ratio"), "top"), "top {{top}}"),
        unit="percentunit",
    ),
    Panel(
        "Weight of the heaviest few",
        "Combined weights of the 1, 3 and 10 heaviest updates in the newest block.",
        Query(chain_state(pick("flobc_weight_top_share_ratio"), "top"), "heaviest {{top}}"),
        unit="percentunit",
    ),
)
DASHBOARD = Dashboard(
    "flobc-training",
    "FLoBC: training story",
    "Whether the model improves, and which trainers contribute to it.",
    (LEARNING, REWARD_AND_PENALTY, UPDATES, NOTICES, TRUST),
)
