"""Makes training with torch reproducible: the result depends on the seed, not on other threads.

Torch, numpy and Python each have a default random generator, which all threads of a process share. If two threads draw
from the same generator at the same time, neither gets a reproducible sequence. Code that may draw therefore runs inside
a :class:`RandomStream`. The stream first waits until no other thread draws. Then it sets all default generators to the
state of its own sequence, and restores them afterwards. This works for every operation and device.

Models that draw no random numbers run in parallel and never wait.
:func:`~flobc.learning.frameworks.pytorch.model_probe.probe` finds out whether a model draws any.

The result of a sum depends on how many threads compute it. So each worker whose results must be repeatable calls
:func:`~flobc.learning.frameworks.thread_limits.limit_threads`.
"""

import itertools
import random
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn
from torch.autograd.graph import Node
from torch.overrides import TorchFunctionMode

from flobc.learning.privacy.default_generators import (
    list_torch_generators,
    mixing_seeds,
    seed_defaults,
    separate_seed,
    validate_still_secret,
)
from flobc.learning.task_api.dataset_seeds import SEED_SPACE, derive_public_seed
from flobc.learning.task_api.seed_calls import GENERATOR_LOCK

AnyGenerator = torch.Generator | random.Random | np.random.RandomState | np.random.Generator
EVALUATION_SEED = 0x5C02E
"""Every evaluation draws the same random numbers, so that the losses of two models are comparable."""


def build_generator(seed: int, device: torch.device | str = "cpu") -> torch.Generator:
    """Return a new torch generator. The seed may be any integer."""
    return torch.Generator(device=device).manual_seed(seed % SEED_SPACE)


@dataclass(frozen=True)
class GeneratorStates:
    """The states of all default random generators of this process."""

    torch: tuple[Tensor, ...]
    numpy: dict[str, Any]
    python: tuple[Any, ...]

    @classmethod
    def read(cls) -> GeneratorStates:
        """Return the current states. If another thread is drawing random numbers, first wait until it has finished."""
        with GENERATOR_LOCK:
            states = tuple(generator.get_state() for generator in list_torch_generators())
            return cls(states, np.random.get_state(legacy=False), random.getstate())

    def write(self) -> None:
        """Restore these states."""
        for generator, state in zip(list_torch_generators(), self.torch, strict=False):
            generator.set_state(state)
        np.random.set_state(self.numpy)
        random.setstate(self.python)

    def equals(self, other: GeneratorStates) -> bool:
        """Return whether the states are equal, which means that no random number was drawn between them."""
        numpy_state = self.numpy["state"]
        other_numpy_state = other.numpy["state"]
        return (
            len(self.torch) == len(other.torch)
            and all(torch.equal(a, b) for a, b in zip(self.torch, other.torch, strict=True))
            and numpy_state["pos"] == other_numpy_state["pos"]
            and np.array_equal(numpy_state["key"], other_numpy_state["key"])
            and self.python == other.python
        )


class RandomStream:
    """One call's sequence of random numbers from the default generators of torch, numpy and Python."""

    def __init__(self, seed: int) -> None:
        self._seed = seed
        self._blocks = itertools.count()
        self._states: GeneratorStates | None = None

    @contextmanager
    def drawing(self) -> Iterator[None]:
        """Context manager: let the default generators continue this sequence, and restore them afterwards.

        Other threads wait until the block ends. The thread inside the block may call ``drawing`` again.

        Raises:
            DataError: The sequence is secret, and the block has made it public.
        """
        with GENERATOR_LOCK:
            previous_states = GeneratorStates.read()
            try:
                if self._states is None:
                    seed_defaults(self._seed)
                else:
                    self._states.write()

                # A forward pass that sets the same seed in each step must not get the same noise in each.
                with mixing_seeds(separate_seed(self._seed, f"block/{next(self._blocks)}")):
                    yield

                validate_still_secret(self._seed)
                self._states = GeneratorStates.read()
            finally:
                previous_states.write()


def own_randomness(seed: int) -> AbstractContextManager[None]:
    """Context manager: seed the default generators for this thread alone, and restore them afterwards."""
    return RandomStream(seed).drawing()


def list_dropouts(module: nn.Module) -> list[nn.Dropout]:
    """Return the layers that draw only masks. A subclass might also add noise."""
    return [part for part in module.modules() if type(part) is nn.Dropout and part.p]


@contextmanager
def seeding_dropout(module: nn.Module, seed: int) -> Iterator[None]:
    """Context manager: draw the masks of ``nn.Dropout`` from ``seed``, and nothing else (PRIV-14).

    As without it, equal states of the default generator give equal masks. Activation checkpointing relies on that.
    """
    state_numbers: dict[int, int] = {}
    saved_states: list[tuple[torch.Generator, Tensor]] = []

    def begin(*_: object) -> None:
        if torch.compiler.is_compiling():  # compiled code cannot change generators, so its masks are secret
            return

        # Only the order in which the secret states appear is used, so the masks reveal nothing about them.
        state_hash = hash(torch.get_rng_state().numpy().tobytes())
        state_number = state_numbers.setdefault(state_hash, len(state_numbers))
        torch.rand((), device="cpu")  # so that the next layer finds another state

        for index, generator in enumerate(list_torch_generators()):
            saved_states.append((generator, generator.get_state()))
            generator.manual_seed(derive_public_seed(seed, f"dropout/{state_number}/{index}"))

    def end(*_: object) -> None:
        while saved_states:
            generator, state = saved_states.pop()
            generator.set_state(state)

    with ExitStack() as hooks:
        for layer in list_dropouts(module):  # inside the user's own hooks, which may add noise
            hooks.enter_context(layer.register_forward_pre_hook(begin))
            hooks.enter_context(layer.register_forward_hook(end, prepend=True, always_call=True))
        yield


class RecomputationDetector(TorchFunctionMode):
    """Detects whether a backward pass computes parts of the module again (activation checkpointing).

    Only such a part calls torch while it records a graph during a backward pass.
    """

    def __init__(self) -> None:
        super().__init__()
        self.reran = False

    def backward(self, loss: Tensor) -> None:
        """Compute the gradients of ``loss``, and set ``reran``."""
        # torch switches a mode off inside each function that it intercepts, so a mode around ``backward`` would see
        # nothing of the pass. Instead, each node of the graph enters the mode before it runs and leaves it afterwards.
        for node in _list_nodes(loss):
            node.register_prehook(self._before_node)
            node.register_hook(self._after_node)
        loss.backward()  # type: ignore[no-untyped-call]

    def _before_node(self, *_gradients: object) -> None:
        self.__enter__()  # type: ignore[no-untyped-call]

    def _after_node(self, *_gradients: object) -> None:
        self.__exit__(None, None, None)  # type: ignore[no-untyped-call]

    def __torch_function__(
        self, func: Any, types: Iterable[type], args: tuple[Any, ...] = (), kwargs: dict[str, Any] | None = None
    ) -> Any:
        """Run ``func``, and note whether torch records a graph."""
        self.reran = self.reran or torch.is_grad_enabled()
        return func(*args, **(kwargs or {}))


def _list_nodes(loss: Tensor) -> set[Node]:
    """Return the nodes of the graph that computes the gradients of ``loss``, without its leaves.

    A leaf only stores a parameter's gradient. It can outlive the graph, and a hook would stay on it.
    """
    nodes: set[Node] = set()
    waiting = [loss.grad_fn]
    while waiting:
        node = waiting.pop()
        if node is not None and node not in nodes and node.next_functions:
            nodes.add(node)
            waiting += [child for child, _ in node.next_functions]
    return nodes
