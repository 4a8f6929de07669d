"""A loop that a person wrote with torch: alone, with DDP or FSDP2, or with accelerate. A hook counts its steps."""

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from operator import length_hint
from typing import Any

import torch
from torch import Tensor, nn

from flobc.errors import UsageError
from flobc.learning.frameworks.script.batches import count_batch, count_examples, count_validation, move_batch
from flobc.learning.frameworks.script.exchange import Exchange, Loop, Validation
from flobc.learning.frameworks.script.optimizers import Stages
from flobc.learning.frameworks.script.overwrites import unwrap_optimizer
from flobc.learning.frameworks.script.seeded_outputs import ValidationStep
from flobc.learning.frameworks.script.weights import unwrap


def join(
    exchange: Exchange,
    model: nn.Module,
    *,
    optimizer: Any,
    training: Any,
    validation: Any,
    loss: Callable[[Any, Any], Tensor] | None = None,
    evaluate: Callable[[Any], Any] | None = None,
    tokenizer: Any = None,
) -> None:
    """Begin the exchange at once, with the arguments of ``federate``.

    Raises:
        UsageError: An argument is of the wrong kind, or both ``loss`` and ``evaluate`` are given.
    """
    torch_optimizer = unwrap_optimizer(optimizer)
    if not isinstance(torch_optimizer, torch.optim.Optimizer):
        raise UsageError("flobc.federate needs one torch optimizer; of several, give the one that steps last.")
    if isinstance(validation, Iterator | tuple | torch.utils.data.Dataset):
        raise UsageError("flobc.federate reads the validation batches many times; give it a DataLoader or a list.")
    if isinstance(training, list):
        raise UsageError("A list may hold batches or examples; give flobc.federate training=NUMBER of examples.")
    if loss is not None and evaluate is not None:
        raise UsageError("flobc.federate got both loss and evaluate; give only one.")

    # Validate without the DDP wrapper, whose forward pass would wait for a rank that has fewer batches.
    measure = evaluate or partial(_measure_batch, unwrap(model), loss)
    exchange.begin(
        Loop(
            module=model,
            optimizers=[torch_optimizer],
            examples=count_examples(training, "training"),
            evaluate=partial(_evaluate, measure, validation),
            step=ValidationStep(lambda: next(iter(validation)), measure),
            training_data=training,
            validation_data=validation,
            length=length_hint(training) if hasattr(training, "sampler") else None,
            stages=Stages(torch_optimizer),
            tokenizer=tokenizer,
        )
    )


def _evaluate(measure: Callable[[Any], Any], batches: Any) -> Validation:
    """Return the means of the metrics that ``measure`` gives for each batch, weighted by the batches' examples."""
    sums: dict[str, float] = defaultdict(float)
    num_seen = 0
    for batch in batches:
        result = measure(batch)
        metrics = dict(result) if isinstance(result, Mapping) else {"loss": result}
        batch_size = int(metrics.pop("examples", count_batch(batch) or 1))
        for name, value in metrics.items():
            sums[name] += batch_size * float(value)
        num_seen += batch_size

    means = {name: total / num_seen for name, total in sums.items()}
    examples = count_validation(batches, num_seen) if hasattr(batches, "batch_sampler") else num_seen
    return Validation(means, weight=num_seen, examples=examples)


def _measure_batch(model: nn.Module, loss: Callable[[Any, Any], Tensor] | None, batch: Any) -> dict[str, Tensor]:
    """Return the loss of a batch, and its accuracy if each example has one class."""
    batch = move_batch(batch, next(model.parameters()).device)

    batch_loss = None
    labels: Any
    if loss is None and isinstance(batch, Mapping):
        outputs = model(**batch)
        labels = batch.get("labels")
        batch_loss = outputs.get("loss") if isinstance(outputs, Mapping) else None
    elif loss is not None and isinstance(batch, list) and len(batch) > 1:
        outputs = model(*batch[:-1])
        labels = batch[-1]
        batch_loss = loss(outputs, labels)
        if getattr(loss, "reduction", None) == "sum":
            batch_loss = batch_loss / count_batch(batch)
    if batch_loss is None:
        raise UsageError(
            "FLoBC cannot compute the loss of a validation batch. For pairs of inputs and labels, give flobc.federate "
            "loss=FUNCTION; for other batches, evaluate=FUNCTION (`flobc docs scripts`)."
        )

    metrics = {"loss": batch_loss.mean()}
    scores: Any = outputs.get("logits") if isinstance(outputs, Mapping) else outputs
    has_row_per_label = (
        isinstance(scores, Tensor) and isinstance(labels, Tensor) and (scores.dim(), labels.dim()) == (2, 1)
    )
    if has_row_per_label and scores.shape[1] > 1 and not labels.is_floating_point():
        is_correct = scores.argmax(1) == labels.to(scores.device)
        metrics["accuracy"] = is_correct[labels >= 0].float().mean()
    return metrics
