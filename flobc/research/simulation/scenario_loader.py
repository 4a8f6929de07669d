"""Load a scenario from a file and check it. Every error names file, line and key."""

import dataclasses
import json
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from flobc.adapters.filesystem.text_files import load_text
from flobc.chain.salts import mark_seeded_noise
from flobc.chain.seeded_keys import derive_operator
from flobc.config import yaml_loader
from flobc.config.attack_notation import validate_counts
from flobc.config.file_validation import read_model
from flobc.config.parameters import Given, spell
from flobc.config.run_parameters import ResolvedSettings
from flobc.config.value_types import expand_path
from flobc.config.yaml_loader import SourceFile, parse_document
from flobc.errors import ParameterError, UsageError
from flobc.learning.learners.port import Workload
from flobc.learning.learners.shards import Shards
from flobc.learning.user_code.plugins import pin_function
from flobc.preparation.data_shards import find_common_examples
from flobc.preparation.genesis_builder import PreparedChain, build_genesis, derive_identities, find_agreements
from flobc.preparation.member_names import name_members
from flobc.preparation.resolve import fit_to_model, resolve, set_members
from flobc.protocol.parameter_fields import PPM
from flobc.research.attacks.registry import parse_validator_attack, read_attacks
from flobc.research.simulation.network import Node
from flobc.research.simulation.scenario import EventScenario, PartitionScenario, RateScenario, Scenario, find_key
from flobc.text.formatting import show_count

_STARTING_EVENTS = ("join", "return")


def check_scenario(scenario: Scenario, settings: ResolvedSettings, source: SourceFile) -> None:
    """Check that the values of different keys fit together.

    Raises:
        UsageError: If they do not. The message names the line and the key.
    """
    _check_run(scenario, settings, source)
    _check_attacks(scenario, settings, source)
    _check_stragglers(scenario, settings, source)
    _check_nodes(scenario, settings, source)
    _check_events(scenario, settings, source)


def _check_run(scenario: Scenario, settings: ResolvedSettings, source: SourceFile) -> None:
    """Check that the admission mode fits the invitation, the join events and the largest number of trainers."""
    admission = settings.params.admission.mode
    sentence = f"has no effect while run.admission is {admission}; leave it out, or use invite."
    source.require(scenario.run.invited is None or admission == "invite", "run.invited", sentence)

    if admission != "allowlist":
        joiners = list_joiners(scenario, settings)
        sentence = f"is {admission}, but churn.events has no event of the kind join; add one."
        source.require(joiners, "run.admission", sentence)

        num_first_trainers = settings.trainers - len(joiners)
        sentence = f"is less than the {show_count(num_first_trainers, 'trainer')} of the genesis; raise it."
        source.require(num_first_trainers <= settings.params.admission.max_trainers, "run.max_trainers", sentence)


def _check_stragglers(scenario: Scenario, settings: ResolvedSettings, source: SourceFile) -> None:
    """Check that each group of stragglers selects some trainers, and that all groups together are not too many."""
    groups = scenario.speeds.stragglers
    trainers_text = show_count(settings.trainers, "trainer")
    for index, group in enumerate(groups):
        path = f"speeds.stragglers.{index}"
        source.require((group.share is None) == bool(group.trainers), path, "needs either the key share or trainers.")
        has_effect = not group.share or group.count_trainers(settings.trainers)
        source.require(has_effect, f"{path}.share", f"rounds to none of {trainers_text}; raise it.")

    total_share_ppm = sum(group.share or 0 for group in groups)
    sentence = f"have shares that add up to {total_share_ppm / PPM:.0%}; lower them to 100% or less."
    source.require(total_share_ppm <= PPM, "speeds.stragglers", sentence)

    num_stragglers = sum(group.count_trainers(settings.trainers) for group in groups)
    source.require(
        num_stragglers <= settings.trainers,
        "speeds.stragglers",
        f"are {num_stragglers} of only {trainers_text}; give fewer.",
    )


def _check_attacks(scenario: Scenario, settings: ResolvedSettings, source: SourceFile) -> None:
    try:
        read_attacks(settings)
    except UsageError as error:
        raise source.build_error("attacks.trainers", f"cannot be: {error}") from error

    try:
        validate_counts(map(parse_validator_attack, scenario.attacks.validators), settings.validators, "validator")
    except UsageError as error:
        raise source.build_error("attacks.validators", f"cannot be: {error}") from error


def _check_nodes(scenario: Scenario, settings: ResolvedSettings, source: SourceFile) -> None:
    """Check that the nodes named in events, rates and partitions exist, and that partitions end after they begin."""
    counts = {"trainers": settings.trainers, "validators": settings.validators}
    groups: dict[str, tuple[Any, ...]] = {
        "churn.events": scenario.churn.events,
        "churn.rates": scenario.churn.rates,
        "partitions": scenario.partitions,
    }

    for name, parts in groups.items():
        for index, part in enumerate(parts):
            path = f"{name}.{index}"
            source.require(part.trainers or part.validators, path, "names no node; add the key trainers or validators.")
            for role, count in counts.items():
                highest_number = max(getattr(part, role).numbers, default=0)
                sentence = f"names number {highest_number}, but there are {count} {role}, numbered 0 to {count - 1}."
                source.require(highest_number < count, f"{path}.{role}", sentence)

    for index, partition in enumerate(scenario.partitions):
        is_later = partition.to > partition.from_
        source.require(is_later, f"partitions.{index}.to", "must be later than the partition's from.")


def _check_events(scenario: Scenario, settings: ResolvedSettings, source: SourceFile) -> None:
    """Check that each node's events are possible in this order. For example, only a stopped node can return."""
    member_validators = set(range(settings.validators)) - list_joiners(scenario, settings, "validator")
    source.require(
        member_validators, "churn.events", "lets all validators join later; at least one must be in the genesis."
    )

    last_events: dict[Node, EventScenario] = {}
    for index, event in sorted(enumerate(scenario.churn.events), key=lambda item: item[1].at):
        path = f"churn.events.{index}"
        is_in_time = event.at <= scenario.run.time_limit
        source.require(is_in_time, f"{path}.at", "is after run.time_limit, when the simulation ends; lower it.")

        nodes = list_nodes(event, settings, "event", index)
        validators = {node.index for node in nodes if node.role == "validator"}
        if event.what == "remove":  # this neither starts nor stops a node
            member_validators -= validators
            source.require(member_validators, f"{path}.what", "would leave the chain without validators; remove fewer.")
            continue
        if event.what == "join":
            member_validators |= validators

        for node in nodes:
            _check_next_event(source, f"{path}.what", node, event, last_events.get(node))
            last_events[node] = event


def _check_next_event(
    source: SourceFile, path: str, node: Node, event: EventScenario, last: EventScenario | None
) -> None:
    """Check that an event can follow the ``last`` one that started or stopped this node."""
    starts = event.what in _STARTING_EVENTS
    if last is None:  # a node runs from the beginning, unless its first event is to join
        is_running = event.what != "join"
        is_possible = is_running != starts
    else:  # a node can join only in its first event, and cannot have two events at the same time
        is_running = last.what in _STARTING_EVENTS
        is_possible = is_running != starts and event.what != "join" and event.at != last.at

    status = "runs" if is_running else "does not run"
    source.require(is_possible, path, f"cannot be {event.what} for {node}, which {status} at that time.")


def list_joiners(scenario: Scenario, settings: ResolvedSettings, role: str = "trainer") -> frozenset[int]:
    """Return the numbers of the nodes of a role that join by an event. They do not run at the beginning."""
    nodes = []
    for index, event in enumerate(scenario.churn.events):
        if event.what == "join":
            nodes += list_nodes(event, settings, "event", index)
    return frozenset(node.index for node in nodes if node.role == role)


def list_nodes(
    part: EventScenario | RateScenario | PartitionScenario, settings: ResolvedSettings, kind: str, index: int
) -> list[Node]:
    """Return the nodes that an event, rate or partition affects.

    The seed for a random choice contains ``kind`` and ``index``.
    """
    plural = "s" if kind == "event" else ""  # never change these labels: the random choice depends on them
    trainers = part.trainers.choose(settings.trainers, settings.seed, kind, index, f"trainer{plural}")
    validators = part.validators.choose(settings.validators, settings.seed, kind, index, f"validator{plural}")
    return [Node("trainer", number) for number in trainers] + [Node("validator", number) for number in validators]


@dataclass(frozen=True)
class SimulationSpec:
    """A checked scenario with its settings and its task. ``text`` is the scenario's YAML, if it was loaded."""

    scenario: Scenario
    settings: ResolvedSettings
    workload: Workload = dataclasses.field(compare=False, repr=False)
    text: str = ""


def load_simulation(
    scenario: Path | str | Mapping[str, Any],
    changes: Given | None = None,
    data_directory: Path | None = None,
    workload: Workload | None = None,
) -> SimulationSpec:
    """Load and check a scenario.

    Args:
        scenario: A file's path, or a dictionary with the same keys.
        changes: Values that replace those of the scenario's parameters.
        data_directory: Where data sets are, if the scenario names no directory.
        workload: Replaces the task that the scenario names.

    Raises:
        DataError: If the file cannot be read.
        UsageError: If the scenario is invalid. The message names the file, line and key.
    """
    name, text = load_scenario_text(scenario)
    return read_simulation(name, text, changes, data_directory, workload)


def load_scenario_text(scenario: Path | str | Mapping[str, Any]) -> tuple[str, str]:
    """Return a scenario's name for messages, and its YAML.

    Raises:
        DataError: If the file cannot be read.
    """
    if isinstance(scenario, Mapping):
        # JSON is YAML, so a dictionary gets the same checks and messages as a file.
        return "scenario", json.dumps(dict(scenario), indent=1, default=_spell_value)

    path = expand_path(str(scenario))
    return path.name, load_text(path, "scenario", "`flobc docs simulation`")


def _spell_value(value: Any) -> str:
    return pin_function(value) if callable(value) else spell(value)


def read_simulation(
    name: str,
    text: str,
    changes: Given | None = None,
    data_directory: Path | None = None,
    workload: Workload | None = None,
) -> SimulationSpec:
    """Parse and check the YAML of a scenario.

    Args:
        name: What messages call the file.
        text: Its content.
        changes: Values that replace those of the scenario's parameters.
        data_directory: Where data sets are, if the scenario names no directory.
        workload: Replaces the task that the scenario names.

    Raises:
        UsageError: If the scenario is invalid. The message names the file, line and key.
    """
    source, root = parse_document(name, text)
    return dataclasses.replace(check_simulation(source, root, changes, data_directory, workload), text=text)


def check_simulation(
    source: SourceFile,
    root: yaml_loader.Node,
    changes: Given | None = None,
    data_directory: Path | None = None,
    workload: Workload | None = None,
) -> SimulationSpec:
    """Check a parsed scenario, and resolve its settings.

    Args:
        source: The file's name and lines, for messages.
        root: The root node of the file.
        changes: Values that replace those of the scenario's parameters.
        data_directory: Where data sets are, if the scenario names no directory.
        workload: Replaces the task that the scenario names.

    Raises:
        UsageError: If the scenario is invalid. The message names the file, line and key.
    """
    scenario = read_model(Scenario, source, root)
    changes = changes or {}
    defaults = {"data_dir": data_directory} if data_directory else {}
    chosen_values = {**defaults, **scenario.given, **changes}

    try:
        settings, workload = resolve(chosen_values, workload, purpose="simulation")
    except ParameterError as error:
        parameter_name = error.parameter.partition(".")[0]
        if parameter_name in changes:  # the mistake is not in the file
            raise
        key = find_key(parameter_name) or f"run.{parameter_name}"
        raise source.build_error(key, f"cannot be applied: {error}") from error

    if "attack" in changes:
        sentence = "would be replaced by --attack; give the trainers' attacks in one place."
        source.require(not scenario.attacks.trainers, "attacks.trainers", sentence)
        read_attacks(settings)  # raises here, so that a mistake in --attack is not blamed on the file
    check_scenario(scenario, settings, source)
    return SimulationSpec(scenario, settings, workload)


def prepare_simulation(
    simulation: SimulationSpec, workload: Workload, shards: Shards | None = None, secret_key_seed: int | None = None
) -> PreparedChain:
    """Return the keys, the genesis and the first model. The genesis lacks the nodes that must be admitted later."""
    settings = simulation.settings
    trainers, validators = derive_identities(settings, secret_key_seed)
    if secret_key_seed is not None and settings.params.admission.mode == "invite":
        settings = set_members(settings, operator=derive_operator(secret_key_seed).public_key)

    # With an allowlist, a trainer that joins later is in the genesis already.
    is_allowlist = settings.params.admission.mode == "allowlist"
    late_trainers = frozenset() if is_allowlist else list_joiners(simulation.scenario, settings)
    late_validators = list_joiners(simulation.scenario, settings, "validator")
    first_trainers = [key.public_key for index, key in enumerate(trainers) if index not in late_trainers]
    first_validators = [key.public_key for index, key in enumerate(validators) if index not in late_validators]

    names = name_members(trainers, validators, shards)
    agreements = find_agreements(settings, workload, trainers, shards)
    common = find_common_examples(settings, workload.row_task) if shards is None else shards.common_examples
    genesis, initial_model = build_genesis(
        settings, workload, first_trainers, first_validators, agreements, names, common
    )
    if genesis.params.privacy.noise and secret_key_seed is None:
        genesis = dataclasses.replace(genesis, salt=mark_seeded_noise(genesis.salt))

    fitted_settings = fit_to_model(settings, workload, genesis.model)
    return PreparedChain(workload, fitted_settings, genesis, initial_model, trainers, validators, names, common)
