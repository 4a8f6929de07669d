"""Pauses a script's loop between rounds, and serves its node meanwhile. All ranks run this code together."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch import nn

from flobc.errors import UsageError
from flobc.learning.frameworks.pytorch.determinism import EVALUATION_SEED, own_randomness
from flobc.learning.frameworks.script.entry import ending_on_error, is_launched, renew_generators
from flobc.learning.frameworks.script.export import Export
from flobc.learning.frameworks.script.messages import (
    EXPORT,
    VECTOR,
    Description,
    Reply,
    Request,
    choose_pause_s,
    receive,
)
from flobc.learning.frameworks.script.overwrites import (
    unwrap_optimizer,
    validate_no_copy,
    validate_no_load,
    watch_loads,
)
from flobc.learning.frameworks.script.ranks import Ranks
from flobc.learning.frameworks.script.weights import Weights, unwrap
from flobc.protocol.chain_metric import ChainMetric

OWN_RANKS = (
    "The script starts its own ranks, which could split the data differently in trainer and validator; let torchrun "
    "start them, with FLOBC_LAUNCHER."
)
_HEARTBEAT_S = 1.0
"""This often, the first rank tells the others that it still waits. A longer wait in a collective could time out."""
_AFFIX = re.compile(r"^(eval|val|valid|validation|test)[_/]|[_/](val|valid|validation|epoch)$")
_ACCURACY = re.compile(r"acc|((sparse_)?categorical_|binary_)accuracy")


@dataclass(frozen=True)
class Loop:
    """What FLoBC needs of a library's loop once this has begun.

    Attributes:
        module: The model, with or without wrappers.
        optimizers: The torch optimizers, perhaps wrapped by a library.
        examples: The number of training examples of all ranks.
        evaluate: Returns this rank's metrics and their weight among the ranks, and the number of all examples.
        reset_optimizer: Forgets the moments of an optimizer that is not torch's.
        tokenizer: What prepares the inputs of a transformers model.
        warnings: Sentences for the node's user.
    """

    module: nn.Module
    optimizers: Sequence[Any]
    examples: int
    evaluate: Callable[[], tuple[Mapping[str, Any], int, int]]
    reset_optimizer: Callable[[], None] = lambda: None
    tokenizer: Any = None
    warnings: tuple[str, ...] = ()


class Exchange:
    """A loop calls ``begin`` before its first step, and ``count_step`` after each. Both may wait for the next round.

    An error in them ends the script. A loop that skips failed batches would otherwise hide it, and never answer.
    """

    def __init__(self, folder: Path, metric: ChainMetric | None) -> None:
        self._folder = folder
        self._metric = metric
        self._steps_left = 0
        self._has_trained = False

    @ending_on_error()
    def begin(self, loop: Loop) -> None:
        """Describe the model to the node, and return with the weights of the first round."""
        if not is_launched():
            raise UsageError(OWN_RANKS)
        self._loop = loop
        self._ranks = Ranks()
        if self._ranks.is_first:
            self._claim_folder()
        self._weights = Weights(loop.module, self._ranks)
        self._optimizers = [unwrap_optimizer(each) for each in loop.optimizers]
        known = set(map(id, loop.module.parameters()))
        groups = (group for optimizer in self._optimizers for group in optimizer.param_groups)
        if any(id(weight) not in known for group in groups for weight in group["params"]):
            raise UsageError(
                "The optimizer trains weights that are not part of the model; give flobc.federate a module with all."
            )
        watch_loads(unwrap(loop.module))
        renew_generators()
        self._weights.store(self._folder / VECTOR, is_trained=False)
        info = self._weights.info
        self._export = Export(loop.module, self._weights, loop.tokenizer, loop.evaluate)
        self._serve(
            Description(
                tensors=info.tensors,
                embeddings=info.embeddings,
                files=self._export.digest_files(),
                constants=self._export.digest_constants(),
                examples=loop.examples,
                metric=self._metric,
                warnings=loop.warnings,
            )
        )

    @ending_on_error()
    def count_step(self) -> None:
        """After a round's last step, hand out the weights, and return with the next ones."""
        validate_no_load(unwrap(self._loop.module))
        self._steps_left -= 1
        if self._steps_left:
            return
        if not self._has_trained:
            self._has_trained = True
            for optimizer in self._optimizers:
                validate_no_copy(optimizer)
        self._weights.store(self._folder / VECTOR, is_trained=True)
        self._serve(Reply())

    def _claim_folder(self) -> None:
        try:
            (self._folder / "claimed").touch(exist_ok=False)
        except FileExistsError:
            raise UsageError(
                "A second loop has begun. Federate only one, after init_process_group, and let the launcher restart no "
                "ranks."
            ) from None
        except FileNotFoundError:
            raise UsageError(
                f"Rank 0 does not see {self._folder}; run it on the node's machine, or set TMPDIR to a shared folder."
            ) from None

    def _serve(self, answer: Description | Reply) -> None:
        """Send an answer, and serve requests until one of them is a training."""
        while True:
            if self._ranks.is_first:
                answer.send(self._folder)
            request = self._await_request()
            self._weights.load(self._folder / VECTOR)
            if request.action == "reference":
                self._reset_optimizers()
            if request.steps:
                self._steps_left = request.steps
                return
            with self._evaluating():
                answer = self._evaluate() if request.action == "evaluate" else self._save(request)

    def _await_request(self) -> Request:
        started_s = time.monotonic()
        request = None
        while request is None:
            until_s = time.monotonic() + _HEARTBEAT_S
            while self._ranks.is_first and request is None and time.monotonic() < until_s:
                time.sleep(choose_pause_s(time.monotonic() - started_s))
                request = receive(Request, self._folder)
            request = self._ranks.share(request)
        return request

    def _reset_optimizers(self) -> None:
        """Forget the moments. A reference must show where this model should move, not where earlier ones did."""
        for optimizer in self._optimizers:
            if not isinstance(optimizer, torch.optim.Adagrad):  # it needs its state, which holds no direction
                optimizer.state.clear()
        self._loop.reset_optimizer()

    @contextmanager
    def _evaluating(self) -> Iterator[None]:
        """Context manager: leave no trace in the modes of layers or in the default generators."""
        modes = {layer: layer.training for layer in self._loop.module.modules()}
        with own_randomness(EVALUATION_SEED), torch.no_grad():
            self._loop.module.eval()
            yield
        self._loop.module.train()
        for layer, is_training in modes.items():
            layer.training = is_training

    def _evaluate(self) -> Reply:
        metrics, weight, examples = self._loop.evaluate()
        parts = [part for part in self._ranks.gather((name_metrics(metrics) if weight else {}, weight)) if part[1]]
        if not parts:
            raise UsageError("The script's validation data has no batch; check the data, and drop_last.")
        weights = [weight for _, weight in parts]
        means = {name: float(np.average([own[name] for own, _ in parts], weights=weights)) for name in parts[0][0]}
        return Reply(figures=means, examples=min(examples, sum(weights)))

    def _save(self, request: Request) -> Reply:
        if self._ranks.is_first:
            (self._folder / EXPORT).mkdir()
        save = self._export.save_file if request.action == "save_file" else self._export.save_folder
        save(self._folder / EXPORT)
        return Reply()


def name_metrics(metrics: Mapping[str, Any]) -> dict[str, float]:
    """Return an evaluation's single numbers, by their own and by plain names. **Raises** UsageError without a loss.

    >>> name_metrics({"val_loss": 0.5, "acc": 0.9, "per_class": [1, 2]})
    {'val_loss': 0.5, 'acc': 0.9, 'loss': 0.5, 'accuracy': 0.9}
    """
    named = {name: float(value) for name, value in metrics.items() if hasattr(value, "real") and not np.ndim(value)}
    for name, value in list(named.items()):
        plain = _AFFIX.sub("", name)
        named.setdefault("accuracy" if _ACCURACY.fullmatch(plain) else plain, value)
    if "loss" not in named:
        raise UsageError(
            f"The script's validation gives {', '.join(metrics) or 'no metric'}, but validators need a loss; report "
            "one as loss or val_loss, of a single data set."
        )
    if named.get("accuracy", 0) > 1:
        raise UsageError(f"The script reports the accuracy {named['accuracy']:g}; report a share from 0 to 1.")
    return named
