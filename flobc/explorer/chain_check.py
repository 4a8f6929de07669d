"""Run the verifier of ``flobc verify`` for the pages. They judge nothing themselves.

Theory of operation: a verdict holds for the blocks that the source had when the verification began. While somebody
looks at a page, it is renewed after a pause that keeps its cost at a tenth of a core. So it follows a growing chain,
and notices a file that is changed later.
"""

import logging
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import dataclass, replace

from flobc.chain.archived_chain import join_archive
from flobc.chain.inventory import Inventory
from flobc.chain.readers import ChainReader
from flobc.chain.verdict import Verdict, judge_error
from flobc.chain.verification import require_complete
from flobc.chain.verify_segments import Segment
from flobc.errors import FlobcError, TransientError
from flobc.ports.telemetry import SILENCE, Meter
from flobc.study_proof.verifier import find_proven_study, verify_with_study

MIN_PAUSE_S = 5.0
_PAUSE_FACTOR = 9
_OUTDATED_S = 60.0
"""If nobody has looked for this long, pages say "checking" again. A file may have changed meanwhile."""
MAX_SERVED_BYTES = 16 * 2**20
"""Larger models of ledgers are checked only when they are downloaded. A ledger computes each one that is asked for."""

OpenSegments = Callable[[], tuple[ChainReader, Sequence[Segment]]]
"""Opens the chain as it is now, as ``open_segments`` does."""

logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class CheckedChain:
    """The ``verdict`` on the blocks up to ``height``, with what the verification says beside it."""

    verdict: Verdict
    height: int = 0
    head: bytes = b""
    warnings: Sequence[str] = ()
    files: Inventory = Inventory()
    has_log: bool = False


class ChainCheck:
    """The verification that all viewers share. It runs on its own thread.

    Attributes:
        result: The newest result, or None until there is one.
        progress: How many blocks the running verification has checked, and of how many; None if none runs.
    """

    def __init__(self, open_segments: OpenSegments, on_result: Callable[[], None], meter: Meter = SILENCE) -> None:
        self.result: CheckedChain | None = None
        self.progress: tuple[int, int] | None = None
        self._open_segments = open_segments
        self._on_result = on_result
        self._meter = meter
        self._changed = threading.Condition()
        self._is_stopping = False
        self._ended_s = -MIN_PAUSE_S - time.monotonic()
        self._took_s = 0.0

    def renew(self, *, soon: bool = False) -> None:
        """Verify again, unless that runs or its pause lasts. With ``soon``, it is only as long as the last check."""
        with self._changed:
            pause_s = self._took_s if soon else max(MIN_PAUSE_S, _PAUSE_FACTOR * self._took_s)
            if self.progress is not None or self._is_stopping or time.monotonic() < self._ended_s + pause_s:
                return
            self.progress = (0, 0)
            is_outdated = time.monotonic() > self._ended_s + pause_s + _OUTDATED_S
            if is_outdated and self.result and self.result.verdict.state != "forged":
                self.result = None
        threading.Thread(target=self._run, name="flobc-verify", daemon=True).start()

    def await_height(self, height: int, timeout_s: float) -> CheckedChain | None:
        """Return ``result`` once it covers this height or has failed, or else after the timeout."""
        deadline_s = time.monotonic() + timeout_s
        is_renewed = False
        with self._changed:
            while time.monotonic() < deadline_s and not self._is_stopping:
                result = self.result
                has_failed = result is not None and not result.head
                if result is not None and (is_renewed if has_failed else result.height >= height):
                    break
                self.renew(soon=True)
                self._changed.wait(0.1)
                is_renewed = self.result is not result
        return self.result

    def stop(self) -> None:
        """Stop the verification after its current block."""
        self._is_stopping = True

    def _run(self) -> None:
        start_s = time.monotonic()
        try:
            result = self._verify()
        except FlobcError as error:
            result = CheckedChain(judge_error(error))
        except Exception as error:  # pages must not stay at "checking"
            logger.exception("the verification has failed")
            result = CheckedChain(Verdict("unreachable", f"The verification failed ({error!r}); please report this."))

        self._meter.add("flobc_web_verifications_total", result=result.verdict.state)
        with self._changed:
            is_unreachable = result.verdict.state == "unreachable"
            if not (is_unreachable and self.result and self.result.verdict.state == "forged"):  # that stays known
                self.result = result
            has_worked = self.progress != (0, 0)
            self.progress = None
            self._ended_s = time.monotonic()
            # A source that does not answer has cost only time, and pages should recover soon after it does.
            self._took_s = 0 if is_unreachable and not has_worked else self._ended_s - start_s
            self._changed.notify_all()
        self._on_result()

    def _verify(self) -> CheckedChain:
        reader, segments = self._open_segments()
        with closing(reader):
            skips_models = reader.is_served and 4 * reader.genesis.model.size > MAX_SERVED_BYTES
            study = find_proven_study(reader)
            report = verify_with_study(segments, study, progress=self._note_progress, models=not skips_models)
        require_complete(report)

        verdict = report.judge(f"{reader.name}/")
        if skips_models and verdict.state == "genuine":
            verdict = replace(verdict, state="partial", reason="each large model is checked only when it is downloaded")
        return CheckedChain(verdict, report.height, report.head, report.warnings, report.files, report.has_log)

    def _note_progress(self, done: int, total: int) -> None:
        if self._is_stopping:
            raise TransientError("The explorer stops.", delay_s=0)
        self.progress = (done, total)


def reopen_whole(reader: ChainReader) -> tuple[ChainReader, list[Segment]]:
    """Open a reader's chain as it is now, with the blocks that its ledgers have archived."""
    whole = join_archive(reader.reopen())
    return whole, [Segment(whole.first, whole.height, lambda: whole)]
