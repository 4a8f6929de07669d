"""The settings that a new chain takes over from the one whose model it starts from."""

import re
from pathlib import Path
from typing import Any

from flobc.chain.named_code import require_named_task
from flobc.chain.run_directory import is_run_directory, load_settings
from flobc.config.parameters import PARAMETERS, Given, Parameter
from flobc.config.run_parameters import Purpose
from flobc.errors import ParameterError
from flobc.preparation.earlier_model import EarlierChain, read_earlier_model

_NEVER_INHERITED = ("start_from", "attack", "accept_sites", "dp_noise_multiplier", "schedule_rounds")
"""An attack is an experiment on one chain, and a site was accepted for its first model. The other two were chosen for
that chain's number of rounds."""
_TRAINING_LENGTHS = {"epochs", "steps"}


def list_inherited(user_values: Given, purpose: Purpose, given_source: str) -> dict[str, Any]:
    """Return the earlier chain's task and all that its user chose. Another task gets only the seed and the masks.

    With that seed, the data is divided as before. Only the directory of a run or a system has its settings.

    Args:
        user_values: The values that the user gave for the new chain. ``start_from`` is among them.
        purpose: What the new settings are for.
        given_source: The source that marks a user's own values in stored settings.

    Raises:
        UsageError: The model cannot be read, its task is unknown or may not run, or its privacy would be dropped.
    """
    path: Path = user_values["start_from"]
    named_task = user_values.get("task")
    chain = read_earlier_model(path).chain
    if chain is None and named_task is None:
        raise ParameterError("start_from", f"{path} does not say how to train it; give --task or --data.")
    if chain is None:
        return {}

    if named_task is None:
        require_named_task(chain.genesis, path, None)
    if chain.params.privacy.noise and user_values.keys().isdisjoint(("dp_epsilon", "dp_noise_multiplier")):
        raise ParameterError(
            "dp_epsilon",
            f"The model in {path} was trained with differential privacy, and a new chain spends a new budget on top "
            "of that one; give it with --dp-epsilon, or train without noise with --dp-noise-multiplier 0.",
        )

    values = {"task": chain.genesis.task} | _list_chosen(path, chain, given_source)
    if named_task is not None and _get_source(named_task) != _get_source(chain.genesis.task):
        values = {name: value for name, value in values.items() if name == "seed"}
    if chain.params.secure_aggregation:
        values["secure_aggregation"] = True
    if _TRAINING_LENGTHS & user_values.keys():  # they exclude each other
        values = {name: value for name, value in values.items() if name not in _TRAINING_LENGTHS}
    return {name: value for name, value in values.items() if not PARAMETERS[name].explain_refusal(purpose)}


def _get_source(task: str) -> str:
    """Return a task's file, module or name without its folder, object and options, which users spell differently.

    >>> [_get_source(task) for task in ("old/line.py", "line.py:task", "synthetic:parameters=9", "data:a.csv?label=y")]
    ['line.py', 'line.py', 'synthetic', 'data:a.csv']
    """
    return Path(re.sub(r"\?.*|:\w+(=.*)?$", "", task)).name


def _list_chosen(path: Path, chain: EarlierChain, given_source: str) -> dict[str, Any]:
    """Return the values that the user of a run or a system gave, as far as they can hold for a new chain."""
    if not is_run_directory(path):
        return {}

    settings = load_settings(path, chain.genesis.params)
    given = (
        PARAMETERS[name] for name, source in settings.sources.items() if source == given_source and name in PARAMETERS
    )
    values = {item.name: item.get(settings) for item in given}
    return {name: value for name, value in values.items() if _is_inherited(PARAMETERS[name], value)}


def _is_inherited(parameter: Parameter, value: Any) -> bool:
    if parameter.name in _NEVER_INHERITED or value is None or (parameter.node and parameter.name != "data_dir"):
        return False
    # A rule that this release lacks gives way to the default. So does a plug-in, which only the user may name.
    return not parameter.declared.choices or value in parameter.declared.choices
