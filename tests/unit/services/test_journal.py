"""A validator with large vectors stores them rarely, and recovers them whenever it is killed (AGG-44)."""

import itertools
import os
import shutil
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from flobc import RunResult, run
from flobc.adapters.filesystem.key_files import create_key_file
from flobc.adapters.filesystem.stores import FileModels, FilePayloads
from flobc.adapters.prometheus import Metrics
from flobc.chain.validator_journal import ValidatorModels
from flobc.errors import DataError, NotFoundError, TransientError
from flobc.learning.task_api.model_digest import compute_encoded_digest
from flobc.node import retention
from flobc.ops.k8s_jobs.first_model import copy_first_model
from flobc.protocol.blocks import Header
from flobc.protocol.consensus.state import build_closed_round, build_initial_state
from flobc.protocol.encoding import encode
from flobc.runtime.settings import ValidatorSettings
from flobc_validator import requested_checkpoints, scoring_worker, vector_keeper, worker_jobs
from flobc_validator.journaled_payloads import JournaledPayloads
from flobc_validator.scoring_processes import ScoringProcesses

ROUNDS = 5
INTERVAL = 3


class Killed(BaseException):
    """Ends a validator without any cleanup."""


class InlinePool:
    """Builds a pool whose worker is this process. A new pool has lost the worker's memory."""

    def build(self, _workers: int, begin: Any) -> InlinePool:
        worker_jobs._worker = scoring_worker._load_worker(*begin.args)
        return self

    def call(self, function: Callable[..., Any], *arguments: object) -> Any:
        return function(*arguments)

    def kill(self) -> None:
        del worker_jobs._worker


class Validator:
    """A validator without peers, which gets the rounds of a finished run."""

    def __init__(self, chain: RunResult, data: Path) -> None:
        self.chain = chain
        self.data = data
        self.genesis = chain.state.genesis
        self.headers: list[Header] = [build_initial_state(self.genesis).head.header]
        self.headers += [block.header for block in chain.blocks]
        self.height = 0

        FileModels(data / "models").put(self.genesis.initial_model, chain.prepared.initial_model)
        create_key_file(data / "key")
        self.start()

    def start(self) -> None:
        data = self.data
        settings = ValidatorSettings(genesis=data, data=data, kafka="nowhere:1", key=data / "key", index=0, shards=4)
        self.scorer = ScoringProcesses(settings, self.genesis, Metrics(), InlinePool())
        self.payloads = JournaledPayloads(
            FilePayloads(self.data / "payloads", fsync=False), self.scorer.vectors.journal
        )

    def restart(self) -> None:
        self.scorer.close()
        self.start()

    def aggregate(self, height: int) -> None:
        block = self.chain.blocks[height - 1]
        for update in block.body.updates:
            self.payloads.put(update, self.chain.open_chain().payload(update))
        closed = build_closed_round(block, self.genesis.params)
        assert self.scorer.aggregate(closed, self.headers[height - 1]) == block.result

    def advance_to(self, last: int, *, best: int = 0) -> None:
        """Do what the service does for each round. It deletes each update as early as possible."""
        for block in self.chain.blocks[self.height : last]:
            if not any(item.block == block for item in self.scorer.vectors.journal.rounds):
                self.aggregate(block.height)
            self.scorer.vectors.on_certified(block, self.headers[self.height], self.genesis.params)
            self.height = block.height

            self.scorer.vectors.keep_models(frozenset({*block.header.vectors, self.headers[best].model}))
            self.scorer.vectors._disk_work.submit(lambda: None).result()
            self.payloads.drop(block.body.updates)

    def list_checkpoints(self) -> list[int]:
        models = FileModels(self.data / "models")
        return [header.height for header in self.headers if all(map(models.has, header.vectors))]


@pytest.fixture(scope="module")
def chain(tmp_path_factory: pytest.TempPathFactory) -> RunResult:
    directory = tmp_path_factory.mktemp("journal") / "run"
    options = {"codec": "sign", "server_optimizer": "adam", "encryption": False, "chunk_size": 256}
    return run(task="synthetic:parameters=1000", trainers=2, rounds=ROUNDS, directory=directory, **options)


@pytest.fixture(autouse=True)
def large_vectors(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retention, "LARGEST_SMALL_SIZE", 0)
    monkeypatch.setattr(scoring_worker, "OVERWRITTEN_BYTES", 0)
    monkeypatch.setattr(scoring_worker, "prepare_worker", lambda: None)  # it would limit this process's threads
    monkeypatch.setattr(vector_keeper, "CHECKPOINT_ROUNDS", INTERVAL)


@pytest.mark.parametrize("overwritten_bytes", [0, 1 << 30])
def test_vectors_are_stored_rarely_and_updates_stay_until_then(
    chain: RunResult, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, overwritten_bytes: int
) -> None:
    monkeypatch.setattr(scoring_worker, "OVERWRITTEN_BYTES", overwritten_bytes)
    validator = Validator(chain, tmp_path)

    seen = []
    for height in range(1, ROUNDS + 1):
        validator.advance_to(height)
        seen.append((validator.list_checkpoints()[-1], len(validator.payloads.list_headers())))
    validator.scorer.close()

    assert seen == [(0, 2), (0, 4), (3, 0), (3, 2), (3, 4)]


@pytest.mark.slow
def test_a_validator_that_is_killed_at_any_change_of_a_file_computes_the_same_blocks(
    chain: RunResult, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """From the fatal change on, the disk takes no other, also from the validator's second thread."""
    changes_left = [float("inf")]

    def count_changes(change: Callable[..., None]) -> Callable[..., None]:
        def counted(*arguments: Any, **options: Any) -> None:
            changes_left[0] -= 1
            if changes_left[0] < 0:
                raise Killed
            change(*arguments, **options)

        return counted

    monkeypatch.setattr(os, "replace", count_changes(os.replace))
    monkeypatch.setattr(os, "unlink", count_changes(os.unlink))
    monkeypatch.setattr(os, "fsync", lambda _: None)  # a killed process loses nothing that it has written

    for fatal_change in itertools.count():
        validator = Validator(chain, tmp_path / str(fatal_change))
        changes_left[0] = fatal_change
        with suppress(Killed):
            validator.advance_to(ROUNDS - 1)
        was_killed = changes_left[0] < 0
        changes_left[0] = float("inf")

        validator.restart()
        validator.advance_to(ROUNDS)
        validator.scorer.close()
        if not was_killed:
            break
    assert fatal_change > 25


def test_the_models_of_the_journal_follow_from_its_steps_and_the_best_one_outlasts_it(
    chain: RunResult, tmp_path: Path
) -> None:
    """STUDY-20."""
    validator = Validator(chain, tmp_path)
    validator.advance_to(ROUNDS, best=1)
    validator.scorer.close()

    models = ValidatorModels(tmp_path, validator.genesis)
    assert [models.get(header.model) is not None for header in validator.headers[1:]] == [True, False, True, True, True]
    assert not models.has(validator.headers[-1].model)

    step = tmp_path / "steps" / f"{validator.headers[4].model_step.hex()}.step"
    shutil.copy(tmp_path / "steps" / f"{validator.headers[5].model_step.hex()}.step", step)
    with pytest.raises(DataError, match="do not lead to model"):
        models.get(validator.headers[5].model)


def test_a_chain_that_continues_this_one_finds_its_last_model(chain: RunResult, tmp_path: Path) -> None:
    """CHAIN-56: the model is in no checkpoint."""
    old_directory = tmp_path / "old"
    validator = Validator(chain, old_directory)
    validator.advance_to(2)
    validator.scorer.close()
    assert validator.list_checkpoints() == [0]

    model = validator.headers[2].model
    (old_directory / "genesis").write_bytes(encode(validator.genesis))
    (tmp_path / "genesis").write_bytes(encode(replace(validator.genesis, initial_model=model)))
    copy_first_model([str(tmp_path / "genesis"), str(tmp_path / "models"), str(old_directory)])

    assert FileModels(tmp_path / "models").has(model)


def test_a_peer_gets_all_vectors_of_the_newest_block(chain: RunResult, tmp_path: Path) -> None:
    validator = Validator(chain, tmp_path)
    with closing(validator.scorer) as scorer:
        validator.advance_to(2)
        assert validator.list_checkpoints() == [0]

        residual = scorer.vectors.get(validator.headers[2].vectors[-1])
        assert compute_encoded_digest(memoryview(residual.read(0, 4000)), 256) == validator.headers[2].vectors[-1]
        assert validator.list_checkpoints() == [0, 2]


def test_a_peer_gets_the_newest_model_even_if_no_checkpoint_can_be_stored(chain: RunResult, tmp_path: Path) -> None:
    validator = Validator(chain, tmp_path)
    validator.advance_to(2)
    validator.scorer.close()

    assert validator.scorer.vectors.get(validator.headers[2].model) is not None
    assert validator.list_checkpoints() == [0]


def test_a_late_job_does_not_read_overwritten_vectors(chain: RunResult, tmp_path: Path) -> None:
    validator = Validator(chain, tmp_path)
    with closing(validator.scorer):
        validator.advance_to(2)
        with pytest.raises(NotFoundError, match="replaced by newer ones"):
            validator.aggregate(2)
        validator.advance_to(3)


def test_after_a_checkpoint_no_settled_update_is_needed(chain: RunResult, tmp_path: Path) -> None:
    """PRIV-7: a validator stores a checkpoint before it deletes a reading key, and keeps the key if that fails."""
    validator = Validator(chain, tmp_path)
    validator.advance_to(2)
    validator.scorer.close()
    with pytest.raises(TransientError):
        validator.scorer.vectors.store_checkpoint()

    validator.start()
    validator.scorer.vectors.store_checkpoint()
    shutil.rmtree(tmp_path / "payloads")
    validator.restart()
    validator.advance_to(ROUNDS)
    validator.scorer.close()


def test_invalid_update_in_the_journal_gives_no_vectors(chain: RunResult, tmp_path: Path) -> None:
    validator = Validator(chain, tmp_path)
    validator.advance_to(2)
    for path in (tmp_path / "payloads").glob("*.payload"):
        data = path.read_bytes()
        path.write_bytes(data[:-1] + bytes([data[-1] ^ 1]))  # another sign, with the same norm

    validator.restart()
    with closing(validator.scorer), pytest.raises(NotFoundError):
        validator.aggregate(3)


def test_a_client_cannot_cause_a_checkpoint_at_each_block(
    chain: RunResult, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(requested_checkpoints, "MAX_REQUESTED", 1)
    monkeypatch.setattr(requested_checkpoints, "WAIT_S", float("inf"))
    validator = Validator(chain, tmp_path)

    newest_checkpoints = []
    with closing(validator.scorer) as scorer:
        for height in (1, 2, 3):
            validator.advance_to(height)
            assert scorer.vectors.get(validator.headers[height].model) is not None
            newest_checkpoints.append(validator.list_checkpoints()[-1])
    assert newest_checkpoints == [1, 1, 1]


def test_requests_cause_few_checkpoints_but_a_waiting_chain_gets_one() -> None:
    now_s = 0.0
    requested = requested_checkpoints.RequestedCheckpoints(lambda: now_s)
    assert [height for height in range(1, 25) if requested.admit(height)] == [1, 2, 3, 4, 17, 18, 19, 20]
    assert requested.admit(20)

    now_s += requested_checkpoints.WAIT_S
    assert [requested.admit(height) for height in (24, 25)] == [True, False]
