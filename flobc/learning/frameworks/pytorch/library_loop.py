"""What the training loops of Lightning, Keras and transformers have in common.

**Theory of operation.** To its library, all rounds of a trainer are one training that is interrupted and resumed. A
callback stops the loop at the end of a round. The library's checkpoint, without the weights, becomes the trainer's
state. The next round resumes from it with the chain's weights. So a restart changes nothing.
"""

from __future__ import annotations

import copy
import io
from abc import ABC, abstractmethod
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Any

import torch
from torch import Tensor, nn

from flobc.errors import DataError, UsageError
from flobc.learning.frameworks.pytorch.batches import Batches, BatchSource
from flobc.learning.frameworks.pytorch.determinism import GeneratorStates
from flobc.learning.privacy.secret_seed import SecretSeed, get_public_seed
from flobc.learning.task_api.task import Examples, TrainSettings
from flobc.text.warning_once import warn_once


@dataclass
class Progress:
    """What a trainer keeps between rounds.

    ``counters`` are the module's integer buffers with a single number. ``outlines`` has a digest of each changed
    attribute that cannot be kept in ``attributes``.
    """

    checkpoint: dict[Any, Any] = field(default_factory=dict)
    counters: dict[str, Tensor] = field(default_factory=dict)
    attributes: dict[str, dict[str, Any]] = field(default_factory=dict)
    outlines: dict[tuple[str, str], bytes] = field(default_factory=dict)
    generators: GeneratorStates | None = None
    has_ended: bool = False


def encode_progress(progress: Progress) -> bytes:
    """Return a trainer's state."""
    # A scheduler may hold functions of a script, which pickle cannot find.
    import cloudpickle  # type: ignore[import-untyped]  # noqa: PLC0415

    file = io.BytesIO()
    torch.save(vars(progress), file, pickle_module=cloudpickle)
    return file.getvalue()


def decode_progress(state: bytes) -> Progress:
    """Read a state that this trainer wrote itself. Like any checkpoint, it can run code. **Raises** DataError."""
    try:
        return Progress(**torch.load(io.BytesIO(state), "cpu", weights_only=False)) if state else Progress()
    except Exception as error:  # pickle may raise anything
        raise DataError(
            f"A trainer's stored checkpoint cannot be read ({type(error).__name__}); restore or delete its state."
        ) from error


@dataclass(frozen=True)
class Round:
    """The inputs of one training. ``source`` gives the ``examples`` as tensors. The loop updates ``progress``."""

    examples: Examples
    source: BatchSource
    settings: TrainSettings
    seed: int
    progress: Progress

    @property
    def epochs(self) -> int:
        """The epochs of this round. A round of ``steps`` batches counts as one."""
        return self.settings.epochs or 1

    @property
    def is_secret(self) -> bool:
        """Whether random numbers must follow from this round's secret, instead of continuing (PRIV-14)."""
        return isinstance(self.seed, SecretSeed)

    def open_epoch(self) -> Batches:
        """Return the batches of one epoch. Each pass over them has a new order."""
        steps = self.settings.steps
        one = TrainSettings(batch_size=self.settings.batch_size, epochs=None if steps else 1, steps=steps)
        return Batches(self.source, one, get_public_seed(self.seed))

    def resume_generators(self) -> None:
        """Let the default generators continue where the last round ended. Call this after the library's setup."""
        if self.progress.generators is not None and not self.is_secret:
            self.progress.generators.write()


class LibraryLoop(ABC):
    """The training loop of another library. ``name`` and ``limit``, the option that ends it, are for messages."""

    name: str
    limit: str

    def has_own_optimizer(self, _module: Any) -> bool:
        """Return whether the user's code chooses the optimizer, instead of the settings."""
        return True

    @abstractmethod
    def find_learning_rate(self, module: Any) -> float | None:
        """Return the rate of the user's optimizer, if it has one. This may change the module. **Raises** UsageError."""

    @abstractmethod
    def _fit(self, module: Any, this: Round) -> None:
        """Resume from the round's checkpoint, train, and store the new checkpoint and ``has_ended``."""

    def train(self, module: nn.Module, this: Round) -> None:
        """Train for one round. **Raises** UsageError for what cannot be honoured."""
        progress = this.progress
        if progress.has_ended:
            warn_once(
                f"{self.name} has reached its {self.limit}, or a callback has stopped it, so a trainer's later updates "
                "change nothing; train for fewer rounds, or begin a new run with a higher limit."
            )
            return
        for name, counter in _list_counters(module).items():
            counter.copy_(progress.counters.get(name, counter))
        self._fit(module, this)
        progress.counters = {name: counter.cpu().clone() for name, counter in _list_counters(module).items()}
        progress.generators = None if this.is_secret else GeneratorStates.read()


def _list_counters(module: nn.Module) -> dict[str, Tensor]:
    single = ((name, buffer) for name, buffer in module.named_buffers() if buffer.numel() == 1)
    return {name: buffer for name, buffer in single if not (buffer.is_floating_point() or buffer.is_complex())}


def copy_options(options: Mapping[str, Any], refused: Collection[str]) -> dict[str, Any]:
    """Return ``fit_options`` with a list of new callbacks, which trainers must not share. **Raises** UsageError."""
    for name in sorted(options.keys() & refused):
        raise UsageError(
            f"fit_options cannot set {name}, because the run chooses data, devices and the length of a round; leave "
            "it out (`flobc docs other-frameworks`)."
        )
    given = options.get("callbacks") or []
    return {**options, "callbacks": copy.deepcopy(list(given) if isinstance(given, list | tuple) else [given])}


def build_replacement_error(option: str) -> UsageError:
    """Return the refusal of an option that replaces the weights when a training ends."""
    return UsageError(
        f"{option} would replace the chain's model by a trainer's earlier weights at the end of a round; leave it out."
    )
