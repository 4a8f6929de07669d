"""Train a linear model with Opacus on each file's pooled examples, and print its outputs for the test examples as JSON.

``private_tables.py`` runs this program in the peers' environment.
Usage: python -m bench.peers.opacus_tables EPSILON FILE...
"""

import functools
import json
import math
import sys
import warnings

import numpy as np
import torch
from opacus import PrivacyEngine
from opacus.accountants.utils import get_noise_multiplier
from torch import nn
from torch.nn import functional
from torch.utils.data import DataLoader, TensorDataset

DELTA = 1e-5
EPOCHS = 15
BATCHES = 8
RATE = 0.5
CLIP = 3.0


@functools.cache
def choose_noise(epsilon: float, batches: int) -> float:
    return get_noise_multiplier(
        target_epsilon=epsilon, target_delta=DELTA, sample_rate=1 / batches, steps=EPOCHS * batches, accountant="prv"
    )


def train(features: torch.Tensor, labels: torch.Tensor, epsilon: float) -> nn.Module:
    """Train with SGD, Poisson sampling, and a learning rate that falls to 0."""
    is_number = labels.is_floating_point()
    module = nn.Linear(features.shape[1], 1 if is_number else int(labels.max()) + 1)
    loader = DataLoader(TensorDataset(features, labels), batch_size=math.ceil(len(labels) / BATCHES))

    private, optimizer, batches = PrivacyEngine().make_private(
        module=module,
        optimizer=torch.optim.SGD(module.parameters(), RATE),
        data_loader=loader,
        noise_multiplier=choose_noise(epsilon, len(loader)),
        max_grad_norm=CLIP,
    )

    for epoch in range(EPOCHS):
        optimizer.param_groups[0]["lr"] = RATE * (1 - epoch / EPOCHS)
        for inputs, targets in batches:
            optimizer.zero_grad()
            outputs = private(inputs)
            if is_number:
                loss = functional.mse_loss(outputs[:, 0], targets)
            else:
                loss = functional.cross_entropy(outputs, targets)
            loss.backward()
            optimizer.step()
    return module.eval()


def main(epsilon: str, *files: str) -> None:
    warnings.simplefilter("ignore", UserWarning)  # Opacus warns that its random numbers are not secure
    outputs = []
    for seed, file in enumerate(files):
        torch.manual_seed(seed)
        data = {name: torch.tensor(array) for name, array in np.load(file).items()}
        outputs.append(train(data["features"], data["labels"], float(epsilon))(data["test"]).tolist())
    print(json.dumps({"outputs": outputs}))


if __name__ == "__main__":
    main(*sys.argv[1:])
