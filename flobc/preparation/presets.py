"""The presets, which are named sets of values, and the values that come with the choice of a rule.

All are written as a user would write them. A preset lists only what differs from the declared defaults.
"""

from collections.abc import Mapping
from typing import Any

from flobc.protocol.params import MAX_MASKING_TRAINERS, MIN_MASKED_UPDATES

# Plain FedAvg: the next model is the mean of all trainers' models, weighted by examples and sent without loss.
# McMahan and others, AISTATS 2017 (arXiv 1602.05629), algorithm 1, with all clients in each round.
_FEDAVG = {
    "scoring": "none",
    "weight_by": "claims",
    "min_total_weight": "0%",
    "server_optimizer": "none",
    "codec": "float32",
}

# What the FLoBC paper (arXiv 2112.11873) and its published code have in common.
_PUBLISHED = {
    "task": "mnist",
    "trainers": 7,
    "validators": 3,
    "weight_by": "equal",
    "min_attendance": "0%",
    "server_optimizer": "none",
    "encryption": False,
}

PRESETS: Mapping[str, Mapping[str, Any]] = {
    "default": {},
    "fedavg": _FEDAVG,
    # FedAvg, except that harmful updates lose weight. While all trainers have their initial trust or more, the chain
    # computes Flower's model. The backstop would change it even then.
    "flower": {**_FEDAVG, "scoring": "joint", "max_regression": "0%", "norm_factor": "0%"},
    # The fit that pooled data would give, for a convex model such as a logistic regression. Each update is the gradient
    # over all of a trainer's examples, and nothing changes its weight or length. Yogi needs no rate that fits the data:
    # where steps oscillate, its second moment grows until they stop.
    "exact": {
        "rounds": 200,
        "optimizer": "sgd",
        "learning_rate": 1,
        "schedule": "constant",
        "steps": 1,
        "batch_size": 10_000_000,
        "clip_norm": 0,
        "server_optimizer": "yogi",
        "server_learning_rate": 1,  # with 0.3, nearly equal columns stayed 0.14 standard errors off
        "trust": "none",
        "weight_by": "claims",
        "norm_factor": "0%",
        "max_regression": "0%",
        "codec": "float32",
    },
    # The paper's best configuration. Every trainer holds all examples, and takes 250 batches of 32 in each round; the
    # paper drew 18,000 of 60,000 digits. If all shards are IID, whole updates show noise best.
    "paper": {
        **_PUBLISHED,
        "rounds": 30,
        "scoring": "alone:scale=1,tolerance=3%",
        "norm_factor": "400%",
        "max_weight": "50%",
        "codec": "int16",
        "partition": "shared",
        "steps": 250,
    },
    # The published code, to reproduce its experiments: it accepts any score, norm and delay, and does not renormalise.
    "prototype": {
        **_PUBLISHED,
        "rounds": 15,
        "sync": "bap",
        "majority_ratio": "100%",
        "max_staleness": "unbounded",
        "late_at_full_weight": True,
        "barrier_only_at_timeout": True,
        "scoring": "alone:metric=accuracy,step=0.0001%,scale=1,tolerance=100%",
        "norm_factor": "0%",
        "trust": "flobc",
        "min_total_weight": "100%",
        "codec": "float32",
    },
}

ADAPTABLE = ("default", "flower")
"""The presets whose rules a task's suggestions may change. The others repeat a published method."""

WARNINGS = {
    "exact": "To reach the pooled fit, the preset exact uses every update in full, also one from a site with a mistake "
    "or an attacker. Check the sites first with a run under --preset default.",
    "flower": "To compute Flower's model, the preset flower has no backstop, and no limit on an update's "
    "norm or on the examples that a trainer claims. If trainers may be dishonest, use --preset default.",
}

IMPLIED: Mapping[tuple[str, str | bool], Mapping[str, Any]] = {
    # Scoring alone rejects a long update instead of shortening it. So its limit is loose, or it would reject honest
    # trainers when a model suddenly begins to learn.
    ("scoring", "alone"): {"scoring": "alone:tolerance=2%", "norm_factor": "1600%"},
    ("scoring", "none"): {"norm_factor": "0%", "trust": "none"},
    ("secure_aggregation", True): {
        "scoring": "none",
        "norm_factor": "0%",
        "trust": "none",
        "codec": "int16",
        "encryption": False,
        "min_updates": MIN_MASKED_UPDATES,
        "max_trainers": MAX_MASKING_TRAINERS,
    },
    # The rate of adam and yogi is about the largest change of one parameter in a round. That of the others multiplies
    # the aggregate, so no single default fits both.
    ("server_optimizer", "none"): {"server_learning_rate": 1, "server_momentum": 0.9},
    ("server_optimizer", "momentum"): {"server_learning_rate": 1, "server_momentum": 0.7},
    ("server_optimizer", "adam"): {"server_learning_rate": 0.01, "server_momentum": 0.9},
    ("server_optimizer", "yogi"): {"server_learning_rate": 0.01, "server_momentum": 0.9},
}
"""The values that come with a rule if it replaces another one. A default rule comes with their declared defaults."""

ADAM_LEARNING_RATE = 0.002
"""The largest default rate if Adam or AdamW replaces a task's SGD. Each step moves every weight by about this much."""

WITH_LOCAL_ADAM: Mapping[tuple[str, str | bool], Mapping[str, Any]] = {
    # More momentum ends above FedAvg's loss.
    ("server_optimizer", "nesterov"): {"server_learning_rate": 0.769231, "server_momentum": 0.3},
}
"""The defaults of these rules if trainers use Adam or AdamW, whose updates do not shrink with the gradient."""

MASKED_WITH_SGD: Mapping[str, Any] = {"max_regression": "1%"}
"""Without scores, only the backstop keeps garbage out. So it is as strict as honest training with SGD allows."""
