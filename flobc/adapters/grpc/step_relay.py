"""Pass the next block's step on to trainers while the ledger is still receiving it (CHAIN-65).

Theory of operation: a step crosses two links, from a validator to the ledger and from there to the trainer. The ledger
forwards each piece at once, so both links work at the same time. It can check only the whole step, so it holds the last
piece back until then. If a validator has lied, the stream ends with NOT_FOUND, and the client drops what it has. So no
validator can make an honest ledger give a wrong answer.
"""

import asyncio
from collections.abc import Callable
from typing import Any

import grpc

from flobc.adapters.grpc.generated import pieces_pb2
from flobc.adapters.grpc.streaming import count_pieces, hold_answer, require_first, send, send_piece, send_pieces
from flobc.errors import NotFoundError
from flobc.ports.step_prefetch import StepPrefetch


class StepRelay:
    """Streams the step of the newest locked round. All methods run on the server's loop.

    Args:
        on_new_step: Called when the download of another step has begun.
    """

    def __init__(self, on_new_step: Callable[[], None]) -> None:
        self._prefetch: StepPrefetch | None = None
        self._on_new_step = on_new_step
        self._progress = asyncio.Event()

    def on_progress(self, prefetch: StepPrefetch) -> None:
        """Note that a download has begun, has got another piece, or has ended."""
        if self._prefetch is None or prefetch.height > self._prefetch.height:
            self._prefetch = prefetch
            self._on_new_step()

        # Wake all streams that wait for a piece. Later waits need an event that is not set.
        self._progress.set()
        self._progress = asyncio.Event()

    def get_digest(self, height: int) -> bytes | None:
        """Return the digest of the step that the block at this height will name, or None if it is not known."""
        return self._prefetch.digest if self._prefetch is not None and self._prefetch.height == height else None

    def find(self, digest: bytes) -> StepPrefetch | None:
        """Return the download of this step, unless there is none or it has failed."""
        prefetch = self._prefetch
        if prefetch is None or prefetch.digest != digest:
            return None

        has_failed = prefetch.is_done and prefetch.wait() is None
        return None if has_failed else prefetch

    async def send(
        self, context: grpc.aio.ServicerContext, response: Callable[..., Any], prefetch: StepPrefetch, first: int
    ) -> None:
        """Stream a step: first its size, then each piece from ``first`` on as soon as it has arrived.

        Raises:
            NotFoundError: If the download fails, or pieces that the client may have got were wrong.
        """
        num_pieces = count_pieces(prefetch.size_bytes)
        require_first(first, num_pieces, "piece")

        async with hold_answer(prefetch.size_bytes, is_shared=True):
            await send(context, response(contents=pieces_pb2.Contents(size_bytes=prefetch.size_bytes)))

            # The last piece is held back until the download has checked the whole step.
            index = first
            while not prefetch.is_done:
                pieces = prefetch.pieces
                if index < min(len(pieces), num_pieces - 1):
                    await send_piece(context, response, pieces[index])
                    index += 1
                else:
                    await self._progress.wait()

            step = prefetch.wait()
            may_have_wrong_pieces = index > 0 and not prefetch.were_pieces_right
            if step is None or may_have_wrong_pieces:
                raise NotFoundError("This server did not get the step from a validator; ask again after its block.")
            await send_pieces(context, response, memoryview(step), index)
