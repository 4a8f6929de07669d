"""Verify several parts of a chain as one chain.

Theory of operation: each part, or segment, can be verified alone, from its checkpoint on. Neighbouring parts
share at least one block, or the later part begins right after the earlier one. So three things remain to be checked:
both parts have the same header at their boundary, no block is missing between them, and the model with which the
earlier part ends is the one from which the models of the later part are recomputed.
"""

import dataclasses
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import ExitStack, closing
from dataclasses import dataclass
from typing import TYPE_CHECKING

from flobc.chain.inventory import Inventory, build_inventory
from flobc.chain.readers import ChainReader
from flobc.chain.round_observers import Progress
from flobc.chain.trainer_rounds import list_trainer_rounds
from flobc.chain.verification import (
    Gap,
    Verification,
    VerifyReport,
    describe_beginning,
    describe_skipped,
    describe_span,
    mark_forgotten,
    require_head,
)
from flobc.errors import VerificationError
from flobc.protocol.blocks import compute_header_digest
from flobc.protocol.consensus.state import ChainState

if TYPE_CHECKING:
    from flobc.learning.task_api.task import Vector


@dataclass(frozen=True)
class Segment:
    """Some consecutive blocks of a chain, from ``first`` to ``height``. ``open`` opens their reader.

    ``others`` are the paths of files beside them, which that reader does not list.
    """

    first: int
    height: int
    open: Callable[[], ChainReader]
    others: tuple[str, ...] = ()


def verify_segments(
    segments: Iterable[Segment],
    *,
    full: bool,
    progress: Progress | None = None,
    check: Callable[[ChainReader], Iterable[str]] = lambda _: (),
    head: bytes | None = None,
    models: bool = True,
) -> VerifyReport:
    """Verify each segment like ``verify_chain``, and check that together they are one chain.

    Blocks that were deleted before they were archived cause a warning. All other missing blocks are errors.

    Args:
        segments: The parts of the chain, in any order. Only neighbours are open at the same time.
        full: Whether to also recompute every model whose payloads are stored.
        progress: Called after each block with its height and the newest height of all segments.
        check: Gets each verified segment, checks further rules, and returns the files that it has proven.
        head: The digest of a header that the chain must have.
        models: Whether to read the stored models.

    Returns:
        One report about all segments.

    Raises:
        VerificationError: A segment is invalid, or the segments do not fit together.
        DataError: A segment cannot be read at all.
        TransientError: A server does not answer.
    """
    sorted_segments = sorted(segments, key=lambda segment: (segment.first, segment.height))
    newest_height = max(segment.height for segment in sorted_segments)

    def report_progress(done: int, _segment_total: int) -> None:
        if progress is not None:
            progress(done, newest_height)

    joined = _JoinedSegments(full=full, progress=report_progress, check=check, head=head, models=models)
    with ExitStack() as older_readers:
        for segment in sorted_segments:
            with ExitStack() as new_reader:
                reader = new_reader.enter_context(closing(segment.open()))
                # The next segment is compared with the one that reaches highest, so that one must stay open.
                if joined.take(reader):
                    older_readers.close()
                older_readers.enter_context(new_reader.pop_all())

        return joined.build_report([name for segment in sorted_segments for name in segment.others])


class _JoinedSegments:
    """What was verified so far.

    The log of a live chain's export may certify blocks that the export does not contain. They do not count.
    """

    def __init__(
        self,
        *,
        full: bool,
        progress: Progress,
        check: Callable[[ChainReader], Iterable[str]],
        head: bytes | None,
        models: bool,
    ) -> None:
        self._full = full
        self._reads_models = models
        self._progress = progress
        self._check_segment = check
        self._expected_head = head

        # The segment that reaches the greatest height, and what it ends with.
        self._top_reader: ChainReader | None = None
        self._top_report: VerifyReport | None = None
        self._top_height = 0
        self._state: ChainState | None = None
        self._vectors: dict[bytes, Vector] = {}

        # The sum of all segments.
        self._first_height = 0
        self._num_blocks = 0
        self._num_rejected = 0
        self._headers: set[bytes] = set()
        self._trainer_rounds: Counter[bytes] = Counter()
        self._files = Inventory()
        self._has_study = False
        self._warnings: list[str] = []

        # Which models were recomputed, and why others were not.
        self._recomputed: set[int] = set()
        self._certificate_only: set[int] = set()
        self._gaps: dict[int, Gap] = {}
        self._missing_data = ""

        # Which blocks no log covers.
        self._has_log = True
        self._logged_up_to = 0
        self._unlogged: set[int] = set()
        self._log_lost: set[int] = set()

    def take(self, reader: ChainReader) -> bool:
        """Verify the next segment and its boundary. Return whether it reaches above all others."""
        if self._top_reader is None:
            self._begin(reader)
        else:
            self._check_boundary(self._top_reader, reader)

        # If this segment begins with the last verified block, recomputing continues from that block's model.
        base_vectors = self._vectors if reader.first == self._top_height else None
        verification = Verification(
            reader,
            full=self._full,
            progress=self._progress,
            base=base_vectors,
            models=self._reads_models,
            counted_height=self._top_height,
        )
        report = verification.run()

        self._add(report)
        self._files = self._files.join(verification.build_inventory(self._check_segment(reader)), reader.name)
        self._has_study = self._has_study or reader.study_proof is not None
        self._headers |= verification.headers & {self._expected_head}  # only the expected head is looked up later
        self._missing_data = self._missing_data or verification.missing
        self._gaps |= verification.gaps
        self._trainer_rounds.update(verification.trainer_rounds)

        segment_height = min(report.height, reader.height)
        if self._top_report is not None and segment_height <= self._top_height:
            return False

        num_shared_blocks = max(0, self._top_height - report.first + 1)
        self._num_blocks += report.blocks_checked - num_shared_blocks
        self._top_reader = reader
        self._top_report = report
        self._top_height = segment_height
        self._state = verification.state
        self._vectors = verification.vectors
        return True

    def _begin(self, reader: ChainReader) -> None:
        if reader.archive_fault is not None:
            raise reader.archive_fault
        self._first_height = reader.first
        is_lost = reader.lost == range(1, reader.first)  # an unsigned manifest could name fewer blocks
        self._warnings += _describe_lost(reader) if is_lost else describe_beginning(reader)

    def _check_boundary(self, previous: ChainReader, reader: ChainReader) -> None:
        """Check that ``reader`` belongs to the same chain as ``previous`` and continues it."""
        chain_id = previous.begin().chain
        next_chain_id = reader.begin().chain
        if next_chain_id != chain_id:
            raise VerificationError(
                0,
                "CHAIN-1",
                f"{reader.name} belongs to chain {next_chain_id.hex()[:12]}, but {previous.name} to "
                f"{chain_id.hex()[:12]}",
            )

        top_height = self._top_height
        if reader.first > top_height + 1:
            missing_heights = range(top_height + 1, reader.first)
            # A gap is accepted only if the archive declares exactly these blocks as lost. It is never accepted with an
            # expected head, because that header proves nothing about the blocks on the other side of a gap.
            if reader.lost != missing_heights or self._expected_head is not None:
                verb = "is" if len(missing_heights) == 1 else "are"
                raise VerificationError(
                    missing_heights[0],
                    "CHAIN-8",
                    f"{describe_span(missing_heights)} {verb} missing between {previous.name} and {reader.name}; add "
                    "the missing part of the archive",
                )
            self._warnings += _describe_lost(reader)
            return

        height = min(top_height, reader.height)
        if get_header_digest(previous, height) != get_header_digest(reader, height):
            raise VerificationError(
                height, "CHAIN-8", f"{reader.name} and {previous.name} have different blocks at height {height}"
            )

    def _add(self, report: VerifyReport) -> None:
        """Merge a segment's report. A block counts as logged if the log of any segment covers it."""
        last_logged_height = report.unlogged[0] - 1 if report.unlogged else report.height
        self._unlogged = {height for height in self._unlogged if not report.first <= height <= last_logged_height}
        self._unlogged.update(height for height in report.unlogged if height > self._logged_up_to)
        self._log_lost.update(height for height in report.log_lost if height > self._logged_up_to)
        self._logged_up_to = max(self._logged_up_to, last_logged_height)

        self._recomputed.update(report.recomputed)
        self._certificate_only.update(report.certificate_only)
        self._has_log &= report.has_log
        self._num_rejected += report.rejected_records
        self._warnings += report.warnings

    def build_report(self, others: Iterable[str]) -> VerifyReport:
        """Return one report about all segments. ``others`` are the paths of unchecked files beside them.

        Raises:
            VerificationError: No segment has the expected head, or a study's chain has foreign files (CHAIN-60).
        """
        require_head(self._headers, self._expected_head)
        assert self._top_report is not None

        # FLoBC puts nothing beside a study's chain, and the study's name would vouch for whatever is there.
        files = build_inventory(others, ()).join(self._files)
        if self._has_study and files.foreign:
            raise VerificationError(
                0,
                "CHAIN-60",
                f"{files.foreign[0]!a} is beside a study's chain, which cannot prove it; ask for the folder that "
                "flobc study export writes.",
            )

        report = dataclasses.replace(
            self._top_report,
            files=files,
            first=self._first_height,
            blocks_checked=self._num_blocks,
            recomputed=tuple(sorted(self._recomputed)),
            certificate_only=tuple(sorted(self._certificate_only - self._recomputed)),
            unlogged=tuple(sorted(self._unlogged)),
            rejected_records=self._num_rejected,
            has_log=self._has_log,
            log_lost=tuple(sorted(self._log_lost)),
        )

        if self._state is not None:
            report = mark_forgotten(report, self._gaps, self._state)
            report = dataclasses.replace(
                report, trainers=list_trainer_rounds(self._trainer_rounds, self._state.get_name)
            )
        return dataclasses.replace(report, warnings=(*self._warnings, *describe_skipped(report, self._missing_data)))


def get_header_digest(reader: ChainReader, height: int) -> bytes:
    """Return the digest of a block's header, also of the block right before the reader's first.

    Raises:
        VerificationError: The block is missing.
    """
    start = reader.checkpoint
    if start is not None and height == start.height - 1:
        return compute_header_digest(start.parent)

    block = reader.block(height)
    if block is None:
        raise VerificationError(height, "CHAIN-8", f"the block is missing in {reader.name}")
    return compute_header_digest(block.header)


def _describe_lost(reader: ChainReader) -> tuple[str, ...]:
    if not reader.lost:
        return ()
    span = describe_span(reader.lost)
    return (f"{span[0].upper()}{span[1:]} cannot be checked, because ledgers deleted them before they were archived.",)
