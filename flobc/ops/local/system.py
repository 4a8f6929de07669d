"""Starts and stops Kafka, Redis and every service of a chain on one machine (``flobc up``, ``flobc down``).

::

    DIR/settings.json, DIR/genesis     as in a run's directory     DIR/system.json   addresses
    DIR/kafka/  DIR/redis/             data, logs and passwords    DIR/initial/      the first model
    DIR/tls/                           the certificate with which services and commands speak gRPC
    DIR/nodes/NAME/                    a node's key, data, log and process number
    DIR/traces/NAME.jsonl              a node's spans, with --traces
    DIR/best/                          the best model at the last stop
    DIR/archive/                       the older blocks, with --keep-blocks
    DIR/shards.json                    the number of examples in each shard
    DIR/nodes/tracker-0/               with --track: TensorBoard's files, and the ids of the trackers' runs
    DIR/common-examples.npz            the examples that all validators get, if the chain has any

``DIR/system.json`` is written before the first process starts, so ``flobc down`` and the next ``flobc up`` find what an
interrupted start left running.
"""

import dataclasses
import functools
import json
import logging
import os
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

from flobc.adapters.detached_processes import DetachedProcess, is_port_open
from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.adapters.filesystem.key_files import create_key_file, load_key_file
from flobc.adapters.filesystem.stores import FileModels
from flobc.adapters.grpc import is_serving
from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.chain.local_system_directory import (
    ARCHIVE,
    SHARDS_FILE,
    VALIDATORS,
    SystemPlan,
    find_sealed_height,
    get_process,
    get_server,
    is_served,
    is_system_directory,
    list_processes,
    load_plan,
    save_best,
    save_plan,
)
from flobc.chain.named_code import mark_own, require_startable
from flobc.chain.offchain_metadata import find_annotations, load_sites, save_sites
from flobc.chain.readers.remote_ledgers import ASKING
from flobc.chain.run_directory import (
    SITE_NODES,
    load_genesis,
    load_settings,
    save_genesis_and_settings,
    save_settings,
    validate_room_for_system,
)
from flobc.config.attack_notation import choose_attackers, choose_slowdowns, split_share
from flobc.config.process_names import INDEX
from flobc.config.run_parameters import RESTART_PARAMETERS, ResolvedSettings
from flobc.config.value_types import SHARD_SIZES
from flobc.errors import FlobcError, UsageError
from flobc.learning.frameworks.thread_limits import THREADS_VARIABLE, count_training_threads
from flobc.learning.learners.port import Workload, describe_missing_feedback
from flobc.learning.task_api.calls import has_encoding
from flobc.learning.task_api.common_examples import FILE_NAME as COMMON_EXAMPLES_DATA_FILE
from flobc.learning.task_api.common_examples import encode_common_examples
from flobc.learning.user_code.plugins import ALLOW_VARIABLE
from flobc.ops.generated_secrets import ensure_password
from flobc.ops.local.free_ports import find_free_addresses, find_free_port
from flobc.ops.local.kafka import start_kafka
from flobc.ops.local.launcher import HOST, Launch, start_together, stop_processes
from flobc.ops.local.redis import start_redis
from flobc.ops.local.system_secrets import (
    build_access_variables,
    create_secrets,
    ensure_explorer_password,
    has_secrets,
    register_system,
)
from flobc.ops.polling import wait_until
from flobc.preparation.data_shards import warn_of_small_shards
from flobc.preparation.genesis_builder import RequireRoom, list_first_vectors, prepare_chain, state_budget
from flobc.preparation.member_names import NO_NAMES, GivenNames
from flobc.preparation.missing_classes import warn_of_missing_classes
from flobc.preparation.node_learners import open_learners
from flobc.preparation.resolve import adopt_values, note_codec_reason
from flobc.preparation.run_sites import list_sites, name_sites
from flobc.preparation.stored_encoding import record_data
from flobc.preparation.unserved_sites import require_decisions
from flobc.protocol.best_model import get_monitored
from flobc.protocol.genesis import get_chain_id, validate_admission
from flobc.protocol.identity import Identity
from flobc.protocol.params import list_plugin_rules
from flobc.research.attacks.attacker_builder import fit_attack
from flobc.research.attacks.registry import build_attacks, parse_service_attack
from flobc.runtime.settings import (
    FILE_PREFIX,
    ExperimentSettings,
    ExplorerSettings,
    LearnerSettings,
    LedgerSettings,
    ProgramSettings,
    ServiceSettings,
    TrackerSettings,
    TrainerSettings,
    ValidatorSettings,
    build_variables,
    name_variable,
)
from flobc.text.formatting import show_count

logger = logging.getLogger(__name__)

LEARNERS = ("trainer", "validator")
EXPERIMENTAL_TRAINER = "flobc_trainer.experimental"
TRACKER = "flobc.ops.tracker"
START_S = 120.0
RECORD_S = 3.0
INVITATION = "invitation"
"""Name of the invitation in a system's directory (``flobc ops member invite``).

Trainers outside the genesis join with it.
"""

Say = Callable[[str], None]


def create_system(
    root: Path,
    settings: ResolvedSettings,
    workload: Workload,
    ledgers: int,
    names: GivenNames = NO_NAMES,
    slowdowns: Sequence[str] = (),
    *,
    require_room: RequireRoom | None = None,
) -> None:
    """Write keys, genesis and first model of a new chain. Existing keys are kept.

    Args:
        root: The system's directory, which holds no chain yet.
        settings: The chain's resolved parameters.
        workload: Its model and data.
        ledgers: The number of ledgers. It is 0 if the services may run elsewhere, so that this machine may lack the
            data of a task with code.
        names: The founders' names, where the user gave them.
        slowdowns: The slow trainers, as ``FACTOR@SHARE``. They are only checked here, so that a mistake leaves no
            chain behind. ``start_system`` applies them.
        require_room: Refuses a model for which the services have no room.

    Raises:
        UsageError: If the settings, an attack or a slowdown cannot be used.
    """
    validate_room_for_system(root)
    admission = settings.params.admission
    if admission.mode == "invite" and admission.operator is None:
        raise UsageError(
            "Admission by invitation requires an operator who signs invitations; create the chain with "
            "flobc ops genesis --operator KEY."
        )
    validate_admission(settings.params, settings.trainers)
    for text in settings.attacks:
        parse_service_attack(text)

    # Dividing the data finds the mistakes that `flobc run` refuses, before anything is written.
    needs_data = (
        ledgers > 0 or settings.sizes == SHARD_SIZES or workload.row_task is None or has_encoding(workload.row_task)
    )
    get_learners = partial(open_learners, settings, workload, runs_all_nodes=False)
    learners = get_learners() if needs_data else None
    shards = None if learners is None else learners.shards
    sites = name_sites(settings, shards)
    for index, attack in build_attacks(settings, sites).items():
        fit_attack(attack, workload, lambda: learners or get_learners(), index)
    choose_slowdowns(slowdowns, settings.trainers, sites)
    if (warning := describe_missing_feedback(workload)) is not None:
        logger.warning("%s", warning)

    trainers = tuple(ensure_key(root, "trainer", index) for index in range(settings.trainers))
    validators = tuple(ensure_key(root, "validator", index) for index in range(settings.validators))
    prepared = prepare_chain(settings, workload, (trainers, validators), shards, names, require_room=require_room)
    get_monitored(prepared.genesis, settings.monitor)  # raises for an unknown metric
    if learners is not None:
        require_decisions(prepared, learners, can_leave_out=False)
        warn_of_small_shards(shards, prepared.genesis)
        warn_of_missing_classes(prepared, learners)

    save_sites(root, list_sites(prepared, shards))
    if shards is not None:
        write_atomically(root / SHARDS_FILE, [json.dumps(shards.count_examples()).encode()])
    if prepared.common_examples is not None:
        write_atomically(root / COMMON_EXAMPLES_DATA_FILE, [encode_common_examples(prepared.common_examples)])
    (root / "initial").mkdir(exist_ok=True)
    for digest, vector in list_first_vectors(workload, prepared.genesis, prepared.initial_model).items():
        FileModels(root / "initial").put(digest, vector)
    for index in range(ledgers):
        (root / "nodes" / f"ledger-{index}").mkdir(parents=True, exist_ok=True)
    settings = note_codec_reason(settings, prepared.settings)
    save_genesis_and_settings(root, settings, state_budget(prepared.genesis, settings.dp_epsilon))
    record_data(root, shards)
    mark_own(root)


def ensure_key(root: Path, role: str, index: int) -> Identity:
    """Return a node's key; create it if it does not exist.

    Raises:
        DataError: If its file cannot be read.
    """
    path = root / "nodes" / f"{role}-{index}" / "key"
    path.parent.mkdir(parents=True, exist_ok=True)
    return load_key_file(path) if path.exists() else create_key_file(path)


def change_system(root: Path, wanted: ResolvedSettings) -> None:
    """Store the values of ``RESTART_PARAMETERS`` in ``wanted``, and stop the services that must start with them.

    Raises:
        UsageError: If the chain lacks the monitored metric.
    """
    genesis = load_genesis(root)
    stored = load_settings(root, genesis.params)
    changed = [name for name in RESTART_PARAMETERS if getattr(wanted, name) != getattr(stored, name)]
    if not changed:
        return
    get_monitored(genesis, wanted.monitor)

    # The services stop first, so that an interrupted command leaves none with the old values.
    if is_system_directory(root):
        roles = ("tracker",) if changed == ["track"] else ("tracker", *LEARNERS, "ledger")
        stop_processes([get_process(root, *node) for node in load_plan(root).list_nodes() if node[0] in roles])
    save_settings(root, adopt_values(stored, wanted, changed))


def start_system(
    root: Path,
    ledgers: int,
    say: Say,
    trainers_per_process: int = 1,
    explorer: bool | None = None,
    traces: bool = False,
    *,
    keep_updates: bool = True,
    keep_blocks: int = 0,
    rounds: int | None = None,
    slowdowns: Sequence[str] = (),
) -> SystemPlan:
    """Start all processes of a system that do not run yet, and return when every service is ready.

    Args:
        root: The directory that ``create_system`` wrote.
        ledgers: The number of ledgers; only for the first start.
        say: A function that shows the progress to the user.
        trainers_per_process: How many trainers share a process; only for the first start.
        explorer: Whether the explorer runs. None changes nothing.
        traces: Whether services that start from now on write traces. False changes nothing.
        keep_updates: Whether Kafka keeps all updates; only for the first start.
        keep_blocks: How many of the newest blocks are kept, or 0 for all; only for the first start.
        rounds: The height at which training ends, or 0 for no end. If it changes, the services that know it
            restart. None changes nothing.
        slowdowns: The slow trainers, as ``FACTOR@SHARE``; only for the first start.

    Returns:
        The system's services and their addresses.

    Raises:
        UsageError: If Kafka or Redis is not available here, or a slowdown is invalid.
        FlobcError: If a service does not start. The message names it.
    """
    require_startable(root)
    genesis = load_genesis(root)
    settings = load_settings(root, genesis.params)

    if not is_system_directory(root):
        # A stored plan with a wrong slowdown could never start. ``create_system`` has not seen the slowdowns if the
        # genesis comes from an earlier command, such as `flobc ops genesis`.
        choose_slowdowns(slowdowns, settings.trainers, [site.name for site in load_sites(root)])
        plan = _draw_plan(ledgers, settings, trainers_per_process)
        plan = dataclasses.replace(
            plan, keeps_updates=keep_updates, keep_blocks=keep_blocks, slowdowns=tuple(slowdowns)
        )
        save_plan(root, plan)

    if not has_secrets(root):
        if any(list_processes(root).values()):
            say("The system runs without passwords, so it restarts with them.")
            stop_system(root, say)
        create_secrets(root, load_plan(root))

    plan = _start_servers(root, load_plan(root), say)
    plan = _apply_options(root, plan, explorer=explorer, traces=traces, rounds=rounds)
    plan = dataclasses.replace(plan, has_tracker=bool(settings.track))
    save_plan(root, plan)
    if plan.explorer:
        ensure_explorer_password(root)

    counts = {"ledger": len(plan.ledgers), "validator": len(plan.validators), "trainer": plan.trainers}
    say(f"{', '.join(show_count(count, role) for role, count in counts.items())} ...")
    start_nodes(root, settings, plan, plan.list_nodes())
    _wait_until_ready(root, plan)
    return plan


def _start_servers(root: Path, plan: SystemPlan, say: Say) -> SystemPlan:
    """Start Kafka and Redis with their passwords unless they run, and return the plan with their addresses."""

    def start_own_kafka(port: int) -> str:
        return start_kafka(root / "kafka", port, has_password=True).address

    def start_own_redis(port: int) -> str:
        return start_redis(root / "redis", port, ensure_password(root / "redis")).address

    say("Kafka ...")
    kafka = ensure_server(get_server(root, "kafka"), start_own_kafka, plan.kafka)
    register_system(root, dataclasses.replace(plan, kafka=kafka))  # the doctor must find it if this start fails later
    say("Redis ...")
    redis = ensure_server(get_server(root, "redis"), start_own_redis, plan.redis)
    return dataclasses.replace(plan, kafka=kafka, redis=redis)


def _apply_options(
    root: Path, plan: SystemPlan, *, explorer: bool | None, traces: bool, rounds: int | None
) -> SystemPlan:
    """Return the plan with those options of ``start_system`` that any start may change.

    This also stops the services that the new plan no longer has, or that must restart to get the new ``rounds``.
    """
    if explorer and not plan.explorer:
        plan = dataclasses.replace(plan, explorer=f"{HOST}:{find_free_port(HOST)}")
    if explorer is False and plan.explorer:
        stop_processes([get_process(root, "explorer", 0)])
        plan = dataclasses.replace(plan, explorer="")

    if traces:
        plan = dataclasses.replace(plan, traces=True)

    if rounds not in (None, plan.rounds):
        plan = dataclasses.replace(plan, rounds=rounds)
        stop_processes([get_process(root, role, index) for role, index in plan.list_nodes() if role != "ledger"])
    return plan


def start_nodes(root: Path, settings: ResolvedSettings, plan: SystemPlan, nodes: Sequence[tuple[str, int]]) -> None:
    """Start those of the services, given as role and index, that do not run. Do not wait until they are ready."""
    register_system(root, plan)
    # Trainers and validators start last, so that the other services do not inherit their import of torch.
    ordered = sorted((node for node in nodes if node[0] != "tracker"), key=lambda node: node[0] in LEARNERS)
    start_together([_build_launch(root, settings, plan, *node) for node in ordered], load_genesis(root))

    if ("tracker", 0) in nodes and get_process(root, "tracker", 0).pid is None:  # it shares no library with the others
        start_node(root, settings, plan, "tracker", 0)


def start_node(root: Path, settings: ResolvedSettings, plan: SystemPlan, role: str, index: int) -> None:
    """Start one service, but do not wait until it is ready.

    Raises:
        UsageError: If it is already running.
    """
    register_system(root, plan)
    _build_launch(root, settings, plan, role, index).start_alone()


def _build_launch(root: Path, settings: ResolvedSettings, plan: SystemPlan, role: str, index: int) -> Launch:
    """Return the program and the variables of one service. Trainers that attack or are slow get another program."""
    require_startable(root)
    program = TRACKER if role == "tracker" else f"flobc_{role}"
    environment = _build_environment(root, settings, plan, role, index)

    if role == "trainer":
        # Validators need no share of the cores, because they mostly work while trainers wait.
        if not os.environ.get(name_variable(TrainerSettings, "launcher")):  # each rank would take the whole share
            environment[THREADS_VARIABLE] = str(count_training_threads(plan.trainers))

        variables = _build_experiment_variables(root, settings, plan, plan.list_trainers(index))
        if variables:
            program = EXPERIMENTAL_TRAINER
            environment |= variables

    return Launch(get_process(root, role, index), role, program, environment)


def _build_experiment_variables(
    root: Path, settings: ResolvedSettings, plan: SystemPlan, trainers: range
) -> dict[str, str]:
    """Return the settings of the experimental program for these trainers; none if they are all ordinary."""
    sites = [site.name for site in load_sites(root)] if settings.attacks or plan.slowdowns else []
    attacks = choose_attackers(map(split_share, settings.attacks), settings.trainers, "trainer", sites)
    slowdowns = choose_slowdowns(plan.slowdowns, settings.trainers, sites)

    def list_entries(by_trainer: Mapping[int, object]) -> list[str] | None:
        return [f"{by_trainer[trainer]}@[{trainer}]" for trainer in trainers if trainer in by_trainer] or None

    return build_variables(ExperimentSettings, attacks=list_entries(attacks), slowdowns=list_entries(slowdowns))


def stop_system(root: Path, say: Say) -> list[str]:
    """Stop all services, then Redis and Kafka; return the names of processes that had to be killed."""
    plan = load_plan(root)
    nodes = list(reversed(plan.list_nodes()))
    say(f"{len(nodes)} services ...")

    # The ledgers must record the last block, because later releases read only Redis's files. They need the validators
    # for its model, so the trainers stop first. The validators may still certify one block after that.
    killed = stop_processes([get_process(root, *node) for node in nodes if node[0] == "trainer"])
    if is_served(root):
        _wait_until_recorded(root, plan.ledgers)
        keep_best(root, plan.ledgers)
    killed += stop_processes([get_process(root, *node) for node in nodes if node[0] == "validator"])
    if is_served(root):
        _wait_until_recorded(root, plan.ledgers)

    # The tracker reads the last rounds from the ledgers.
    killed += stop_processes([get_process(root, *node) for node in nodes if node[0] == "tracker"])
    killed += stop_processes([get_process(root, *node) for node in nodes if node[0] in ("ledger", "explorer")])
    return killed + stop_servers(root)


def _wait_until_recorded(root: Path, ledgers: Sequence[str]) -> None:
    """Wait until a ledger has the newest sealed block. Give up soon, because a quorum may never have sealed it."""

    def is_recorded() -> bool:
        head = ledger.get_head()
        return (0 if head is None else head.height) >= find_sealed_height(root, get_chain_id(load_genesis(root)))

    with closing(LedgerClient(ledgers, None, ASKING)) as ledger, suppress(FlobcError):
        wait_until(is_recorded, "the last block", RECORD_S)


def keep_best(root: Path, ledgers: Sequence[str]) -> None:
    """Copy the best model from a ledger, so that Redis's files do not have its only copy (CHAIN-35)."""
    try:
        with closing(LedgerClient(ledgers, None, ASKING)) as ledger:
            best = ledger.get_best()
            if best is not None:
                save_best(root, best, ledger.get_model(best.block.header.model))
    except (FlobcError, OSError) as error:  # the system must stop all the same
        logger.warning("The best model was not copied from the ledger, so export it after the next start: %s", error)


def stop_servers(root: Path) -> list[str]:
    """Stop a system's Redis and Kafka; return the names of those that had to be killed."""
    return stop_processes([get_server(root, name) for name in ("redis", "kafka")])


def _draw_plan(ledgers: int, settings: ResolvedSettings, trainers_per_process: int) -> SystemPlan:
    """Return a plan in which each server, ledger and validator has its own free port."""
    kafka, redis, *services = find_free_addresses(HOST, 2 + ledgers + settings.validators)
    return SystemPlan(
        kafka=kafka,
        redis=redis,
        ledgers=tuple(services[:ledgers]),
        validators=tuple(services[ledgers:]),
        trainers=settings.trainers,
        trainers_per_process=trainers_per_process,
    )


def ensure_server(process: DetachedProcess, start: Callable[[int], str], address: str) -> str:
    """Start a system's own Kafka or Redis unless it is running, and return its address.

    Args:
        process: The server's process.
        start: A function that starts the server on a port and returns its address. It fails if the port is taken.
        address: The server's address in the system's plan.

    Raises:
        FlobcError: If the server runs, but does not listen in time. The errors of ``start`` pass through too.
    """
    host, _, port = address.rpartition(":")
    if process.pid is None:
        return start(int(port))
    # An interrupted command may have started it a moment ago.
    process.wait_until(lambda: is_port_open(host, int(port)), START_S)
    return address


def _build_environment(
    root: Path, settings: ResolvedSettings, plan: SystemPlan, role: str, index: int
) -> dict[str, str]:
    """Return the variables that configure one service."""
    node = root / "nodes" / f"{role}-{index}"

    # By starting a system, the user allows its plug-in rules. The user's own variable adds the rules of later plans.
    rules = [rule.source for rule in list_plugin_rules(settings.params)]
    allowed_rules = ",".join([*rules, os.environ.get(ALLOW_VARIABLE, "")]).strip(",")
    variables = build_variables(ProgramSettings, genesis=root / "genesis", allow_rules=allowed_rules)
    variables |= build_access_variables(root, role)

    sites = root / SITE_NODES if (root / SITE_NODES).exists() else None
    if role == "tracker":
        return variables | build_variables(
            TrackerSettings,
            track=list(settings.track),
            data=node,
            ledgers=",".join(plan.ledgers),
            rounds=plan.rounds,
            sites=sites,
        )
    if role == "explorer":
        return variables | build_variables(
            ExplorerSettings,
            data=node,
            ledgers=",".join(plan.ledgers),
            listen=plan.explorer,
            rounds=plan.rounds,
            sites=sites,
            experiment=dict(find_annotations(root).experiment) or None,
        )

    variables |= build_variables(
        ServiceSettings,
        data=node,
        kafka=plan.kafka,
        patience=settings.patience,
        monitor=settings.monitor,
        # The files of the system's own broker are read by their names without a prefix.
        kafka_topic_prefix="" if (root / "kafka").is_dir() else None,
        traces_file=root / "traces" / f"{node.name}.jsonl" if plan.traces else None,
    )
    validators = f"{FILE_PREFIX}{root / VALIDATORS}"
    if role == "ledger":
        return variables | build_variables(
            LedgerSettings,
            redis=plan.redis,
            listen=plan.ledgers[index],
            validators=validators,
            keep_blocks=plan.keep_blocks,
            archive=root / ARCHIVE if plan.keep_blocks else None,
        )

    variables |= build_variables(
        LearnerSettings,
        key=node / "key",
        index=index,
        partition=settings.partition,
        seed=settings.seed,
        data_sets=settings.data_directory,
        keep_updates=plan.keeps_updates,
        rounds=plan.rounds,
        metrics=os.environ.get(name_variable(LearnerSettings, "metrics"), f"{HOST}:0"),  # load tests read them
    )
    if role == "trainer":
        return variables | _build_trainer_variables(root, settings, plan, index)
    return variables | build_variables(
        ValidatorSettings,
        shards=settings.validators,
        reuse_shards=index >= settings.validators,
        validator_partition=settings.validator_partition,
        listen=plan.validators[index],
        validators=validators,
        initial_model=root / "initial",
    )


def _build_trainer_variables(root: Path, settings: ResolvedSettings, plan: SystemPlan, index: int) -> dict[str, str]:
    """Return the further variables of the trainer process with this index."""
    # All shards belong to genesis members, so a trainer that joins later reuses a member's shard.
    joins_later = index * plan.trainers_per_process >= settings.trainers
    shares_process = plan.trainers_per_process > 1
    return build_variables(
        TrainerSettings,
        shards=settings.trainers,
        reuse_shards=True if joins_later else None,
        ledgers=",".join(plan.ledgers),
        dp_epsilon=settings.dp_epsilon,
        invitation=root / INVITATION if (root / INVITATION).is_file() else None,
        key=root / "nodes" / f"trainer-{INDEX}" / "key" if shares_process else None,
        trainers_per_process=plan.trainers_per_process if shares_process else None,
    )


def wait_until_serving(root: Path, role: str, index: int, address: str) -> None:
    """Wait until a validator or ledger serves.

    Raises:
        FlobcError: If it ends, or stays idle without serving.
    """
    get_process(root, role, index).wait_until(functools.partial(is_serving, address), START_S, while_busy=True)


def _wait_until_ready(root: Path, plan: SystemPlan) -> None:
    for role, addresses in (("validator", plan.validators), ("ledger", plan.ledgers)):
        for index, address in enumerate(addresses):
            wait_until_serving(root, role, index, address)
    if plan.explorer:
        host, _, port = plan.explorer.rpartition(":")
        is_open = functools.partial(is_port_open, host, int(port))
        get_process(root, "explorer", 0).wait_until(is_open, START_S)
