"""Change the number of validators of a local system while its chain runs.

The validators are always those with the lowest numbers. Every step is idempotent, so the same command continues after a
failure. A validator that leaves keeps its directory, with its key and its last seal.
"""

import dataclasses
from contextlib import closing
from pathlib import Path

from flobc.adapters.filesystem.key_files import load_key_file
from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.adapters.kafka import KafkaSettings, KafkaTopic
from flobc.chain.local_system_directory import get_process, load_plan, save_plan
from flobc.chain.reconfiguration import approve_validators, wait_for_plan
from flobc.chain.run_directory import load_genesis, load_settings
from flobc.config.process_names import name_by_number
from flobc.ops.local.free_ports import find_free_addresses
from flobc.ops.local.launcher import HOST, stop_processes
from flobc.ops.local.system import Say, ensure_key, start_node, wait_until_serving
from flobc.ports.topics import get_topic_names


def set_validators(root: Path, count: int, timeout_s: float, say: Say) -> None:
    """Change the number of validators, and return when that many run and are in force.

    This signs with the keys of all validators in the system's directory, so they must be a quorum.

    Args:
        root: The system's directory.
        count: The new number of validators.
        timeout_s: The longest wait for a block that carries out the change.
        say: A function that shows the progress to the user.

    Raises:
        UsageError: If the keys are no quorum.
        FlobcError: If a new validator does not start.
        TransientError: If no block carries out the change in time.
    """
    genesis = load_genesis(root)
    identities = [ensure_key(root, "validator", index) for index in range(count)]
    names_by_key = {
        identity.public_key: name_by_number("validator", index) for index, identity in enumerate(identities)
    }
    # New validators start first, because they must confirm the plan that adds them (CHAIN-15).
    _start_validators(root, count, say)

    system = load_plan(root)
    keys = [load_key_file(path) for path in sorted((root / "nodes").glob("validator-*/key"))]
    log_name = get_topic_names(genesis).log
    log = KafkaTopic(KafkaSettings(system.kafka, "reconfigure"), log_name)
    with log, closing(LedgerClient(system.ledgers)) as ledger:
        while (plan := approve_validators(genesis, ledger, log, names_by_key, keys)) is not None:
            state = wait_for_plan(genesis, ledger, plan, timeout_s, say)
            say(f"Block {state.configured_at} has appointed {len(state.validators)} validators.")

    leaving_processes = [get_process(root, "validator", index) for index in range(count, len(system.validators))]
    for process in leaving_processes:
        say(f"{process.name} stops")
    stop_processes(leaving_processes)
    save_plan(root, dataclasses.replace(system, validators=system.validators[:count]))


def _start_validators(root: Path, count: int, say: Say) -> None:
    """Start those of the first ``count`` validators that do not run, and wait until they serve."""
    system = load_plan(root)
    system = dataclasses.replace(system, validators=find_free_addresses(HOST, count, system.validators))
    save_plan(root, system)  # first, so that `flobc down` finds every process after an interruption

    settings = load_settings(root, load_genesis(root).params)
    stopped_indexes = [index for index in range(count) if get_process(root, "validator", index).pid is None]
    for index in stopped_indexes:
        say(f"validator-{index} starts")
        start_node(root, settings, system, "validator", index)
    for index in stopped_indexes:
        wait_until_serving(root, "validator", index, system.validators[index])
