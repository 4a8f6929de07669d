"""How a trainer gets the newest model: by applying steps to the model that it has, or as a whole if that is cheaper.

Theory of operation: the newest header is certified. It names its parent by digest, so it proves all earlier
headers, and each header names its step. So every step is checked before it is decoded, and the resulting model is
checked against the newest header too. If a step is not available, the trainer fetches the whole model.

The trainer stores its model on disk now and then, and when it stops. So a restart costs a few steps, not a model.
"""

import itertools
import logging
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple, Protocol

from flobc.errors import DataError
from flobc.learning.task_api.task import Vector
from flobc.node.retention import is_large
from flobc.node.step_replay import StepReplay
from flobc.numerics.codecs.steps import StepCoding
from flobc.ports.ledger_client import MAX_PAGE, LedgerPeer
from flobc.ports.step_prefetch import StepPrefetch, fetch_step
from flobc.protocol.blocks import Header, compute_header_digest
from flobc.protocol.genesis import Genesis

SAVE_BLOCKS = 16
"""The model is stored after this many blocks. Storing each one would cost more than the steps that a crash loses."""
FETCHERS = 8
"""How many steps are requested at once, because each request mostly waits for the network."""

logger = logging.getLogger(__name__)


class SavedModel(Protocol):
    """A place for one model with the header of its block."""

    def save(self, header: Header, model: Vector) -> None:
        """Replace the model.

        Raises:
            OSError: If it cannot be written.
        """

    def load(self) -> tuple[Header, Vector] | None:
        """Return the header and the model, or None. The caller must check that they belong together.

        Raises:
            DataError: If one of them cannot be decoded.
            OSError: If one of them cannot be read.
        """


class _BlockModel(NamedTuple):
    header: Header
    model: Vector


class ModelUpdater:
    """Keeps the newest model of one process. Thread-safe.

    Args:
        genesis: The chain, which says how steps are encoded.
        ledger: Gives headers, steps and whole models.
        saved: Where the model survives a restart. By default, it is only in memory.
        on_fetch: Called with ``step`` or ``model`` and the size in bytes of everything that came from a ledger.

    Attributes:
        on_step: Called like ``CertifiedModels.place_by_step`` when a single step has led to a certified model.
    """

    def __init__(
        self,
        genesis: Genesis,
        ledger: LedgerPeer,
        saved: SavedModel | None = None,
        *,
        on_fetch: Callable[[str, int], None] = lambda _form, _size_bytes: None,
    ) -> None:
        self._ledger = ledger
        self._store = saved
        self._on_fetch = on_fetch
        self._replay = StepReplay(genesis)
        self._coding = self._replay.coding
        self.on_step: Callable[[StepCoding, bytes, bytes, bytes, Vector], None] = lambda *_: None

        self._lock = threading.Lock()
        self._save_lock = threading.Lock()
        self._prefetch: StepPrefetch | None = None
        self._newest = self._load()
        self._last_save_height = None if self._newest is None else self._newest.header.height

    def get(self, head: Header) -> Vector | None:
        """Return the model (float32[D]) of a certified header, or None if no ledger has it.

        Raises:
            TransientError: If no ledger answers.
            DataError: If all ledgers send another model.
        """
        with self._lock:
            model = None if self._newest is None else self._advance(self._newest, head)
            if model is None:
                model = self._ledger.get_model(head.model)
                if model is None:
                    return None
                self._on_fetch("model", model.nbytes)

            if self._prefetch is not None and self._prefetch.height <= head.height:
                self._prefetch = None  # frees the step
            self._newest = _BlockModel(head, model)
            if self._last_save_height is None or abs(head.height - self._last_save_height) >= SAVE_BLOCKS:
                if is_large(len(model)):  # so that the training does not wait for the disk
                    threading.Thread(target=self.save, name="flobc-save").start()
                else:
                    self.save()
            return model

    def prefetch_step(self, parent: Header, digest: bytes) -> None:
        """Start to fetch the step that is announced for the block after ``parent``. This does not block.

        A process that lacks the parent's model does not train in every round, so it fetches steps only on demand.
        """
        newest = self._newest
        has_parent_model = newest is not None and newest.header.model == parent.model

        prefetch = self._prefetch
        has_started = prefetch is not None and prefetch.height > parent.height

        if has_parent_model and not has_started:
            self._prefetch = StepPrefetch(self._ledger, parent.height + 1, digest, self._coding.size_bytes)

    def save(self) -> None:
        """Store the newest model, unless that was already tried. A failure is only logged."""
        with self._save_lock:
            newest = self._newest
            if self._store is None or newest is None or newest.header.height == self._last_save_height:
                return

            # A failure counts too. Otherwise a full disk would cost a write and a warning in every round.
            self._last_save_height = newest.header.height
            try:
                self._store.save(newest.header, newest.model)
            except OSError as error:
                logger.warning("Cannot store the model (%s), so a restart fetches all of it; free disk space.", error)

    def _load(self) -> _BlockModel | None:
        """Return the model that was saved before a restart, or None if it is missing, damaged or not its header's."""
        try:
            stored = None if self._store is None else self._store.load()
        except (DataError, OSError) as error:
            logger.warning("The stored model is not used: %s", error)
            return None
        if stored is None:
            return None

        header, model = stored
        return _BlockModel(header, model) if self._replay.is_model(model, header.model) else None

    def _advance(self, last: _BlockModel, head: Header) -> Vector | None:
        """Return the model of ``head``, computed by applying the blocks' steps to the ``last`` known model.

        Return None if the whole model must be fetched instead: because the steps are larger, missing or wrong.
        """
        if last.header.model == head.model:
            return last.model

        try:
            digests = self._list_steps(last.header, head)
            return None if digests is None else self._apply_steps(last, digests, head)
        except DataError as error:
            height = last.header.height
            logger.warning("Cannot use the steps after block %d; fetching the whole model: %s", height, error)
            return None

    def _apply_steps(self, last: _BlockModel, digests: list[bytes], head: Header) -> Vector | None:
        """Fetch steps and apply them in order. Return None if the ledgers lack one."""

        def fetch(digest: bytes) -> bytes | None:
            return fetch_step(self._ledger, digest, self._coding.size_bytes, self._prefetch)

        only_step = None

        def count(step: bytes | None) -> bytes | None:
            nonlocal only_step
            only_step = step if len(digests) == 1 else None
            if step is not None:
                self._on_fetch("step", len(step))
            return step

        failure = f"they do not give the model of block {head.height}"
        with ThreadPoolExecutor(FETCHERS, "flobc-steps") as executor:
            # The last model is not overwritten, because trainings may still use it.
            steps = map(count, executor.map(fetch, digests))
            model = self._replay.apply(last.model, steps, head.model, failure=failure)
            if model is None:
                executor.shutdown(cancel_futures=True)
                logger.info("the ledgers lack a step after block %d; fetching the whole model", last.header.height)

        if model is not None and only_step is not None:
            self.on_step(self._coding, last.header.model, only_step, head.model, model)
        return model

    def _list_steps(self, last: Header, head: Header) -> list[bytes] | None:
        """Return the digests of the steps that lead from the model of ``last`` to that of ``head``.

        The headers between the two are fetched from a ledger, and checked against ``head``. The result is None if
        fetching the whole model is cheaper, if ``head`` does not come after ``last``, or if the ledger lacks a header.

        Raises:
            DataError: If the headers between them are not those of this chain.
        """
        max_steps = self._coding.steps_per_model
        num_new_blocks = head.height - last.height
        # Blocks without a step are rare, so the headers of a much longer gap are not worth fetching.
        if last.chain != head.chain or not 0 < num_new_blocks <= 2 * max_steps + SAVE_BLOCKS:
            return None

        headers = [last]
        while len(headers) < num_new_blocks:
            num_missing = num_new_blocks - len(headers)
            page = self._ledger.list_blocks(last.height + len(headers), min(num_missing, MAX_PAGE))
            if not page:
                return None
            headers += [block.header for block in page[:num_missing]]
        headers.append(head)

        if any(child.parent != compute_header_digest(parent) for parent, child in itertools.pairwise(headers)):
            raise DataError(f"a ledger's headers do not lead to block {head.height}")

        digests = [header.model_step for header in headers[1:] if header.model_step is not None]
        return digests if len(digests) <= max_steps else None
