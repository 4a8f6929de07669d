"""The one call that makes a training script a trainer and a validator."""

import os
import sys
from collections.abc import Callable
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import Any

from flobc.errors import UsageError
from flobc.learning.frameworks.script.messages import FOLDER_VARIABLE
from flobc.learning.user_code.signatures import read_signature
from flobc.protocol.chain_metric import ChainMetric

_LOOPS = {
    ("transformers.trainer", "Trainer"): "transformers_loop",
    ("lightning.pytorch", "Trainer"): "lightning_loop",
    ("pytorch_lightning", "Trainer"): "lightning_loop",
    ("keras", "Model"): "keras_loop",
    ("torch.nn", "Module"): "torch_loop",
}
"""The module for each class. A Keras model is also a torch module, so it comes first."""


def federate(
    model: Any,
    optimizer: Any = None,
    training: Any = None,
    validation: Any = None,
    *,
    loss: Callable[[Any, Any], Any] | None = None,
    evaluate: Callable[[Any], Any] | None = None,
    metric: ChainMetric | None = None,
    tokenizer: Any = None,
) -> Any:
    """Let the loop that follows train a chain's model. Call this on every rank, right before the loop.

    Start the script with ``flobc run script:FILE``. After each round's steps, the loop pauses, and continues with the
    chain's next model. If FLoBC has not started the script, the call does nothing. See `flobc docs scripts`.

    Args:
        model: A torch module, also with DDP or FSDP2; a Keras model; or a transformers or Lightning ``Trainer``,
            which needs no further argument.
        optimizer: For a torch module: the optimizer whose steps are counted.
        training: The training ``DataLoader``, dataset or arrays, or the number of examples. They are only counted.
        validation: What validators score on: a ``DataLoader`` or a list of batches; for Keras, its ``validation_data``.
        loss: For a torch module: gets outputs and labels, each of shape (B, ...), and returns their mean loss. A model
            that gets a dictionary and returns its own loss needs none.
        evaluate: Replaces ``loss``. It gets a validation batch, and returns its mean loss, or several means by name,
            with ``loss``. Add ``examples`` if their number is not the length of the batch's first tensor.
        metric: The metric of the validation that blocks state. The default is the accuracy, if there is one.
        tokenizer: The tokenizer or processor that belongs to the export of a transformers model. For any model,
            all sites must have the same vocabulary.

    Returns:
        For Keras, a callback that ``fit`` must get. Otherwise None.

    Raises:
        UsageError: An argument is missing or does not apply, or the weights cannot be exchanged.

    Examples:
        >>> import torch
        >>> from flobc import federate
        >>> model, loss = torch.nn.Linear(2, 1), torch.nn.MSELoss()
        >>> optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
        >>> *batches, held_out = [(torch.randn(8, 2), torch.randn(8, 1)) for _ in range(5)]
        >>> federate(model, optimizer, training=32, validation=[held_out], loss=loss)
        >>> for inputs, labels in batches:
        ...     optimizer.zero_grad()
        ...     loss(model(inputs), labels).backward()
        ...     optimizer.step()
    """
    arguments = {
        "optimizer": optimizer,
        "training": training,
        "validation": validation,
        "loss": loss,
        "evaluate": evaluate,
        "tokenizer": tokenizer,
    }
    return _join(model, metric, {name: value for name, value in arguments.items() if value is not None})


def _join(model: Any, metric: ChainMetric | None, arguments: dict[str, Any]) -> Any:
    """Connect the loop of the model's library to the exchange, and return what ``federate`` returns.

    ``arguments`` holds the other arguments of ``federate`` that are not None. Outside FLoBC, this connects nothing.
    """
    loop_module = _choose_loop(model)
    if FOLDER_VARIABLE not in os.environ:  # FLoBC has not started this script
        return sys.modules["keras"].callbacks.Callback() if loop_module == "keras_loop" else None

    join = import_module(f"{__package__}.{loop_module}").join
    exchange = _open_exchange()
    exchange.choose_metric(metric)
    is_trainer = loop_module in ("transformers_loop", "lightning_loop")
    if is_trainer and not exchange.add_trainer(model):  # a second callback would count each step twice
        return None

    try:
        read_signature(join).bind(exchange, model, **arguments)
    except TypeError as error:
        raise UsageError(f"flobc.federate for a {type(model).__name__}: {error}; see `flobc docs scripts`.") from None
    return join(exchange, model, **arguments)


def _choose_loop(model: Any) -> str:
    """Return the name of the module for this model's library. A library that is not imported cannot be the model's."""
    for (library, class_name), loop in _LOOPS.items():
        if isinstance(model, getattr(sys.modules.get(library), class_name, ())):
            return loop
    raise UsageError(f"flobc.federate got a {type(model).__name__}; give it a model or a Trainer.")


@cache
def _open_exchange() -> Any:
    """Return the exchange of this process, which all stages of a training share."""
    from flobc.learning.frameworks.script.exchange import Exchange  # noqa: PLC0415 - loads torch

    return Exchange(Path(os.environ[FOLDER_VARIABLE]))
