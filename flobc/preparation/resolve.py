"""Turn what a user asks for into the settings of a chain. Every way in calls ``resolve``.

Theory of operation: a way in (command line, Python, scenario, experiment, load plan, chart) only collects the
values that the user gave. ``resolve`` then fills in all others, always in this order; a later step wins:

1. the declared defaults, and the task's own training settings;
2. the preset;
3. the task's suggestions;
4. the user's values;
5. values that follow from these, such as the noise for a privacy budget. They never replace a value of the user.

A stored run takes the place of the steps 1 to 3 and 5, and the user may change only what concerns no other node, or how
trainers train. Last, every value of the user must be one that something reads, so a request is applied as a whole or
refused. Each value keeps its source.

The codec ``auto`` needs the model's size, which may need data. So ``fit_to_model`` settles it for the genesis.
"""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from flobc.chain.named_code import allow_stored_code
from flobc.chain.run_directory import is_run_directory, load_genesis, load_height, load_settings, validate_no_simulation
from flobc.chain.seeded_keys import derive_operator
from flobc.config.directories import get_data_directory
from flobc.config.parameters import PARAMETERS, TRAINING, Given, expand_arguments, read_values, write_values
from flobc.config.run_parameters import WITH_SERVICES, Purpose, ResolvedSettings
from flobc.config.value_types import NO_SIZES, NO_TRAINERS, SHARD_SIZES
from flobc.errors import DataError, MissingExtraError, ParameterError, UsageError
from flobc.learning.data.partitioning import BY_SITE, parse_scheme
from flobc.learning.data.task_uri import validate_paths
from flobc.learning.task_api.capabilities import (
    LoopDeclaringTask,
    PartitionedTask,
    SuggestingTask,
    Suggestions,
    has_capability,
    validate_capabilities,
)
from flobc.learning.task_api.task import Task
from flobc.learning.task_api.train_settings import (
    OWN_OPTIMIZER,
    TrainSettings,
    decode_train_settings,
    encode_train_settings,
)
from flobc.learning.task_api.unread_settings import list_model_settings
from flobc.learning.tasks import get_task
from flobc.learning.user_code.plugins import pin_rule
from flobc.learning.user_code.task_code import validate_same_code, warn_of_other_versions
from flobc.preparation import privacy_defaults
from flobc.preparation.presets import ADAM_LEARNING_RATE, ADAPTABLE, IMPLIED, PRESETS, WITH_LOCAL_ADAM
from flobc.protocol.configuration import Configuration
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.genesis import ModelSpec
from flobc.protocol.params import (
    AUTO,
    COORDINATE_RULES,
    MAX_AGREED_SIZES,
    MIN_MASKED_UPDATES,
    RULES,
    ChainParams,
    get_sizes,
)
from flobc.protocol.plugin_rules import parse_pinned
from flobc.protocol.quorum import get_fault_tolerance
from flobc.protocol.update_protection import validate_protection
from flobc.text.did_you_mean import suggest
from flobc.text.formatting import show_count

DEFAULT = "default"
TASK = "the task"
GIVEN = "given"
_MODEL = "follows from the model"
_ROUNDS = "follows from --rounds"
"""Five of the sources of a value."""

COMPRESS_FROM = 500_000
"""From this number of trained parameters on, an update of ``int16`` has a megabyte, and ``auto`` compresses more."""
_BASE_PER_ADAPTER = 10
"""From this ratio on, an adapter in ``int16`` is about as small as the whole model in ``sign``."""
CHUNK_SIZE = 2**17
SPARSE_CHUNK_SIZE = 2**19
"""Default numbers per chunk. Each chunk costs every validator the same time, however few bytes the codec leaves."""
_LENGTHS = ("epochs", "steps")
"""These exclude each other, so a value for one removes the other."""


class Resolution(NamedTuple):
    """The result of ``resolve``: the settings, and the task that they are for."""

    settings: ResolvedSettings
    task: Task


def resolve(
    given: Given,
    task: Task | None = None,
    directory: Path | None = None,
    purpose: Purpose = "run",
    in_force: Configuration | None = None,
) -> Resolution:
    """Return the settings for a request, and its task. This loads no data and writes nothing.

    Args:
        given: The values that the user gave, by parameter.
        task: The task, if the caller has it as an object. Otherwise the parameter ``task`` names it.
        directory: If it holds a chain, the request continues this chain.
        purpose: What the settings are for. Some parameters serve only one purpose.
        in_force: The stored chain's validators and params, if a plan may have replaced those of its genesis.

    Raises:
        ParameterError: If a value would have no effect, or contradicts another value or the stored chain.
        DataError: If the stored chain is damaged.

    Examples:
        >>> settings, _ = resolve(read_values({"task": "synthetic", "dp_epsilon": 1.0}))
        >>> settings.params.privacy.noise > 0, settings.sources["dp_noise_multiplier"]
        (True, 'follows from --dp-epsilon')
    """
    asked = _read_request(given, purpose)
    if task is not None:
        asked["task"] = task.name
    if purpose in WITH_SERVICES:
        validate_paths(asked.get("task", ""))  # now, because its nodes would refuse to start

    if directory is not None and is_run_directory(directory):
        validate_no_simulation(directory)
        genesis = load_genesis(directory)
        stored = load_settings(directory, genesis.params)
        if in_force is not None:
            stored = _apply_configuration(stored, genesis.params, in_force)
        values = _resolve_resumed(stored, asked, task, directory, purpose)

        allow_stored_code(directory, asked.get("task"), asked.get("attack", ()), is_object=task is not None)
        if task is None:
            validate_same_code(stored.task, genesis.code)
            task = _load_task(stored.task)
            _ask_task(task, stored.trainers, asked)  # only now, because its code must be checked first
    else:
        stored = ResolvedSettings()
        values, task = _resolve_new(asked, task, purpose)

    return Resolution(_build_settings(stored, values, asked, purpose), task)


def resolve_stored(given: Given, directory: Path) -> ResolvedSettings:
    """Return the settings with which a stored run would continue, without importing the code that it names.

    So unlike ``resolve``, this does not notice a value that the task ignores.

    Raises:
        ParameterError: If a value contradicts another value or the stored chain.
        DataError: If the stored chain is damaged.
    """
    asked = _read_request(given, "run")
    validate_no_simulation(directory)
    genesis = load_genesis(directory)
    stored = load_settings(directory, genesis.params)

    values = _resolve_resumed(stored, asked, None, directory, "run")
    settings = _build_settings(stored, values, asked, "run")
    sources = {"codec": _MODEL, "chunk_size": _MODEL, **settings.sources}
    return dataclasses.replace(settings, chunk_size=genesis.model.chunk_size, sources=sources)


def _read_request(given: Given, purpose: Purpose) -> dict[str, Any]:
    """Return the user's values as a chain holds them, and refuse those that do not serve the purpose."""
    asked = _expand(given)
    for name in asked:
        reason = PARAMETERS[name].explain_refusal(purpose)
        if reason:
            raise ParameterError(name, f"{PARAMETERS[name].flag} has no effect here, because {reason}; leave it out.")
    return asked


def _build_settings(stored: ResolvedSettings, values: _Values, asked: Given, purpose: Purpose) -> ResolvedSettings:
    """Return the values as settings, after checking that each has an effect and that the privacy budget lasts."""
    _require_read(values, asked)
    if _has_end(purpose, asked):  # otherwise services train until their budget is spent
        privacy_defaults.validate_budget(values.by_name)

    settings = dataclasses.replace(write_values(stored, values.by_name), sources=values.sources)
    validate_protection(settings.params)
    if purpose == "simulation" and settings.params.admission.mode == "invite":
        settings = set_members(settings, operator=derive_operator(settings.seed).public_key)
    return settings


def _has_end(purpose: Purpose, asked: Given) -> bool:
    return purpose != "system" or "rounds" in asked


def _expand(given: Given) -> dict[str, Any]:
    """Return the values as a chain holds them: a shipped rule's arguments apart, a plug-in with its code's digest."""
    values = expand_arguments(given)
    for name, value in values.items():
        declared = PARAMETERS[name].declared
        if declared.takes_plugin and value not in declared.choices:
            try:
                values[name] = pin_rule(value)
            except UsageError as error:
                raise ParameterError(name, str(error)) from error
    return values


class _Values:
    """The value of every parameter ``by_name``, and the ``sources`` of those that are not the declared default."""

    def __init__(self, settings: ResolvedSettings) -> None:
        self.by_name = {name: item.get(settings) for name, item in PARAMETERS.items()}
        self.sources = dict(settings.sources)

    def apply(self, values: Given, source: str) -> None:
        """Set the values. A rule that replaces another one first brings its own."""
        for name, value in values.items():
            if value != self.by_name[name]:
                option = PARAMETERS[name].flag if value is True else f"{PARAMETERS[name].flag} {value}"
                self._set(_list_implied(name, value), f"follows from {option}")
        if any(name in values for name in _LENGTHS):
            self._set(dict.fromkeys(_LENGTHS), source)
        self._set(values, source)

    def _set(self, values: Given, source: str) -> None:
        self.by_name.update(values)
        self.sources.update(dict.fromkeys(values, source))


def _list_implied(name: str, rule: Any) -> dict[str, Any]:
    """Return the values that come with the choice of a rule: the defaults of its arguments, and those of IMPLIED."""
    if parse_pinned(rule) is not None:  # a plug-in changes nothing else, so that it can be tried with any preset
        return {}

    by_rule = {}
    for (parameter, choice), values in IMPLIED.items():
        if parameter == name:
            by_rule[choice] = expand_arguments(read_values(values))

    # What any other choice has implied goes back to its default.
    names = {other for values in by_rule.values() for other in values}
    names.update(item.name for item in PARAMETERS[name].list_arguments(rule).values())
    defaults = {other: PARAMETERS[other].default for other in sorted(names)}
    return {**defaults, **by_rule.get(rule, {})}


def _read_preset(name: str) -> Given:
    if name not in PRESETS:
        near = suggest(name, PRESETS)
        raise ParameterError("preset", f"There is no preset {name!r}{near} Use one of {', '.join(PRESETS)}.")
    return expand_arguments(read_values(PRESETS[name]))


def list_preset_values(name: str) -> dict[str, Any]:
    """Return the value of each parameter in a preset. It is None where the task's own training settings apply."""
    values = _Values(ResolvedSettings())
    values.by_name.update(dict.fromkeys(name for name, item in PARAMETERS.items() if item.group == TRAINING))
    values.apply({**_read_preset(name), "preset": name}, name)
    return values.by_name


def _load_task(name: str) -> Task:
    try:
        warn_of_other_versions(name)
        return get_task(name)
    except (DataError, MissingExtraError):
        raise
    except UsageError as error:
        raise ParameterError("task", str(error)) from error


def _resolve_new(asked: dict[str, Any], task: Task | None, purpose: Purpose) -> tuple[_Values, Task]:
    """Return the values of a new chain, and its task."""
    values = _Values(ResolvedSettings())
    known = {**values.by_name, **_read_preset(asked.get("preset", DEFAULT)), **asked}
    if task is None and _is_private(known) and "task" in asked:
        asked = {**asked, "task": privacy_defaults.choose_private_task(asked["task"])}
    if task is None:
        task = _load_task(asked.get("task", known["task"]))

    suggested = _ask_task(task, known["trainers"], asked, is_private=_is_private(asked))
    preset = asked.get("preset") or suggested.get("preset", DEFAULT)
    reserved = _list_reserved(preset, purpose)
    suggested = {name: value for name, value in suggested.items() if name not in reserved}

    # The order is that of the module's description: a later step wins.
    values.apply(_list_training(task), TASK)
    values.apply(_read_preset(preset), f"preset {preset}")
    values.apply(suggested, TASK)
    _fit_rate_to_optimizer(values, asked)
    values.apply(asked, GIVEN)

    if not _has_end(purpose, asked):
        suggested_privacy = {name: value for name, value in suggested.items() if name.startswith("dp_")}
        _require_no_end(suggested_privacy | asked)
    for derived, source in _derive(values.by_name, asked, purpose):
        values.apply({name: value for name, value in derived.items() if name not in asked}, f"follows from {source}")

    _validate_combination(values.by_name, asked, purpose)
    if values.by_name["codec"] == AUTO:
        values.sources["codec"] = _MODEL  # the genesis will hold only the result
    return values, task


def _list_reserved(preset: str, purpose: Purpose) -> set[str]:
    """Return the parameters for which a task's suggestion does not count."""
    reserved = {"schedule"} if purpose == "system" else set()  # it would continue with a rate near 0
    if preset not in ADAPTABLE:  # it keeps its own rules, but must not take privacy away
        reserved |= {name for name, item in PARAMETERS.items() if item.is_of_chain and not name.startswith("dp_")}
    # The default training suggests these, but a preset that sets them promises a result that depends on them.
    return reserved | (_read_preset(preset).keys() & {"rounds", "schedule", "max_regression", "norm_factor"})


def _fit_rate_to_optimizer(values: _Values, asked: Given) -> None:
    """Lower a task's rate for SGD if the user asks for another optimiser. Call this before ``asked`` is applied."""
    is_replaced = values.by_name["optimizer"] == "sgd" and asked.get("optimizer", "sgd") != "sgd"
    if is_replaced and "learning_rate" not in asked and values.sources.get("learning_rate") == TASK:
        rate = min(values.by_name["learning_rate"], ADAM_LEARNING_RATE)
        values.apply({"learning_rate": rate}, f"follows from --optimizer {asked['optimizer']}")


def _is_private(values: Given) -> bool:
    return bool(values.get("dp_epsilon") or values.get("dp_noise_multiplier"))


def _list_training(task: Task) -> dict[str, Any]:
    return {name: getattr(task.default_settings, name) for name, item in PARAMETERS.items() if item.group == TRAINING}


def _ask_task(task: Task, trainers: int, asked: Given, *, is_private: bool = False) -> Given:
    """Return the task's suggestions, and refuse a value of the user that the task would ignore."""
    validate_capabilities(task)
    suggestions = task.suggest_settings(trainers) if has_capability(task, SuggestingTask) else Suggestions()

    unread = dict(suggestions.unread)
    if has_capability(task, PartitionedTask):
        unread |= dict.fromkeys(("partition", "validator_partition"), "it divides its data itself")
        if asked.get("sizes") == SHARD_SIZES:
            raise ParameterError(
                "sizes", f"{task.name} divides its data itself; give --sizes a number for each trainer."
            )
    for name in asked:
        if name in unread:
            flag = PARAMETERS[name].flag
            raise ParameterError(name, f"{flag} has no effect on {task.name}, because {unread[name]}; leave it out.")

    suggested = dict(suggestions.values)
    if not is_private:
        suggested |= suggestions.without_privacy
    try:
        return _expand(read_values(suggested))
    except UsageError as error:
        raise ParameterError("task", f"The settings that {task.name} suggests do not fit a chain: {error}") from error


def _require_no_end(asked: Given) -> None:
    """Check that nothing depends on the last round of a system, which may run forever."""
    if asked.get("dp_epsilon") and not asked.get("dp_noise_multiplier"):
        raise ParameterError(
            "dp_epsilon",
            "--dp-epsilon needs --rounds, because the noise depends on the number of rounds for which the budget must "
            "last.",
        )
    if asked.get("schedule", "constant") != "constant" and "schedule_rounds" not in asked:
        raise ParameterError("schedule", f"--schedule {asked['schedule']} needs --schedule-rounds or --rounds.")


def _derive(values: Given, asked: Given, purpose: Purpose) -> Iterator[tuple[Given, str]]:
    """Yield the values that follow from others, each time with what they follow from.

    The caller applies each result to ``values`` before it takes the next, so later steps see the earlier ones.
    """
    yield {"data_dir": get_data_directory()}, "the environment"

    if values["trainers"] > values["max_trainers"]:
        yield {"max_trainers": values["trainers"]}, "--trainers"
    if values["validator_partition"] == BY_SITE:
        yield {"validators": values["trainers"]}, f"--validator-partition {BY_SITE}"
    if _needs_all_updates(values):
        yield {"min_updates": values["trainers"]}, "--secure-aggregation with fewer than 4 validators"
    if purpose != "study" and _has_site_sizes(values):
        yield {"sizes": SHARD_SIZES}, "--partition groups"

    if values["schedule"] != "constant" and ("schedule" in asked or not values["schedule_rounds"]):
        yield {"schedule_rounds": values["rounds"]}, "--rounds"
    if values["optimizer"] != "sgd" and not _is_private(values):
        for (parameter, rule), defaults in WITH_LOCAL_ADAM.items():
            is_default = all(values[name] == PARAMETERS[name].default and name not in asked for name in defaults)
            if values[parameter] == rule and is_default:
                yield read_values(defaults), f"--optimizer {values['optimizer']}"

    if _is_private(values):
        yield privacy_defaults.derive_noise(values), "--dp-epsilon"
        yield privacy_defaults.derive_training(values, asked, has_end=_has_end(purpose, asked)), "differential privacy"


def _needs_all_updates(values: Given) -> bool:
    """Return whether one validator could keep a known trainer out of a masked sum, by not voting on its update."""
    is_known = values["admission"] == "allowlist"
    return bool(values["secure_aggregation"] and is_known and not get_fault_tolerance(values["validators"]))


def _has_site_sizes(values: Given) -> bool:
    """Return whether the trainers are sites that agree on their true sizes by default, as the sites of a study do.

    Differential privacy is no obstacle, because each private update states its trainer's size anyway.
    """
    is_open = values["preset"] in ADAPTABLE and values["weight_by"] == "examples" and values["sizes"] == NO_SIZES
    return bool(is_open and values["partition"] == "groups" and values["trainers"] <= MAX_AGREED_SIZES)


def explain_masking_minimum(member: str) -> str:
    """Return why secure aggregation needs more of these members, as the first part of a sentence."""
    return (
        f"Secure aggregation needs at least {MIN_MASKED_UPDATES} {member}s that train in each round, because a sum of "
        f"two shows each {member} the other's update"
    )


def _validate_combination(values: Given, asked: Given, purpose: Purpose) -> None:
    """Check what no single value shows."""
    _validate_training(values, asked)
    if purpose == "run" and values["admission"] != "allowlist":
        raise ParameterError("admission", "--admission has no effect, because no trainer joins a run; leave it out.")

    if values["secure_aggregation"] and values["rounds"] == 1:
        raise ParameterError(
            "rounds", "With secure aggregation, the first round only records the masking keys; give --rounds 2 or more."
        )
    if values["secure_aggregation"] and values["admission"] == "allowlist" and values["trainers"] < MIN_MASKED_UPDATES:
        raise ParameterError("trainers", f"{explain_masking_minimum('trainer')}; raise --trainers.")

    is_by_site = values["validator_partition"] == BY_SITE
    if is_by_site and values["validators"] != values["trainers"]:
        raise ParameterError(
            "validators",
            f"With --validator-partition {BY_SITE}, each of the {values['trainers']} trainers has its own validator; "
            "leave --validators out.",
        )
    schemes = ["partition"] if is_by_site else ["partition", "validator_partition"]

    for name in schemes:
        try:
            parse_scheme(values[name])
        except UsageError as error:
            raise ParameterError(name, str(error)) from error

    _validate_sizes(values["sizes"], values["trainers"], purpose)
    if values["known_to_differ"] != NO_TRAINERS and values["partition"] != "groups":  # only the data knows its sites
        _validate_numbers(values["known_to_differ"], values["trainers"])


def _validate_numbers(known_to_differ: str, trainers: int) -> None:
    for name in known_to_differ.split(","):
        if not (name.isdecimal() and int(name) < trainers):
            raise ParameterError(
                "known_to_differ",
                f"--known-to-differ names {name!r}, but without --partition groups it takes trainers' numbers from 0 "
                f"to {trainers - 1}.",
            )


def _validate_training(values: Given, asked: Given) -> None:
    if asked.get("optimizer") == OWN_OPTIMIZER:
        raise ParameterError("optimizer", "Only a task can say that it has its own optimizer; leave --optimizer out.")
    if all(name in asked for name in _LENGTHS):
        raise ParameterError("steps", "--steps contradicts --epochs; give only one of them.")
    if values["dp_noise_multiplier"]:
        privacy_defaults.validate_private(values)


def _validate_sizes(sizes: str, trainers: int, purpose: Purpose) -> None:
    """Check that ``sizes`` gives one size to each trainer."""
    if sizes == NO_SIZES:
        return
    if sizes == SHARD_SIZES and purpose == "study":
        raise ParameterError("sizes", "Only a site knows the size of its data; give --sizes a number for each trainer.")

    count = len(sizes.split(","))
    if sizes != SHARD_SIZES and count != trainers:
        raise ParameterError(
            "sizes",
            f"--sizes has {show_count(count, 'number')}, but --trainers is {trainers}; give one for each.",
        )


def _apply_configuration(stored: ResolvedSettings, first: ChainParams, in_force: Configuration) -> ResolvedSettings:
    """Return the settings of a chain after its plans. ``first`` are the params of its genesis."""
    # A plan names trainers by key, so no list of their numbers or sites stands for it.
    sizes = stored.sizes if get_sizes(in_force.params) == get_sizes(first) else "from a plan"
    is_as_first = in_force.params.scoring.known_to_differ == first.scoring.known_to_differ
    training = decode_train_settings(in_force.training)
    return dataclasses.replace(
        stored,
        params=in_force.params,
        training=training,
        validators=len(in_force.validators),
        sizes=sizes,
        known_to_differ=stored.known_to_differ if is_as_first else "from a plan",
    )


def _resolve_resumed(
    stored: ResolvedSettings, asked: dict[str, Any], task: Task | None, directory: Path, purpose: Purpose
) -> _Values:
    """Return the values with which a stored chain continues."""
    values = _Values(stored)
    if "task" in asked and stored.params.privacy.noise and task is None:
        asked = {**asked, "task": privacy_defaults.choose_private_task(asked["task"])}

    edited = {} if task is None else _list_edited_training(task, stored, values, asked)
    steered = {name: value for name, value in asked.items() if purpose == "run" and PARAMETERS[name].is_steerable}
    for name, value in (edited | asked).items():
        item = PARAMETERS[name]
        # Running services would not notice a new value. They are restarted only for another last round.
        may_change = name in steered or (item.node and (purpose == "run" or name == "rounds"))
        was_auto = (name, value) == ("codec", AUTO) and stored.sources.get(name, _MODEL) == _MODEL
        if value != values.by_name[name] and not may_change and not was_auto:
            or_new = ", or start a new run with --new" if purpose == "run" else ""
            raise ParameterError(
                name,
                f"The {purpose} in {directory} has {item.flag} {item.show(values.by_name[name])}, but you asked for "
                f"{item.flag} {item.show(value)}; leave {item.flag} out to resume it, or choose another --dir{or_new}.",
            )

    values.apply({name: value for name, value in asked.items() if PARAMETERS[name].node}, GIVEN)
    if purpose == "run":
        _validate_rounds(values.by_name["rounds"], directory)
        _steer(values, steered, directory)
    return values


def _list_edited_training(task: Task, stored: ResolvedSettings, values: _Values, asked: Given) -> dict[str, Any]:
    """Return the training settings that a run took from its task, and that this task object has changed since.

    The genesis has no digest of an object's code that would show such an edit.
    """
    own = _list_training(task)
    suggested = _ask_task(task, stored.trainers, asked)

    edited = {}
    for name, value in own.items():
        if stored.sources.get(name) == TASK and suggested.get(name, value) != values.by_name[name]:
            edited[name] = value
    return edited


def _steer(values: _Values, asked: Given, directory: Path) -> None:
    """Give a stored run other training settings. A schedule that was to end with the run is extended with it."""
    known = values.by_name  # no copy, so it shows what is applied below
    changed = {name: value for name, value in asked.items() if value != known[name]}

    first_round = load_height(directory) + 2  # the next block carries out the plan
    if known["rounds"] < first_round:
        for name, value in changed.items():
            item = PARAMETERS[name]
            raise ParameterError(
                name,
                f"The run in {directory} has {item.flag} {item.show(known[name])}, and {item.flag} {item.show(value)} "
                f"could apply only from round {first_round} on; raise --rounds, or start a new run with --new.",
            )
        return

    follows_rounds = known["schedule"] == "constant" or values.sources.get("schedule_rounds") == _ROUNDS
    values.apply(changed, GIVEN)
    if "schedule_rounds" in asked:
        values.sources["schedule_rounds"] = GIVEN
    elif follows_rounds and known["schedule"] != "constant" and known["rounds"] > known["schedule_rounds"]:
        values.apply({"schedule_rounds": known["rounds"]}, _ROUNDS)

    _validate_training(known, asked)


def _validate_rounds(rounds: int, directory: Path) -> None:
    height = load_height(directory)
    if height > rounds:
        raise ParameterError(
            "rounds",
            f"The run in {directory} already has {show_count(height, 'block')}, more than --rounds {rounds}; "
            "blocks are final, so leave --rounds out or give a larger number.",
        )


def _require_read(values: _Values, asked: Given) -> None:
    """Check that something reads each value of the user."""
    for name in asked:
        problem = PARAMETERS[name].explain_unread(values.by_name)
        if problem:
            raise ParameterError(name, problem)


def change_params(params: ChainParams, given: Given) -> ChainParams:
    """Return the params of a running chain with the user's values, for a plan.

    Raises:
        ParameterError: If a value would have no effect, or is invalid.
    """
    asked = _expand(given)
    before = ResolvedSettings(params=params)
    values = _Values(before)
    values.apply(asked, GIVEN)

    # A new rule has brought the defaults of its arguments, but no plan may change the scale (CHAIN-13).
    derived = {"scoring.scale": params.scoring.probe_shift}
    if params.privacy.noise and values.by_name["scoring"] != params.scoring.mode:
        derived |= privacy_defaults.derive_scoring(values.by_name)
    values.apply({name: value for name, value in derived.items() if name not in asked}, "the chain")

    _require_read(values, asked)
    return write_values(before, values.by_name).params


def change_training(state: ChainState, given: Given, task: Task | None) -> TrainSettings:
    """Return the training settings of a running chain with the user's values, for a plan.

    Args:
        state: The chain's newest state, with the settings in force.
        given: The user's values, by parameter.
        task: The chain's task, if it is known here. It may say that it ignores a value.

    Raises:
        UsageError: If a value would have no effect, or the schedule would have ended already.
    """
    before = ResolvedSettings(params=state.params, training=decode_train_settings(state.configuration.training))
    values = _Values(before)
    values.apply(given, GIVEN)

    if task is not None:
        _ask_task(task, len(state.core.trainers), given)
    _require_read(values, given)
    _validate_training(values.by_name, given)

    has_ended = values.by_name["schedule"] != "constant" and values.by_name["schedule_rounds"] <= state.height
    if has_ended and given.keys() & {"learning_rate", "schedule", "schedule_rounds"}:
        raise ParameterError(
            "schedule_rounds",
            f"The schedule would have ended before round {state.height + 1}, and the learning rate would be almost 0; "
            "give a later --schedule-rounds, or --schedule constant.",
        )
    return write_values(before, values.by_name).training


def set_members(
    settings: ResolvedSettings, *, trainers: int = 0, validators: int = 0, operator: bytes | None = None
) -> ResolvedSettings:
    """Return the settings with the members that keys determine.

    Args:
        settings: The settings before the keys were known.
        trainers: The number of trainers; 0 keeps it.
        validators: The number of validators; 0 keeps it.
        operator: The public key that signs invitations; None keeps it.
    """
    admission = settings.params.admission
    admission = dataclasses.replace(admission, operator=operator or admission.operator)
    return dataclasses.replace(
        settings,
        trainers=trainers or settings.trainers,
        validators=validators or settings.validators,
        params=dataclasses.replace(settings.params, admission=admission),
    )


def end_at(settings: ResolvedSettings, height: int) -> ResolvedSettings:
    """Return the settings of a run that has ended early."""
    return dataclasses.replace(settings, rounds=height, sources={**settings.sources, "rounds": "the run ended early"})


def choose_codec(params: ChainParams, trained: int, *, is_sgd: bool, frozen: int = 0) -> ChainParams:
    """Return the params with a real codec in place of ``auto``, for a model with this many trained parameters.

    Rounds of small models wait for round trips, not for bytes, so they keep ``int16``. So do chains with differential
    privacy, whose updates are mostly noise. ``sparse`` needs the uneven SGD updates (ADR 28). An adapter on many
    ``frozen`` parameters keeps ``int16`` instead of ``sign``, which would need more of its slow rounds (ADR 68).

    >>> [choose_codec(ChainParams(), trained, is_sgd=True).codec for trained in (50_000, 11_000_000)]
    ['int16', 'sparse']
    >>> choose_codec(ChainParams(), 11_000_000, is_sgd=False).codec
    'sign'
    """
    if params.codec != AUTO:
        return params

    rule = params.aggregation.rule
    may_need_dense = rule in COORDINATE_RULES or rule not in RULES  # nothing is known about a plug-in
    is_adapter = not is_sgd and frozen >= _BASE_PER_ADAPTER * trained
    if trained < COMPRESS_FROM or is_adapter or params.privacy.noise or may_need_dense:
        return dataclasses.replace(params, codec="int16")
    return dataclasses.replace(params, codec="sparse" if is_sgd else "sign")


def fit_to_model(settings: ResolvedSettings, task: Task, model: ModelSpec) -> ResolvedSettings:
    """Return the settings with the codec, chunk size and learning rate that suit the model, unless they were chosen.

    Args:
        settings: The result of ``resolve``.
        task: Says whether it trains with its own loop, and which optimizer its model brings.
        model: Gives the numbers of trained and frozen parameters.
    """
    return _fit_codec(fit_training(settings, task), task, model)


def fit_training(settings: ResolvedSettings, task: Task) -> ResolvedSettings:
    """Return the settings with the model's optimizer and learning rate, if it has them and the user chose none."""
    of_model = list_model_settings(task.model_info())
    taken = {name: value for name, value in of_model.items() if settings.sources.get(name) == TASK}
    sources = {**settings.sources, **dict.fromkeys(taken, _MODEL)}
    return dataclasses.replace(settings, training=dataclasses.replace(settings.training, **taken), sources=sources)


def is_same_run(stored: ResolvedSettings, fresh: ResolvedSettings, task: Task, model: ModelSpec) -> bool:
    """Return whether new settings, once fitted to the model, equal those of a stored run.

    Args:
        stored: The settings of the stored run.
        fresh: The settings that the same request would give a new run.
        task: The task of both.
        model: The model in the stored genesis.
    """
    # The task may need data to describe its model, and does not know yet where it is.
    taken = {}
    for name, value in vars(stored.training).items():
        if stored.sources.get(name) == _MODEL and fresh.sources.get(name) == TASK:
            taken[name] = value

    fresh = dataclasses.replace(fresh, training=dataclasses.replace(fresh.training, **taken))
    return _fit_codec(stored, task, model) == _fit_codec(fresh, task, model)


def _fit_codec(settings: ResolvedSettings, task: Task, model: ModelSpec) -> ResolvedSettings:
    is_sgd = settings.training.optimizer == "sgd" and has_capability(task, LoopDeclaringTask) and not task.has_own_loop
    params = choose_codec(settings.params, model.count("train"), is_sgd=is_sgd, frozen=model.count("frozen"))

    # Running statistics are not compressed, so many of them would make a large chunk too long for a record.
    has_few_statistics = model.size - model.count("train") <= CHUNK_SIZE
    fitting = SPARSE_CHUNK_SIZE if params.codec == "sparse" and has_few_statistics else CHUNK_SIZE

    sources = dict(settings.sources)
    if settings.params.codec == AUTO:
        sources["codec"] = _MODEL
    if not settings.chunk_size:
        sources["chunk_size"] = _MODEL
    return dataclasses.replace(settings, params=params, chunk_size=settings.chunk_size or fitting, sources=sources)


def describe_settings(settings: ResolvedSettings, purpose: Purpose = "run") -> list[dict[str, str]]:
    """Return ``parameter``, ``value`` and ``source`` of each parameter that is read with these settings."""
    values = _Values(settings).by_name
    if settings.training.optimizer == OWN_OPTIMIZER:
        stated = json.loads(encode_train_settings(settings.training))
        values |= {name: None for name, item in PARAMETERS.items() if item.group == TRAINING and name not in stated}

    rows = []
    for name, item in PARAMETERS.items():
        if item.explain_refusal(purpose) or values[name] is None or item.explain_unread(values):
            continue
        source = settings.sources.get(name, DEFAULT)
        rows.append({"parameter": name, "value": item.show(values[name]), "source": source})
    return rows


def describe_params(params: ChainParams) -> dict[str, str]:
    """Return the value of each param that a chain reads, by parameter."""
    rows = describe_settings(ResolvedSettings(params=params), "system")
    return {row["parameter"]: row["value"] for row in rows if PARAMETERS[row["parameter"]].is_of_chain}


def describe_training(params: ChainParams, training: TrainSettings) -> dict[str, str]:
    """Return the value of each training setting that has an effect under these params, by parameter."""
    rows = describe_settings(ResolvedSettings(params=params, training=training), "system")
    return {row["parameter"]: row["value"] for row in rows if PARAMETERS[row["parameter"]].group == TRAINING}
