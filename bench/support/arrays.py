"""The input arrays of all aggregation benchmarks, for FLoBC and for Flower.

The same seed gives the same arrays, so two programs can use the same input without exchanging a file. This module is
imported in FLoBC's and in Flower's environment, so it needs only numpy.
"""

from functools import lru_cache

import numpy as np
from numpy.typing import NDArray

CLIENTS = 64
PARAMETERS = 1_200_000
ROUND_CLIENTS = 10
SEED = 20_211_287
WEIGHT_STD = 0.05
UPDATE_STD = 1e-3
TRIM_SHARE = 0.2  # cut at each end; the peer's default
BYZANTINE = 12  # krum: below a fifth of the clients
_ROLL_STRIDE = 7_919  # a prime, so that each client of a round gets a different perturbation

# The model has several tensors. This is the share of the parameters that each tensor has; the sum must be 1.
LAYER_SHARES = (0.5, 0.25, 0.15, 0.1)


def build_weights(parameters: int = PARAMETERS, seed: int = SEED) -> NDArray[np.float32]:
    """Draw the common model: float32 ``(parameters,)``, normal with standard deviation 0.05."""
    generator = np.random.default_rng([seed, 0])
    return generator.standard_normal(parameters, dtype=np.float32) * np.float32(WEIGHT_STD)


def build_updates(clients: int = CLIENTS, parameters: int = PARAMETERS, seed: int = SEED) -> NDArray[np.float32]:
    """Draw one update per client: float32 ``(clients, parameters)``, normal with standard deviation 1e-3."""
    updates = np.empty((clients, parameters), dtype=np.float32)
    for client in range(clients):
        generator = np.random.default_rng([seed, 1, client])
        generator.standard_normal(dtype=np.float32, out=updates[client])
    updates *= np.float32(UPDATE_STD)
    return updates


def build_num_examples(clients: int = CLIENTS) -> list[int]:
    """Return a number of examples for each client. The numbers differ, so that no program can skip the weighting."""
    return [100 + client for client in range(clients)]


def build_perturbation(client: int, parameters: int = PARAMETERS) -> NDArray[np.float32]:
    """Return a fake update of ``client``, float32 ``(parameters,)``, instead of training.

    Each client gets the same noise, shifted by a different amount. This takes only about 1 ms, so a benchmark measures
    the round and not the training. The result compresses as badly as a real update.
    """
    return np.roll(_noise(parameters), client * _ROLL_STRIDE)


def split_layers(flat: NDArray[np.float32]) -> list[NDArray[np.float32]]:
    """Cut one flat vector into the model's layers, as views."""
    edges = (np.cumsum(LAYER_SHARES)[:-1] * flat.size).astype(int)
    return np.split(flat, edges)


@lru_cache(maxsize=1)
def _noise(parameters: int) -> NDArray[np.float32]:
    return build_updates(clients=1, parameters=parameters)[0]
