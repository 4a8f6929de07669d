"""Keep certified models, trained models and residuals on the GPU, for as long as it has room for them.

Theory of operation: a node places a certified model once. A task that gets such a handle returns one, so the trained
model is encoded where it lies. These copies are a luxury. The first time that the GPU lacks memory, for them or for a
training, all of them move to the host, the call is repeated, and the process places no further model.
"""

import functools
import logging
import math
import threading
import uuid
import weakref
from collections.abc import Callable, Iterator
from typing import Any, override

import numpy as np
import torch
from torch import Tensor

from flobc.learning.frameworks.pytorch.device import get_device
from flobc.learning.frameworks.pytorch.device_arithmetic import add_blocks, encode_blocks, round_blocks
from flobc.learning.task_api.task import Vector
from flobc.numerics.codecs.placed_updates import computes_like_host
from flobc.numerics.codecs.signs import BLOCK, DECAY
from flobc.numerics.directions import LARGEST_MANTISSA
from flobc.numerics.flat_vectors import LARGEST
from flobc.numerics.handles import DeviceModel, Model, RoundedChange, read_vector

logger = logging.getLogger(__name__)

SMALLEST_PLACED = 1 << 20
"""A smaller model has few chunks, of which the host does the last. It may be stacked with others instead."""
_TILE = 1 << 23
"""This many coordinates are computed at a time. Their intermediate results take about 300 MB."""

_handles: weakref.WeakSet[TorchModel] = weakref.WeakSet()
_lock = threading.RLock()
_is_full = threading.Event()


def place_model(vector: Vector) -> TorchModel | None:
    """Return a copy of a model on this process's GPU, or None if it stays on the host."""
    device = get_device()
    if device.type == "cpu" or len(vector) < SMALLEST_PLACED:
        return None
    return _upload(vector, device)


def move_to_host() -> bool:
    """Move all placed models to the host for good. Return False if there never were any, so that this frees nothing."""
    with _lock:
        handles = list(_handles)
        if _is_full.is_set() or not handles:
            return False
        _is_full.set()
        for handle in handles:
            handle.tensor = handle.tensor.cpu()

    logger.warning(
        "The GPU has too little memory to keep models between trainings, so they now cross to the host in each round, "
        "which is slower. To make room, lower --micro-batch-size."
    )
    return True


def _unless_full[**P, R](compute: Callable[P, R | None]) -> Callable[P, R | None]:
    """Decorate a function that needs memory on the GPU, so that it returns None if there is none."""

    @functools.wraps(compute)
    def attempt(*args: P.args, **kwargs: P.kwargs) -> R | None:
        try:
            return None if _is_full.is_set() else compute(*args, **kwargs)
        except torch.OutOfMemoryError:
            move_to_host()
            return None

    return attempt


@_unless_full
def _upload(vector: Vector, device: torch.device) -> TorchModel | None:
    return TorchModel(to_tensor(vector, device)) if _is_exact(device) else None


@functools.cache
def _is_exact(device: torch.device) -> bool:
    is_exact = computes_like_host(lambda vector: TorchModel(to_tensor(vector, device)))
    if not is_exact:
        logger.warning("%s encodes other bytes than the host, so models cross to the host in each round.", device)
    return is_exact


def to_tensor(model: Model, device: torch.device) -> Tensor:
    """Return a model's numbers on ``device``. They must not be changed."""
    if isinstance(model, TorchModel):
        return model.tensor.to(device)
    return torch.tensor(read_vector(model), device=device)  # unlike from_numpy, this takes read-only arrays


class TorchModel(DeviceModel):
    """A model in a tensor that nothing else changes.

    Attributes:
        tensor: Its numbers, float32 of shape (D,).
        key: Tells it from all other handles in a cache. A digest would need the numbers on the host.
    """

    def __init__(self, tensor: Tensor) -> None:
        self.key = uuid.uuid4().bytes
        with _lock:
            self.tensor = tensor.cpu() if _is_full.is_set() else tensor
            _handles.add(self)

    def __len__(self) -> int:
        return len(self.tensor)

    def __getitem__(self, part: slice, /) -> TorchModel:
        return TorchModel(self.tensor[part])

    def __array__(self, dtype: Any = None, copy: bool | None = None) -> Vector:
        vector: Vector = self.tensor.cpu().numpy()
        vector.flags.writeable = False  # on the host, it shares the tensor's memory
        return np.array(vector, dtype, copy=copy)

    @override
    @_unless_full
    def encode_signs(self, base: Model, residual: Model | None, tail: Vector) -> tuple[bytes, Model] | None:
        trained = self.tensor
        new_residual = _allocate(trained, tail)
        pieces = []
        for tile in _split(len(trained) - len(tail)):
            values = trained[tile] - to_tensor(base[tile], trained.device)
            if residual is not None:
                values += float(DECAY) * to_tensor(residual[tile], trained.device)
            if not values.abs().max() < LARGEST:  # unlike >=, this also finds NaN
                return None

            encoded, left_out = encode_blocks(values.view(-1, BLOCK))
            new_residual[tile] = left_out.view(-1)
            pieces.append(encoded.cpu().numpy().data)
        return b"".join(pieces), TorchModel(new_residual)

    @override
    @_unless_full
    def add_signs(self, blocks: memoryview, tail: Vector) -> Model | None:
        parent = self.tensor
        bulk = len(parent) - len(tail)
        encoded = torch.tensor(np.frombuffer(blocks, np.uint8), device=parent.device).view(bulk // BLOCK, -1)

        model = _allocate(parent, tail)
        for tile in _split(bulk):
            rows = encoded[tile.start // BLOCK : tile.stop // BLOCK]
            model[tile] = add_blocks(parent[tile].view(-1, BLOCK), rows).view(-1)
        return TorchModel(model)

    @override
    @_unless_full
    def round_change(self, origin: Model, *, adds_signs: bool) -> RoundedChange | None:
        end = self.tensor

        def read_changes() -> Iterator[Tensor]:
            for tile in _split(len(end)):
                change = end[tile] - to_tensor(origin[tile], end.device)
                yield torch.nn.functional.pad(change, (0, -len(change) % BLOCK)).view(-1, BLOCK)

        sign_size = 0.0
        if adds_signs:  # their size is the root mean square of the numbers that are not 0
            sums = [(float(change.square().sum()), int(change.count_nonzero())) for change in read_changes()]
            total, count = np.sum(sums, axis=0)
            sign_size = math.sqrt(total / max(1, count))

        rounded = (round_blocks(change + sign_size * change.sign()) for change in read_changes())
        mantissas, peaks, squares = (
            np.concatenate(parts, axis=None)
            for parts in zip(*([part.cpu().numpy() for part in tile] for tile in rounded), strict=True)
        )
        units = peaks.astype(np.float64) / LARGEST_MANTISSA
        return RoundedChange(mantissas[: len(end)], units, sign_size, math.sqrt(squares.sum()))


def _allocate(like: Tensor, tail: Vector) -> Tensor:
    """Return a tensor like ``like`` that ends with ``tail``. The caller fills the rest."""
    tensor = torch.empty_like(like)
    tensor[len(like) - len(tail) :] = to_tensor(tail, like.device)
    return tensor


def _split(size: int) -> list[slice]:
    return [slice(start, min(start + _TILE, size)) for start in range(0, size, _TILE)]
