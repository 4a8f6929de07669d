"""Find the trainers that are members of a chain but do not take part: since when, and why, as far as it is known."""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from flobc.analysis.problem_notices import Notice
from flobc.analysis.site_table import has_body
from flobc.chain.state_replay import replay_core
from flobc.chain.trainer_rounds import TrainerRounds, list_block_trainers, list_trainer_rounds
from flobc.protocol.blocks import Block
from flobc.protocol.consensus.state import CoreState, decode_state
from flobc.protocol.consensus.trainer_entry import TrainerEntry
from flobc.protocol.messages import Join, Status, get_record_type
from flobc.protocol.params import ChainParams
from flobc.protocol.roles.light_client import require_certified
from flobc.protocol.versions import require_rules

if TYPE_CHECKING:
    from flobc.chain.readers import ChainReader

CAUSES = {
    "stopped": "It was stopped",
    "failed": "It reported an error, or a training without a usable result. See its log",
    "budget_spent": "Its privacy budget is spent",
    "finished": "Its script has finished its loop",
    "deadline": "It missed a deadline. Check that it runs, and that --round-timeout gives it enough time",
    "unknown": "It gave no reason. Check that it runs, and that it is not much slower than the others",
}
"""The sentences for each cause of an absence."""

_MANY_ROUNDS = 3
"""A restart or a join costs a trainer up to two rounds."""
_MANY_ROUNDS_DIVISOR = 4
"""Many rounds are at least a quarter. A broker that drops three of seven honest trainers in turn takes more."""


@dataclass(frozen=True)
class Absence:
    """An absent trainer. ``cause`` is a key of ``CAUSES``, and ``last_height`` the round of its last decided update."""

    trainer: bytes
    cause: str
    last_height: int | None

    def describe(self) -> str:
        """Return since when the trainer is absent.

        >>> Absence(bytes(32), "stopped", 7).describe()
        'no update since block 7'
        """
        return "no update in any block" if self.last_height is None else f"no update since block {self.last_height}"


@dataclass(frozen=True)
class MissedRounds:
    """A trainer that is not absent now, but was in ``num_absent`` of its ``num_rounds`` rounds (SYNC-32)."""

    trainer: bytes
    num_absent: int
    num_rounds: int

    def build_notice(self) -> Notice:
        """Return a notice about these past rounds. It describes the model, but raises no alert."""
        sentences = (
            f"The model has less of the data of {{}}, which was absent from {self.num_absent} of its {self.num_rounds} "
            "rounds. If it ran and was fast enough, Kafka has withheld its updates."
        )
        return Notice("absent", "missed_rounds", (self.trainer,), sentences, has_ended=True)


@dataclass(frozen=True)
class Attendance:
    """The trainers that are members after one block, the absent ones, and the others that have missed many rounds."""

    trainers: tuple[bytes, ...]
    absences: tuple[Absence, ...] = ()
    missed_rounds: tuple[MissedRounds, ...] = ()

    @property
    def num_present(self) -> int:
        """The number of trainers that are not absent."""
        return len(self.trainers) - len(self.absences)

    @property
    def taking_part(self) -> int:
        """The number of trainers that are not absent, and have not missed many rounds either."""
        return self.num_present - len(self.missed_rounds)

    def list_notices(self) -> list[Notice]:
        """Return one notice for each trainer that is absent, or has missed many rounds."""
        opening = f"Only {self.taking_part} of {len(self.trainers)} trainers take part: {{}} is absent"
        notices = []
        for absence in self.absences:
            sentences = f"{opening}, with {absence.describe()}. {CAUSES[absence.cause]}."
            notices.append(Notice("absent", absence.cause, (absence.trainer,), sentences))
        return notices + [missed.build_notice() for missed in self.missed_rounds]


def compute_attendance(params: ChainParams, core: CoreState) -> Attendance:
    """Return which trainers take part in this state."""
    absences = []
    missed_rounds = []
    for key, entry in sorted(core.trainers.items()):
        cause = _find_cause(params, entry, core.height)
        num_rounds = entry.rounds_attended + entry.rounds_absent
        if cause is not None:
            absences.append(Absence(key, cause, entry.last_decided_height))
        elif entry.rounds_absent >= max(_MANY_ROUNDS, num_rounds / _MANY_ROUNDS_DIVISOR):
            missed_rounds.append(MissedRounds(key, entry.rounds_absent, num_rounds))
    return Attendance(tuple(sorted(core.trainers)), tuple(absences), tuple(missed_rounds))


def _find_cause(params: ChainParams, entry: TrainerEntry, height: int) -> str | None:
    """Return the key of ``CAUSES`` that explains why a trainer is absent at a height, or None if it takes part."""
    rounds_without_update = height - (entry.last_decided_height or entry.admitted_height)
    if rounds_without_update <= 0:
        return None

    if entry.status is not Status.PRESENT:
        return entry.status.name.lower() if entry.status.has_left else "deadline"

    # If rounds close with a majority, a silent trainer misses no deadline and keeps its status, so count its missed
    # rounds. ``entry.missed`` also counts faulty updates, so it is limited to the rounds without any update.
    silent_rounds = min(entry.missed, rounds_without_update)
    return "unknown" if silent_rounds >= params.sync.liveness_rounds else None


def read_attendance(reader: ChainReader, height: int) -> Attendance:
    """Return which trainers take part at a stored block. If its state is not stored, this may replay the log.

    Raises:
        FlobcError: If the block is invalid, or if its state is neither stored nor follows from the log.
    """
    if height == 0:
        return Attendance(reader.genesis.trainers)
    require_rules(reader.genesis.version, "say which trainers were absent")

    block = reader.require_block(height)
    reader.light_client.require_certified(block.header, block.certificate)

    stored_state = reader.state(block.header.state)
    if stored_state is None and _has_all_trainers(reader, block):
        return Attendance(reader.genesis.trainers)
    core = decode_state(stored_state, block.header.state) if stored_state else replay_core(reader, block.header)
    return compute_attendance(reader.light_client.get_configuration(height + 1).params, core)


def list_known_trainers(reader: ChainReader) -> set[bytes]:
    """Return the first trainers, and all later ones with an update in a stored block. This needs no state.

    Raises:
        FlobcError: If a block is damaged or not certified.
    """
    trainers = set(reader.genesis.trainers)
    is_reconfigured = reader.height > 0 and reader.require_block(reader.height).header.configured_at > 0
    if is_reconfigured or reader.genesis.params.admission.mode != "allowlist":
        counts, _ = read_trainer_rounds(reader, reader.height, bytes.hex)
        trainers.update(bytes.fromhex(item.name) for item in counts)
    return trainers


def read_trainer_rounds(
    reader: ChainReader, height: int, get_name: Callable[[bytes], str]
) -> tuple[tuple[TrainerRounds, ...], int]:
    """Count the rounds up to this height that have an update of each trainer.

    Returns:
        Each trainer's count, and the number of rounds that were counted. Missing and pruned blocks are left out.

    Raises:
        FlobcError: If a block is damaged or not certified.
    """
    counts = Counter(dict.fromkeys(reader.genesis.trainers, 0))
    num_rounds = 0
    for block_height in range(max(1, reader.first), height + 1):
        block = reader.block(block_height)
        if block is not None and has_body(block):
            counts.update(list_block_trainers(require_certified(reader.light_client, block, block_height)))
            num_rounds += 1
    return list_trainer_rounds(counts, get_name), num_rounds


def _has_all_trainers(reader: ChainReader, block: Block) -> bool:
    """Return whether the trainers are still those of the genesis, and each was in all rounds up to this block.

    If so, no trainer is or was absent, and the caller need not replay the log to find that out.
    """
    is_reconfigured = block.header.configured_at or block.header.next_configuration
    if reader.checkpoint is not None or is_reconfigured:  # after a checkpoint, the log may lack earlier joins
        return False

    founders = set(reader.genesis.trainers)
    if list_block_trainers(block) != founders:
        return False
    for height in range(1, block.height):
        trainers = list_block_trainers(reader.require_block(height))
        if trainers and trainers != founders:
            return False

    record_types = {record[0] for record in reader.records() if record}  # a record's first byte is its type
    return bool(record_types) and get_record_type(Join) not in record_types
