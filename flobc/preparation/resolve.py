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

import dataclasses
import json
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from flobc.chain.named_code import allow_stored_code
from flobc.chain.run_directory import (
    CODE,
    is_run_directory,
    load_genesis,
    load_height,
    load_settings,
    validate_no_simulation,
)
from flobc.chain.seeded_keys import derive_operator
from flobc.config.directories import get_data_directory
from flobc.config.parameters import NO_VALUE, PARAMETERS, TRAINING, Given, expand_arguments, read_values, write_values
from flobc.config.run_parameters import RESTART_PARAMETERS, WITH_SERVICES, Purpose, ResolvedSettings
from flobc.config.value_types import NO_SIZES, NO_TRAINERS, SHARD_SIZES
from flobc.errors import DataError, MissingExtraError, ParameterError, UsageError
from flobc.learning.data.partitioning import BY_SITE, parse_scheme
from flobc.learning.data.task_uri import validate_paths
from flobc.learning.learners.port import Workload
from flobc.learning.task_api.train_settings import (
    OWN_OPTIMIZER,
    TrainSettings,
    decode_train_settings,
    encode_train_settings,
)
from flobc.learning.task_api.unread_settings import list_model_settings
from flobc.learning.tasks.registry import get_workload
from flobc.learning.user_code.plugins import pin_rule
from flobc.learning.user_code.task_code import validate_same_code, warn_of_other_versions
from flobc.preparation import privacy_defaults
from flobc.preparation.codec_choice import choose_codec, is_convolutional
from flobc.preparation.inherited_settings import list_inherited
from flobc.preparation.presets import ADAM_LEARNING_RATE, ADAPTABLE, IMPLIED, MASKED_WITH_SGD, PRESETS, WITH_LOCAL_ADAM
from flobc.preparation.stored_encoding import restore_encoding
from flobc.protocol.configuration import Configuration
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.genesis import Genesis, ModelSpec
from flobc.protocol.params import AUTO, MAX_AGREED_SIZES, MIN_MASKED_UPDATES, ChainParams, get_sizes
from flobc.protocol.plugin_rules import parse_pinned
from flobc.protocol.quorum import get_fault_tolerance
from flobc.protocol.update_protection import validate_loss_reader, validate_protection
from flobc.text.did_you_mean import suggest
from flobc.text.formatting import show_count

DEFAULT = "default"
TASK = "the task"
GIVEN = "given"
_FROM_MODEL = "follows from the model"
_FROM_ROUNDS = "follows from --rounds"
"""Five of the sources of a value."""

CHUNK_SIZE = 2**17
SPARSE_CHUNK_SIZE = 2**19
"""Default numbers per chunk. Each chunk costs every validator the same time, however few bytes the codec leaves."""
_TRAINING_LENGTHS = ("epochs", "steps")
"""These exclude each other, so a value for one removes the other."""


class Resolution(NamedTuple):
    """The result of ``resolve``: the settings, and the task that they are for."""

    settings: ResolvedSettings
    workload: Workload


def resolve(
    given: Given,
    workload: Workload | None = None,
    directory: Path | None = None,
    purpose: Purpose = "run",
    in_force: Configuration | None = None,
) -> Resolution:
    """Return the settings for a request, and its task. This loads no data and writes nothing.

    Args:
        given: The values that the user gave, by parameter.
        workload: The task, if the caller has it as an object. Otherwise the parameter ``task`` names it.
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
    user_values = _read_request(given, purpose)
    if workload is not None:
        user_values["task"] = workload.name
    if purpose in WITH_SERVICES:
        validate_paths(user_values.get("task", ""))  # now, because its nodes would refuse to start

    if directory is not None and is_run_directory(directory):
        validate_no_simulation(directory)
        genesis = load_genesis(directory)
        stored_settings = load_settings(directory, genesis.params)
        if in_force is not None:
            stored_settings = _apply_configuration(stored_settings, genesis.params, in_force)
        values = _resolve_resumed(stored_settings, user_values, workload, directory, purpose)

        allow_stored_code(
            directory, user_values.get("task"), user_values.get("attack", ()), is_object=workload is not None
        )
        if workload is None:
            validate_same_code(stored_settings.task, genesis.code, directory / CODE)
            workload = _load_task(stored_settings.task)
            # This refuses values that the task ignores. It runs the task's code, so that code was checked first.
            _get_checked_suggestions(workload, stored_settings.trainers, user_values)
    else:
        stored_settings = ResolvedSettings()
        inherited = list_inherited(user_values, purpose, GIVEN) if "start_from" in user_values else {}
        values, workload = _resolve_new(inherited | user_values, workload, purpose)
        if "start_from" in user_values and purpose not in WITH_SERVICES:
            restore_encoding(user_values["start_from"], workload.row_task)

    return Resolution(_build_settings(stored_settings, values, user_values, purpose), workload)


def resolve_stored(given: Given, directory: Path) -> ResolvedSettings:
    """Return the settings with which a stored run would continue, without importing the code that it names.

    So unlike ``resolve``, this does not notice a value that the task ignores.

    Raises:
        ParameterError: If a value contradicts another value or the stored chain.
        DataError: If the stored chain is damaged.
    """
    user_values = _read_request(given, "run")
    validate_no_simulation(directory)
    genesis = load_genesis(directory)
    stored_settings = load_settings(directory, genesis.params)

    values = _resolve_resumed(stored_settings, user_values, None, directory, "run")
    settings = _build_settings(stored_settings, values, user_values, "run")
    sources = {"codec": _FROM_MODEL, "chunk_size": _FROM_MODEL, **settings.sources}
    return dataclasses.replace(settings, chunk_size=genesis.model.chunk_size, sources=sources)


def _read_request(given: Given, purpose: Purpose) -> dict[str, Any]:
    """Return the user's values as a chain holds them, and refuse those that do not serve the purpose."""
    user_values = _expand(given)
    for name in user_values:
        reason = PARAMETERS[name].explain_refusal(purpose)
        if reason:
            raise ParameterError(name, f"{PARAMETERS[name].flag} has no effect here, because {reason}; leave it out.")
    return user_values


def _build_settings(
    stored: ResolvedSettings, values: _Values, user_values: Given, purpose: Purpose
) -> ResolvedSettings:
    """Return the values as settings, after checking that each has an effect and that the privacy budget lasts."""
    _require_read(values, user_values)
    if _has_end(purpose, user_values):  # otherwise services train until their budget is spent
        privacy_defaults.validate_budget(values.by_name)

    settings = dataclasses.replace(write_values(stored, values.by_name), sources=values.sources)
    validate_protection(settings.params)
    if purpose != "system":  # a tracker may join any system
        validate_loss_reader(settings.params)
    if purpose == "simulation" and settings.params.admission.mode == "invite":
        settings = set_members(settings, operator=derive_operator(settings.seed).public_key)
    return settings


def _has_end(purpose: Purpose, user_values: Given) -> bool:
    return purpose != "system" or "rounds" in user_values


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
        """Set the values, and record ``source`` as their origin.

        If a value chooses another rule, the values that this rule implies are set first, so ``values`` override them.
        """
        for name, value in values.items():
            if value != self.by_name[name]:
                option = PARAMETERS[name].flag if value is True else f"{PARAMETERS[name].flag} {value}"
                self._set(_list_implied(name, value), f"follows from {option}")
        if any(name in values for name in _TRAINING_LENGTHS):
            self._set(dict.fromkeys(_TRAINING_LENGTHS), source)
        self._set(values, source)

    def _set(self, values: Given, source: str) -> None:
        self.by_name.update(values)
        self.sources.update(dict.fromkeys(values, source))


def _list_implied(name: str, rule: Any) -> dict[str, Any]:
    """Return the values that come with the choice of a rule: the defaults of its arguments, and those of IMPLIED."""
    if parse_pinned(rule) is not None:  # a plug-in changes nothing else, so that it can be tried with any preset
        return {}

    implied_by_rule = {}
    for (parameter, choice), values in IMPLIED.items():
        if parameter == name:
            implied_by_rule[choice] = expand_arguments(read_values(values))

    # What any other choice has implied goes back to its default.
    names = {implied_name for values in implied_by_rule.values() for implied_name in values}
    names.update(item.name for item in PARAMETERS[name].list_arguments(rule).values())
    defaults = {implied_name: PARAMETERS[implied_name].default for implied_name in sorted(names)}
    return {**defaults, **implied_by_rule.get(rule, {})}


def _read_preset(name: str) -> Given:
    if name not in PRESETS:
        suggestion = suggest(name, PRESETS)
        raise ParameterError("preset", f"There is no preset {name!r}{suggestion} Use one of {', '.join(PRESETS)}.")
    return expand_arguments(read_values(PRESETS[name]))


def list_preset_values(name: str) -> dict[str, Any]:
    """Return the value of each parameter in a preset. It is None where the task's own training settings apply."""
    values = _Values(ResolvedSettings())
    values.by_name.update(dict.fromkeys(name for name, item in PARAMETERS.items() if item.group == TRAINING))
    values.apply({**_read_preset(name), "preset": name}, name)

    # Without a server optimiser, its rate and momentum are placeholders that the choice of one replaces.
    for implied_name in IMPLIED["server_optimizer", "none"]:
        if PARAMETERS[implied_name].explain_unread(values.by_name):
            values.by_name[implied_name] = NO_VALUE
    return values.by_name


def _load_task(name: str) -> Workload:
    try:
        warn_of_other_versions(name)
        return get_workload(name)
    except DataError, MissingExtraError:
        raise
    except UsageError as error:
        raise ParameterError("task", str(error)) from error


def _resolve_new(user_values: dict[str, Any], workload: Workload | None, purpose: Purpose) -> tuple[_Values, Workload]:
    """Return the values of all parameters for a new chain, and its task. Load the task if ``task`` is None."""
    values = _Values(ResolvedSettings())
    preliminary_values = {**values.by_name, **_read_preset(user_values.get("preset", DEFAULT)), **user_values}
    if workload is None and _is_private(preliminary_values) and "task" in user_values:
        user_values = {**user_values, "task": privacy_defaults.choose_private_task(user_values["task"])}
    if workload is None:
        workload = _load_task(user_values.get("task", preliminary_values["task"]))

    suggestions = _get_checked_suggestions(
        workload, preliminary_values["trainers"], user_values, is_private=_is_private(user_values)
    )
    preset = user_values.get("preset") or suggestions.get("preset", DEFAULT)
    reserved_names = _list_reserved(preset, purpose)
    suggestions = {name: value for name, value in suggestions.items() if name not in reserved_names}

    # Each step overrides the earlier ones: the task's training settings, the preset, the task's suggestions, the user.
    values.apply(_list_training(workload), TASK)
    values.apply(_read_preset(preset), f"preset {preset}")
    values.apply(suggestions, TASK)
    _fit_rate_to_optimizer(values, user_values)
    values.apply(user_values, GIVEN)

    if not _has_end(purpose, user_values):
        suggested_privacy = {name: value for name, value in suggestions.items() if name.startswith("dp_")}
        _require_no_end(suggested_privacy | user_values)
    for derived_values, source in _derive(values.by_name, user_values, suggestions, purpose):
        values.apply(
            {name: value for name, value in derived_values.items() if name not in user_values}, f"follows from {source}"
        )

    _validate_combination(values.by_name, user_values, purpose)
    if values.by_name["codec"] == AUTO:
        values.sources["codec"] = _FROM_MODEL  # the genesis will hold only the result
    return values, workload


def _list_reserved(preset: str, purpose: Purpose) -> set[str]:
    """Return the parameters for which a task's suggestion is ignored."""
    reserved: set[str] = set()
    if purpose == "system":  # a system outlasts a schedule, and would continue with a learning rate near 0
        reserved.add("schedule")

    # A preset that repeats a published method keeps its own rules, but the task may still ask for privacy.
    if preset not in ADAPTABLE:
        reserved |= {
            name for name, parameter in PARAMETERS.items() if parameter.is_of_chain and not name.startswith("dp_")
        }

    # The default training suggests these, but a preset that sets them promises a result that depends on them.
    return reserved | (_read_preset(preset).keys() & {"rounds", "schedule", "max_regression", "norm_factor"})


def _fit_rate_to_optimizer(values: _Values, user_values: Given) -> None:
    """Lower the task's learning rate if the user replaces its SGD with another optimiser and gives no rate.

    Call this before ``user_values`` are applied.
    """
    is_replaced = values.by_name["optimizer"] == "sgd" and user_values.get("optimizer", "sgd") != "sgd"
    if is_replaced and "learning_rate" not in user_values and values.sources.get("learning_rate") == TASK:
        rate = min(values.by_name["learning_rate"], ADAM_LEARNING_RATE)
        values.apply({"learning_rate": rate}, f"follows from --optimizer {user_values['optimizer']}")


def _is_private(values: Given) -> bool:
    return bool(values.get("dp_epsilon") or values.get("dp_noise_multiplier"))


def _list_training(workload: Workload) -> dict[str, Any]:
    return {
        name: getattr(workload.default_settings, name) for name, item in PARAMETERS.items() if item.group == TRAINING
    }


def _get_checked_suggestions(
    workload: Workload, trainers: int, user_values: Given, *, is_private: bool = False
) -> Given:
    """Return the task's suggestions, and refuse a value of the user that the task would ignore."""
    suggestions = workload.suggest_settings(trainers)

    ignore_reasons = dict(suggestions.unread)
    if workload.row_task is None:
        ignore_reasons |= dict.fromkeys(
            ("partition", "validator_partition", "common_examples"), "it divides its data itself"
        )
        if user_values.get("sizes") == SHARD_SIZES:
            raise ParameterError(
                "sizes", f"{workload.name} divides its data itself; give --sizes a number for each trainer."
            )
    for name in user_values:
        if name in ignore_reasons:
            flag = PARAMETERS[name].flag
            raise ParameterError(
                name, f"{flag} has no effect on {workload.name}, because {ignore_reasons[name]}; leave it out."
            )

    suggested_values = dict(suggestions.values)
    if not is_private:
        suggested_values |= suggestions.without_privacy
    try:
        return _expand(read_values(suggested_values))
    except UsageError as error:
        raise ParameterError(
            "task", f"The settings that {workload.name} suggests do not fit a chain: {error}"
        ) from error


def _require_no_end(user_values: Given) -> None:
    """Check that nothing depends on the last round of a system, which may run forever."""
    if user_values.get("dp_epsilon") and not user_values.get("dp_noise_multiplier"):
        raise ParameterError(
            "dp_epsilon",
            "--dp-epsilon needs --rounds, because the noise depends on the number of rounds for which the budget must "
            "last.",
        )
    if user_values.get("schedule", "constant") != "constant" and "schedule_rounds" not in user_values:
        raise ParameterError("schedule", f"--schedule {user_values['schedule']} needs --schedule-rounds or --rounds.")


def _derive(values: Given, user_values: Given, suggestions: Given, purpose: Purpose) -> Iterator[tuple[Given, str]]:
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

    # A tracker of services reads only blocks. Noise and masks are there to hide each update, and its loss with it.
    if purpose == "system" and values["track"] and not (_is_private(values) or values["secure_aggregation"]):
        yield {"publish_loss": True}, "--track"

    if values["schedule"] != "constant" and ("schedule" in user_values or not values["schedule_rounds"]):
        yield {"schedule_rounds": values["rounds"]}, "--rounds"

    if values["optimizer"] != "sgd" and not _is_private(values):
        for (parameter, rule), defaults in WITH_LOCAL_ADAM.items():
            is_default = all(values[name] == PARAMETERS[name].default and name not in user_values for name in defaults)
            if values[parameter] == rule and is_default:
                yield read_values(defaults), f"--optimizer {values['optimizer']}"
    elif values["secure_aggregation"] and not _has_chosen_margin(values, suggestions):
        yield read_values(MASKED_WITH_SGD), "--secure-aggregation"

    if _is_private(values):
        yield privacy_defaults.derive_noise(values), "--dp-epsilon"
        yield (
            privacy_defaults.derive_training(values, user_values, has_end=_has_end(purpose, user_values)),
            "differential privacy",
        )


def _has_chosen_margin(values: Given, suggestions: Given) -> bool:
    """Return whether the task or a preset has chosen ``max_regression``."""
    return "max_regression" in suggestions or values["max_regression"] != PARAMETERS["max_regression"].default


def _needs_all_updates(values: Given) -> bool:
    """Return whether one validator could keep a known trainer out of a masked sum, by not voting on its update."""
    has_known_trainers = values["admission"] == "allowlist"
    return bool(values["secure_aggregation"] and has_known_trainers and not get_fault_tolerance(values["validators"]))


def _has_site_sizes(values: Given) -> bool:
    """Return whether the trainers are sites that agree on their true sizes by default, as the sites of a study do.

    Differential privacy is no obstacle, because each private update states its trainer's size anyway.
    """
    may_set_sizes = values["preset"] in ADAPTABLE and values["weight_by"] == "examples" and values["sizes"] == NO_SIZES
    return bool(may_set_sizes and values["partition"] == "groups" and values["trainers"] <= MAX_AGREED_SIZES)


def explain_masking_minimum(member: str) -> str:
    """Return why secure aggregation needs more of these members, as the first part of a sentence."""
    return (
        f"Secure aggregation needs at least {MIN_MASKED_UPDATES} {member}s that train in each round, because a sum of "
        f"two shows each {member} the other's update"
    )


def _validate_combination(values: Given, user_values: Given, purpose: Purpose) -> None:
    """Check that the values of a new chain fit each other and its purpose. Each value alone is already valid."""
    _validate_training(values, user_values)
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
    """Check that --known-to-differ lists only existing trainers, each as ``3`` or ``trainer-3``."""
    for name in known_to_differ.split(","):
        number = name.removeprefix("trainer-")
        if not (number.isdecimal() and int(number) < trainers):
            raise ParameterError(
                "known_to_differ",
                f"--known-to-differ names {name!r}, but without --partition groups it takes trainers' numbers from 0 "
                f"to {trainers - 1}.",
            )


def _validate_training(values: Given, user_values: Given) -> None:
    if user_values.get("optimizer") == OWN_OPTIMIZER:
        raise ParameterError("optimizer", "Only a task can say that it has its own optimizer; leave --optimizer out.")
    if all(name in user_values for name in _TRAINING_LENGTHS):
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


def _apply_configuration(
    stored_settings: ResolvedSettings, genesis_params: ChainParams, in_force: Configuration
) -> ResolvedSettings:
    """Return the stored settings, updated with the changes that plans have made since the genesis.

    Args:
        stored_settings: The settings with which the chain began.
        genesis_params: The params of its genesis.
        in_force: The chain's current validators, params and training settings.
    """
    # ``sizes`` and ``known_to_differ`` list trainers by number or site, but a plan names them by public key. So if a
    # plan has changed one of them, it gets a placeholder text.
    sizes = stored_settings.sizes if get_sizes(in_force.params) == get_sizes(genesis_params) else "from a plan"
    has_same_differing = in_force.params.scoring.known_to_differ == genesis_params.scoring.known_to_differ
    training = decode_train_settings(in_force.training)
    return dataclasses.replace(
        stored_settings,
        params=in_force.params,
        training=training,
        validators=len(in_force.validators),
        sizes=sizes,
        known_to_differ=stored_settings.known_to_differ if has_same_differing else "from a plan",
    )


def _resolve_resumed(
    stored_settings: ResolvedSettings,
    user_values: dict[str, Any],
    workload: Workload | None,
    directory: Path,
    purpose: Purpose,
) -> _Values:
    """Return the values with which a stored chain continues, and refuse values that contradict the chain.

    Args:
        stored_settings: The settings of the stored chain.
        user_values: The values that the user gave.
        workload: The task, if the caller has it as an object.
        directory: The directory of the chain.
        purpose: What the settings are for. Only a run may change its training settings.
    """
    values = _Values(stored_settings)
    if "task" in user_values and stored_settings.params.privacy.noise and workload is None:
        user_values = {**user_values, "task": privacy_defaults.choose_private_task(user_values["task"])}

    task_edits = {} if workload is None else _find_edited_training(workload, stored_settings, values, user_values)
    training_changes = {
        name: value for name, value in user_values.items() if purpose == "run" and PARAMETERS[name].is_steerable
    }
    for name, value in (task_edits | user_values).items():
        parameter = PARAMETERS[name]
        # Running services would not notice a new value. They are restarted only for these few.
        is_restarted = name == "rounds" or name in RESTART_PARAMETERS
        may_change = name in training_changes or (parameter.node and (purpose == "run" or is_restarted))
        source = stored_settings.sources.get(name, _FROM_MODEL)
        was_auto = (name, value) == ("codec", AUTO) and source.startswith(_FROM_MODEL)
        # The genesis holds the codec that ``auto`` chose, so asking for ``auto`` again is no change.
        if value != values.by_name[name] and not may_change and not was_auto:
            new_run_hint = ", or start a new run with --new" if purpose == "run" else ""
            raise ParameterError(
                name,
                f"The {purpose} in {directory} has {parameter.flag} {parameter.show(values.by_name[name])}, but you "
                f"asked for {parameter.flag} {parameter.show(value)}; leave {parameter.flag} out to resume it, or "
                f"choose another --dir{new_run_hint}.",
            )

    values.apply({name: value for name, value in user_values.items() if PARAMETERS[name].node}, GIVEN)
    if purpose == "run":
        _validate_rounds(values.by_name["rounds"], directory)
        _change_stored_training(values, training_changes, directory)
    return values


def _find_edited_training(
    workload: Workload, stored: ResolvedSettings, values: _Values, user_values: Given
) -> dict[str, Any]:
    """Return the task's own training settings that differ from those which a stored run took from it.

    A task that is given as a Python object has no digest of its code, so only this comparison shows an edit.
    """
    suggestions = _get_checked_suggestions(workload, stored.trainers, user_values)

    edited_settings = {}
    for name, own_value in _list_training(workload).items():
        if stored.sources.get(name) != TASK:
            continue
        # A suggestion replaces the task's own value, so a run that took the suggestion has seen no edit.
        current_value = suggestions.get(name, own_value)
        if current_value != values.by_name[name]:
            edited_settings[name] = own_value
    return edited_settings


def _change_stored_training(values: _Values, user_values: Given, directory: Path) -> None:
    """Apply the user's new training settings to the ``values`` of the stored run in ``directory``.

    A learning rate schedule that was to end with the run is extended to the run's new last round.

    Raises:
        ParameterError: If the run would end before a changed setting could apply.
    """
    current_values = values.by_name  # not a copy, so it also shows the values that are applied below
    changes = {name: value for name, value in user_values.items() if value != current_values[name]}

    # The next block carries out the plan with the changes, so they apply from the round after that block.
    first_round = load_height(directory) + 2
    if current_values["rounds"] < first_round:
        if not changes:
            return
        name, value = next(iter(changes.items()))
        parameter = PARAMETERS[name]
        raise ParameterError(
            name,
            f"The run in {directory} has {parameter.flag} {parameter.show(current_values[name])}, and "
            f"{parameter.flag} {parameter.show(value)} could apply only from round {first_round} on; raise --rounds, "
            "or start a new run with --new.",
        )

    ends_with_run = current_values["schedule"] == "constant" or values.sources.get("schedule_rounds") == _FROM_ROUNDS
    values.apply(changes, GIVEN)

    has_schedule = current_values["schedule"] != "constant"
    if "schedule_rounds" in user_values:
        values.sources["schedule_rounds"] = GIVEN
    elif has_schedule and ends_with_run and current_values["rounds"] > current_values["schedule_rounds"]:
        values.apply({"schedule_rounds": current_values["rounds"]}, _FROM_ROUNDS)

    _validate_training(current_values, user_values)


def _validate_rounds(rounds: int, directory: Path) -> None:
    height = load_height(directory)
    if height > rounds:
        raise ParameterError(
            "rounds",
            f"The run in {directory} already has {show_count(height, 'block')}, more than --rounds {rounds}; "
            "blocks are final, so leave --rounds out or give a larger number.",
        )


def _require_read(values: _Values, user_values: Given) -> None:
    """Check that something reads each value of the user."""
    for name in user_values:
        problem = PARAMETERS[name].explain_unread(values.by_name)
        if problem:
            raise ParameterError(name, problem)


def change_params(params: ChainParams, given: Given) -> ChainParams:
    """Return the params of a running chain with the user's values, for a plan.

    Raises:
        ParameterError: If a value would have no effect, or is invalid.
    """
    user_values = _expand(given)
    current_settings = ResolvedSettings(params=params)
    values = _Values(current_settings)
    values.apply(user_values, GIVEN)

    # Choosing another scoring rule has reset its arguments to their defaults. Restore the argument ``scale``, which no
    # plan may change (CHAIN-13).
    derived_values = {"scoring.scale": params.scoring.probe_shift}
    if params.privacy.noise and values.by_name["scoring"] != params.scoring.mode:
        derived_values |= privacy_defaults.derive_scoring(values.by_name)
    values.apply({name: value for name, value in derived_values.items() if name not in user_values}, "the chain")

    _require_read(values, user_values)
    return write_values(current_settings, values.by_name).params


def change_training(state: ChainState, given: Given, workload: Workload | None) -> TrainSettings:
    """Return the training settings of a running chain with the user's values, for a plan.

    Args:
        state: The chain's newest state, with the settings in force.
        given: The user's values, by parameter.
        workload: The chain's task, if it is known here. It may say that it ignores a value.

    Raises:
        UsageError: If a value would have no effect, or the schedule would have ended already.
    """
    current_settings = ResolvedSettings(
        params=state.params, training=decode_train_settings(state.configuration.training)
    )
    values = _Values(current_settings)
    values.apply(given, GIVEN)

    if workload is not None:
        _get_checked_suggestions(workload, len(state.core.trainers), given)
    _require_read(values, given)
    _validate_training(values.by_name, given)

    has_ended = values.by_name["schedule"] != "constant" and values.by_name["schedule_rounds"] <= state.height
    if has_ended and given.keys() & {"learning_rate", "schedule", "schedule_rounds"}:
        raise ParameterError(
            "schedule_rounds",
            f"The schedule would have ended before round {state.height + 1}, and the learning rate would be almost 0; "
            "give a later --schedule-rounds, or --schedule constant.",
        )
    return write_values(current_settings, values.by_name).training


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


def set_start(settings: ResolvedSettings, start_from: Path | None) -> ResolvedSettings:
    """Return the settings with another source of the first model."""
    return dataclasses.replace(settings, start_from=start_from)


def adopt_values(settings: ResolvedSettings, other: ResolvedSettings, names: Sequence[str]) -> ResolvedSettings:
    """Return the settings with the values that the user gave for these of their own fields in ``other``."""
    values = {name: getattr(other, name) for name in names}
    return dataclasses.replace(settings, **values, sources={**settings.sources, **dict.fromkeys(names, GIVEN)})


def end_at(settings: ResolvedSettings, height: int) -> ResolvedSettings:
    """Return the settings of a run that has ended early."""
    return dataclasses.replace(settings, rounds=height, sources={**settings.sources, "rounds": "the run ended early"})


def fit_to_model(settings: ResolvedSettings, workload: Workload, model: ModelSpec) -> ResolvedSettings:
    """Return the settings with the codec, chunk size and learning rate that suit the model, unless they were chosen.

    Args:
        settings: The result of ``resolve``.
        workload: The task, which says whether it trains with its own loop, and which optimizer its model brings.
        model: The description of the model, with the numbers of trained and frozen parameters.
    """
    return _fit_codec(fit_training(settings, workload), workload, model)


def fit_training(settings: ResolvedSettings, workload: Workload) -> ResolvedSettings:
    """Return the settings with the model's optimizer and learning rate, if it has them and the user chose none."""
    model_settings = list_model_settings(workload.model_info())
    adopted_settings = {name: value for name, value in model_settings.items() if settings.sources.get(name) == TASK}
    sources = {**settings.sources, **dict.fromkeys(adopted_settings, _FROM_MODEL)}
    return dataclasses.replace(
        settings, training=dataclasses.replace(settings.training, **adopted_settings), sources=sources
    )


def note_codec_reason(settings: ResolvedSettings, fitted: ResolvedSettings) -> ResolvedSettings:
    """Return the settings to store, with the reason for the codec of the ``fitted`` ones. The genesis has the codec."""
    reasons = {name: source for name, source in fitted.sources.items() if name.startswith("codec")}
    return dataclasses.replace(settings, sources={**settings.sources, **reasons})


def is_same_run(stored: ResolvedSettings, fresh: ResolvedSettings, workload: Workload, model: ModelSpec) -> bool:
    """Return whether new settings, once fitted to the model, equal those of a stored run.

    Args:
        stored: The settings of the stored run.
        fresh: The settings that the same request would give a new run.
        workload: The task of both.
        model: The model in the stored genesis.
    """
    # ``fit_training`` would ask the task for its model, which may need data that the task cannot find yet. So the
    # training settings that follow from the model are copied from the stored run instead.
    model_settings = {}
    for name, value in vars(stored.training).items():
        if stored.sources.get(name) == _FROM_MODEL and fresh.sources.get(name) == TASK:
            model_settings[name] = value

    fresh = dataclasses.replace(fresh, training=dataclasses.replace(fresh.training, **model_settings))
    return _fit_codec(stored, workload, model) == _fit_codec(fresh, workload, model)


def _fit_codec(settings: ResolvedSettings, workload: Workload, model: ModelSpec) -> ResolvedSettings:
    """Return the settings with a codec in place of ``auto``, and with a chunk size if the user chose none."""
    is_sgd = settings.training.optimizer == "sgd" and workload.has_own_loop is False
    choice = choose_codec(
        settings.params,
        model.count("train"),
        frozen=model.count("frozen"),
        is_cnn_with_sgd=is_sgd and is_convolutional(model),
    )
    params = choice.params

    # Running statistics are not compressed, so many of them would make a large chunk too long for a record.
    has_few_statistics = model.size - model.count("train") <= CHUNK_SIZE
    default_chunk_size = SPARSE_CHUNK_SIZE if params.codec == "sparse" and has_few_statistics else CHUNK_SIZE

    sources = dict(settings.sources)
    if choice.reason:
        sources["codec"] = f"{_FROM_MODEL}: {choice.reason}"
    if params.density_shift != settings.params.density_shift:
        sources["codec.density"] = _FROM_MODEL
    if not settings.chunk_size:
        sources["chunk_size"] = _FROM_MODEL
    return dataclasses.replace(
        settings, params=params, chunk_size=settings.chunk_size or default_chunk_size, sources=sources
    )


def describe_settings(settings: ResolvedSettings, purpose: Purpose = "run") -> list[dict[str, str]]:
    """Return ``parameter``, ``value`` and ``source`` of each parameter that is read with these settings."""
    values = _Values(settings).by_name
    if settings.training.optimizer == OWN_OPTIMIZER:
        encoded_settings = json.loads(encode_train_settings(settings.training))
        values |= {
            name: None
            for name, parameter in PARAMETERS.items()
            if parameter.group == TRAINING and name not in encoded_settings
        }

    rows = []
    for name, parameter in PARAMETERS.items():
        if parameter.explain_refusal(purpose) or values[name] is None or parameter.explain_unread(values):
            continue
        source = settings.sources.get(name, DEFAULT)
        rows.append({"parameter": name, "value": parameter.show(values[name]), "source": source})
    return rows


def describe_codec(settings: ResolvedSettings) -> str:
    """Return the codec of settings that are fitted to their model, and who or what chose it."""
    return f"{settings.params.codec} ({settings.sources.get('codec', DEFAULT)})"


def describe_params(params: ChainParams) -> dict[str, str]:
    """Return the value of each param that a chain reads, by parameter."""
    rows = describe_settings(ResolvedSettings(params=params), "system")
    return {row["parameter"]: row["value"] for row in rows if PARAMETERS[row["parameter"]].is_of_chain}


def describe_training(params: ChainParams, training: TrainSettings) -> dict[str, str]:
    """Return the value of each training setting that has an effect under these params, by parameter."""
    rows = describe_settings(ResolvedSettings(params=params, training=training), "system")
    return {row["parameter"]: row["value"] for row in rows if PARAMETERS[row["parameter"]].group == TRAINING}


def read_stated_settings(genesis: Genesis) -> ResolvedSettings:
    """Return the rules and the training that a genesis states, with the defaults of all other settings."""
    return ResolvedSettings(params=genesis.params, training=decode_train_settings(genesis.training))
