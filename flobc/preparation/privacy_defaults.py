"""Choose the settings that differential privacy needs, from the privacy budget and the number of rounds."""

from dataclasses import replace
from math import ceil
from typing import Any

from flobc.config.parameters import PARAMETERS, Given
from flobc.errors import ParameterError
from flobc.learning.data.task_uri import (
    BALANCED,
    PREFIX,
    TaskUri,
    is_pretrained,
    parse_data_name,
    require_private_encoding,
)
from flobc.learning.privacy.accountant import compute_noise, count_affordable, get_epsilon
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
of its frequent class, so the model hardly ever predicts the rare one.
"""
_REQUIRED_SETTINGS = {"optimizer": "sgd", "steps": 1, "task_noise": "secret"}
"""A private update is one step along the noisy mean gradient of all examples, and its noise is secret (PRIV-12)."""
_SCORE_STEP = 10
"""Private updates are scored at a small size (PRIV-18), so their scores are small too."""


def choose_private_task(task: str) -> str:
    """Return the name of a task for private training. A table without a model gets the linear one.

    A private round is one step, and the default network needs many more steps than a run has rounds.

    >>> choose_private_task("data:patients.csv?label=outcome&schema=schema.json")
    'data:patients.csv?label=outcome&schema=schema.json&model=linear'
    """
    table = _find_table(task)
    if table is None or table.model or table.start_from:
        return task
    return str(replace(table, model="linear"))


def _parse_data_task(task: str) -> TaskUri | None:
    kind, _, rest = task.partition(":")
    return parse_data_name(rest) if kind == PREFIX else None


def _find_table(task: str) -> TaskUri | None:
    """Return the options of a task that learns from the numbers and categories of a table with a schema."""
    options = _parse_data_task(task)
    return options if options and options.schema and not is_pretrained(options.model) else None


def derive_noise(values: Given) -> Given:
    """Return the noise with which the privacy budget lasts for all rounds, or nothing if there is no budget."""
    if not values["dp_epsilon"]:
        return {}
    noise = compute_noise(values["rounds"], values["dp_epsilon"], values["dp_delta"] / PICO)
    return {"dp_noise_multiplier": ceil(noise * MICRO)}


def derive_scoring(values: Given) -> Given:
    """Return the values that suit the scores of private updates."""
    return {"scoring.step": min(values["scoring.step"], _SCORE_STEP)}


def derive_training(values: Given, user_values: Given, *, has_end: bool) -> Given:
    """Return the training settings that suit differential privacy, by parameter.

    The learning rate falls linearly to 0 if the chain has a privacy budget and a last round after the warm-up, unless
    the user chose a constant schedule. Otherwise it is half the initial rate, which is the mean of that line.

    Args:
        values: The values of all parameters so far.
        user_values: The values that the user gave.
        has_end: Whether the chain has a last round.
    """
    derived_values: dict[str, Any] = {**_REQUIRED_SETTINGS, **derive_scoring(values)}
    derived_values["server_optimizer"] = "none"  # the learning rate and its schedule were chosen without one
    if _find_table(values["task"]):
        derived_values["dp_clip"] = round(TABLE_CLIP * MICRO)

    options = _parse_data_task(values["task"])
    has_images = options is not None and not options.schema  # only images are private without a schema
    rate = IMAGE_LEARNING_RATE if has_images else LEARNING_RATE

    can_decay = has_end and values["dp_epsilon"] and values["rounds"] > values["warmup_rounds"]
    if not can_decay or user_values.get("schedule") == "constant":
        return {**derived_values, "learning_rate": rate / 2}
    return {**derived_values, "learning_rate": rate, "schedule": "linear", "schedule_rounds": values["rounds"]}


def validate_private(values: Given) -> None:
    """Check that a trainer takes one private step, and that each example affects only one trainer's updates.

    Raises:
        UsageError: If a training setting, the partition or the data's encoding would break the privacy guarantee.
    """
    for name, required_value in _REQUIRED_SETTINGS.items():
        if values[name] != required_value:
            flag = PARAMETERS[name].flag
            raise ParameterError(name, f"Differential privacy needs {flag} {required_value}; leave {flag} out.")

    if values["partition"] == "shared":
        raise ParameterError(
            "partition",
            "With differential privacy, trainers cannot share their examples, because each of them would reveal a part "
            "of every example; choose another --partition.",
        )

    options = _parse_data_task(values["task"])
    # With a pretrained model, the data may be images, and only the task can tell whether it is.
    if options and not is_pretrained(options.model):
        require_private_encoding(options)
    if options and options.class_weight == BALANCED:
        raise ParameterError(
            "task",
            f"With differential privacy, --class-weight cannot be {BALANCED}, because each example would affect the "
            "weights of all others. Give the frequent class a small weight instead, such as --class-weight no=0.05.",
        )


def validate_budget(values: Given) -> None:
    """Check that the trainers' privacy budget lasts for all rounds.

    Raises:
        ParameterError: If it does not. The message says which budget would.
    """
    privacy = PrivacyParams(values["dp_noise_multiplier"], values["dp_clip"], values["dp_delta"])
    affordable_rounds = count_affordable(privacy, values["dp_epsilon"])
    if affordable_rounds is not None and affordable_rounds < values["rounds"]:
        raise ParameterError(
            "dp_epsilon",
            f"The privacy budget --dp-epsilon {values['dp_epsilon']:g} lasts for {affordable_rounds} rounds, not for "
            f"{values['rounds']}, which need {get_epsilon(privacy, values['rounds']):.4g}. Use fewer --rounds, or "
            "raise the budget if less privacy is acceptable.",
        )
