"""Turn an image or a volume and its masks into a small picture."""

import math

import numpy as np
import numpy.typing as npt
import torch
from torch import Tensor

from flobc.learning.frameworks.pytorch.objectives import Objective
from flobc.learning.frameworks.pytorch.predictions import Predictions, has_background_channel

_LARGEST_SIDE = 256
"""A panel of the report has about this many pixels."""


def build_mask_picture(objective: Objective, inputs: object, predictions: Predictions) -> npt.NDArray[np.uint8]:
    """Return the first example's first channel, true mask and predicted mask, of shape (3, H, W).

    Of a volume, this is the slice along the last axis with the largest true mask. The image is black unless the inputs
    are one tensor of the masks' size.
    """
    masks = torch.stack([(predictions.targets * predictions.known)[0], predictions.decisions[0]])
    if predictions.kind == "flags":  # each pixel gets the number of its last channel that is set
        channels = masks[:, int(has_background_channel(objective, predictions)) :].movedim(1, -1)
        masks = (channels * torch.arange(1, channels.shape[-1] + 1)).amax(-1)

    image = torch.zeros(masks.shape[1:])
    if isinstance(inputs, Tensor) and inputs.shape[2:] == image.shape:
        image = inputs[0, 0].cpu().float()
    image = (255 * (image - image.min()) / (image.max() - image.min())).nan_to_num()

    panels = torch.cat([image[None], masks]).to(torch.uint8)
    # Reduce a volume to the slice with the largest true mask.
    while panels.dim() > 3:
        areas = panels[1].flatten(0, -2).count_nonzero(0)
        panels = panels[..., int(areas.argmax())]

    stride = math.ceil(max(panels.shape[1:]) / _LARGEST_SIDE)
    return panels[:, ::stride, ::stride].numpy()
