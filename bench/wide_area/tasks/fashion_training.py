"""The model and the training code that FLoBC's trainers and Flower's clients share: a perceptron for Fashion-MNIST.

Flower starts a process for each client in each round. So this module imports only numpy and torch, and not even
``torch.optim``, whose first use takes a second.
"""

from __future__ import annotations

import math
import os
from pathlib import Path

import numpy as np
import numpy.typing as npt
import torch
from torch.nn import functional

SHAPES = {"hidden.weight": (800, 784), "hidden.bias": (800,), "output.weight": (10, 800), "output.bias": (10,)}
"""636,010 parameters."""
LEARNING_RATE = 0.05
BATCH_SIZE = 32

Floats = npt.NDArray[np.float32]
Labels = npt.NDArray[np.int64]


def load_examples(name: str) -> tuple[Floats, Labels]:
    """Return standardised images (N, 784) and labels (N,) from the folder that the benchmark has prepared."""
    with np.load(Path(os.environ["FLOBC_BENCH_DATA"], f"{name}.npz")) as file:
        return (file["pixels"] / np.float32(255) - np.float32(0.286)) / np.float32(0.353), file["labels"]


def save_model(vector: Floats, height: int) -> None:
    """Store the model after round ``height``, unless another process has. The file's time says when it existed."""
    path = Path(os.environ["FLOBC_BENCH_MODELS"], f"{height}.npy")
    if not path.exists():
        unfinished = path.with_name(f"unfinished-{os.getpid()}.npy")
        np.save(unfinished, vector)
        unfinished.replace(path)


def draw_model() -> Floats:
    size = sum(map(math.prod, SHAPES.values()))
    return np.random.default_rng(0).uniform(-1 / 28, 1 / 28, size).astype(np.float32)


def train(vector: Floats, features: Floats, labels: Labels, round_number: int) -> Floats:
    """Return the model after one epoch of SGD. The order of batches depends only on the round."""
    trained = torch.tensor(vector)
    tensors = [tensor.requires_grad_() for tensor in _split(trained)]
    order = np.random.default_rng(round_number).permutation(len(labels))
    for start in range(0, len(order), BATCH_SIZE):
        rows = order[start : start + BATCH_SIZE]
        loss = functional.cross_entropy(_predict(tensors, features[rows]), torch.tensor(labels[rows]))
        gradients = torch.autograd.grad(loss, tensors)
        with torch.no_grad():
            for tensor, gradient in zip(tensors, gradients, strict=True):
                tensor.sub_(gradient, alpha=LEARNING_RATE)
    return trained.numpy()


def evaluate(vector: Floats, features: Floats, labels: Labels) -> tuple[float, float]:
    """Return the loss, and the accuracy from 0 to 1."""
    logits = _predict(_split(torch.tensor(vector)), features)
    expected = torch.tensor(labels)
    return float(functional.cross_entropy(logits, expected)), float((logits.argmax(1) == expected).double().mean())


def _split(vector: torch.Tensor) -> list[torch.Tensor]:
    parts = vector.split([math.prod(shape) for shape in SHAPES.values()])
    return [part.view(shape).detach() for part, shape in zip(parts, SHAPES.values(), strict=True)]


def _predict(tensors: list[torch.Tensor], features: Floats) -> torch.Tensor:
    return functional.linear(functional.linear(torch.tensor(features), *tensors[:2]).relu(), *tensors[2:])
