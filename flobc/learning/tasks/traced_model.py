"""Convert an exported model of images or arrays to ONNX, with torch's exporter."""

from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

import torch
from torch import Tensor, nn

from flobc.learning.tasks.exported_model import ExportedModel

if TYPE_CHECKING:
    from onnx import ModelProto


class _Standardised(nn.Module):
    """A module that takes raw values: arrays like those of the training, or pixels of uint8 with the channels last."""

    def __init__(self, module: nn.Module, encoding: Mapping[str, Any]) -> None:
        super().__init__()
        self.module = module
        self.has_pixels = bool(encoding.get("pictures"))
        self.dtype = torch.float32 if self.has_pixels else torch.float64
        self.mean = torch.tensor(encoding["mean"], dtype=self.dtype)
        self.scale = torch.tensor(encoding["scale"], dtype=self.dtype)

    def forward(self, inputs: Tensor) -> Tensor:
        values = inputs.to(self.dtype)
        if self.has_pixels:
            values = values.permute(0, 3, 1, 2) / 255
        scores: Tensor = self.module(((values - self.mean) / self.scale).float())
        return scores


def trace_to_onnx(folder: Path, opset: int, rows: str) -> ModelProto:
    """Return a graph from raw values to the model's outputs. ``rows`` is the name of its free dimension."""
    exported = ExportedModel(folder)
    module = _Standardised(exported.module, exported.encoding).eval()
    shape = exported.encoding["shape"]
    # Two examples, because torch takes a dimension of 1 for a constant.
    example = torch.zeros(2, *shape[1:], shape[0], dtype=torch.uint8) if module.has_pixels else torch.zeros(2, *shape)

    program = torch.onnx.export(
        module,
        (example,),
        input_names=["images" if module.has_pixels else "features"],
        opset_version=opset,
        dynamic_shapes=({0: rows},),
        verbose=False,
    )
    assert program is not None  # only the exporter of TorchScript returns none
    model: ModelProto = program.model_proto
    return model
