"""The model and its data, which client and server share."""

from functools import cache

import numpy as np
import torch
from sklearn.datasets import load_digits
from torch import Tensor, nn


def build_model() -> nn.Module:
    """Return a perceptron with one hidden layer."""
    return nn.Sequential(nn.Linear(64, 64), nn.ReLU(), nn.Linear(64, 10))


@cache
def load_part(part: int, parts: int) -> tuple[Tensor, Tensor]:
    """Return the pixels and labels of one part of the digits."""
    pixels, labels = load_digits(return_X_y=True)
    chosen = np.random.default_rng(0).permutation(len(labels))[part::parts]
    return torch.tensor(pixels[chosen] / 16, dtype=torch.float32), torch.tensor(labels[chosen])
