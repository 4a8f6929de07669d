"""Settings for local training. This module imports no array library, so that the command line starts quickly."""

import json
from dataclasses import dataclass, field, fields, replace
from functools import lru_cache
from math import cos, pi
from typing import Literal, get_args

from flobc.errors import DataError, UsageError
from flobc.protocol.parameter_fields import (
    WITHOUT_NOISE,
    convert_parameters,
    declare,
    unless,
    validate_parameters,
    when,
)

OptimizerName = Literal["sgd", "adam", "adamw", "own"]
OWN_OPTIMIZER: OptimizerName = "own"
Autocast = Literal["none", "bfloat16"]
Schedule = Literal["constant", "linear", "cosine"]
BUDGET_NAME = "dp_epsilon"
"""The name of the trainers' privacy budget among the training settings in a genesis."""


@dataclass(frozen=True)
class TrainSettings:
    """How a trainer trains locally, for either ``epochs`` passes or ``steps`` batches.

    Args:
        optimizer: ``sgd``, ``adam`` or ``adamw``. It starts over in each round. ``own`` states that the task's
            code chooses optimizer, rate and schedule, as a script does.
        learning_rate: The local learning rate, above 0.
        momentum: The momentum of ``sgd``.
        batch_size: Examples per step.
        epochs: Passes over the shard per update. ``steps`` replaces the default of 1.
        steps: Batches per update.
        proximal_mu: The strength of the pull towards the received model (FedProx, Li et al. 2020, eq. 2).
        weight_decay: ``sgd`` and ``adam`` add it to the gradient, ``adamw`` subtracts it from the weights.
        clip_norm: The largest L2 norm of a gradient; 0 means no limit.
        autocast: ``bfloat16`` lets torch compute in that type where possible.
        warmup_rounds: Rounds of the chain during which the learning rate rises.
        schedule: How the learning rate then falls to 0: ``constant``, ``linear`` or ``cosine``.
        schedule_rounds: The round at which the schedule ends.
        micro_batch_size: Gradient accumulation: a batch is computed in parts of this many examples; 0 means at once.
            The step is the same, unless examples affect each other, as with BatchNorm.
        validation_examples: How many of its examples a validator uses in a round. 0 means all for a small model, and
            a sample that suits the trainers' work for a large one (`flobc docs sizing`).
        round: The round that trains, from 1. FLoBC sets it.
        first_round: The chain's first round that trains: 1, or 2 with secure aggregation. FLoBC sets it.

    Raises:
        UsageError: A value is out of range, or both or neither of ``epochs`` and ``steps`` are given.

    Examples:
        >>> from flobc import TrainSettings
        >>> settings = TrainSettings(optimizer="adam", learning_rate=0.01, steps=50, warmup_rounds=1)
        >>> [settings.at_round(height).learning_rate for height in (0, 1)]
        [0.005, 0.01]
    """

    optimizer: OptimizerName = declare("sgd", "local optimizer", choices=get_args(OptimizerName))
    learning_rate: float = declare(0.1, "local learning rate", above=True)
    momentum: float = declare(0.0, "momentum of sgd", read_if=(WITHOUT_NOISE, when("optimizer", "sgd")))
    batch_size: int = declare(32, "examples per step", minimum=1, read_if=(WITHOUT_NOISE,))
    epochs: int | None = declare(1, "passes over the shard per update", minimum=1, read_if=(WITHOUT_NOISE,))
    steps: int | None = declare(None, "batches per update, instead of epochs", minimum=1)
    proximal_mu: float = declare(0.0, "strength of the pull towards the received model", read_if=(WITHOUT_NOISE,))
    weight_decay: float = declare(0.0, "decay of the weights per step", read_if=(WITHOUT_NOISE,))
    clip_norm: float = declare(0.0, "largest norm of a gradient; 0: no limit", read_if=(WITHOUT_NOISE,))
    autocast: Autocast = declare(
        "none", "data type in which torch computes where possible", choices=get_args(Autocast), read_if=(WITHOUT_NOISE,)
    )
    warmup_rounds: int = declare(0, "rounds of warm-up, in which the learning rate rises")
    schedule: Schedule = declare("constant", "how the learning rate falls after warm-up", choices=get_args(Schedule))
    schedule_rounds: int = declare(
        0, "round at which the schedule ends; by default the last round", read_if=(unless("schedule", "constant"),)
    )
    micro_batch_size: int = declare(
        0, "examples computed at once, with gradient accumulation; 0: a batch", read_if=(WITHOUT_NOISE,), is_rare=True
    )
    validation_examples: int = declare(0, "examples that a validator uses; 0: all, but a sample for a large model")
    round: int = field(default=0, compare=False, repr=False)
    """Number of the round that trains, from 1, or 0 for no particular round. Users cannot set it."""
    first_round: int = field(default=1, compare=False, repr=False)

    def __post_init__(self) -> None:
        if self.optimizer not in get_args(OptimizerName):
            raise UsageError(
                f"training.optimizer must be one of sgd, adam, adamw, not {self.optimizer!r}. For "
                "another optimizer, pass a training loop to TorchTask (`flobc docs own-model your-own-training-loop`)."
            )
        convert_parameters(self)
        validate_parameters(self, "training.")

        if self.steps is not None and self.epochs == 1:
            object.__setattr__(self, "epochs", None)
        if (self.epochs is None) == (self.steps is None):
            raise UsageError(f"Give either epochs or steps, not epochs={self.epochs} with steps={self.steps}.")

        if self.schedule != "constant" and self.schedule_rounds <= self.warmup_rounds:
            raise UsageError(
                f"A {self.schedule} schedule must end after the warm-up: set schedule_rounds above warmup_rounds "
                f"({self.warmup_rounds}), not to {self.schedule_rounds}."
            )

    @property
    def fewest_examples(self) -> int:
        """How many examples a round of ``steps`` reads at least; 0 with ``epochs``. A script's batches are unknown."""
        return (self.steps or 0) * (1 if self.optimizer == OWN_OPTIMIZER else self.batch_size)

    def at_round(self, height: int) -> TrainSettings:
        """Return the settings of one round, with its number and its learning rate.

        The schedule would reach the rate 0 in round ``schedule_rounds``, and training would have no effect. From that
        round on, the rate of the previous round is kept instead.

        Args:
            height: The height of the model from which the round trains. The round's number is one higher.
        """
        factor = min(1.0, (height + 1) / (self.warmup_rounds + 1))

        if self.schedule != "constant":
            last_height = self.schedule_rounds - 1
            progress = max(0, min(height, last_height) - self.warmup_rounds) / (
                self.schedule_rounds - self.warmup_rounds
            )
            if self.schedule == "linear":
                factor *= 1.0 - progress
            else:
                factor *= (1.0 + cos(pi * progress)) / 2

        return replace(self, learning_rate=self.learning_rate * factor, round=height + 1)


def list_train_settings(settings: TrainSettings) -> dict[str, object]:
    """Return the values that users can set, by name."""
    return {item.name: getattr(settings, item.name) for item in fields(settings) if item.compare}


def encode_train_settings(settings: TrainSettings, budget: float = 0.0) -> str:
    """Return the settings and a privacy budget as JSON, the form that a genesis and a plan hold."""
    values = list_train_settings(settings)
    if budget:
        values[BUDGET_NAME] = budget

    for name in ("micro_batch_size", "validation_examples"):
        # Leave these out while they are 0, so that chains which do not use them keep their ids.
        if not values[name]:
            del values[name]
    if settings.optimizer == OWN_OPTIMIZER:  # a chain must not state defaults that nothing reads
        defaults = list_train_settings(TrainSettings())
        values = {name: value for name, value in values.items() if name == "epochs" or value != defaults.get(name)}

    return json.dumps(values, sort_keys=True, separators=(",", ":"))


@lru_cache(maxsize=8)  # every training asks, and a process follows few configurations at a time
def decode_train_settings(text: str) -> TrainSettings:
    """Return the training settings of a genesis or a plan.

    Raises:
        DataError: The text is no JSON object of valid settings.
    """
    try:
        return TrainSettings(**{name: value for name, value in json.loads(text).items() if name != BUDGET_NAME})
    except (ValueError, TypeError, AttributeError, OverflowError, RecursionError, UsageError) as error:
        raise DataError(f"The training settings are invalid ({error}); propose a plan with valid ones.") from error


def decode_budget(text: str) -> float:
    """Return the privacy budget in the training settings of a genesis, or 0. No plan changes it (CHAIN-34)."""
    return float(json.loads(text).get(BUDGET_NAME, 0.0))
