"""Choose the settings that differential privacy needs, from the privacy budget and the number of rounds."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from math import ceil
from typing import Any

from flobc.config.run_settings import RunSettings
from flobc.data.task_uri import BALANCED, PREFIX, TaskUri, is_pretrained, parse_data_name, require_private_encoding
from flobc.errors import UsageError
from flobc.privacy.accountant import compute_noise, count_affordable, get_epsilon
from flobc.protocol.parameter_fields import PPM as MICRO
from flobc.protocol.params import PICO, PrivacyParams

LEARNING_RATE = 10.0
"""Default learning rate of the first private update. It falls to 0 along a line, so the last updates add little noise.

Without a last round, the rate is half of it, the mean of the line. Gradients are divided by their largest norm, so it
fits most models.
"""
IMAGE_LEARNING_RATE = 1.0
"""The same for images with a pretrained model. With 3 or 10, most steps of a ResNet-18 raised the validator's loss."""
TABLE_CLIP = 3.0
"""Default largest norm of a row's gradient. With 1, nearly all gradients of a table's rare class are shortened, but few
of its frequent class, so the model hardly ever predicts the rare one (docs/adr/0025-differential-privacy.md).
"""
_STEP: dict[str, Any] = {"optimizer": "sgd", "steps": 1}
_SCORE_STEP = 10
"""Private updates are scored at a small size (PRIV-18), so their scores are small too."""
_USED = {"learning_rate", "warmup_rounds", "schedule", "schedule_rounds"}


def choose_private_task(task: str) -> str:
    """Return the name of a task for private training. A table without a model gets the linear one.

    A private round is one step, and the default network needs many more steps than a run has rounds.

    >>> choose_private_task("data:patients.csv?label=outcome&schema=schema.json")
    'data:patients.csv?label=outcome&schema=schema.json&model=linear'
    """
    table = _find_table(task)
    return task if table is None or table.model or table.start_from else str(replace(table, model="linear"))


def add_table_defaults(given: Mapping[str, Any], name: str = "") -> Mapping[str, Any]:
    """Return the user's parameters. If they ask for private training on a table, add the model and clip for it.

    ``name`` is that of a task that the caller has as an object. Such a task already has its model.
    """
    is_private = given.get("dp_epsilon") or given.get("dp_noise_multiplier")
    if not is_private or _find_table(given.get("task", name)) is None:
        return given
    task = {"task": choose_private_task(given["task"])} if "task" in given else {}
    return {"dp_clip": round(TABLE_CLIP * MICRO), **given, **task}


def _find_table(task: str) -> TaskUri | None:
    """Return the options of a task that learns from the numbers and categories of a table with a schema."""
    kind, _, rest = task.partition(":")
    options = parse_data_name(rest) if kind == PREFIX else None
    return options if options and options.schema and not is_pretrained(options.model) else None


def settle_privacy(settings: RunSettings) -> RunSettings:
    """Return the settings. If they ask for differential privacy, add the noise and the training settings for it.

    **Raises** UsageError if a training setting has no effect on private training, or a privacy setting has none without
    noise.
    """
    privacy = settings.params.privacy
    if settings.dp_epsilon and not privacy.noise:
        noise = compute_noise(settings.rounds, settings.dp_epsilon, privacy.delta / PICO)
        privacy = replace(privacy, noise=ceil(noise * MICRO))
    if not privacy.noise:
        if privacy != PrivacyParams():
            raise UsageError(
                "--dp-clip and --dp-delta have no effect without noise; add --dp-epsilon to hide single examples."
            )
        return settings
    _require_separate_examples(settings)
    for name, value in settings.training.items():
        if name not in _USED and _STEP.get(name) != value:
            raise UsageError(
                f"With differential privacy, a trainer takes one step with all its examples, so "
                f"--{name.replace('_', '-')} has no effect; leave it out."
            )
    scoring = replace(settings.params.scoring, score_step=min(settings.params.scoring.score_step, _SCORE_STEP))
    params = replace(settings.params, privacy=privacy, scoring=scoring)
    return replace(settings, params=params, training={**_STEP, **_choose_rate(settings), **settings.training})


def _choose_rate(settings: RunSettings) -> dict[str, Any]:
    """Return the default learning rate and its schedule. Only a budget says that the chain has a last round."""
    chosen = settings.training
    ends = settings.dp_epsilon and settings.rounds > (chosen.get("warmup_rounds") or 0)
    kind, _, rest = settings.task.partition(":")
    has_images = kind == PREFIX and not parse_data_name(rest).schema  # all other private data has one
    rate = IMAGE_LEARNING_RATE if has_images else LEARNING_RATE
    if not ends or chosen.get("schedule") == "constant":
        return {"learning_rate": rate / 2}
    return {"learning_rate": rate, "schedule": "linear", "schedule_rounds": settings.rounds}


def _require_separate_examples(settings: RunSettings) -> None:
    """Check that each example affects the updates of one trainer only. **Raises** UsageError."""
    if settings.partition == "shared":
        raise UsageError(
            "With differential privacy, trainers cannot share their examples, because each of them would reveal a part "
            "of every example; choose another --partition."
        )
    kind, _, rest = settings.task.partition(":")
    options = parse_data_name(rest) if kind == PREFIX else None
    if options and not is_pretrained(options.model):  # otherwise it may be images, which only the task can tell
        require_private_encoding(options)
    if options and options.class_weight == BALANCED:
        raise UsageError(
            f"With differential privacy, --class-weight cannot be {BALANCED}, because each example would affect the "
            "weights of all others. Give the frequent class a small weight instead, such as --class-weight no=0.05."
        )


def validate_budget(settings: RunSettings) -> None:
    """Check that the trainers' privacy budget lasts for all rounds. **Raises** UsageError."""
    privacy = settings.params.privacy
    affordable = count_affordable(privacy, settings.dp_epsilon)
    if affordable is not None and affordable < settings.rounds:
        raise UsageError(
            f"The privacy budget --dp-epsilon {settings.dp_epsilon:g} lasts for {affordable} rounds, not for "
            f"{settings.rounds}, which need {get_epsilon(privacy, settings.rounds):.4g}. Use fewer --rounds, or raise "
            "the budget if less privacy is acceptable."
        )


def require_rounds(given: Mapping[str, Any]) -> None:
    """Check that the user of a system, which may run for ever, said how long the budget must last.

    **Raises** UsageError.
    """
    if "dp_epsilon" in given and not {"rounds", "dp_noise_multiplier"} & set(given):
        raise UsageError(
            "--dp-epsilon needs --rounds, because the noise depends on the number of rounds for which the budget must "
            "last."
        )
