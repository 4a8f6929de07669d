"""How a trainer gets the newest model: by applying steps to the model that it has, or as a whole if that is cheaper.

**Theory of operation.** The newest header is certified. It names its parent by digest, so it proves all earlier
headers, and each header names its step. So every step is checked before it is decoded, and the resulting model is
checked against the newest header too. If a step is not available, the trainer fetches the whole model.

The trainer stores its model on disk now and then, and when it stops. So a restart costs a few steps, not a model.
"""

from __future__ import annotations

import itertools
import logging
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Protocol

from flobc.errors import DataError, PayloadFault
from flobc.learning.task_api.model_digest import compute_model_digest
from flobc.learning.task_api.model_spec import build_step_coding
from flobc.learning.task_api.task import Vector
from flobc.ports.ledger_client import MAX_PAGE, LedgerPeer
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
        """Replace the model. **Raises** OSError."""

    def load(self) -> tuple[Header, Vector] | None:
        """Return the header and the model, or None. Both may be damaged. **Raises** DataError, OSError."""


class ModelUpdater:
    """Keeps the newest model of one process. Thread-safe.

    ``on_fetch`` is called with ``step`` or ``model`` and the size of everything that came from a ledger.
    """

    def __init__(self, genesis: Genesis, ledger: LedgerPeer, saved: SavedModel | None = None) -> None:
        self._genesis = genesis
        self._ledger = ledger
        self._saved = saved
        self._coding = build_step_coding(genesis)
        self._lock = threading.Lock()
        self._held = self._load()
        self._saved_height = None if self._held is None else self._held[0].height
        self.on_fetch: Callable[[str, int], None] = lambda _form, _size_bytes: None

    def get(self, head: Header) -> Vector | None:
        """Return the model (float32[D]) of a certified header, or None if no ledger has it.

        **Raises** TransientError if no ledger answers, DataError if all send another model.
        """
        with self._lock:
            model = None if self._held is None else self._apply_steps(*self._held, head)
            if model is None and (model := self._ledger.get_model(head.model)) is not None:
                self.on_fetch("model", model.nbytes)
            if model is not None:
                self._held = (head, model)
                if self._saved_height is None or abs(head.height - self._saved_height) >= SAVE_BLOCKS:
                    self.save()
            return model

    def save(self) -> None:
        """Store the newest model, unless it is stored. A failure is only logged."""
        held = self._held
        if self._saved is None or held is None or held[0].height == self._saved_height:
            return
        self._saved_height = held[0].height
        try:
            self._saved.save(*held)
        except OSError as error:
            logger.warning("Cannot store the model (%s), so a restart fetches all of it; free disk space.", error)

    def _load(self) -> tuple[Header, Vector] | None:
        try:
            held = None if self._saved is None else self._saved.load()
        except (DataError, OSError) as error:
            logger.warning("The stored model is not used: %s", error)
            return None
        return held if held is not None and self._is_model(held[1], held[0]) else None

    def _is_model(self, model: Vector, header: Header) -> bool:
        spec = self._genesis.model
        return len(model) == spec.size and compute_model_digest(model, spec.chunk_size) == header.model

    def _apply_steps(self, last: Header, model: Vector, head: Header) -> Vector | None:
        """Return the model of ``head`` from the model of ``last``, or None if steps are no cheaper or do not work."""
        if last.model == head.model:
            return model
        try:
            digests = self._list_steps(last, head)
            if digests is None:
                return None
            out = None  # trainings may still use the old model
            with ThreadPoolExecutor(FETCHERS, "flobc-steps") as executor:
                for step in executor.map(
                    lambda digest: self._ledger.get_step(digest, self._coding.size_bytes), digests
                ):
                    if step is None:
                        executor.shutdown(cancel_futures=True)
                        logger.info("the ledgers lack a step after block %d; fetching the whole model", last.height)
                        return None
                    self.on_fetch("step", len(step))
                    model = out = self._coding.apply(model, step, out)
            if not self._is_model(model, head):
                raise DataError(f"they do not give the model of block {head.height}")
        except (DataError, PayloadFault) as error:
            logger.warning("Cannot use the steps after block %d; fetching the whole model: %s", last.height, error)
            return None
        return model

    def _list_steps(self, last: Header, head: Header) -> list[bytes] | None:
        """Return the digests of the steps between two headers, or None if the whole model is smaller.

        **Raises** DataError if the headers between them are not those of this chain.
        """
        most = self._coding.steps_per_model
        # Blocks without a step are rare, so the headers of a much longer gap are not worth fetching.
        if last.chain != head.chain or not 0 < head.height - last.height <= 2 * most + SAVE_BLOCKS:
            return None
        headers = [last]
        while (missing := head.height - last.height - len(headers)) > 0:
            page = self._ledger.list_blocks(last.height + len(headers), min(missing, MAX_PAGE))
            if not page:
                return None
            headers += [block.header for block in page[:missing]]
        headers.append(head)
        if any(child.parent != compute_header_digest(parent) for parent, child in itertools.pairwise(headers)):
            self._ledger.distrust()
            raise DataError(f"a ledger's headers do not lead to block {head.height}")
        digests = [header.model_step for header in headers[1:] if header.model_step is not None]
        return digests if len(digests) <= most else None
