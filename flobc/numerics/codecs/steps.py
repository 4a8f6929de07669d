"""Steps: the encoded change from one model of a chain to the next (AGG-50 to AGG-52).

Theory of operation: the aggregation rule and the server optimiser give a *target* model. Validators encode the
difference between the target and the parent with a codec, like an update. The next model is *defined* as the
parent plus this decoded step. So a node that has the parent gets the same model from the step alone, bit for bit. If
the codec has error feedback, what it left out is the chain's residual, which enters the next step.
"""

import itertools
from dataclasses import dataclass
from functools import cached_property

import numpy as np

from flobc.errors import PayloadFault
from flobc.numerics.codecs.chunking import chunk_bounds, count_chunk_bytes, decode_chunks, encode_chunks
from flobc.numerics.codecs.quantization import EncoderInput
from flobc.numerics.codecs.registry import Codec
from flobc.numerics.flat_vectors import LARGEST, NO_MODEL, NOTHING, SMALLEST, BaseModel, Layout
from flobc.numerics.numba_support import Float32s, checked, kernel, read_only
from flobc.numerics.thread_pool import for_each, for_each_range, split_into_tiles

_LARGEST_CHANGE = 2.0**100
_SMALLEST_CHANGE = 2.0**-95
"""Within these limits, every change can be encoded together with any residual, and no number becomes subnormal."""


@dataclass(frozen=True)
class StepCoding:
    """How the steps of one chain are encoded.

    >>> from flobc.numerics.codecs.registry import get_codec
    >>> coding = StepCoding(Layout.uniform(4), get_codec("sparse", 1), 4)
    >>> parent = np.ones(4, np.float32)
    >>> step, residual = coding.encode(np.array([1, 4, 0.5, -1], np.float32), parent, None)
    >>> coding.apply(parent, step).tolist(), residual.tolist()
    ([1.0, 4.0, 1.0, -1.0], [0.0, 0.0, -0.5, 0.0])
    """

    layout: Layout
    codec: Codec
    chunk_size: int

    @cached_property
    def _ends(self) -> list[int]:
        bounds = chunk_bounds(self.layout.size, self.chunk_size)
        return [0, *itertools.accumulate(count_chunk_bytes(each, self.layout, self.codec) for each in bounds)]

    @property
    def size_bytes(self) -> int:
        """The size of every step."""
        return self._ends[-1]

    @property
    def steps_per_model(self) -> int:
        """How many steps together are no larger than a whole model; at least 1."""
        return max(1, 4 * self.layout.size // self.size_bytes)

    def find_bytes(self, start: int, stop: int) -> slice:
        """Return where a step has the coordinates ``[start, stop)``, which must be whole chunks."""
        return slice(self._ends[start // self.chunk_size], self._ends[-(-stop // self.chunk_size)])

    def cut(self, start: int, stop: int) -> StepCoding:
        """Return the coding of the coordinates ``[start, stop)``, which must be whole chunks."""
        return StepCoding(self.layout.cut(start, stop), self.codec, self.chunk_size)

    def encode(self, target: Float32s, parent: Float32s, residual: Float32s | None) -> tuple[bytes, Float32s | None]:
        """Encode the step from one model towards another.

        Args:
            target: The model that the rule and the optimiser ask for, float32[D]. It is overwritten with the
                model that the step leads to.
            parent: The model from which the step starts, float32[D].
            residual: What the codec has left out of earlier steps, float32[D], or None.

        Returns:
            The step, and the new residual, which is None unless the codec has error feedback.
        """
        size = self.layout.size
        checked(target, np.float32, size, "target")
        parent = checked(parent, np.float32, size, "parent")
        for_each_range(size, lambda start, stop: _subtract(target[start:stop], parent[start:stop]))

        if not self.codec.error_feedback:
            new_residual = NOTHING
        elif residual is None:
            new_residual = np.zeros(size, np.float32)
        else:
            new_residual = checked(residual, np.float32, size, "rest").copy()

        encoder_input = EncoderInput(read_only(target), NO_MODEL, new_residual)
        model = BaseModel(parent, shift=0, out=target).build_sum(size)
        chunks, _ = encode_chunks(encoder_input, self.layout, self.codec, self.chunk_size, model)
        _limit(target)
        return b"".join(chunks), new_residual if len(new_residual) else None

    def apply(self, parent: Float32s, step: bytes, out: Float32s | None = None) -> Float32s:
        """Return the model that a step leads to.

        Args:
            parent: The model from which the step starts, float32[D].
            step: The encoded step.
            out: The memory for the result, float32[D], which may be ``parent`` itself. The default is a new array.

        Raises:
            PayloadFault: The bytes are not a step of this chain.
        """
        if len(step) != self.size_bytes:
            raise PayloadFault("bad_length", f"a step of {len(step)} bytes, expected {self.size_bytes}")

        size = self.layout.size
        model = BaseModel(checked(parent, np.float32, size, "parent"), shift=0, out=out).build_sum(size)
        chunks = [memoryview(step)[start:stop] for start, stop in itertools.pairwise(self._ends)]

        def apply_tile(tile: tuple[int, int]) -> None:
            start, stop = tile
            part = model.cut(start, stop)
            first_chunk = start // self.chunk_size
            end_chunk = -(-stop // self.chunk_size)  # rounded up, because the model's last chunk may be short
            tile_chunks = chunks[first_chunk:end_chunk]
            decode_chunks(tile_chunks, self.layout.cut(start, stop), self.codec, self.chunk_size, part)  # type: ignore[arg-type]
            _limit(part.out)

        for_each(split_into_tiles(size, self.chunk_size), apply_tile)
        return model.out


@kernel
def _subtract(target: Float32s, parent: Float32s) -> None:
    largest = np.float32(_LARGEST_CHANGE)
    for i in range(len(target)):
        change = min(max(target[i] - parent[i], -largest), largest)
        target[i] = change if abs(change) >= np.float32(_SMALLEST_CHANGE) else np.float32(0)


@kernel
def _limit(model: Float32s) -> None:
    """Keep the numbers within the range of a model (AGG-1)."""
    largest = np.float32(LARGEST)
    for i in range(len(model)):
        value = min(max(model[i], -largest), largest)
        model[i] = value if abs(value) >= np.float32(SMALLEST) else np.float32(0)
