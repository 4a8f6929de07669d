"""Training loops that people bring, with any optimizer, schedule or loss."""

from collections.abc import Callable

from torch import nn

from flobc.errors import UsageError
from flobc.learning.frameworks.pytorch.batches import Batches
from flobc.learning.frameworks.pytorch.flat_parameters import FlatModule
from flobc.learning.frameworks.pytorch.model_factory import has_large_base
from flobc.learning.task_api.train_settings import TrainSettings
from flobc.text.warning_once import warn_once

TrainModel = Callable[[nn.Module, Batches, TrainSettings], object]
"""A training loop. It changes the weights of the module that it gets."""
_BATCH_HOOKS = ("on_before_batch_transfer", "transfer_batch_to_device", "on_after_batch_transfer")
_AS_SCRIPT = "add flobc.federate(trainer) to your script before it trains, and use flobc run script:FILE"


def validate_loop(module: nn.Module, train_model: TrainModel | None) -> None:
    """Check that a task would skip none of the module's own training code.

    Raises:
        UsageError: It is a ``LightningModule`` without a ``train_model``, or with hooks that change its batches.
    """
    name = type(module).__name__
    lightning_class = next(
        (kind for kind in reversed(type(module).__mro__) if kind.__name__ == "LightningModule"), None
    )
    if lightning_class is not None:
        if train_model is None:
            raise UsageError(
                f"{name} is a LightningModule, whose Trainer a task does not run; {_AS_SCRIPT}, or give the task a "
                "train_model that calls Trainer(max_epochs=1).fit(model, batches) (`flobc docs own-model lightning`)."
            )
        for hook in _BATCH_HOOKS:
            if getattr(type(module), hook) is not getattr(lightning_class, hook):
                raise UsageError(
                    f"A task's evaluations would skip {name}.{hook}; move it into forward, or {_AS_SCRIPT}."
                )

    if train_model is None and hasattr(module, "training_step"):
        warn_once(f"{name} trains with the task's loss and settings; to use its training_step, write a train_model.")


def run_loop(loop: TrainModel, replica: FlatModule, batches: Batches, settings: TrainSettings) -> None:
    """Let a loop change the module of ``replica``, and read the result into the replica's vector.

    The loop may draw random numbers, so other trainings that draw wait until it ends. It may also freeze weights.

    Raises:
        UsageError: The loop replaces a parameter, or changes a tensor that is frozen in the chain's model.
    """
    parameters_before = _name_parameters(replica.module)
    requires_grad_before = {parameter: parameter.requires_grad for parameter in replica.module.parameters()}
    for parameter in requires_grad_before:
        parameter.grad = None  # the loop may begin without ``zero_grad``
    _warn_of_low_precision(replica.module)

    try:
        with replica.drawing():
            loop(replica.module, batches, settings)
        has_unfrozen = any(
            parameter.requires_grad and not was_trainable for parameter, was_trainable in requires_grad_before.items()
        )
    finally:
        for parameter, needs_gradient in requires_grad_before.items():
            parameter.requires_grad_(needs_gradient)

    _compare_parameters(parameters_before, _name_parameters(replica.module))
    # Skip the parameters of a large frozen base, whose digests take as long as a step, unless the loop has unfrozen
    # some. The task checks them once, after its first training.
    changed_tensor = replica.find_changed(only_buffers=has_large_base(replica.module) and not has_unfrozen)
    if changed_tensor:
        raise UsageError(
            f"Training changes the tensor {changed_tensor}, which is frozen in the chain's model; build it with "
            "requires_grad=True, and let the loop freeze it at first, or let forward change it in every step."
        )

    replica.collect_weights()


def _warn_of_low_precision(module: nn.Module) -> None:
    for dtype in {each.dtype for each in module.parameters() if each.requires_grad and each.dtype.itemsize < 4}:
        warn_once(
            f"The task's loop trains weights of {dtype}, in which small steps are rounded away; build the trained "
            "layers in float32, and use autocast for speed."
        )


def _name_parameters(module: nn.Module) -> dict[str, nn.Parameter]:
    """Return the parameters by their names in the state dict, which wrappers for checkpointing or FSDP2 keep."""
    return {name: each for name, each in module.state_dict(keep_vars=True).items() if isinstance(each, nn.Parameter)}


def _compare_parameters(before: dict[str, nn.Parameter], after: dict[str, nn.Parameter]) -> None:
    """Refuse a loop that has replaced a parameter, and warn of one that has added some."""
    # Only the last part of a name counts, because a wrapper such as torch.compile changes the others.
    keys_after = {(name.rpartition(".")[2], id(candidate)) for name, candidate in after.items()}
    for name, parameter in before.items():
        if (name.rpartition(".")[2], id(parameter)) not in keys_after:
            raise UsageError(
                f"Training replaces the parameter {name}, so an update would not hold the trained model; change "
                "layers in build_model, and weights in place, as with copy_."
            )

    ids_before = set(map(id, before.values()))
    added_names = [
        name for name, candidate in after.items() if candidate.requires_grad and id(candidate) not in ids_before
    ]
    if added_names:
        warn_once(
            f"Training adds the parameter {added_names[0]}, which is lost after each round; create it in build_model."
        )
