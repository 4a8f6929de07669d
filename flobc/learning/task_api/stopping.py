"""Stop a training between two of its steps, when a new block has made the rest of it useless.

A trainer runs each training inside ``stoppable_by``, and the task's loop asks ``should_stop`` after each step. The
signal belongs to the calling thread, so it also reaches a loop that is wrapped by code which knows nothing of it.
"""

import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar

_NO_LIMIT = sys.maxsize


class StopSignal:
    """Tells one training when to stop.

    Args:
        max_steps: After how many steps it stops even without ``set``. A simulation knows this in advance.
    """

    def __init__(self, max_steps: int = _NO_LIMIT) -> None:
        self._max_steps = max_steps

    def get_max_steps(self) -> int:
        """Return how many steps the training may take, or 0 once the signal is set."""
        return self._max_steps

    def set(self) -> None:
        """Stop the training after its current step. Any thread may call this."""
        self._max_steps = 0

    def is_set(self) -> bool:
        """Return whether ``set`` was called."""
        return self.get_max_steps() == 0


_signals: ContextVar[Sequence[StopSignal]] = ContextVar("stop_signals", default=())


def ignore_steps(_steps: int) -> None:
    """Stands for the observer of a training that has none."""


_on_steps: ContextVar[Callable[[int], None]] = ContextVar("on_steps", default=ignore_steps)


@contextmanager
def stoppable_by(signals: Sequence[StopSignal]) -> Iterator[None]:
    """Context manager around trainings that are computed together. They stop when all their signals say so."""
    token = _signals.set(signals)
    try:
        yield
    finally:
        _signals.reset(token)


@contextmanager
def observed_by(on_steps: Callable[[int], None]) -> Iterator[None]:
    """Context manager around trainings: ``should_stop`` first passes its number of steps to ``on_steps``.

    ``on_steps`` is also called with 0 at the start and at the end, because a task need not call ``should_stop``.
    """
    token = _on_steps.set(on_steps)
    try:
        on_steps(0)
        yield
        on_steps(0)
    finally:
        _on_steps.reset(token)


def get_max_steps() -> int:
    """Return how many steps the calling thread's training may take, as far as this is known now."""
    return max((signal.get_max_steps() for signal in _signals.get()), default=_NO_LIMIT)


def should_stop(steps: int) -> bool:
    """Return whether a task's ``train`` should return its model now, because a new block has arrived.

    Call this after each step, on the thread that runs ``train``, and state the steps in the ``TrainResult``. Under
    ``ssp`` and ``bap``, a trainer continues to train during the pause only if its task does both. In an
    experiment with a ``slowdown``, this call also makes the step last longer.

    Args:
        steps: How many steps this call of ``train`` has taken.

    Returns:
        False outside a trainer's training, for example in a validator.

    Examples:
        >>> import flobc
        >>> for step in range(1, 21):
        ...     if flobc.should_stop(step):
        ...         break
        >>> step
        20
    """
    _on_steps.get()(steps)
    return steps >= get_max_steps()
