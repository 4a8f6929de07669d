"""Verify a whole chain: apply its log again, and check that this gives exactly the stored blocks.

Theory of operation: the input is a chain from any source; only its genesis is trusted. The verifier applies
every record of the log to the state, as nodes do. Whenever a record certifies a block, the stored block must equal the
certified block. Independently of the log, every stored block must have a quorum's certificate and a body that matches
its header. The updates' shares must fit their weights and norms. Stored models and moments must hash to the digests in
the headers. With ``full``, each model, each moment and each share is also recomputed from the payloads.

So verification finds every record, block or model that was changed, removed or added. The error names the first height
that is affected. If the log ends early or payloads are missing, the report lists what could not be checked.

After Kafka was lost, the log begins with a later round (CHAIN-21). The blocks before it are checked like all others,
except that no log leads to them.

A chain of an earlier protocol version is checked without its rules (CHAIN-40): everything that is signed or hashed, but
not whether the blocks follow from the log, or the models from the updates.
"""

import dataclasses
from collections import Counter, deque
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING

from flobc.chain.block_checks import damage_breaks, require_model_digest, require_same, require_template
from flobc.chain.inventory import MISSING, Inventory, build_inventory
from flobc.chain.privacy_spent import compute_spending, read_spending
from flobc.chain.readers import ChainReader
from flobc.chain.readers.export import GENESIS, LOG, get_block_entry, get_model_entry, get_payload_entry
from flobc.chain.round_observers import Progress
from flobc.chain.trainer_rounds import TrainerRounds, list_block_trainers, list_trainer_rounds
from flobc.chain.update_readers import describe_readers
from flobc.chain.verdict import Verdict, judge_success
from flobc.errors import AuthenticationError, DataError, IncompleteError, VerificationError
from flobc.node.round_results import find_result_defect, get_used
from flobc.protocol.blocks import Block, compute_header_digest
from flobc.protocol.consensus.erasure import is_forgotten
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.consensus.state_machine import fold_log
from flobc.protocol.consensus.unmasking import find_unmasking_defect
from flobc.protocol.messages import Ready, Seal, Signed, read_record
from flobc.protocol.roles.light_client import LightClient, require_body
from flobc.protocol.versions import PROTOCOL_VERSION, is_current_protocol, name_source, require_rules
from flobc.text.formatting import show_count

if TYPE_CHECKING:
    from flobc.chain.model_replay import ModelReplay
    from flobc.learning.task_api.task import Vector


@dataclass(frozen=True)
class VerifyReport:
    """What was checked in a valid chain.

    Attributes:
        chain: The chain id, 32 bytes: the digest of the genesis.
        height: The height of the newest block.
        head: The digest of its header, 32 bytes.
        first: The oldest verified block. Blocks before it were deleted, and are proved only by its certificate.
        blocks_checked: The number of verified blocks.
        recomputed: Heights whose model was recomputed from the updates.
        certificate_only: Heights whose model could not be recomputed, because data was missing.
        unlogged: Heights of stored blocks that come after the end of the log.
        rejected_records: The number of records that broke a rule and changed nothing.
        warnings: Sentences about what could not be checked, and why.
        forgotten: Heights whose model cannot be recomputed any more, because updates had to be forgotten (PRIV-9).
        epsilon: The greatest epsilon that a trainer has spent, or None without differential privacy (PRIV-15).
        log_lost: Heights of blocks whose records were lost with an earlier log (CHAIN-21).
        reconfigurations: Heights of the blocks that changed validators, trainers or params.
        has_log: False if blocks came from ledgers or their export, which store no log.
        readers: Who could read the updates, in words.
        trainers: In how many of the verified blocks each trainer has an update, the one with the fewest first.
        files: How many files are ``proven``, and the paths of all others as the keys of ``unchecked``. Only ``verify``
            lists files.
        protocol: The chain's protocol version. The log of an earlier one is not replayed, so all its blocks are
            ``unlogged``.
    """

    chain: bytes
    height: int
    head: bytes
    first: int
    blocks_checked: int
    recomputed: tuple[int, ...]
    certificate_only: tuple[int, ...]
    unlogged: tuple[int, ...]
    rejected_records: int
    warnings: tuple[str, ...]
    forgotten: tuple[int, ...] = ()
    epsilon: float | None = None
    log_lost: tuple[int, ...] = ()
    reconfigurations: tuple[int, ...] = ()
    has_log: bool = True
    readers: str = ""
    trainers: tuple[TrainerRounds, ...] = ()
    files: Inventory = dataclasses.field(default_factory=Inventory, compare=False)
    protocol: int = PROTOCOL_VERSION

    @property
    def complete(self) -> bool:
        """Whether every requested check was done, so that ``certificate_only`` and ``unlogged`` are empty."""
        return not self.certificate_only and not self.unlogged

    @property
    def verdict(self) -> Verdict:
        """The one result, as ``flobc verify`` and the pages give it: ``genuine``, or ``partial`` with a ``reason``."""
        return self.judge()

    def judge(self, root: str = "") -> Verdict:
        """Return ``verdict``, whose paths lack the prefix ``root``."""
        num_missing = self.height - self.blocks_checked
        missing = [f"it lacks {show_count(num_missing, 'block')}"] if num_missing > 0 else []
        return judge_success(self.files, missing, root)


def verify_chain(reader: ChainReader, *, full: bool, progress: Progress | None = None) -> VerifyReport:
    """Check everything that a reader has; the module's docstring says how.

    Args:
        reader: The chain. Only its genesis is trusted.
        full: Whether to also recompute every model whose payloads are stored.
        progress: Called after each block with its height and the newest known height.

    Returns:
        What was checked, and warnings about what could not be.

    Raises:
        VerificationError: A rule is broken. The error names the first such height.
        DataError: The chain cannot be read at all.
    """
    verification = Verification(reader, full=full, progress=progress)
    report = mark_forgotten(verification.run(), verification.gaps, verification.state)
    warnings = (*describe_beginning(reader), *report.warnings, *describe_skipped(report, verification.missing))
    return dataclasses.replace(report, warnings=warnings)


def require_head(headers: Collection[bytes], expected: bytes | None) -> None:
    """Check that ``--head``, if given, is the digest of one of these linked headers.

    Raises:
        VerificationError: No header has this digest.
    """
    if expected is not None and expected not in headers:
        raise VerificationError(
            0,
            "CHAIN-42",
            f"no block here is the expected head {expected.hex()}, so this copy is older, lacks blocks, or has another "
            "history; get a copy with that block.",
        )


def build_chain_inventory(
    reader: ChainReader, vectors: Iterable[bytes], proven: Iterable[str], *, is_replayed: bool
) -> Inventory:
    """Return which files of a reader are proven (CHAIN-41).

    Args:
        reader: A chain whose blocks are verified.
        vectors: The digests with which stored models were compared.
        proven: The paths of further files that the caller has checked.
        is_replayed: Whether the log leads to all blocks.
    """
    present_files = set(reader.list_files())
    blocks = map(get_block_entry, range(reader.first, reader.height + 1))

    unproven_parts = {}
    if LOG in present_files and is_replayed:
        unproven_parts[LOG] = "its records that led to no block"
    elif LOG not in present_files and present_files and reader.height > 0:  # a reader of servers lists no files at all
        unproven_parts[LOG] = MISSING
    if reader.has_other_bytes():
        unproven_parts[""] = "its bytes outside of the entries"  # the empty path stands for the zip file itself

    return build_inventory(present_files, {GENESIS, *blocks, *map(get_model_entry, vectors), *proven}, unproven_parts)


def require_complete(report: VerifyReport) -> None:
    """Check that no requested check was skipped.

    Blocks from ledgers are accepted without the log, because a quorum of validators signed them. So are those of an
    earlier protocol version.

    Raises:
        IncompleteError: The log ends too early, or a model could not be recomputed.
        OldVersionError: Models of an earlier protocol version were to be recomputed.
    """
    if report.certificate_only:
        require_rules(report.protocol, "recompute its models; verify without --full")

    if report.unlogged and report.has_log and is_current_protocol(report.protocol):
        raise IncompleteError(
            report.unlogged[0],
            "complete verification",
            f"only the certificates of {count_blocks(report.unlogged)} were checked, because the log lacks "
            "their records; verify a copy of the chain with the whole log.",
        )

    if report.certificate_only:
        raise IncompleteError(
            report.certificate_only[0],
            "full verification",
            f"the updates of {count_blocks(report.certificate_only)} are not stored, or cannot be read here, so "
            "their models could not be recomputed; verify without --full, or verify a copy with all updates. If they "
            "are encrypted, give a validator's --secrets, or use flobc chain export --readable.",
        )


def count_blocks(heights: Sequence[int]) -> str:
    """Return the number of blocks and their heights as text."""
    if len(heights) == 1:
        return f"block {heights[0]}"
    return f"{len(heights)} blocks from {heights[0]} to {heights[-1]}"


def describe_old_rules(version: int) -> str:
    """Return what verification cannot check in a chain of an earlier protocol version."""
    return (
        f"This chain has the old protocol version {version}. Only {name_source(version)} can replay its log, and so "
        "check that scores, weights and trust follow from the votes, and the models from the updates."
    )


def describe_skipped(report: VerifyReport, missing: str) -> list[str]:
    """Return a warning for each kind of check that was skipped. ``missing`` says why a model was not recomputed."""
    if not is_current_protocol(report.protocol):
        return [describe_old_rules(report.protocol)]

    warnings = []
    if report.unlogged:
        warnings.append(
            f"The log is too short to cover {describe_span(report.unlogged)}. For this part of the chain, only "
            "certificates were checked; restore the whole log to check everything."
        )

    if report.log_lost:
        warnings.append(
            f"The log of {describe_span(report.log_lost)} was lost, and the validators continued on a new one. "
            "Everything else about this part of the chain was checked; only an archive can still have its log."
        )

    if report.certificate_only:
        total = len(report.certificate_only) + len(report.recomputed)
        warnings.append(
            f"{len(report.certificate_only)} of {total} models could not be recomputed. The first is the model of "
            f"height {report.certificate_only[0]}: {missing.rstrip('.')}. Verify a copy of the chain with all payloads."
        )

    if report.forgotten:
        warnings.append(
            f"{len(report.forgotten)} models from height {report.forgotten[0]} on cannot be recomputed any more, "
            "because the validators were asked to forget updates. Only certificates prove these models."
        )
    return warnings


@dataclass(frozen=True)
class Gap:
    """Why a model was not recomputed: its base model is missing, or else some of these updates.

    Each update is given by its trainer and its base height.
    """

    lacks_base: bool
    updates: tuple[tuple[bytes, int], ...]


def mark_forgotten(report: VerifyReport, gaps: Mapping[int, Gap], state: ChainState) -> VerifyReport:
    """Return the report with the heights that cannot be recomputed because updates had to be forgotten (PRIV-9).

    Args:
        report: A report that lists these heights as ``certificate_only``.
        gaps: Why each of its models was not recomputed, by height.
        state: The newest state, because a request to forget updates comes after the blocks that used them.
    """
    forgotten_heights: list[int] = []
    for height in report.certificate_only:
        gap = gaps[height]
        has_forgotten_base = gap.lacks_base and height - 1 in forgotten_heights
        if has_forgotten_base or any(is_forgotten(state, trainer, base_height) for trainer, base_height in gap.updates):
            forgotten_heights.append(height)

    remaining = tuple(height for height in report.certificate_only if height not in forgotten_heights)
    return dataclasses.replace(report, certificate_only=remaining, forgotten=tuple(forgotten_heights))


def describe_beginning(reader: ChainReader) -> tuple[str, ...]:
    """Return a warning if the reader lacks the chain's first blocks."""
    if reader.first == 1:
        return ()
    return (
        f"The blocks before block {reader.first} were deleted here. To check them too, verify the chain's archive "
        "together with this chain.",
    )


class Verification:
    """Verifies what one reader has, height by height.

    Args:
        reader: The chain, or one segment of it.
        full: Whether to recompute the models.
        progress: Called after each block with its height and the newest known height.
        base: The model and the moments to start from, if this segment continues one that was verified just before.
        models: Whether to read the stored models. Only the explorer does without, for the large ones of ledgers.
        counted_height: The blocks up to this height are not added to ``trainer_rounds``; other segments have them.

    Attributes:
        state: The newest state that the log gives.
        headers: The digests of the verified headers.
        missing: Why the first skipped model was not recomputed, as a clause.
        gaps: What each skipped model lacks, by height.
        trainer_rounds: The number of verified blocks with an update of each trainer, by its key.
    """

    def __init__(
        self,
        reader: ChainReader,
        *,
        full: bool,
        progress: Progress | None = None,
        base: Mapping[bytes, Vector] | None = None,
        models: bool = True,
        counted_height: int = 0,
    ) -> None:
        self._reader = reader
        self._counted_height = counted_height
        self._progress = progress
        self._is_full = full
        self._reads_models = models
        self._has_rules = is_current_protocol(reader.genesis.version)
        self.state = reader.begin()

        self._light_client = LightClient(reader.genesis)
        self._light_client.learn(self.state.reconfigurations)
        start_block = self.state.head
        if start_block.height > 0:  # older blocks were deleted, so this one is accepted by its certificate alone
            self._light_client.jump(start_block.header, start_block.certificate)

        self._base_height = 0  # only the models above it are recomputed
        self._replay = self._build_model_replay(base) if full and self._has_rules else None

        # What the next block is checked with.
        self._parent = start_block.header
        self._params = self.state.params
        self._parent_vectors: tuple[bytes, ...] = ()
        self._last_read_block: Block | None = None
        self._headers_named_early: set[tuple[int, bytes]] = set()  # heights and header digests; see ``_note_rejected``

        # What the report will say.
        self.headers: set[bytes] = set()
        self.missing = ""
        self.gaps: dict[int, Gap] = {}
        self.trainer_rounds: Counter[bytes] = Counter(dict.fromkeys(self.state.core.trainers, 0))
        self._num_rejected = 0
        self._recomputed: list[int] = []
        self._certificate_only: list[int] = []
        self._unlogged_heights: list[int] = []
        self._unstored_heights: list[int] = []
        self._log_lost: list[int] = []
        self._stored_vectors: set[bytes] = set()
        self._proven_updates: list[bytes] = [] if self._replay is None else self._replay.proven_updates

    @property
    def vectors(self) -> dict[bytes, Vector]:
        """The model and the moments of the newest block by digest, if they were recomputed."""
        return {} if self._replay is None else self._replay.vectors

    def _build_model_replay(self, base: Mapping[bytes, Vector] | None) -> ModelReplay:
        """Return what recomputes the models after the genesis, or after the block of a later checkpoint."""
        from flobc.chain.model_replay import ModelReplay  # noqa: PLC0415 - loads numpy and all rules

        start = self._reader.checkpoint
        if start is None or (start.height == 1 and not base):
            return ModelReplay(self._reader)

        self._base_height = start.height
        return ModelReplay(self._reader, start.block.header, base)

    def run(self) -> VerifyReport:
        """Check everything.

        Raises:
            VerificationError: A rule is broken. The error names the first such height.
            DataError: The chain cannot be read at all.
        """
        self._require_chain_id()
        self._check_stored_vectors(0, self._reader.genesis.first_vectors)

        if self._has_rules:
            self._fold_log()
        else:
            deque(self._read_records(), maxlen=0)  # reading a record checks its checksum
        if self.state.height < self._reader.height:
            self._check_unlogged()
        self.trainer_rounds.update(dict.fromkeys(self.state.core.trainers, 0))  # those that joined and stayed silent

        # The light client has seen only stored blocks. If the newest ones are missing, the log gives the head.
        head = self.state.head.header if self._unstored_heights else self._light_client.head
        return VerifyReport(
            chain=self.state.chain,
            height=head.height,
            head=compute_header_digest(head),
            first=self._reader.first,
            blocks_checked=self._light_client.head.height - self._reader.first + 1,
            recomputed=tuple(self._recomputed),
            certificate_only=tuple(self._certificate_only),
            unlogged=tuple(self._unlogged_heights),
            rejected_records=self._num_rejected,
            warnings=tuple(self._build_warnings()),
            epsilon=self._compute_epsilon(),
            has_log=self._reader.has_log,
            log_lost=tuple(self._log_lost),
            reconfigurations=tuple(item.header.height for item in self._light_client.reconfigurations),
            readers=describe_readers(self._reader.genesis, self._light_client.reconfigurations),
            trainers=list_trainer_rounds(self.trainer_rounds, self.state.get_name),
            protocol=self._reader.genesis.version,
        )

    def build_inventory(self, proven: Iterable[str]) -> Inventory:
        """Return the reader's files after ``run``. The caller has checked the files ``proven``."""
        payloads = map(get_payload_entry, self._proven_updates)
        return build_chain_inventory(
            self._reader, self._stored_vectors, (*proven, *payloads), is_replayed=not self._unlogged_heights
        )

    def _compute_epsilon(self) -> float | None:
        """Return the greatest epsilon that a trainer has spent, by the log and by all stored blocks."""
        logged = compute_spending(self.state)
        stored = read_spending(self._reader) if self._unlogged_heights else {}
        return max((*logged.values(), *stored.values()), default=None)

    def _require_chain_id(self) -> None:
        """Check that the genesis belongs to this chain: block 1 or the log must name its digest (CHAIN-1)."""
        try:
            oldest_block = self._reader.block(self._reader.first)
            logged_chain_id = self._find_logged_chain()
        except DataError:
            return  # the later checks report this damage, together with its height

        named_chain_ids = []
        if oldest_block is not None:
            named_chain_ids.append(oldest_block.header.chain)
        if logged_chain_id is not None:
            named_chain_ids.append(logged_chain_id)

        chain_id = self.state.chain
        if named_chain_ids and chain_id not in named_chain_ids:
            raise VerificationError(
                0,
                "CHAIN-1",
                f"the genesis belongs to chain {chain_id.hex()[:12]}, but blocks and log belong to "
                f"{named_chain_ids[0].hex()[:12]}",
            )

    def _find_logged_chain(self) -> bytes | None:
        for data in self._reader.records():
            record = read_record(data)
            if isinstance(record, Signed):
                chain: bytes = record.chain
                return chain
        return None

    def _fold_log(self) -> None:
        """Apply every record, and check each block that the log certifies."""
        for step in fold_log(self.state, self._read_records()):
            self.state = step.after
            if step.broken is not None:
                self._num_rejected += 1
                if not isinstance(step.broken, AuthenticationError):
                    self._note_rejected(step.record)
                continue
            if step.is_recovery:
                self._check_lost_log()
            if step.committed is not None:
                self._check_committed(step.committed)

        # The log may end after a round has closed, but before its block is certified.
        closed_round = self.state.closed
        stored_block = None if closed_round is None else self._read_stored(closed_round.height)
        if closed_round is not None and stored_block is not None:
            require_template(closed_round, stored_block)

    def _read_records(self) -> Iterator[bytes]:
        try:
            yield from self._reader.records()
        except DataError as error:  # unlike ``damage_breaks``, this reads the height after the error
            raise VerificationError(self.state.height + 1, "CHAIN-11", str(error)) from error

    def _note_rejected(self, data: bytes) -> None:
        """Remember what a rejected record says about later blocks, for the checks of those blocks.

        A Ready or Seal record names a header, whose digest covers the log up to the end of its round. So an unchanged
        log has no such record for a height that it has not reached. If a certified block turns out to have the named
        header, an earlier part of the log was changed.
        """
        reached = self.state.height if self.state.closed is None else self.state.height + 1
        record = read_record(data)
        if isinstance(record, Ready | Seal) and record.height > reached:
            self._headers_named_early.add((record.height, record.header))

    def _check_lost_log(self) -> None:
        """Check the stored blocks before the round from which the log continues (CHAIN-21)."""
        last_lost_height = self.state.height
        self._headers_named_early.clear()

        for height in range(self._parent.height + 1, last_lost_height + 1):
            block = self._read_stored(height)
            if block is None and self._reader.is_excerpt:
                return
            if block is None:
                raise VerificationError(height, "CHAIN-8", "the block is missing, although the log has later ones")
            self._log_lost.append(height)
            self._check_model(block)

    def _read_stored(self, height: int) -> Block | None:
        """Return a stored block after the checks that need no log. Return None above the newest block's height."""
        if height > self._reader.height:
            return None
        if self._last_read_block is not None and self._last_read_block.height == height:
            return self._last_read_block

        with damage_breaks(height, "CHAIN-8"):
            block = self._reader.block(height)
        if block is None:
            raise VerificationError(height, "CHAIN-8", "the block is missing, although later blocks are stored")

        self._light_client.accept(block.header, block.certificate)
        require_body(block)
        self._last_read_block = block
        return block

    def _check_committed(self, block: Block) -> None:
        """Check that a block which the log certifies equals the stored block, and then check its model.

        An excerpt's log may certify blocks after its newest stored one. Those are ignored.
        """
        if self._reader.is_excerpt and block.height > self._reader.height:
            return

        if self._is_stored(block):
            self._light_client.follow(block.header, block.certificate)
        else:
            stored_block = self._read_stored(block.height)
            if stored_block is None:
                self._unstored_heights.append(block.height)
            else:
                require_same(block, stored_block)

        self._headers_named_early.clear()
        self._check_model(block)

    def _is_stored(self, block: Block) -> bool:
        """Return whether exactly this block is stored. If not, its stored form is read to find out what differs."""
        with suppress(DataError):
            return self._reader.has_block(block)
        return False

    def _check_unlogged(self) -> None:
        """Check the certificates and models of stored blocks that the log does not reach."""
        first_unlogged = self.state.height + 1
        for height in range(first_unlogged, self._reader.height + 1):
            block = self._read_stored(height)
            if block is None:
                continue

            if (height, compute_header_digest(block.header)) in self._headers_named_early:
                raise VerificationError(
                    first_unlogged,
                    "CHAIN-10",
                    "a record of the log was changed, added or removed: the log contains validators' records about "
                    f"block {height}, but it does not certify block {first_unlogged}",
                )

            self._unlogged_heights.append(height)
            self._check_model(block)

    def _check_model(self, block: Block) -> None:
        """Check a block's result and its stored vectors, and make it the parent of the next block."""
        if self._has_rules:
            self._check_result(block)
        else:
            self._check_payloads(block)

        if self._counted_height < block.height <= self._reader.height:
            self.trainer_rounds.update(list_block_trainers(block))

        self._parent = block.header
        self.headers.add(compute_header_digest(block.header))
        if block.header.next_configuration is not None:
            self._params = block.header.next_configuration.params

        if self._replay is not None and block.height > self._base_height:
            self._recompute_model(self._replay, block)
        self._check_stored_vectors(block.height, block.header.vectors)

        if self._progress is not None:
            self._progress(block.height, max(block.height, self._reader.height))

    def _check_result(self, block: Block) -> None:
        """Check that the rules can give a block's result."""
        defect = find_result_defect(self._params, self._parent, block)
        defect = defect or find_unmasking_defect(self._params, block.body)
        if defect is not None:
            raise VerificationError(block.height, *defect)

    def _check_payloads(self, block: Block) -> None:
        """Check that a block's stored updates are the signed ones. Without the rules, no later check reads them."""
        from flobc.chain.payload_checks import load_payload  # noqa: PLC0415 - loads numpy

        for decision, header in zip(block.body.decisions, block.body.headers, strict=True):
            payload = load_payload(self._reader, block.height, decision.update, header)
            if payload is not None and payload.header == header:
                self._proven_updates.append(decision.update)

        if self._is_full:
            self._certificate_only.append(block.height)
            self.gaps[block.height] = Gap(lacks_base=False, updates=())

    def _recompute_model(self, replay: ModelReplay, block: Block) -> None:
        """Recompute a block's model, or note what is missing for that."""
        missing_data = replay.advance(block)
        if missing_data is None:
            self._recomputed.append(block.height)
            return

        self._certificate_only.append(block.height)
        self.missing = self.missing or missing_data
        used_updates = tuple((header.trainer, header.base_height) for _, header in get_used(block.body))
        self.gaps[block.height] = Gap(replay.lacks_base, used_updates)

    def _check_stored_vectors(self, height: int, digests: tuple[bytes, ...]) -> None:
        """Check the digests of a block's stored vectors, except those that were just checked for its parent."""
        for digest in digests:
            if digest in self._parent_vectors or not self._reads_models:
                continue
            with damage_breaks(height, "AGG"):
                data = self._reader.encoded_model(digest)
            if data is not None:
                require_model_digest(self._reader.genesis, data, digest, height)
                self._stored_vectors.add(digest)

        self._parent_vectors = digests

    def _build_warnings(self) -> list[str]:
        warnings = []
        if self._unstored_heights:
            warnings.append(
                f"The log certifies {describe_span(self._unstored_heights)}, but the block files are missing. A crash "
                "can cause this; continue the run to write them."
            )

        if self._reader.torn_bytes:
            warnings.append(
                f"The last {self._reader.torn_bytes} bytes of the log were ignored, because they are an incomplete "
                "record. This is normal after a crash and during a run."
            )
        return warnings


def describe_span(heights: Sequence[int]) -> str:
    """Return consecutive heights as text."""
    return f"block {heights[0]}" if len(heights) == 1 else f"blocks {heights[0]} to {heights[-1]}"
