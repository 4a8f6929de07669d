"""Attacks by trainers that know all honest updates. They make the forged update look like an honest one."""

from dataclasses import dataclass
from statistics import NormalDist
from typing import ClassVar

import numpy as np

from flobc.learning.task_api.task import Vector
from flobc.research.attacks.poisoning import AttackContext, OmniscientAttack, add_noise, scale
from flobc.research.attacks.search_space import SearchRange, SearchSpace

_MAX_PROBABILITY = 0.999
"""Probabilities are limited to this value, because the normal quantile of 1 is infinite."""


@dataclass(frozen=True)
class LittleIsEnough(OmniscientAttack):
    """Moves every coordinate by ``z`` standard deviations of the honest updates: mu - z * sigma.

    If ``z`` is 0, the attack uses the largest z with which a defence cannot recognise the forged update. If m of
    the round's n trainers attack, this z is the normal quantile of (n - m - s) / (n - m), s = floor(n / 2 + 1) - m.

    This is algorithm 3 of Baruch, Baruch and Goldberg, NeurIPS 2019 (arXiv 1902.06156).
    """

    search_space: ClassVar[SearchSpace] = {"z": SearchRange(0.1, 10.0, log=True)}
    z: float = 0.0

    def poison_update(self, context: AttackContext) -> Vector:
        """Return mu - z * sigma."""
        mean, deviation = _compute_moments(context)
        z = self.z or self._find_z(context)
        return mean - np.float32(z) * deviation

    def _find_z(self, context: AttackContext) -> float:
        num_honest = len(context.vectors)
        num_attackers = context.attackers
        num_supporters = (num_honest + num_attackers) // 2 + 1 - num_attackers
        probability = (num_honest - num_supporters) / num_honest
        return NormalDist().inv_cdf(min(max(probability, 1 - _MAX_PROBABILITY), _MAX_PROBABILITY))


@dataclass(frozen=True)
class InnerProduct(OmniscientAttack):
    """Publishes the mean of the honest updates, multiplied by -``epsilon``.

    This makes the inner product of the aggregate and the true gradient negative. It is the inner product manipulation
    of Xie, Koyejo and Gupta, UAI 2019 (arXiv 1903.03936).
    """

    search_space: ClassVar[SearchSpace] = {"epsilon": SearchRange(0.05, 20.0, log=True)}
    epsilon: float = 0.5

    def poison_update(self, context: AttackContext) -> Vector:
        """Return -epsilon * mu."""
        mean, _ = _compute_moments(context)
        return scale(mean, -self.epsilon)


@dataclass(frozen=True)
class MinMax(OmniscientAttack):
    """Moves the update as far from the mean of the honest updates as possible without being recognised.

    It publishes mu - gamma * sigma with the largest gamma that keeps the update hidden. An update is hidden if its
    distance to every honest update is at most the largest distance between two honest updates.

    This is min-max, algorithm 1 of Shejwalkar and Houmansadr, NDSS 2021, "Manipulating the Byzantine".
    """

    def poison_update(self, context: AttackContext) -> Vector:
        """Return mu - gamma * sigma."""
        mean, deviation = _compute_moments(context)

        offsets = context.vectors.astype(np.float64) - mean  # (N, D)
        squared_lengths = np.einsum("id,id->i", offsets, offsets)
        squared_distances = squared_lengths[:, None] + squared_lengths[None, :] - 2 * (offsets @ offsets.T)  # (N, N)
        slack = np.maximum(float(squared_distances.max()) - squared_lengths, 0)

        offsets_dot_sigma = offsets @ deviation.astype(np.float64)
        sigma_squared = float(deviation.astype(np.float64) @ deviation)
        if sigma_squared == 0:  # all honest updates are equal
            return mean

        # The squared distance to an honest update is a parabola in gamma, so the paper's search has a closed form.
        # For each update, solve gamma^2 |sigma|^2 + 2 gamma (offset . sigma) = slack, and take the smallest gamma.
        gamma = ((np.sqrt(offsets_dot_sigma**2 + sigma_squared * slack) - offsets_dot_sigma) / sigma_squared).min()
        return mean - np.float32(gamma) * deviation


@dataclass(frozen=True)
class Copycat(OmniscientAttack):
    """Publishes another trainer's update as its own."""

    def poison_update(self, context: AttackContext) -> Vector:
        """Return an honest update."""
        return np.array(context.vectors[context.index % len(context.vectors)])


@dataclass(frozen=True)
class FreeRider(OmniscientAttack):
    """Does not train. Instead, publishes the last change of the chain's model as its own update.

    This update also gets normally distributed noise with the standard deviation ``std``.

    This is the delta weights attack of Lin, Du and Liu (arXiv 1911.12560), with the noise of Fraboni, Vidal and
    Lorenzi (arXiv 2006.11901).
    """

    std: float = 1e-6

    def poison_update(self, context: AttackContext) -> Vector:
        """Return the last step + N(0, std^2)."""
        return add_noise(context.last_step, self.std, context.rng)


def _compute_moments(context: AttackContext) -> tuple[Vector, Vector]:
    """Return mean and standard deviation of each coordinate over the honest updates."""
    updates = context.vectors
    return updates.mean(axis=0, dtype=np.float32), updates.std(axis=0, dtype=np.float32)
