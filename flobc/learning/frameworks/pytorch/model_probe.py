"""Train a module briefly to find out whether it draws random numbers, and which tensors it changes."""

from collections.abc import Callable
from dataclasses import dataclass, replace

import numpy as np
import torch
from torch import Tensor, nn

from flobc.learning.frameworks.pytorch.determinism import (
    GeneratorStates,
    RecomputationDetector,
    list_dropouts,
    own_randomness,
)
from flobc.learning.frameworks.pytorch.device import get_device
from flobc.learning.frameworks.pytorch.model_factory import ModuleState, compute_digest, list_state
from flobc.learning.frameworks.pytorch.placement import get_local, list_devices, list_sharded
from flobc.learning.frameworks.pytorch.running_statistics import list_statistics
from flobc.learning.task_api.task import Examples

_NUDGE = 0.01
"""How much each weight is increased between two passes, to detect tensors that are copies of weights."""

ComputeLoss = Callable[[nn.Module], Tensor]

_NUM_TRIAL_EXAMPLES = 4
"""Number of examples for the probe. BatchNorm needs more than one; models that take pairs need an even number."""


@dataclass(frozen=True)
class ModelTraits:
    """How a module behaves.

    Attributes:
        draws_training: It uses the process's default random generators in training, apart from ``torch.nn.Dropout``.
        draws_evaluation: It uses them in evaluation mode.
        recomputes: It computes parts again for the gradient (activation checkpointing). This resets the default
            generators, whether or not these parts draw random numbers. Hooks that draw in a backward pass count too.
        remembers: A call changes something that is not part of the vector.
        moving: The names of the tensors without gradient that change during training.
        set_up: The name of a tensor that the first batch of every training would initialise, or None.
        has_dropout: It has a ``torch.nn.Dropout`` with a probability above 0.
        is_plain: It lies whole on the node's device, and ``torch.func`` can call it with other weights.
    """

    draws_training: bool
    draws_evaluation: bool
    recomputes: bool
    remembers: bool
    moving: frozenset[str]
    set_up: str | None = None
    has_dropout: bool = False
    is_plain: bool = True

    def is_function(self, *, training: bool) -> bool:
        """Return whether outputs depend only on weights and inputs, so that ``vmap`` can compute them."""
        if not self.is_plain or self.remembers:
            return False
        if training:
            return not (self.draws_training or self.has_dropout or self.moving)
        return not self.draws_evaluation


def probe(build_module: Callable[[], nn.Module], compute_loss: ComputeLoss) -> ModelTraits:
    """Return the traits of the modules that ``build_module`` returns.

    If the module seems to draw random numbers, the probe is repeated. Another thread may have drawn them, such as
    Kafka's client for its retry delays.
    """
    traits = _probe_once(build_module(), compute_loss)
    if not (traits.draws_training or traits.draws_evaluation):
        return traits

    second_traits = _probe_once(build_module(), compute_loss)
    return replace(
        traits,
        recomputes=traits.recomputes and second_traits.recomputes,
        draws_training=traits.draws_training and second_traits.draws_training,
        draws_evaluation=traits.draws_evaluation and second_traits.draws_evaluation,
    )


def _probe_once(module: nn.Module, compute_loss: ComputeLoss) -> ModelTraits:
    """Return the traits that a module shows in two passes in training mode and one in evaluation mode.

    The traits follow from comparing its tensors and the default generators before and after the passes.
    """
    shapes_before = {}
    digests_before = {}
    for name, tensor in list_candidates(module).items():
        shapes_before[name] = tensor.shape
        # Buffers are copied, because torch refuses to resize a tensor whose memory numpy has seen.
        digests_before[name] = compute_digest(tensor if isinstance(tensor, nn.Parameter) else tensor.clone())

    module.train()
    dropouts = _switch_off_dropout(module)
    counters_and_flags = list_marks(module)
    unrecorded_tensors = [
        tensor for name, tensor in module.state_dict(keep_vars=True).items() if name not in counters_and_flags
    ]
    state = ModuleState(module, unrecorded_tensors)

    with own_randomness(0), torch.enable_grad():
        generators_at_start = GeneratorStates.read()
        loss, written_in_first_pass = _run_forward_pass(module, compute_loss)
        recomputes = _backward_recomputes(loss)
        _nudge(module)
        _, written_in_second_pass = _run_forward_pass(module, compute_loss)
        generators_after_training = GeneratorStates.read()

        module.eval()
        with torch.no_grad():
            compute_loss(module)
        generators_after_evaluation = GeneratorStates.read()

    # Return to the modes that ``state`` has recorded, or they would count as a change.
    module.train()
    _switch_off_dropout(module)
    tensors_after = list_candidates(module)
    moving = frozenset(name for name, digest in digests_before.items() if compute_digest(tensors_after[name]) != digest)
    remembers = state.has_changed()

    # If only the first pass writes a weight, the weight was initialised from the first batch. If only the first pass
    # sets a flag, the same holds for the tensors that change. The chain cannot store a tensor whose size changes.
    initialised_names = [
        name
        for name in sorted(written_in_first_pass - written_in_second_pass)
        if (moving if name in counters_and_flags else remembers)
    ]
    resized_names = [name for name, shape in shapes_before.items() if tensors_after[name].shape != shape]

    return ModelTraits(
        draws_training=recomputes or not generators_at_start.equals(generators_after_training),
        draws_evaluation=not generators_after_training.equals(generators_after_evaluation),
        recomputes=recomputes,
        remembers=remembers,
        moving=moving,
        set_up=next(iter(resized_names + initialised_names), None),
        has_dropout=bool(dropouts),
        is_plain=not list_sharded(module) and list_devices(module) == {get_device()},
    )


def _switch_off_dropout(module: nn.Module) -> list[nn.Dropout]:
    """Put a trial module's dropout layers in evaluation mode, to see whether anything else draws. Return them."""
    return [part.eval() for part in list_dropouts(module)]


def _backward_recomputes(loss: Tensor) -> bool:
    """Compute the gradient, and return whether a part of the module was computed again for it, or drew numbers."""
    if not loss.requires_grad:
        return False
    detector = RecomputationDetector()
    generators_before = GeneratorStates.read()
    detector.backward(loss)
    return detector.reran or not GeneratorStates.read().equals(generators_before)


def list_candidates(module: nn.Module) -> dict[str, Tensor]:
    """Return the tensors without gradient that training may change. Only a trial step shows whether it does."""
    statistics = list_statistics(module)
    return {
        name: tensor
        for name, tensor in list_state(module).items()
        if not _is_integral(tensor) and not tensor.requires_grad and name not in statistics
    }


def list_marks(module: nn.Module) -> dict[str, Tensor]:
    """Return the counters and flags in the state dict, which are reset before every call.

    BatchNorm's counter is left out, because it affects no result unless ``momentum`` is None.
    """
    marks = {}
    for name, tensor in list_state(module).items():
        is_quantized_weight = isinstance(tensor, nn.Parameter) and tensor.dim() > 1
        if _is_integral(tensor) and not is_quantized_weight and name.rpartition(".")[2] != "num_batches_tracked":
            marks[name] = tensor
    return marks


def _is_integral(tensor: Tensor) -> bool:
    return not (tensor.is_floating_point() or tensor.is_complex())


def _run_forward_pass(module: nn.Module, compute_loss: ComputeLoss) -> tuple[Tensor, set[str]]:
    """Return the loss, and the names of the weights, counters and flags that the forward pass itself changed."""

    def list_tensors() -> dict[str, Tensor]:
        marks = list_marks(module)  # first, because a state dict makes FSDP2 free its gathered parameters
        weights = {name: get_local(weight) for name, weight in module.named_parameters() if weight.requires_grad}
        return weights | marks

    tensors_before = {name: tensor.detach().clone() for name, tensor in list_tensors().items()}
    loss = compute_loss(module)
    return loss, {name for name, tensor in list_tensors().items() if not torch.equal(tensor, tensors_before[name])}


def _nudge(module: nn.Module) -> None:
    with torch.no_grad():
        for parameter in module.parameters():
            if parameter.requires_grad:
                parameter.add_(_NUDGE)


def take_few(examples: Examples) -> Examples:
    """Return the first few examples, repeated if there are fewer than :data:`_NUM_TRIAL_EXAMPLES`."""
    return examples[np.arange(_NUM_TRIAL_EXAMPLES) % len(examples)] if len(examples) else examples
