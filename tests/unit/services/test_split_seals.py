"""A broker splits the seals of real services, and ``flobc ops continue-chain`` gives them a chain that trains on."""

from concurrent.futures import Future
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import pytest

from flobc.adapters.filesystem.stores import FileModels
from flobc.adapters.grpc.ledger_server import LedgerServer
from flobc.chain.genesis_file import load_genesis_file
from flobc.cli.main import main
from flobc.ops.doctor.progress import check_progress
from flobc.protocol.messages import Ready, Seal, Timeout, decode_record, encode_record, sign
from flobc.protocol.roles.light_client import LightClient
from flobc.runtime.event_loop import UPDATE_PARTITIONS, Topics
from tests.support import services
from tests.support.dialogue import build_joint_params
from tests.support.memory_topics import MemoryTopic
from tests.support.services import ENDLESS_MS, TASK, ServiceSimulation
from tests.support.settings import make_settings
from tests.support.waiting import wait_until

LAST_HEIGHT = 2
VALIDATORS = range(4)


class SplittingBroker(ServiceSimulation):
    """Connects each service that starts to the log ``log_name``. While ``readys`` is a list, it keeps them there."""

    log_name = "log"
    readys: list[bytes] | None = None

    def open_topics(self) -> Topics:
        log = self.broker.open(self.log_name)
        log.append = lambda key, value, traces=(): self._append(log, value)  # type: ignore[method-assign]
        return Topics(log, self.broker.open("updates", UPDATE_PARTITIONS))

    def _append(self, log: MemoryTopic, record: bytes) -> Future[None]:
        if self.readys is None or not isinstance(decode_record(record), Ready):
            return MemoryTopic.append(log, b"", record)

        self.readys.append(record)
        acknowledged: Future[None] = Future()
        acknowledged.set_result(None)
        return acknowledged

    def write(self, log_name: str, records: list[bytes]) -> None:
        for record in records:
            self.broker.open(log_name).append(b"", record)

    def list_seals(self, log_name: str) -> list[Seal]:
        """Return a log's seals of the block after the last one."""
        records = [decode_record(entry.value) for entry in self.broker.open(log_name).read(0)]
        return [record for record in records if isinstance(record, Seal) and record.height > LAST_HEIGHT]

    def move(self, indices: range, log_name: str) -> None:
        """Let only these validators run, on this log."""
        for index in list(self.validators):
            self.stop_validator(index)
        self.log_name = log_name
        for index in indices:
            self.start_validator(index)

    def collect_readys(self, log_name: str) -> list[bytes]:
        """Let all validators compute the next block on a log, but keep them from locking it."""
        self.readys = readys = []
        self.move(VALIDATORS, log_name)
        self.pause_at(LAST_HEIGHT + 1)
        wait_until(lambda: len({decode_record(ready).validator for ready in readys}) == len(VALIDATORS))
        self.move(range(0), log_name)
        self.readys = None
        return readys


def split_seals(chain: SplittingBroker) -> None:
    """Let two validators seal one block after ``LAST_HEIGHT``, and two another. Then all read the first log."""
    chain.pause_at(LAST_HEIGHT)
    chain.start()
    chain.wait_for_height(LAST_HEIGHT)

    # One more valid record gives the other log's blocks other headers.
    signer = chain.prepared.validators[0]
    timeout = sign(Timeout(chain.blocks.get(1).header.chain, signer.public_key, LAST_HEIGHT + 1, 0), signer)
    chain.write("other", [*chain.read_log(), encode_record(timeout)])
    readys = {log_name: chain.collect_readys(log_name) for log_name in ("log", "other")}

    for log_name, half in (("log", VALIDATORS[:2]), ("other", VALIDATORS[2:])):
        chain.write(log_name, readys[log_name])
        chain.move(half, log_name)
        wait_until(lambda log_name=log_name: len(chain.list_seals(log_name)) == 2)

    chain.move(VALIDATORS, "log")
    wait_until(lambda: len({seal.validator for seal in chain.list_seals("log")}) == len(VALIDATORS))


@pytest.mark.slow
def test_a_chain_that_split_seals_have_ended_continues_from_its_last_certified_model(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """CHAIN-56."""
    params = build_joint_params("bsp", round_timeout_ms=ENDLESS_MS)
    settings = make_settings(task=TASK, trainers=3, validators=4, params=params, chunk_size=4)
    for name in ("old", "new"):
        (tmp_path / name).mkdir()

    with ExitStack() as stack:
        old = SplittingBroker(settings, tmp_path / "old")
        stack.callback(old.stop)
        split_seals(old)

        finding = check_progress(LightClient(old.genesis), [(0.0, record) for record in old.read_log()], 1.0, None)
        assert f"ended for good at block {LAST_HEIGHT}" in finding.message
        assert "continue-chain" in finding.fix

        # The validators of a release take the first model from their own disks.
        last_model = old.get_blocks()[-1].header.model
        assert all(last_model in service.certified_models for _, service in old.validators.values())

        server = LedgerServer(old.genesis, old.blocks, old.states, old.open_models())
        stack.callback(server.stop, 0)
        assert main(["ops", "continue-chain", server.start("127.0.0.1:0"), "--out", str(tmp_path / "out")]) == 0

    genesis = load_genesis_file(tmp_path / "out" / "genesis")
    assert (old.blocks.height, genesis.initial_model) == (LAST_HEIGHT, last_model)

    # The same nodes, with the same keys, get only what the command has written.
    first_model = FileModels(tmp_path / "out" / "initial").get(last_model)
    prepared = replace(old.prepared, genesis=genesis, initial_model=first_model)
    monkeypatch.setattr(services, "prepare_chain", lambda *_: prepared)
    new = ServiceSimulation(settings, tmp_path / "new")
    try:
        new.pause_at(1)
        new.start()
        new.wait_for_height(1)
    finally:
        new.stop()
    assert len(new.get_blocks()[0].accepted) == 3
