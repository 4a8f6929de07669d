"""Large models in a whole system: its broker takes no record above a mebibyte, and its validators are killed."""

import random
import shutil
import time
from pathlib import Path

import psutil
import pytest

from flobc.adapters.kafka.connection import MAX_RECORD_BYTES
from flobc.chain.readers import open_chain
from flobc.chain.run_directory import load_genesis
from flobc.node.retention import CHECKPOINT_ROUNDS, LARGEST_SMALL_SIZE
from tests.support.resources import read_peak_kib
from tests.support.system import WholeSystem, whole_system
from tests.support.topics import read_whole

PARAMETERS = 11_000_000
BLOCKS = 2
TRAINERS = 2
LONG_S = 400.0
BYTES_A_COORDINATE = 2
"""Of the codec ``int16``."""
KEY_BYTES = 32
"""An update's records go under its trainer's key."""
MANY_RECORDS = 20
"""An update of 22 MB cannot be in fewer."""
OPTIONS = (
    f"--task=synthetic:parameters={PARAMETERS}",
    f"--trainers={TRAINERS}",
    "--validators=4",
    "--codec=int16",
    "--round-timeout=120s",
)


@pytest.mark.soak
def test_eleven_million_parameters_pass_a_broker_of_stock_limits(tmp_path: Path) -> None:
    """WIRE-11, WIRE-12: updates go in chunks, each a record that any broker takes."""
    with whole_system(tmp_path / "chain", OPTIONS, ledgers=1) as system:
        properties = (system.root / "kafka" / "server.properties").read_text()
        assert "max.bytes" not in properties, "the broker's limits are not the stock ones"
        assert load_genesis(system.root).model.size >= PARAMETERS

        start_s = time.monotonic()
        rounds_s = [system.wait_for_height(height, LONG_S) for height in range(1, BLOCKS + 1)]
        total_s = time.monotonic() - start_s
        peak_kib = read_peak_kib(system.list_processes())
        report = system.check()
        assert report.height >= BLOCKS
        sizes = measure_records(system)

    seconds = ", ".join(f"{each:.1f}" for each in rounds_s)
    print(f"\nseconds for each of {BLOCKS} blocks after ready: {seconds} ({total_s:.1f} in all)")
    print("peak MiB: " + ", ".join(f"{name} {kib / 1024:.0f}" for name, kib in peak_kib.items()))
    for name, actual in sizes.items():
        print(f"{name}: {len(actual)} records, {sum(actual) / 2**20:.1f} MiB, the largest {max(actual):,} bytes")
        assert max(actual) <= MAX_RECORD_BYTES
    assert len(sizes["updates"]) >= BLOCKS * TRAINERS * MANY_RECORDS
    assert sum(sizes["updates"]) >= BLOCKS * TRAINERS * PARAMETERS * BYTES_A_COORDINATE


@pytest.mark.soak
def test_validators_that_are_killed_together_replay_their_encrypted_updates(tmp_path: Path) -> None:
    """AGG-44, PRIV-7: no peer has the newest vectors then, and the reading keys change twice meanwhile."""
    options = (f"--task=synthetic:parameters={LARGEST_SMALL_SIZE + 1}", "--trainers=2", "--validators=4")
    rng = random.Random(0)

    with whole_system(tmp_path / "chain", options, ledgers=1) as system:
        validators = system.list_names("validator")
        for height in (3, CHECKPOINT_ROUNDS, CHECKPOINT_ROUNDS + 2, 2 * CHECKPOINT_ROUNDS - 1):
            system.wait_for_height(height, LONG_S)
            system.begin_rounds()
            time.sleep(rng.uniform(0, 0.5))  # about a round, so that the stage varies
            for name in validators:
                system.kill(name)
            system.restart()

        # Only the workers die, and then a validator loses all its vectors, although the quorum needs it.
        system.wait_for_blocks(2)
        for name in validators:
            for worker in psutil.Process(system.list_processes()[name]).children():
                worker.kill()
        system.wait_for_blocks(2)

        system.kill_in_a_round("validator-1", "trainer-0", "ledger-0")
        shutil.rmtree(system.get_directory("validator-1") / "models")
        system.restart()
        with system.paused("validator-0"):
            system.wait_for_blocks(3)

        report = system.check()
        assert len(report.recomputed) == report.height

    stopped = open_chain(tmp_path / "chain")
    assert stopped.model(stopped.block(stopped.height).header.model) is not None


def measure_records(system: WholeSystem) -> dict[str, list[int]]:
    """The size of every record of both topics, with the key that an update's has."""
    with system.open_topics() as (log, updates):
        return {
            "log": [len(entry.value) for entry in read_whole(log)],
            "updates": [len(entry.value) + KEY_BYTES for entry in read_whole(updates)],
        }
