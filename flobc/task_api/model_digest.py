"""The digest of a model. This module does not import torch, so stores and clients load quickly."""

from __future__ import annotations

import numpy as np
from numpy.typing import NDArray

from flobc.numerics.thread_pool import for_each
from flobc.protocol.merkle import leaf_hash, root_of_hashes


def compute_model_digest(model: NDArray[np.float32], chunk_size: int) -> bytes:
    """Return the model's Merkle root over its chunks as little-endian float32 bytes (AGG).

    **Shapes**: model (D,), float32.
    """
    data = np.ascontiguousarray(model, dtype="<f4").data.cast("B")
    width = 4 * chunk_size
    return root_of_hashes(for_each(range(0, len(data), width), lambda start: leaf_hash(data[start : start + width])))
