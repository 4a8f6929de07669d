"""A node notices that it has missed a record, and says when seals are split (CHAIN-55, CHAIN-56)."""

import functools
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

from flobc.errors import FlobcError, LogLostError, TransientError
from flobc.node.chain_followers import LiveFollower
from flobc.node.log_monitor import LogMonitor
from flobc.node.schedulers import VirtualScheduler
from flobc.node.topic_threads import TopicReader, merge_garbage
from flobc.ops.doctor.progress import check_progress
from flobc.ports.topics import Entry
from flobc.protocol.blocks import compute_header_digest
from flobc.protocol.consensus.log_recovery import LockedRound
from flobc.protocol.consensus.state import build_initial_state
from flobc.protocol.messages import Seal, encode_record, sign
from flobc.protocol.roles import validator as rules
from flobc.protocol.roles.duty_types import Publish
from flobc.protocol.roles.light_client import LightClient
from flobc.protocol.roles.log_divergence import CHECKED_BLOCKS, Reading, advance_reading, get_check_delay_ms
from tests.support.dialogue import build_joint_params, digest
from tests.support.hand_scheduler import HandScheduler
from tests.support.memory_topics import MemoryBroker
from tests.support.reconfiguration import ChangingChain

HOUR_MS = 3_600_000


class Node:
    """A follower with a monitor. ``log`` is what the broker gives on a second reading."""

    def __init__(self, chain: ChangingChain) -> None:
        self.log = chain.log
        self.log_start = 0
        self.clock = VirtualScheduler(ThreadPoolExecutor(1))
        self.follower = LiveFollower(MemoryBroker().open("log"), build_initial_state(chain.genesis), self.clock)
        self.follower.expect({})

        self.checks: list[int] = []
        self.mismatches: list[LogLostError] = []
        self.issues: list[str | None] = []
        self.monitor = LogMonitor(
            self.follower, self.clock, self.read_again, on_mismatch=self.mismatches.append, on_issue=self.issues.append
        )

    def read_again(self, reading: Reading, end: int, done: Callable[[Reading | None], None]) -> None:
        self.checks.append(reading.offset)
        if reading.offset < self.log_start:
            self.clock.post(functools.partial(done, None))
            return

        for offset in range(reading.offset, min(end, len(self.log))):
            reading = advance_reading(reading, offset, self.log[offset])
        self.clock.post(functools.partial(done, reading))

    def read(self, missed: int | None = None) -> None:
        for offset in range(self.follower.offset, len(self.log)):
            if offset != missed:
                self.monitor.take([Entry(0, offset, self.log[offset])])
        self.wait(1)

    def wait(self, duration_ms: int) -> None:
        has_passed: list[bool] = []
        self.clock.call_later(duration_ms, lambda: has_passed.append(True))
        self.clock.run_until(lambda: bool(has_passed))


def build_seal(chain: ChangingChain, validator: int, height: int, header: bytes) -> Seal:
    signer = chain.validators[validator]
    return sign(Seal(chain.state.chain, signer.public_key, height, header), signer)


def test_every_missed_record_is_noticed_as_soon_as_the_others_go_on() -> None:
    chain = ChangingChain(params=build_joint_params())
    for _ in range(2):
        chain.play_round()
    num_records = len(chain.log)
    chain.play_round()

    for missed in range(num_records):
        node = Node(chain)
        node.read(missed)
        assert (len(node.mismatches), node.issues) == (1, []), missed


@pytest.mark.parametrize("loses_end", [False, True])
def test_a_wrong_reading_is_noticed_although_no_validator_gets_as_far_as_a_ready(loses_end: bool) -> None:
    chain = ChangingChain()
    chain.play_round()
    chain.votes(chain.update(0), 1000, 1000, 1000)
    node = Node(chain)
    node.read(missed=None if loses_end else len(chain.log) - 2)
    if loses_end:
        chain.log.pop()
    assert not node.mismatches

    node.wait(get_check_delay_ms(chain.state, num_checks=0))
    assert "after block 1 may be wrong" in str(node.mismatches[0])


def test_a_chain_that_rests_is_checked_ever_more_rarely_and_only_for_its_last_blocks() -> None:
    chain = ChangingChain()
    closing_offsets = []
    for _ in range(CHECKED_BLOCKS + 1):
        chain.close_round()
        closing_offsets.append(len(chain.log))
        chain.commit()
    node = Node(chain)
    node.read()

    node.wait(HOUR_MS)
    assert set(node.checks) == {closing_offsets[1]}
    assert 6 <= len(node.checks) <= 12

    node.log_start = closing_offsets[-2]  # as if ledgers had deleted old records
    node.wait(HOUR_MS)
    assert (node.mismatches, node.issues, node.checks[-1]) == ([], [], node.log_start)


def test_a_certificate_does_not_prove_a_reading() -> None:
    """A quorum has missed the same record, and has certified blocks that no other reader of the log reaches."""
    chain = ChangingChain()
    for _ in range(3):
        chain.play_round()
    node = Node(chain)
    node.read()
    chain.log[1] = chain.log[2]

    node.wait(get_check_delay_ms(chain.state, num_checks=0))
    assert (len(node.mismatches), node.monitor.first_checked_offset) == (1, 0)


def test_neither_a_liar_nor_replays_make_a_node_read_again() -> None:
    chain = ChangingChain()
    chain.play_round()
    chain.close_round()
    chain.lock()
    chain.log += chain.log * 2
    chain.log += [encode_record(build_seal(chain, 3, height, digest("junk", height))) for height in range(1, 9)]

    node = Node(chain)
    node.read()
    assert (node.checks, node.issues) == ([], [])


def test_records_of_another_log_cost_one_check_and_are_reported_until_the_next_block() -> None:
    other = ChangingChain()
    for _ in range(3):
        other.play_round()
    chain = ChangingChain()
    chain.play_round()
    node = Node(chain)
    for _ in range(5):
        chain.log += other.log[-3:]
        node.read()
    assert (len(node.checks), node.mismatches, len(node.issues)) == (1, [], 1)
    assert "Kafka shows them other records" in str(node.issues[0])

    chain.play_round()
    node.read()
    assert node.issues[1:] == [None]


def lock_on_two_logs(chain: ChangingChain) -> LockedRound:
    """Lock one header of block 1, lose the log, and lock another. Return the first round."""
    chain.close_round(0, 1)
    abandoned = chain.lock()
    chain.lose_log()
    chain.close_round(1, 2)
    chain.lock()
    return abandoned


@pytest.mark.parametrize(
    ("here", "elsewhere", "words"),
    [
        ([0, 1], [2, 3], "has ended for good at block 0"),
        ([0], [2, 3], "cannot continue on this log"),
        ([0, 1], [3], None),
    ],
)
def test_nodes_and_the_doctor_say_what_split_seals_mean(
    here: list[int], elsewhere: list[int], words: str | None
) -> None:
    chain = ChangingChain()
    abandoned = compute_header_digest(lock_on_two_logs(chain).header)
    chain.seal_locked(here)

    for validator in elsewhere:
        seal = build_seal(chain, validator, 1, abandoned)
        role = rules.build_role(chain.genesis, seal.validator, seal)
        assert Publish(seal) in rules.get_first_duties(role, chain.state)
        chain.log.append(encode_record(seal))
        role = rules.on_record_refused(role, chain.state, chain.log[-1])
        assert not [duty for duty in rules.get_first_duties(role, chain.state) if isinstance(duty, Publish)]

    node = Node(chain)
    node.read()
    node.wait(HOUR_MS)
    assert not node.mismatches
    assert [words in str(issue) for issue in node.issues] == ([] if words is None else [True])

    finding = check_progress(LightClient(chain.genesis), [(0.0, record) for record in chain.log], 1.0, rounds=None)
    is_final = len(here) + len(elsewhere) == 4
    assert ("(2 and 2 seals, but 3 must agree)" in finding.message, finding.level == "problem") == (is_final, is_final)


@pytest.mark.parametrize("batch_size", [7, 150, 1_000])
def test_merged_garbage_hides_no_valid_record_and_does_not_change_the_reading(batch_size: int) -> None:
    """WIRE-17, CHAIN-55: the second reading agrees, wherever the batches of the first one ended."""
    chain = ChangingChain(params=build_joint_params())
    chain.play_round()
    garbage = [b"\x01"] * 100
    chain.log[:] = [*garbage, *chain.log[:3], *garbage, *chain.log[3:], *garbage]

    node = Node(chain)
    entries = [Entry(0, offset, record) for offset, record in enumerate(chain.log)]
    starts = range(0, len(entries), batch_size)
    for start in starts:
        node.monitor.take(merge_garbage(entries[start : start + batch_size]))
    node.wait(HOUR_MS)

    assert node.follower.state.head == chain.state.head
    assert node.follower.offset == len(chain.log)
    assert 0 < node.follower.rejected.total() <= len(starts)
    assert node.checks
    assert not node.mismatches


def test_a_deleted_log_is_noticed_during_a_second_reading() -> None:
    """CHAIN-55: Kafka does not answer a request for the offsets of a topic that it lacks."""

    class DeletedTopic:
        def seek(self, positions: object) -> None:
            pass

        def starts(self) -> dict[int, int]:
            raise TransientError("no answer", delay_s=0.01)

        def require_unchanged(self) -> None:
            raise LogLostError("deleted")

    loop = HandScheduler()
    failures: list[FlobcError] = []
    reader = TopicReader(DeletedTopic(), loop, take=print, on_failure=failures.append)  # type: ignore[arg-type]
    reader.read_again(Reading(0), 1, done=print)
    reader.start({0: 1})

    loop.run_until(lambda: bool(failures))
    reader.stop(1)
    assert [type(failure) for failure in failures] == [LogLostError]
