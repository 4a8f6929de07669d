"""Decides which optimizer steps are the steps of a round, and resets optimizers."""

from collections.abc import Iterator
from typing import Any
from weakref import WeakSet

import torch
from torch import Tensor

from flobc.errors import UsageError

_MAX_UNCOUNTED = 1000
"""Ten times the steps that the critic of a Wasserstein GAN takes before the generator's first one."""


class Stages:
    """Tells the optimizer of a later stage from one that takes turns with the ``first``, as in a GAN.

    An optimizer takes turns once the first one has stepped after it. Any other has replaced the first one.
    """

    def __init__(self, first: Any) -> None:
        self._first = first
        self._has_begun = False
        self._num_uncounted_steps = 0
        self._other_optimizers: WeakSet[Any] = WeakSet()
        self._taking_turns: WeakSet[Any] = WeakSet()

    def note_step(self, optimizer: Any) -> bool:
        """Record a step of an optimizer, and return whether it counts as a step of the round.

        Steps count from the first optimizer's first step on, except those of optimizers that take turns with it.

        Raises:
            UsageError: So many steps in a row have not counted that the round would never end.
        """
        if optimizer is self._first:
            self._has_begun = True
            self._taking_turns |= self._other_optimizers
        else:
            self._other_optimizers.add(optimizer)

        is_counted = self._has_begun and optimizer not in self._taking_turns
        self._num_uncounted_steps = 0 if is_counted else self._num_uncounted_steps + 1
        if self._num_uncounted_steps > _MAX_UNCOUNTED:
            raise UsageError(
                f"The script trains with a {type(optimizer).__name__}, while the federated optimizer takes no step; "
                "call flobc.federate with this one."
            )
        return is_counted


def iterate_weights(optimizer: Any) -> Iterator[Tensor]:
    """Yield the parameters that an optimizer trains."""
    for group in optimizer.param_groups:
        yield from group["params"]


def forget_moments(optimizer: Any) -> None:
    """Remove all that gives an optimizer's next step a direction, and all numbers that are not finite."""
    if not isinstance(optimizer, torch.optim.Adagrad):
        optimizer.state.clear()
    for state in optimizer.state.values():  # Adagrad needs its state, which holds no direction
        state["sum"].nan_to_num_(posinf=0)
