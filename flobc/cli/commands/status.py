"""``flobc status``: show a chain's members, parameters and height."""

import json
from collections.abc import Collection, Iterator, Mapping
from dataclasses import asdict, replace
from pathlib import Path
from typing import TYPE_CHECKING

from flobc.adapters.filesystem.directory_locks import find_holder
from flobc.analysis.absences import Attendance, list_known_trainers, read_attendance
from flobc.analysis.convergence import ChainCommands, build_release_commands, describe_convergence
from flobc.analysis.directory_commands import find_commands
from flobc.analysis.health import read_health
from flobc.analysis.problem_notices import NoticeWatch, describe_notice, describe_site_table, list_sentences
from flobc.analysis.site_table import describe_unmeasured
from flobc.analysis.stalled_round import find_stalled_round
from flobc.chain.annotations import Annotations
from flobc.chain.block_checks import read_certified_block, read_newest_state
from flobc.chain.influence_bounds import describe_influence
from flobc.chain.liar_tolerance import describe_liar_tolerance
from flobc.chain.local_system_directory import (
    is_served,
    is_system_directory,
    list_processes,
    load_plan,
    shares_disk_with_kafka,
)
from flobc.chain.offchain_metadata import find_last_height
from flobc.chain.privacy_spent import describe_spending, read_spending
from flobc.chain.run_directory import is_run_directory, load_settings
from flobc.chain.summary import read_header_metrics
from flobc.chain.update_readers import describe_readers
from flobc.chain.validator_changes import describe_departed
from flobc.cli.chain_location import ChainLocation, chain_argument
from flobc.cli.click_extensions import command
from flobc.cli.model_report import print_site_measurements
from flobc.cli.output import Console, describe_fields, describe_test
from flobc.cli.training_data import find_coverage
from flobc.errors import DataError, FlobcError, VerificationError
from flobc.learning.data.partitioning import IID_SCHEMES
from flobc.learning.user_code.task_names import is_shipped
from flobc.protocol.blocks import compute_header_digest
from flobc.protocol.configuration import Configuration
from flobc.protocol.consensus.erasure import count_forgetting
from flobc.protocol.consensus.state import CoreState, decode_state
from flobc.protocol.genesis import Genesis, get_chain_id, has_scores
from flobc.protocol.parameter_fields import PPM
from flobc.protocol.params import ChainParams
from flobc.protocol.trust import get_agreed_sizes
from flobc.protocol.versions import is_current_protocol, name_source
from flobc.report.traffic import compute_traffic
from flobc.runtime.disk_usage import UsageRecord, find_records, show_record
from flobc.runtime.problems import read_problems
from flobc.study_proof.documents import encode_document
from flobc.study_proof.participation import list_study_facts

if TYPE_CHECKING:
    from flobc.chain.readers import ChainReader

MAX_SPENT = 20
"""``flobc status`` prints the spent epsilon of at most this many trainers; ``--json`` prints all."""


@command()
@chain_argument
def status(location: ChainLocation, console: Console) -> None:
    """Show a chain's members, parameters and height, and whether it is running.

    PATH is a run, a system, an exported chain, or ledgers as HOST:PORT,HOST:PORT (default: the newest run).
    """
    reader = location.open()
    path = location.path
    annotations = location.read_annotations(reader)
    attendance = find_attendance(reader)

    # Each step adds its part to ``data``, for --json, and to ``shown``, for people.
    data = describe_chain(reader, path, attendance, annotations.rounds) | {"path": location.describe(reader)}
    study_facts = dict(list_study_facts(reader, annotations))
    shown = [*show_members(annotations), *study_facts.items(), *show_chain(data)]
    data |= describe_members(annotations)
    data["names"] = {key.hex(): annotations.names[key] for key in annotations.sort_by_name(annotations.names)}
    if study_facts:
        data["study_facts"] = study_facts

    # Traffic and tolerance follow from the rules, which this release has only for its own protocol version.
    has_rules = is_current_protocol(reader.genesis.version)
    if has_rules:
        traffic = compute_traffic(reader.genesis, len(reader.find_configuration().validators))
        data["traffic"] = asdict(traffic)
        shown.append(("traffic", traffic))

    stores = {} if path is None else find_stores(path)
    readers = describe_readers(reader.genesis, reader.light_client.reconfigurations)
    data |= {**describe_stores(stores), "readers": readers}
    shown += [(store, show_record(record)) for store, record in stores.items()]
    shown.append(("updates", readers))

    tolerance = describe_tolerance(reader, path) if has_rules else {}
    data |= tolerance
    shown += [*describe_fields(tolerance), *show_validation_data(reader, annotations)]

    coverage = find_coverage(path, location.release)
    if coverage is not None:
        data["training_data"] = asdict(coverage)
        shown.append(("training data", coverage.describe()))

    spent_epsilons = read_spending(reader)
    data |= describe_spending(spent_epsilons)
    shown += show_spending(spent_epsilons, annotations)

    # The recent blocks give the notices, whether the training has converged, and the table of sites.
    watch = review_blocks(reader, annotations)
    notices = watch.list_notices()
    if attendance is not None:
        notices += attendance.list_notices()
    data["notices"] = [describe_notice(notice, annotations) for notice in notices]
    shown += [("notice", sentence) for sentence in list_sentences(notices, annotations)]

    health = read_health(reader, annotations.rounds, is_converged=bool(watch.find_convergence()))
    stall = describe_stall(reader, path)
    data |= {"health": asdict(health), **stall, "converged": bool(watch.find_convergence())}
    shown += [("health", str(health)), *describe_fields(stall)]
    if data["converged"] and has_rules:
        commands = find_chain_commands(location)
        shown.append(("converged", describe_convergence(reader.height, commands, annotations, coverage)))

    table = watch.build_table(reader.genesis.metric_name)
    data["site_table"] = describe_site_table(table)
    console.answer(data, shown)
    if table is not None and not console.json:
        print_site_measurements(table)


def show_chain(data: Mapping[str, object]) -> Iterator[tuple[str, object]]:
    """Yield the JSON data of ``describe_chain`` for people, who could take a median for the result on all data."""
    for key, (name, value) in zip(data, describe_fields(data), strict=True):
        yield name, f"{value} (the validators' median)" if key.startswith("validation_") else value


def describe_stall(reader: ChainReader, path: Path | None) -> dict[str, object]:
    """Return JSON data that says what a stalled round waits for.

    The data is empty if the round is not stalled, or if ``path`` is not a running system of ``flobc up``.
    """
    if path is None or not is_system_directory(path) or not is_served(path):
        return {}

    from flobc.ops.open_round import read_open_round  # noqa: PLC0415 - loads the Kafka client

    try:
        state = read_open_round(load_plan(path).kafka, read_newest_state(reader))
        stalled_round = find_stalled_round(state)
    except FlobcError as error:
        Console().warn(f"The open round is not shown: {error}")
        return {}
    return {} if stalled_round is None else {"stalled": f"{stalled_round.describe()}; see flobc doctor"}


def describe_tolerance(reader: ChainReader, path: Path | None) -> dict[str, object]:
    """Return as JSON data whether the chain has common examples, and whether its model tolerates a lying validator."""
    genesis = reader.genesis
    data: dict[str, object] = {"common_examples": bool(genesis.common_examples)}

    is_iid = False
    unused_by = []
    if path is not None and is_run_directory(path):
        # The stored partition is only known to hold for a shipped task whose chain runs here. Other tasks, and the
        # parties of a genesis that runs elsewhere, may divide the data themselves.
        is_divided_here = is_shipped(genesis.task) and (reader.height > 0 or is_system_directory(path))
        is_iid = is_divided_here and load_settings(path, genesis.params).validator_partition in IID_SCHEMES

        # A validator that cannot use the common examples leaves a warning file in its folder.
        unused_by = sorted(node.name for node in path.glob("nodes/*") if read_problems(node, "common-examples-unused"))

    if unused_by:
        data["common_examples_unused_by"] = unused_by

    configuration = reader.find_configuration()
    data["liar_tolerance"] = describe_liar_tolerance(
        configuration.params,
        len(configuration.validators),
        has_common_examples=bool(genesis.common_examples),
        is_iid=is_iid,
        unused_by=unused_by,
    )
    return data


def show_validation_data(reader: ChainReader, annotations: Annotations) -> list[tuple[str, str]]:
    """Return which validators have left with their data, or give no metric, as names and values for people."""
    departed = describe_departed(reader.genesis, reader.find_configuration().validators, annotations.get_name)
    head = read_certified_block(reader, reader.height) if reader.height else None
    unmeasured = "" if head is None else describe_unmeasured(reader.genesis, head, annotations.name_validator)
    return [("validation data", clause) for clause in (departed, unmeasured) if clause]


def show_spending(spent: Mapping[bytes, float], annotations: Annotations) -> list[tuple[str, str]]:
    """Return the epsilon that the first ``MAX_SPENT`` trainers have spent, as names and values for people."""
    by_name = sorted((annotations.get_name(key), epsilon) for key, epsilon in spent.items())
    return [(f"epsilon spent by {name}", f"{epsilon:.4g}") for name, epsilon in by_name[:MAX_SPENT]]


def show_members(annotations: Annotations) -> Iterator[tuple[str, str]]:
    """Yield a chain's study as names and values for people; nothing if it has none."""
    study = annotations.study
    if study is None:
        return
    yield "study", f"{study.name}, proposed by {study.proposer}"
    yield "purpose", study.purpose
    yield "federation", f"{study.federation}, {study.federation_id.hex()}"
    yield from ((f"member {member.name}", member.roles) for member in study.members)
    if study.not_taking_part:
        yield "invited, not taking part", ", ".join(study.not_taking_part)
    yield "rounds", str(annotations.rounds)


def describe_members(annotations: Annotations) -> dict[str, object]:
    """Return a chain's study and its rounds as JSON data, with keys in hexadecimal; nothing if it has none."""
    if annotations.study is None:
        return {}
    return {"study": json.loads(encode_document(annotations.study)), "rounds": annotations.rounds}


def review_blocks(reader: ChainReader, annotations: Annotations) -> NoticeWatch:
    """Return a watch that has read the chain's recent blocks. If a block is invalid, warn and return an empty watch."""
    watch = NoticeWatch(reader.genesis.params, sites=annotations.sites)
    try:
        watch.catch_up(reader.light_client, reader.block, reader.height)
    except (DataError, VerificationError) as error:
        Console().warn(f"Notices are not shown, because a recent block is invalid ({error}); run flobc verify.")
        return NoticeWatch(reader.genesis.params)
    return watch


def find_chain_commands(location: ChainLocation) -> ChainCommands:
    """Return how other commands name the chain at this location."""
    if location.release.name is not None:
        return build_release_commands(location.release.deployed.name, location.release.deployed.namespace)
    commands = find_commands(location.path)
    return replace(commands, location=location.text) if location.addresses else commands


def find_attendance(reader: ChainReader) -> Attendance | None:
    """Return which trainers take part at the newest block, or None if this is unknown. A fault gives a warning."""
    if not is_current_protocol(reader.genesis.version):
        return None
    try:
        return read_attendance(reader, reader.height)
    except FlobcError as error:
        Console().warn(f"Absent trainers are not shown: {error}")
        return None


def find_stores(root: Path) -> dict[str, UsageRecord]:
    """Return how full the stores of a system are. Its own Kafka has the figures of the disk that it shares."""
    records = find_records(root)
    if "disk" in records and shares_disk_with_kafka(root):
        records |= {store: records["disk"] for store in records if store.startswith("kafka")}
    return records


def describe_stores(records: Mapping[str, UsageRecord]) -> dict[str, object]:
    """Return as JSON data how full the stores of a system are; nothing for a run, whose stores are not measured."""
    stores = {
        name: {
            "used_bytes": record.usage.used_bytes,
            "limit_bytes": record.usage.limit_bytes or None,
            "days_left": record.days_left,
        }
        for name, record in records.items()
    }
    return {"stores": stores} if stores else {}


def describe_chain(
    reader: ChainReader, path: Path | None, attendance: Attendance | None, rounds: int | None
) -> dict[str, object]:
    """Return a chain's status as JSON data, in the order in which people see it.

    Args:
        reader: The open chain.
        path: Its directory or file, or None if ledgers serve it.
        attendance: Which trainers take part, or None if this is unknown.
        rounds: The height at which its training ends, if known.
    """
    genesis = reader.genesis
    configuration = reader.find_configuration()

    data = _describe_head(reader)
    if path is not None:
        data |= describe_run(path, genesis)
    if rounds is not None:
        data["finished"] = reader.height >= rounds
    data |= _describe_rules(genesis, configuration)

    if not is_current_protocol(genesis.version):
        data |= _describe_old_chain(reader, configuration.params)
    else:
        trainers = genesis.trainers if attendance is None else attendance.trainers
        data |= describe_trainers(configuration.params, trainers)
        data["influence"] = describe_influence(configuration.params, trainers)
    if attendance is not None:
        data["trainers_taking_part"] = attendance.taking_part

    core = find_core_state(reader)
    if core is not None:
        data |= describe_forgetting(core)
    return data


def _describe_old_chain(reader: ChainReader, params: ChainParams) -> dict[str, object]:
    """Return as JSON data the trainers of a chain with an earlier protocol version, and what cannot be shown of it."""
    version = reader.genesis.version
    return {
        **describe_trainers(params, list_known_trainers(reader)),
        "protocol": version,
        "not_shown": f"trust, absences, removals, influence and traffic, which need {name_source(version)}",
    }


def _describe_head(reader: ChainReader) -> dict[str, object]:
    """Return as JSON data the newest block, and the newest results of validation and test."""
    height = reader.height
    head = read_certified_block(reader, height).header if height > 0 else None
    data: dict[str, object] = {
        "height": height,
        "head": None if head is None else compute_header_digest(head).hex(),
        "chain_id": get_chain_id(reader.genesis).hex(),
    }

    metrics = {} if head is None else read_header_metrics(reader.genesis, head)
    if metrics:
        data["validated_model"] = height - 1  # a header's metrics are those of the previous block's model
        data |= {f"validation_{name}": value for name, value in metrics.items()}

    tests = reader.tests()
    if tests:
        data["tested_model"] = max(tests)
    data |= describe_test(tests[max(tests)] if tests else {})
    return data


def _describe_rules(genesis: Genesis, configuration: Configuration) -> dict[str, object]:
    """Return as JSON data the task, and the main params in force. Params that no rule reads are left out."""
    params = configuration.params
    data: dict[str, object] = {
        "task": genesis.task,
        "parameters": genesis.model.size,
        "validators": len(configuration.validators),
        "quorum": configuration.quorum,
        "sync": params.sync.scheme,
        "majority_ratio": params.sync.majority_ratio_ppm / PPM,
        "participation": params.sync.participation_ppm / PPM,
    }
    if params.sync.draws_samples:
        data["selection"] = params.sync.selection

    data |= {
        "round_timeout_s": params.sync.round_timeout_ms / 1000,
        "trust": params.trust.policy,
        "aggregator": params.aggregation.rule,
        "codec": params.codec,
        "secure_aggregation": params.secure_aggregation,
        "scoring": params.scoring.mode,
    }
    if has_scores(genesis) and not params.scoring.is_plugin:
        data["score_metric"] = params.scoring.metric
    return data


def find_core_state(reader: ChainReader) -> CoreState | None:
    """Return the newest state, or None if the reader has no states."""
    block = reader.block(reader.height) if reader.height else None
    if block is None:
        return None
    state = reader.state(block.header.state)
    return None if state is None else decode_state(state, block.header.state)


def describe_trainers(params: ChainParams, trainers: Collection[bytes]) -> dict[str, object]:
    """Return as JSON data how many trainers there are, and how many have an agreed size."""
    agreed = sum(key in trainers for key in get_agreed_sizes(params.weights))
    return {"trainers": len(trainers), "agreed_sizes": agreed}


def describe_forgetting(core: CoreState) -> dict[str, object]:
    """Return as JSON data what was forgotten; nothing if no member has asked for it."""
    requests, done = count_forgetting(core)
    return {"forget_requests": requests, "forgotten_by_validators": done} if requests else {}


def describe_run(path: Path, genesis: Genesis) -> dict[str, object]:
    """Return the part of the status that only a run's or system's directory contains, as JSON data."""
    if not is_run_directory(path):
        return {"running": False}

    settings = load_settings(path, genesis.params)
    description = {
        "seed": settings.seed,
        "preset": settings.preset,
        "partition": settings.partition,
        "attacks": list(settings.attacks),
        "rounds": find_last_height(path),
    }
    if not is_system_directory(path):
        return {"running": find_holder(path) is not None, **description}

    processes = list_processes(path)
    stopped_services = [name for name, pid in processes.items() if pid is None]
    problems = [problem for name in processes for problem in read_problems(path / "nodes" / name, "not-taking-part")]
    return {
        "running": len(stopped_services) < len(processes),
        "services": len(processes),
        "stopped": stopped_services,
        "not_taking_part": [problem.node for problem in problems],
        **description,
    }
