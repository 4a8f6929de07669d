"""Train one model locally: forward pass, backward pass, and gradient descent on the flat vector of a replica.

The optimizers here are not the classes of ``torch.optim``. Creating one of those imports torch's compiler, which takes
three seconds in every process.
"""

from abc import ABC, abstractmethod
from bisect import bisect_left, bisect_right
from collections.abc import Collection, Iterable, Sequence
from contextlib import ExitStack, nullcontext
from itertools import pairwise
from typing import Any

import torch
from torch import Tensor
from torch.optim.adam import adam
from torch.optim.adamw import adamw

from flobc.errors import UsageError
from flobc.learning.frameworks.pytorch.batches import Batch
from flobc.learning.frameworks.pytorch.flat_parameters import FlatModule
from flobc.learning.frameworks.pytorch.library_losses import get_given, weigh_batch
from flobc.learning.frameworks.pytorch.objectives import Objective
from flobc.learning.task_api.stopping import should_stop
from flobc.learning.task_api.task import TrainSettings
from flobc.learning.task_api.train_settings import OWN_OPTIMIZER

Row = tuple[Tensor, ...]


class Optimizer(ABC):
    """Updates flat tensors in place.

    It keeps a *row* for each of them: the tensor, its gradient, and then the optimizer's state for it.
    """

    def __init__(self, parameters: list[Tensor], gradients: list[Tensor], settings: TrainSettings) -> None:
        self._settings = settings
        pairs = zip(parameters, gradients, strict=True)
        self._rows = [(parameter, gradient, *self._build_state(parameter)) for parameter, gradient in pairs]

    def step(self, unused: Collection[Tensor] = ()) -> None:
        """Take one step. Like torch, skip the weights that got no gradient.

        ``unused`` holds the views of the flat gradient that belong to those weights. Rows are split at the ends of
        these views, so that the remaining parts can be updated alone.
        """
        rows = self._rows
        skipped_ranges = {_locate(view) for view in unused}
        if skipped_ranges:
            cuts = sorted({end for skipped_range in skipped_ranges for end in skipped_range})
            self._rows = [part for row in self._rows for part in _split_row(row, cuts)]
            rows = [row for row in self._rows if _locate(row[1]) not in skipped_ranges]

        if rows:
            self._update(rows)

    @abstractmethod
    def _build_state(self, parameter: Tensor) -> Row: ...

    @abstractmethod
    def _update(self, rows: list[Row]) -> None: ...


def _locate(view: Tensor) -> tuple[int, int]:
    """Return the range ``[start, stop)`` of a view in its flat tensor."""
    start = int(view.storage_offset())
    return start, start + view.numel()


def _split_row(row: Row, cuts: list[int]) -> Iterable[Row]:
    """Divide a row at these places of the flat gradient. From then on, each part counts its own steps."""
    start, stop = _locate(row[1])
    inner_cuts = [cut - start for cut in cuts[bisect_right(cuts, start) : bisect_left(cuts, stop)]]
    if not inner_cuts:
        return [row]

    parts = []
    for first, end in pairwise([0, *inner_cuts, stop - start]):
        # Only the counter of steps has no dimension.
        parts.append(tuple(tensor[first:end] if tensor.dim() else tensor.clone() for tensor in row))
    return parts


class Sgd(Optimizer):
    """Stochastic gradient descent with momentum and weight decay, like ``torch.optim.SGD``."""

    def _build_state(self, parameter: Tensor) -> Row:
        return (torch.zeros_like(parameter),) if self._settings.momentum else ()

    def _update(self, rows: list[Row]) -> None:
        settings = self._settings
        for parameter, gradient, *velocity in rows:
            if settings.weight_decay:
                gradient.add_(parameter, alpha=settings.weight_decay)
            direction = gradient
            if settings.momentum:
                direction = velocity[0].mul_(settings.momentum).add_(gradient)
            parameter.add_(direction, alpha=-settings.learning_rate)


class Adam(Optimizer):
    """Adam with the usual constants. It calls the same functions as ``torch.optim.Adam(fused=True)`` and ``AdamW``.

    These are algorithm 1 of Kingma and Ba 2015, and algorithm 2 of Loshchilov and Hutter 2019.
    """

    def _build_state(self, parameter: Tensor) -> Row:
        return torch.zeros_like(parameter), torch.zeros_like(parameter), parameter.new_zeros((), dtype=torch.float32)

    def _update(self, rows: list[Row]) -> None:
        parameters, gradients, first_moments, second_moments, steps = map(list, zip(*rows, strict=True))
        apply = adamw if self._settings.optimizer == "adamw" else adam
        apply(
            parameters,
            gradients,
            first_moments,
            second_moments,
            [],
            steps,
            fused=True,
            lr=self._settings.learning_rate,
            beta1=0.9,
            beta2=0.999,
            weight_decay=self._settings.weight_decay,
            eps=1e-8,
            amsgrad=False,
            maximize=False,
        )


def build_optimizer(parameters: list[Tensor], gradients: list[Tensor], settings: TrainSettings) -> Optimizer:
    """Return a new optimizer.

    Args:
        parameters: The flat tensors that it changes in place.
        gradients: Where it finds their gradients, which have the same shapes.
        settings: The optimizer's name, learning rate, momentum and weight decay.

    Raises:
        UsageError: The settings name the task's ``own`` optimizer.
    """
    if settings.optimizer == OWN_OPTIMIZER:
        raise UsageError("The task states its own optimizer, but has no loop of its own; choose sgd, adam or adamw.")
    kind = Sgd if settings.optimizer == "sgd" else Adam
    return kind(parameters, gradients, settings)


class LocalTraining:
    """The optimizer and the loss of one call of ``train``.

    Args:
        replica: The module, loaded with the model to start from. Training changes its vector in place.
        objective: The loss.
        settings: The optimizer, and what is added to the gradient or limits it.
        only: The coordinates that change. The default is all weights.

    Attributes:
        steps: How many steps it has taken.
    """

    def __init__(
        self, replica: FlatModule, objective: Objective, settings: TrainSettings, only: Sequence[slice] | None = None
    ) -> None:
        self._replica = replica
        self._objective = objective
        self._settings = settings

        mu = settings.proximal_mu
        self._weights = replica.trained if only is None else [replica.flat[place] for place in only]
        self._gradients = replica.gradients if only is None else [replica.gradient[place] for place in only]
        self._initial_weights = [parameter.clone() for parameter in self._weights] if mu else []
        self._optimizer = build_optimizer(self._weights, self._gradients, settings)

        self._loss_sum = torch.zeros((), dtype=torch.float64, device=replica.flat.device)
        self._num_examples = 0
        self.steps = 0

        # Torch's optimizers skip weights that got no gradient, so these weights must be tracked. Plain SGD needs no
        # tracking, because a gradient of 0 changes nothing. Nor does FedProx, whose term gives every weight a gradient.
        skips_unused = not mu and (settings.optimizer != "sgd" or settings.momentum or settings.weight_decay)
        self._tracked_views = replica.gradient_views if skips_unused else []
        self._tracked_converted = replica.converted if skips_unused else []
        self._weights_with_gradient: set[Tensor] = set()

    def run(self, batches: Iterable[Batch]) -> float:
        """Take one step for each batch until the training is stopped, and return the mean loss of their examples."""
        with ExitStack() as hooks:
            # A hook notes which weights get a gradient. Their ``grad`` cannot show it: as a view of the flat gradient,
            # it is never None.
            for weight in (each for each, _ in self._tracked_views if each.requires_grad):
                hook = weight.register_post_accumulate_grad_hook(self._weights_with_gradient.add)  # type: ignore[no-untyped-call]
                hooks.enter_context(hook)

            for batch in batches:
                self._step(batch)
                self.steps += 1
                if should_stop(self.steps):
                    break
        return self._loss_sum.item() / self._num_examples

    def _step(self, batch: Batch) -> None:
        """Take one optimizer step."""
        replica = self._replica
        settings = self._settings
        uses_micro_batches = 0 < settings.micro_batch_size < len(batch)
        loss = self._accumulate(batch) if uses_micro_batches else self._differentiate(batch)[0]

        with torch.no_grad():
            if settings.clip_norm:
                self._clip()
            if settings.proximal_mu:
                self._add_proximal_gradient()

            unused_gradients = [
                gradient for weight, gradient in self._tracked_views if weight not in self._weights_with_gradient
            ]
            unused_gradients += [
                converted.gradient
                for converted in self._tracked_converted
                if converted.tensor not in self._weights_with_gradient
            ]
            self._optimizer.step(unused_gradients)
            self._weights_with_gradient.clear()
            self._loss_sum += loss.double() * len(batch)

        replica.round_weights()
        self._num_examples += len(batch)

    def _differentiate(self, batch: Batch, *, is_part: bool = False) -> tuple[Tensor, float]:
        """Compute the gradient of a batch's loss, and write it to the replica.

        Return the loss and the batch's weight. If the batch is a micro-batch (``is_part``), the weight says how much it
        counts in its step; otherwise it is 1.
        """
        replica = self._replica
        with replica.drawing():  # keep this block short, because other trainings that draw random numbers wait for it
            with self._autocast():
                outputs = batch.feed(replica.module, self._objective.feeds_labels)
                loss = self._objective.loss(outputs, batch.labels)
            if replica.recomputes:  # the backward pass then uses the default generators too
                replica.differentiate(loss)
        if not replica.recomputes:
            replica.differentiate(loss)

        with torch.no_grad():
            replica.collect()
        self._weights_with_gradient.update(
            item.tensor for item in self._tracked_converted if item.tensor.grad is not None
        )

        weight = weigh_batch(self._objective, outputs, batch.labels)[0] if is_part else 1
        return loss.detach(), weight

    def _accumulate(self, batch: Batch) -> Tensor:
        """Compute a batch's gradient in micro-batches, write it to the replica, and return the batch's loss.

        Each micro-batch is weighted by its number of labels, so a long answer counts more than a short one.
        """
        gradient_sum = torch.zeros_like(self._replica.gradient)
        loss_sum = torch.zeros_like(self._loss_sum)
        total_weight = 0.0
        for micro_batch in _split_batch(batch, self._settings.micro_batch_size):
            loss, weight = self._differentiate(micro_batch, is_part=True)
            if weight:
                gradient_sum.add_(self._replica.gradient, alpha=weight)
                loss_sum += loss.double() * weight
                total_weight += weight

        given_loss = get_given(self._objective)
        is_sum = given_loss.is_sum or given_loss.options.get("reduction") == "sum"
        divisor = 1 if is_sum or not total_weight else total_weight
        torch.div(gradient_sum, divisor, out=self._replica.gradient)
        return loss_sum / divisor

    def _autocast(self) -> Any:
        if self._settings.autocast == "none":
            return nullcontext()
        return torch.autocast(self._replica.flat.device.type, getattr(torch, self._settings.autocast))

    def _clip(self) -> None:
        """Limit the norm of the gradient to ``clip_norm``, like ``torch.nn.utils.clip_grad_norm_``."""
        gradient = self._replica.gradient
        gradient.mul_((self._settings.clip_norm / (gradient.norm() + 1e-6)).clamp(max=1.0))

    def _add_proximal_gradient(self) -> None:
        """Add the gradient of FedProx's term, which is ``mu * (weights - initial weights)``."""
        mu = self._settings.proximal_mu
        for parameter, gradient, initial in zip(self._weights, self._gradients, self._initial_weights, strict=True):
            gradient.add_(parameter - initial, alpha=mu)


def _split_batch(batch: Batch, size: int) -> Iterable[Batch]:
    inputs = batch.inputs.values() if isinstance(batch.inputs, dict) else [batch.inputs]
    if not all(isinstance(each, Tensor) and each.shape[:1] == (len(batch),) for each in (*inputs, batch.labels)):
        raise UsageError(
            "micro_batch_size needs inputs and labels that are tensors with a row for each example; leave it out, or "
            "accumulate gradients in a training loop of your own."
        )
    return batch.split(size)
