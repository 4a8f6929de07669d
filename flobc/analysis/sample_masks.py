"""Store a few test images with their true and predicted masks, for the report. They are not part of the chain."""

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import numpy.typing as npt

from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.adapters.filesystem.text_files import load_json

MASKS = "masks.json"


@dataclass(frozen=True)
class SampleMasks:
    """Test images with their masks.

    Attributes:
        height: The height of the model that predicted the masks.
        pictures: By title: the image, the true mask and the predicted mask. Shape (3, H, W).
    """

    height: int
    pictures: dict[str, npt.NDArray[np.uint8]]


def save_masks(root: Path, masks: SampleMasks) -> None:
    """Write the masks into a run's directory."""
    stored = {"height": masks.height, "pictures": {title: each.tolist() for title, each in masks.pictures.items()}}
    write_atomically(root / MASKS, [json.dumps(stored).encode(), b"\n"])


def load_masks(root: Path | None) -> SampleMasks | None:
    """Return the masks in a run's directory, or None.

    Raises:
        DataError: If the file is damaged.
    """
    return None if root is None else load_json(root / MASKS, _read_masks, "delete it")


def _read_masks(stored: Any) -> SampleMasks:
    pictures = {title: np.array(each).astype(np.uint8) for title, each in stored["pictures"].items()}
    if not pictures or any(each.ndim != 3 or len(each) != 3 for each in pictures.values()):
        raise ValueError("each picture needs an image and two masks")
    return SampleMasks(int(stored["height"]), pictures)
