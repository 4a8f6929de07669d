"""Build the parts of the chart's schema that say which options, tasks and settings the programs in the images accept.

So Helm refuses a misspelt name before an install, and not a pod later. Each rule is an ``enum`` or a ``pattern`` behind
an ``if``, because Helm then prints what is allowed; for ``anyOf`` it prints every branch.
"""

import dataclasses
import inspect
import re
from pathlib import Path
from typing import Any, get_args

from flobc.config.parameters import PARAMETERS, list_options
from flobc.config.run_parameters import RESTART_PARAMETERS
from flobc.learning.tasks.image_classification import list_models
from flobc.learning.tasks.simulated_sites import DATA_SETS, DIFFERENCES, MAX_SITES, MISTAKES
from flobc.learning.tasks.synthetic import SyntheticOptions
from flobc.learning.user_code.task_names import shipped_names
from flobc.research.attacks.poisoning import OmniscientAttack
from flobc.research.attacks.registry import ATTACKS
from flobc.runtime.credentials import KafkaAccess
from flobc.runtime.settings import (
    ExplorerSettings,
    LedgerSettings,
    ProgramSettings,
    TrackerSettings,
    TrainerSettings,
    ValidatorSettings,
)

Schema = dict[str, Any]

GENERATED = "generated."
"""The prefix of the definitions that this module builds."""
ROLES: dict[str, type[ProgramSettings]] = {
    "trainers": TrainerSettings,
    "validators": ValidatorSettings,
    "ledgers": LedgerSettings,
    "explorer": ExplorerSettings,
    "tracker": TrackerSettings,
}
SHARED = {"FLOBC_DATA_SETS", "FLOBC_DEVICE"}
"""Settings that the chart sets only for some values; otherwise they may be set in ``extraEnv``."""
SET_BY_THE_CHART = {
    "task",
    "seed",
    "secure_aggregation",
    "trainers",
    "validators",
    "admission",
    "partition",
    "validator_partition",
    "data_dir",
}
"""Parameters that have their own place in the values, and so none in ``chain.options``."""
SITE_OPTIONS = (
    f"sites=[2-{MAX_SITES}]|size_skew=[0-9.]+|differ=({'|'.join(DIFFERENCES)})|trained=(true|false)"
    f"|mistake=({'|'.join(MISTAKES)})|mistaken_site=(-1|[0-9])"
)
"""The pattern of one option of a task with simulated sites."""


def build_definitions(templates: Path) -> dict[str, Schema]:
    """Return the definitions by name. ``templates`` is the folder that contains the settings that the chart sets."""
    text = "".join(path.read_text(encoding="utf-8") for path in sorted(templates.rglob("*.*")))
    taken = set(re.findall(r"\bFLOBC_[A-Z_]+", text)) - SHARED

    definitions = {
        "admission": {"enum": list(PARAMETERS["admission"].kind.choices)},
        "kafkaSecurity": {"enum": list(get_args(KafkaAccess.model_fields["kafka_security"].annotation))},
        "option": build_option(),
        "task": build_task(),
        **{f"{role}Settings": build_settings(settings, taken) for role, settings in ROLES.items()},
    }
    return {GENERATED + name: schema for name, schema in definitions.items()}


def build_names() -> dict[str, Any]:
    """Return the shipped rules and attacks with the names of their options, for the templates' checks.

    A schema could list them too, but it cannot say in one sentence that a plug-in is allowed as well.
    """
    rules = {
        name: {rule: list(PARAMETERS[name].list_arguments(rule)) for rule in PARAMETERS[name].kind.choices}
        for name in ("trust", "sync")
    }

    omniscient = [name for name, kind in ATTACKS.items() if issubclass(kind, OmniscientAttack)]
    attacks = {
        name: list(dict.fromkeys([*inspect.signature(kind).parameters, "claim"]))
        for name, kind in ATTACKS.items()
        if name not in omniscient
    }
    return {**rules, "attacks": attacks, "omniscientAttacks": omniscient}


def list_flags() -> list[str]:
    """Return the options of ``flobc ops genesis`` that ``chain.options`` may contain."""
    # A group of trainers has the attack, and the others are values of the chart.
    names = {parameter.name for parameter in list_options("system")} - {"attack", *RESTART_PARAMETERS}
    return sorted(flag for name in names - SET_BY_THE_CHART for flag in PARAMETERS[name].flags)


def build_option() -> Schema:
    """Return the schema of one entry of ``chain.options``: an option, its value, or both joined by ``=``.

    A schema cannot relate an entry to the one before it, so the genesis Job checks the values.
    """
    flags = list_flags()
    joined = f"^--({'|'.join(flag.removeprefix('--') for flag in flags)})="
    rules = [build_rule("^-[^=]*$", {"enum": flags}), build_rule("^-.*=", {"pattern": joined})]
    return {"type": "string", "allOf": rules}


def build_task() -> Schema:
    """Return the schema of ``chain.task``. Other names with a colon or ``.py`` are the user's own data or code."""
    names = sorted(shipped_names())
    options = "|".join(field.name for field in dataclasses.fields(SyntheticOptions))
    rules = [
        build_rule(r"^([^:]{0,2}|[^:]*([^:y]|[^:p]y|[^:.]py))$", {"enum": names}),  # no colon, and no ending .py
        build_rule("^synthetic:", {"pattern": f"^synthetic:(({options})=[0-9]+(,|$))+$"}),
    ]

    for name in names:
        if name != "synthetic":
            models = f"^{name}:[^=]*$" if name in DATA_SETS else f"^{name}:"
            rules.append(build_rule(models, {"enum": [f"{name}:{model}" for model in list_models(name)]}))
    rules += [build_rule(f"^{name}:.*=", {"pattern": f"^{name}:(({SITE_OPTIONS})(,|$))+$"}) for name in DATA_SETS]
    return {"type": "string", "allOf": rules}


def build_settings(settings: type[ProgramSettings], taken: set[str]) -> Schema:
    """Return the schema of a role's ``extraEnv``: of all ``FLOBC_`` variables, only its settings that are not taken."""
    free = {f"FLOBC_{name.upper()}" for name in settings.model_fields} - taken
    return {"items": {"properties": {"name": build_rule("^FLOBC_", {"enum": sorted(free)})}}}


def build_rule(pattern: str, schema: Schema) -> Schema:
    """Return a schema that applies ``schema`` to the strings that match ``pattern``."""
    return {"if": {"type": "string", "pattern": pattern}, "then": schema}
