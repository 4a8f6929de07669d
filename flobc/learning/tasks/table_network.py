"""Compute the outputs of an exported model of a table with NumPy, because importing torch takes seconds."""

from collections.abc import Mapping
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt

from flobc.learning.data.table_encoding import read_encoding
from flobc.learning.data.task_uri import ENCODING, list_classes
from flobc.learning.tasks.default_training import HIDDEN
from flobc.learning.tasks.export_files import build_other_layers, read_exported_arrays

Floats = npt.NDArray[np.float32]

_PRODUCTS_PER_BATCH = 2**18
"""For more, OpenBLAS wakes its threads, which then spin while the next block is read and take a third of the CPU."""
_FEWEST_ROWS = 32
_BATCHES_PER_CALL = 16


class Layer(NamedTuple):
    """A linear layer: ``weight`` has the shape (outputs, inputs), and ``bias`` the shape (outputs,)."""

    weight: Floats
    bias: Floats


@dataclass(frozen=True)
class TableNetwork:
    """Linear layers with ReLU between them, as ``build_mlp`` and ``build_softmax`` make them."""

    layers: tuple[Layer, ...]

    def score(self, inputs: Floats) -> Floats:
        """Return the outputs, of shape (N, outputs), for the result of ``TableEncoding.encode``."""
        num_rows = max(_FEWEST_ROWS, _PRODUCTS_PER_BATCH // self.layers[0].weight.size)
        end = len(inputs) - len(inputs) % num_rows
        batches = inputs[:end].reshape(-1, num_rows, inputs.shape[1])
        parts = [batches[start : start + _BATCHES_PER_CALL] for start in range(0, len(batches), _BATCHES_PER_CALL)]
        return np.concatenate([self._forward(part) for part in (*parts, inputs[end:])])

    def _forward(self, values: Floats) -> Floats:
        """Return the outputs, of shape (N, outputs), for N inputs in an array of shape (..., width)."""
        *hidden_layers, last = self.layers
        for layer in hidden_layers:
            values = values @ layer.weight.T
            values += layer.bias
            np.maximum(values, np.zeros_like(layer.bias), out=values)  # three times as fast as with a scalar
        outputs: Floats = values @ last.weight.T + last.bias
        return outputs.reshape(-1, len(last.bias))


def load_table_network(path: Path, encoding: Mapping[str, Any]) -> TableNetwork:
    """Return the network in an export with this encoding.

    Raises:
        DataError: The export cannot be read, or has other layers.
    """
    hidden = () if encoding["model"] == "linear" else HIDDEN
    widths = (read_encoding(encoding, str(path)).width, *hidden, len(list_classes(encoding)) or 1)
    shapes: dict[str, tuple[int, ...]] = {}
    for index, (num_inputs, num_outputs) in enumerate(pairwise(widths)):
        place = 1 + 2 * index  # in torch's list of layers, which has Flatten first and ReLU between the linear ones
        shapes |= {f"{place}.weight": (num_outputs, num_inputs), f"{place}.bias": (num_outputs,)}

    tensors = read_exported_arrays(path)
    if {name: tensor.shape for name, tensor in tensors.items() if name != ENCODING} != shapes:
        raise build_other_layers(path)
    arrays = [tensors[name] for name in shapes]
    return TableNetwork(tuple(map(Layer, arrays[::2], arrays[1::2], strict=True)))
