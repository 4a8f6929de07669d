"""Describe which options, tasks and settings the programs in the images accept.

The chart's templates read this description. So a wrong value is refused before an install, and not later by a pod.
"""

import dataclasses
import json
import re
from pathlib import Path
from typing import Any

from flobc.cli.commands import MEMBERS
from flobc.config.run_settings import PRESETS
from flobc.config.value_types import ValueType, choice, get_size
from flobc.learning.tasks.image_classification import list_models
from flobc.learning.tasks.registry import shipped_names
from flobc.learning.tasks.synthetic import SyntheticOptions
from flobc.runtime.settings import ExplorerSettings, LedgerSettings, ProgramSettings, TrainerSettings, ValidatorSettings

ROLES: dict[str, type[ProgramSettings]] = {
    "trainers": TrainerSettings,
    "validators": ValidatorSettings,
    "ledgers": LedgerSettings,
    "explorer": ExplorerSettings,
}
SHARED = {"FLOBC_DATA_SETS", "FLOBC_DEVICE"}
"""Settings that the chart sets only for some values; otherwise they may be set in ``extraEnv``."""
DECIMAL = r"[0-9]+(\.[0-9]+)?"


def describe_programs(templates: Path) -> str:
    """Return the description as JSON. ``templates`` is the folder that contains the settings that the chart sets."""
    (command,) = [each for each in MEMBERS if each.name == "genesis new"]
    options = {item.flag: describe_kind(item.kind) for item in command.arguments if item.kind is not None}
    options["--preset"] = describe_kind(choice(*PRESETS))
    tasks = {name: () if name == "synthetic" else list_models(name) for name in shipped_names()}
    text = "".join(path.read_text(encoding="utf-8") for path in sorted(templates.rglob("*.*")))
    taken = set(re.findall(r"\bFLOBC_[A-Z_]+", text)) - SHARED
    settings = {role: {f"FLOBC_{name.upper()}" for name in kind.model_fields} for role, kind in ROLES.items()}
    found = {
        "options": options,
        "refused": command.refused,
        "tasks": tasks,
        "synthetic": [field.name for field in dataclasses.fields(SyntheticOptions)],
        "settings": {role: sorted(names - taken) for role, names in settings.items()},
        "ownSettings": sorted(set().union(*settings.values()) & taken),
    }
    return json.dumps(found, indent=2) + "\n"


def describe_kind(kind: ValueType) -> dict[str, Any]:
    """Return what a value looks like: a pattern, and limits for its number times the size of its unit."""
    found: dict[str, Any] = {"is": kind.expected}
    if kind.units:
        # without a unit, a number means seconds, or a part of 1
        sizes = {unit: get_size(unit) for unit in kind.units}
        found["sizes"] = sizes | {"": 100 * sizes["%"] if "%" in sizes else sizes["s"]}
        found["pattern"] = f"{DECIMAL} ?({'|'.join(kind.units)})?"
    elif kind.metavar == "X":
        found["pattern"] = r"[0-9]*\.?[0-9]+([eE][-+]?[0-9]+)?"
    else:
        found["pattern"] = "|".join([*(["[0-9]+"] if kind.metavar == "N" else []), *kind.choices]) or ".+"
    if kind.choices:
        found["choices"] = kind.choices
    limits = {"least": kind.minimum, "most": kind.maximum}
    return found | {name: limit for name, limit in limits.items() if abs(limit) != float("inf")}
