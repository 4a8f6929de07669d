"""Store small images in the JSON record of a trial."""

from collections.abc import Mapping
from typing import Any

import numpy as np
import numpy.typing as npt

from flobc.research.experiments.privacy_attacks.base import Table

Pictures = npt.NDArray[np.uint8]
_BRIGHTEST = 255
_COLOURS = 3


def encode_pictures(images: Table, low: float, high: float) -> list[str]:
    """Return each row of ``images`` as hexadecimal bytes, from 00 for ``low`` to ff for ``high``."""
    shares = np.clip((images - low) / (high - low), 0, 1)
    return [row.tobytes().hex() for row in np.rint(_BRIGHTEST * shares).astype(np.uint8)]


def decode_pictures(leakage: Mapping[str, Any]) -> dict[str, Pictures]:
    """Return the private images and each position's reconstructions, as (N, H, W) or (N, H, W, 3) each.

    The result is empty if the attack recovers no images.
    """
    if "images" not in leakage:
        return {}

    channels, height, width = [1, 1, 1, *leakage["shape"]][-3:]  # missing leading axes have the length 1
    decoded = {}
    for name, images in leakage["images"].items():
        pixels = np.frombuffer(bytes.fromhex("".join(images)), np.uint8).reshape(-1, channels, height, width)
        decoded[name] = pixels.transpose(0, 2, 3, 1) if channels == _COLOURS else pixels[:, 0]
    return decoded
