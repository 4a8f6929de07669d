"""Run a row with the services that ``flobc up`` starts. All rows share one broker, which saves its start."""

import os
import statistics
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import NamedTuple

import psutil

from bench.pause.system import Services, read_whole_lines
from bench.prediction.padded_task import measure, varying
from bench.prediction.rows import DURATION_S, GROUP, SLOWDOWN, STOP_AT_S, Round, Row, describe_round
from bench.support.processes import add_up, iterate_all, kill_all, select_family
from flobc import DataSource
from flobc.adapters.detached_processes import DetachedProcess, LocalServer
from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.chain.local_system_directory import SystemPlan, get_process, load_plan, save_plan
from flobc.chain.run_directory import load_genesis, load_settings
from flobc.cli.main import main as flobc
from flobc.ops.local.free_ports import find_free_addresses
from flobc.ops.local.launcher import HOST
from flobc.ops.local.redis import start_redis
from flobc.ops.local.system import ensure_key, start_nodes, wait_until_serving
from flobc.ports.ledger_client import build_light_client
from flobc.protocol.blocks import Block
from flobc.protocol.consensus.state import ChainState, decode_state


class SeenBlock(NamedTuple):
    """A block's time of arrival, its state, and its model's accuracy."""

    seen_s: float
    state: ChainState
    accuracy: float


@dataclass(frozen=True)
class Observation:
    """The rounds of a real run, and the shares of all cores that the machine and other programs used meanwhile."""

    rounds: list[Round]
    machine_share: float
    others_share: float


def observe(row: Row, seed: int, kafka: LocalServer) -> Observation:
    """Start a new chain, and return the rounds that it finishes within the row's time."""
    with running_services(row, seed, kafka) as services:
        addresses = load_plan(services.root).ledgers
        block_client = LedgerClient(addresses)
        download_client = LedgerClient(addresses)

        # Closing ``block_client`` ends the thread. The other client stays open until the thread's last download ends.
        with closing(download_client), ThreadPoolExecutor(1) as thread, closing(block_client):
            following = thread.submit(follow, block_client.follow(1), download_client, services.root)
            began_s = wait_for_trainers(services, row.trainers)
            machine_share, others_share = let_train(services, row, began_s)

        seen_blocks = following.result()
        keys = [ensure_key(services.root, "trainer", index).public_key for index in range(row.trainers)]

    rounds = [describe_round(block.state, keys, block.seen_s - began_s, block.accuracy) for block in seen_blocks]
    rounds_in_time = [round_ for round_ in rounds if round_.time_s <= DURATION_S]
    return Observation(rounds_in_time, machine_share, others_share)


@contextmanager
def running_services(row: Row, seed: int, kafka: LocalServer) -> Iterator[Services]:
    """Context manager: run a new chain. At the end, its services are killed, and its files deleted."""
    with ExitStack() as cleanup:
        folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="flobc-bench-")))
        root = folder / "chain"
        options = [f"--{name}={value}" for name, value in row.build_parameters(seed).items()]
        if flobc(["ops", "genesis", "--dir", str(root), *options, "--quiet"]) != 0:
            raise SystemExit(f"The chain of {row.name} was not created; the message above says why.")
        settings = replace(load_settings(root, load_genesis(root).params), attacks=row.attacks)

        redis = start_redis(folder / "redis")
        cleanup.callback(redis.stop, 0)

        ledger, *validators = find_free_addresses(HOST, 1 + row.validators)
        slowdowns = (f"{SLOWDOWN}@{GROUP}",) if row.condition == "slow" else ()
        plan = SystemPlan(kafka.address, redis.address, (ledger,), tuple(validators), row.trainers, slowdowns=slowdowns)
        save_plan(root, plan)

        nodes = [get_process(root, *node) for node in plan.list_nodes()]
        for node in nodes:
            cleanup.callback(kill_with_workers, node)

        # Trainers start last, because a simulated chain has all its validators from the beginning.
        servers = [(role, index) for role, index in plan.list_nodes() if role != "trainer"]
        start_nodes(root, settings, plan, servers)
        wait_until_serving(root, "ledger", 0, ledger)
        for index, address in enumerate(validators):
            wait_until_serving(root, "validator", index, address)
        start_nodes(root, settings, plan, plan.list_nodes())

        yield Services(root, {"kafka": kafka, "redis": redis, **{node.name: node for node in nodes}})


def kill_with_workers(process: DetachedProcess) -> None:
    if (pid := process.pid) is not None:
        kill_all(select_family(list(iterate_all()), pid))


def follow(blocks: Iterator[Block], ledger: LedgerClient, root: Path) -> list[SeenBlock]:
    """Read each block's state and model when it arrives, and return all once the blocks have ended."""
    light_client = build_light_client(load_genesis(root), ledger)
    test_set = varying.load(DataSource()).test

    seen_blocks = []
    for block in blocks:
        seen_s = time.time()
        header = block.header
        light_client.follow(header, block.certificate)

        # A ledger keeps only its newest models and states, so they are read at once.
        core = decode_state(ledger.get_state(header.state), header.state)
        state = light_client.build_state(block, core)
        block_with_body = ledger.get_block(header.height)
        accuracy = measure(ledger.get_model(header.model), test_set).accuracy

        seen_blocks.append(SeenBlock(seen_s, replace(state, head=block_with_body), accuracy))
    return seen_blocks


def wait_for_trainers(services: Services, trainers: int) -> float:
    """Wait until all trainers train, and return the mean time at which they began."""
    paths = [services.root / "nodes" / f"trainer-{index}" / "starts" for index in range(trainers)]
    services.wait_until(lambda: all(map(read_whole_lines, paths)))
    return statistics.fmean(float(read_whole_lines(path)[0]) for path in paths)


def let_train(services: Services, row: Row, began_s: float) -> tuple[float, float]:
    """Wait until the row's time is over. If its condition is ``stopped``, kill a validator on the way.

    Returns:
        The share of all cores that the whole machine used meanwhile, and the share that other programs used.
    """
    started_s = time.time()
    psutil.cpu_percent()  # starts the interval that the next call reports
    cpu_before_s = measure_own_cpu_s(services)

    if row.condition == "stopped":
        time.sleep(max(0, began_s + STOP_AT_S - time.time()))
        validator = services.processes["validator-0"]
        # The measurement at the end will lack the CPU time of the killed validator.
        cpu_before_s -= add_up(select_family(list(iterate_all()), validator.pid or 0)).cpu_s
        kill_with_workers(validator)
    time.sleep(max(0, began_s + DURATION_S - time.time()))

    machine_share = psutil.cpu_percent() / 100
    own_cpu_s = measure_own_cpu_s(services) - cpu_before_s
    own_share = own_cpu_s / (time.time() - started_s) / os.cpu_count()
    return machine_share, max(0, machine_share - own_share)


def measure_own_cpu_s(services: Services) -> float:
    return sum(services.measure_cpu_s().values()) + time.process_time()
