"""Pauses a script's loop between rounds, and serves its node meanwhile. All ranks run this code together.

Theory of operation: the script keeps its own loop, and calls the exchange after each optimizer step. When a round
has its steps, or the node stops the training, that call writes the weights for the node and does not return. It serves
the node's requests to evaluate or save a model, until a request to train arrives. Then it returns with that request's
weights in the script's module.
"""

import re
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple
from weakref import WeakSet

import numpy as np
import torch
from torch import nn
from torch.nn.parameter import is_lazy
from torch.optim.optimizer import register_optimizer_step_post_hook

from flobc.errors import UsageError
from flobc.learning.frameworks.pytorch.determinism import EVALUATION_SEED, own_randomness
from flobc.learning.frameworks.pytorch.huggingface_files import is_of_transformers, takes_probe_inputs
from flobc.learning.frameworks.pytorch.output_comparison import digest_unsaved
from flobc.learning.frameworks.script.category_names import digest_category_names
from flobc.learning.frameworks.script.common_values import missing
from flobc.learning.frameworks.script.copies import watching_copies
from flobc.learning.frameworks.script.entry import end_rank, ending_on_error, is_launched, renew_generators
from flobc.learning.frameworks.script.example_digests import digest_examples
from flobc.learning.frameworks.script.export import Export
from flobc.learning.frameworks.script.label_maps import read_classes
from flobc.learning.frameworks.script.messages import (
    EXPORT,
    STOP,
    VECTOR,
    Description,
    Reply,
    Request,
    choose_pause_s,
    is_present,
    receive,
)
from flobc.learning.frameworks.script.optimizers import Stages, forget_moments, iterate_weights
from flobc.learning.frameworks.script.overwrites import (
    unwrap_optimizer,
    validate_no_copy,
    validate_no_load,
    watch_loads,
)
from flobc.learning.frameworks.script.ranks import Ranks
from flobc.learning.frameworks.script.seeded_outputs import (
    SeededOutputs,
    ValidationStep,
    initialise_layers,
    list_probe_outputs,
    list_seeded_outputs,
)
from flobc.learning.frameworks.script.weights import Weights, reshard, unwrap
from flobc.learning.task_api.model_constants import LOOP_LENGTH, VOCABULARY, digest_classes, digest_text
from flobc.protocol.chain_metric import ChainMetric

OWN_RANKS = (
    "The script starts its own ranks, which could split the data differently in trainer and validator; let torchrun "
    "start them, with FLOBC_LAUNCHER."
)
_HEARTBEAT_S = 1.0
"""This often, the first rank tells the others that it still waits. A longer wait in a collective could time out."""
_AFFIX = re.compile(r"^(eval|val|valid|validation|test)[_/]|[_/](val|valid|validation|epoch)$")
_ACCURACY = re.compile(r"acc|((sparse_)?categorical_|binary_)accuracy")


class Validation(NamedTuple):
    """The result of a script's validation on one rank.

    Attributes:
        metrics: This rank's metrics, by the script's names.
        weight: How much they count among those of all ranks. 0 means that this rank had no batch.
        examples: The number of validation examples of all ranks.
    """

    metrics: Mapping[str, Any]
    weight: int
    examples: int


@dataclass(frozen=True, kw_only=True)
class Loop:
    """What FLoBC needs of a library's loop once this has begun.

    Attributes:
        module: The model, with or without wrappers.
        optimizers: The torch optimizers, perhaps wrapped by a library.
        examples: The number of training examples of all ranks.
        evaluate: Runs the script's validation.
        step: Runs the model on one validation batch.
        training_data: The training data, as the script has it.
        validation_data: The same for the validation.
        length: The steps that the loop plans, or else those of an epoch. None if they are unknown.
        reset_optimizer: Forgets the moments of an optimizer that is not torch's.
        get_learning_rate: Returns the rate of such an optimizer.
        stages: For a loop without callbacks: decides which steps of optimizers count.
        tokenizer: What prepares the inputs of a transformers model.
        varying: The attributes of the model that sites need not share.
        warnings: Sentences for the node's user.
    """

    module: nn.Module
    optimizers: Sequence[Any]
    examples: int
    evaluate: Callable[[], Validation]
    step: ValidationStep
    training_data: Any
    validation_data: Any
    length: float | None
    reset_optimizer: Callable[[], None] = lambda: None
    get_learning_rate: Callable[[], float] = lambda: 0
    stages: Stages | None = None
    tokenizer: Any = None
    varying: frozenset[str] = frozenset()
    warnings: tuple[str, ...] = ()


class Exchange:
    """A loop calls ``begin`` before its first step, and ``count_step`` after each. Both may wait for the next round.

    An error in them ends the script. A loop that skips failed batches would otherwise hide it, and never answer.
    """

    # These exist once the first loop has begun.
    _loop: Loop
    _ranks: Ranks
    _weights: Weights
    _export: Export

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._metric: ChainMetric | None = None
        self._library_trainers: WeakSet[Any] = WeakSet()  # a library's Trainers that FLoBC has hooked into

        self._is_in_loop = False
        self._request = Request(action="train")  # the one that the script now trains for
        self._learning_rates: list[float] = []  # one for each step of this training
        self._weight_ids: set[int] = set()  # the ids of the model's parameters

        self._optimizers: WeakSet[Any] = WeakSet()  # all that train the model
        self._counted_optimizers: list[Any] = []  # those whose steps are the steps of a round
        self._unchecked_optimizers: list[Any] = []  # those that may still turn out to keep a copy of the weights

    def choose_metric(self, metric: ChainMetric | None) -> None:
        """Note the metric of a call of ``federate``. The last call before the first loop decides."""
        self._metric = metric

    def add_trainer(self, trainer: Any) -> bool:
        """Note that a library's ``Trainer`` gets the callback. Return False if it already has it."""
        is_new = trainer not in self._library_trainers
        self._library_trainers.add(trainer)
        return is_new

    @ending_on_error()
    def begin(self, loop: Loop) -> None:
        """Describe the model, and return with the first round's weights. A later loop continues the open round."""
        if not is_launched():
            raise UsageError(OWN_RANKS)

        is_later_loop = bool(self._weight_ids)
        weight_ids = _identify_weights(loop.module)
        if is_later_loop and weight_ids != self._weight_ids:
            raise UsageError("A second loop trains another model, but a chain has only one; federate only one model.")

        self._weight_ids = weight_ids
        self._loop = loop
        self._is_in_loop = True
        self._counted_optimizers = [unwrap_optimizer(each) for each in loop.optimizers]
        for optimizer in self._counted_optimizers:
            self._register_optimizer(optimizer)

        if not is_later_loop:
            self._introduce(loop)

    def end_loop(self) -> None:
        """Note that a library's loop has ended. The code after it is for the trainer, so a validator's copy ends."""
        self._is_in_loop = False
        if self._request.action == "reference":
            end_rank(0)

    @ending_on_error()
    def require_loop(self) -> None:
        """Refuse a training step outside the federated loops, which the chain would never see."""
        if not self._is_in_loop:
            raise UsageError("The script trains the model again after its loop; call flobc.federate for that loop too.")

    def _register_optimizer(self, optimizer: Any) -> None:
        if not self._weight_ids.issuperset(map(id, iterate_weights(optimizer))):
            raise UsageError(
                "The optimizer trains weights that are not part of the model; give flobc.federate a module with all."
            )
        self._optimizers.add(optimizer)
        self._unchecked_optimizers.append(optimizer)

    @ending_on_error()
    def _on_step(self, optimizer: Any, *_: Any) -> None:
        """Notice a step of any torch optimizer, because a script may build a new one at any time."""
        if self._weight_ids.isdisjoint(map(id, iterate_weights(optimizer))):
            return
        self.require_loop()
        self._optimizers.add(optimizer)

        if self._loop.stages is not None and self._loop.stages.note_step(optimizer):
            if optimizer not in self._counted_optimizers:
                self._counted_optimizers = [optimizer]
                self._register_optimizer(optimizer)
            self.count_step()

    def _introduce(self, loop: Loop) -> None:
        """Send the node the description and the first weights of the script's model, and wait for a round."""
        self._ranks = Ranks()
        if self._ranks.is_first:
            self._claim_folder()

        # This must come first: a seeded step would hide whether NumPy had the common seed.
        renew_generators()
        warnings = self._initialise_layers(loop)
        self._weights = Weights(loop.module, self._ranks)

        register_optimizer_step_post_hook(self._on_step)
        watch_loads(unwrap(loop.module))

        self._weights.store(self._folder / VECTOR, is_trained=False)
        self._export = Export(loop.module, self._weights, loop.tokenizer, loop.step)
        self._serve(self._describe(loop, warnings))

    def _initialise_layers(self, loop: Loop) -> tuple[str, ...]:
        """Let layers that initialise themselves in their first call do so now, before their weights are read.

        Returns:
            A warning if the model has such layers, and otherwise nothing.
        """
        module = unwrap(loop.module)
        has_lazy_layers = any(map(is_lazy, module.state_dict(keep_vars=True).values()))
        if not self._ranks.is_alone or is_of_transformers(module) or has_lazy_layers:
            return ()

        with self._evaluating():
            changed_flags = initialise_layers(module, loop.step)
        if not changed_flags:
            return ()

        warning = (
            f"The model sets itself up in its first call ({changed_flags[0]}), so FLoBC has called it on random "
            "numbers. If the set-up should see real data, call the model once before flobc.federate."
        )
        return (warning,)

    def _describe(self, loop: Loop, warnings: tuple[str, ...]) -> Description:
        shared, uncompared = ({}, "") if missing.list_names() else self._digest_shared(loop)
        return Description(
            tensors=self._weights.info.tensors,
            embeddings=self._weights.info.embeddings,
            files=self._export.digest_files(),
            has_own_format=self._export.has_own_format,
            shared=shared,
            uncompared=uncompared,
            missing=missing,
            examples=loop.examples,
            trained=digest_examples(loop.training_data),
            held_out=self._ranks.gather(digest_examples(loop.validation_data)),
            metric=self._metric,
            warnings=loop.warnings + warnings,
        )

    @ending_on_error()
    def count_step(self) -> None:
        """Count an optimizer step. After a round's last step, send the weights to the node and wait for the next round.

        In that case the call serves the node's requests, and returns only when the module holds the next round's
        weights.
        """
        if self._request.action == "finish":
            self._serve(Reply())
        validate_no_load(unwrap(self._loop.module))

        rates = (
            float(group.get("lr") or 0) for optimizer in self._counted_optimizers for group in optimizer.param_groups
        )
        self._learning_rates.append(max(rates, default=self._loop.get_learning_rate()))
        if len(self._learning_rates) < self._request.steps and not self._is_stopped():
            return

        while self._unchecked_optimizers:
            validate_no_copy(self._unchecked_optimizers.pop())
        self._weights.store(self._folder / VECTOR, is_trained=True)
        self._serve(Reply(steps=len(self._learning_rates), learning_rate=float(np.mean(self._learning_rates))))

    def _is_stopped(self) -> bool:
        """Return whether the node has stopped this training. All ranks get the same answer in the same step."""
        return self._ranks.share(self._ranks.is_first and is_present(self._folder / STOP))

    def _digest_shared(self, loop: Loop) -> tuple[dict[str, bytes], str]:
        """Return the digests of the values that all sites must share, by name, except those in ``loop.varying``.

        These are the class numbers, the tokenizer's vocabulary, the loop's length, buffers, values outside the
        state dict, names of categories, and outputs. The module then has seeded weights, until the next request.
        The second result is ``Description.uncompared``.
        """
        module = unwrap(loop.module)
        classes = read_classes(loop.training_data, loop.validation_data)
        digests = digest_classes(classes or read_classes(getattr(module, "config", None)))

        # For a transformers model, the tokenizer's files are compared instead.
        if hasattr(loop.tokenizer, "get_vocab") and not is_of_transformers(module):
            digests[VOCABULARY] = digest_text(repr(sorted(loop.tokenizer.get_vocab().items())))
        if loop.length:
            digests[LOOP_LENGTH] = digest_text(str(loop.length))
        digests |= self._weights.digest_buffers() | digest_unsaved(module, with_floats=True)

        if not is_of_transformers(module):
            digests |= digest_category_names(module)
        outputs, uncompared = self._list_outputs(module, loop.step)
        digests |= outputs

        return {name: digest for name, digest in digests.items() if name not in loop.varying}, uncompared

    def _list_outputs(self, module: nn.Module, step: ValidationStep) -> SeededOutputs:
        """Overwrite the module's weights with seeded ones, and return its outputs for seeded inputs."""
        if not self._ranks.is_alone:  # a step that fails on one rank would leave the others waiting
            return SeededOutputs({}, "the script has several ranks")

        self._weights.fill_seeded()
        with self._evaluating():
            if takes_probe_inputs(module):
                return list_probe_outputs(module)
            return list_seeded_outputs(module, step)

    def _claim_folder(self) -> None:
        """Mark the node's folder as used by this process, and raise UsageError if it is taken or cannot be seen."""
        try:
            (self._folder / "claimed").touch(exist_ok=False)
        except FileExistsError:
            raise UsageError(
                "A second process acts as rank 0. Call flobc.federate after init_process_group, and let the launcher "
                "restart no ranks."
            ) from None
        except FileNotFoundError:
            raise UsageError(
                f"Rank 0 does not see {self._folder}; run it on the node's machine, or set TMPDIR to a shared folder."
            ) from None

    def _serve(self, answer: Description | Reply) -> None:
        """Send ``answer`` to the node, and then serve its requests to evaluate or save a model.

        Return when the node asks to train or to finish. The module then holds the weights of that request.
        """
        while True:
            if self._ranks.is_first:
                answer.send(self._folder)

            request = self._await_request()
            self._weights.load(self._folder / VECTOR)
            if request.action in ("reference", "recover"):
                self._reset_optimizers()

            if request.steps or request.action == "finish":
                self._request = request
                self._learning_rates = []
                return
            with self._evaluating():
                answer = self._evaluate() if request.action == "evaluate" else self._save(request)

    def _await_request(self) -> Request:
        """Return the node's next request on all ranks. Only the first rank reads it from the folder.

        While it waits, the first rank shares None at every heartbeat, so that the other ranks never wait long in one
        collective call.
        """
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
            forget_moments(optimizer)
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
        """Run the script's validation on all ranks, and return the weighted means of their metrics."""
        with watching_copies(unwrap(self._loop.module)) as copies:
            validation = self._loop.evaluate()

        rank_metrics = name_metrics(validation.metrics) if validation.weight else {}
        results_by_rank = [
            (metrics, weight) for metrics, weight in self._ranks.gather((rank_metrics, validation.weight)) if weight
        ]
        if not results_by_rank:
            raise UsageError("The script's validation data has no batch; check the data, and drop_last.")

        weights = [weight for _, weight in results_by_rank]
        means = {}
        for name in results_by_rank[0][0]:
            means[name] = float(np.average([metrics[name] for metrics, _ in results_by_rank], weights=weights))
        return Reply(figures=means, examples=min(validation.examples, sum(weights)), has_run_copy=bool(copies))

    def _save(self, request: Request) -> Reply:
        if self._ranks.is_first:
            (self._folder / EXPORT).mkdir()
        if request.action == "save_folder":
            return Reply(format_problem=self._export.save_folder(self._folder / EXPORT))
        self._export.save_file(self._folder / EXPORT)
        return Reply()


def _identify_weights(module: nn.Module) -> set[int]:
    """Return the ids of a module's parameters. Keras keeps those that are frozen as buffers."""
    reshard(module)
    return {id(each) for each in (*module.parameters(), *module.buffers()) if isinstance(each, nn.Parameter)}


def name_metrics(metrics: Mapping[str, Any]) -> dict[str, float]:
    """Return an evaluation's single numbers, by their own and by plain names.

    Raises:
        UsageError: None of them is a loss, or the accuracy is above 1.

    Examples:
        >>> name_metrics({"val_loss": 0.5, "acc": 0.9, "per_class": [1, 2]})
        {'val_loss': 0.5, 'acc': 0.9, 'loss': 0.5, 'accuracy': 0.9}
    """
    numbers = {name: float(value) for name, value in metrics.items() if hasattr(value, "real") and not np.ndim(value)}
    for name, value in list(numbers.items()):
        plain_name = _AFFIX.sub("", name)
        numbers.setdefault("accuracy" if _ACCURACY.fullmatch(plain_name) else plain_name, value)

    if "loss" not in numbers:
        raise UsageError(
            f"The script's validation gives {', '.join(metrics) or 'no metric'}, but validators need a loss; report "
            "one as loss or val_loss, of a single data set."
        )
    if numbers.get("accuracy", 0) > 1:
        raise UsageError(f"The script reports the accuracy {numbers['accuracy']:g}; report a share from 0 to 1.")
    return numbers
