"""Notices that a script would replace the chain's model by older weights. Its update would then undo the others'."""

from typing import Any
from weakref import WeakKeyDictionary

from torch import Tensor, nn

from flobc.errors import UsageError
from flobc.learning.frameworks.pytorch.model_factory import view_as_floats
from flobc.learning.frameworks.pytorch.placement import gather
from flobc.learning.frameworks.script.weights import sample_values

_COPY_DISTANCE = 0.5
"""An optimizer's state that is this near to the weights, relative to their norm, is a copy. Moments are near 1."""
_FEWEST_COMPARED = 16
"""Fewer numbers may be near by chance."""
_KNOWN_WRAPPERS = ("accelerate", "lightning", "pytorch_lightning")

_loads: WeakKeyDictionary[nn.Module, list[list[bytes]]] = WeakKeyDictionary()
"""Samples of a module's weights around its loads since the last step. Its hooks have no state, so it can be copied."""


def unwrap_optimizer(optimizer: Any) -> Any:
    """Return the optimizer inside those of accelerate and Lightning.

    Raises:
        UsageError: It has a wrapper of another library.
    """
    if not hasattr(optimizer, "optimizer"):
        return optimizer

    if not any(kind.__module__.startswith(_KNOWN_WRAPPERS) for kind in type(optimizer).__mro__):
        raise UsageError(
            f"{type(optimizer).__name__} wraps an optimizer, and may keep its own copy of the weights; if it does not, "
            "give flobc.federate the optimizer inside it."
        )
    return unwrap_optimizer(optimizer.optimizer)


def watch_loads(module: nn.Module) -> None:
    """Sample the module's weights before and after each ``load_state_dict``, for :func:`validate_no_load`."""
    module.register_load_state_dict_pre_hook(_note_load)  # type: ignore[no-untyped-call]
    module.register_load_state_dict_post_hook(_note_load)  # type: ignore[no-untyped-call]
    _loads[module] = []


def _note_load(module: nn.Module, *_: Any) -> None:
    if module in _loads:
        _loads[module].append([sample_values(weight) for weight in module.parameters()])


def validate_no_load(module: nn.Module) -> None:
    """Check that the module still has its weights after the loads since the last call.

    Raises:
        UsageError: The script has loaded other weights, and has not put its own back afterwards.
    """
    samples = _loads.get(module, [])
    _loads[module] = []
    if samples and samples[0] != samples[-1]:
        raise UsageError("The script loads other weights over the chain's model; load them before flobc.federate.")


def validate_no_copy(optimizer: Any) -> None:
    """Check that an optimizer's state holds no copy of the weights. Only its largest weight is compared.

    Raises:
        UsageError: The state has a copy of the weight, from which the next step would undo the chain's model.
    """
    weights = [each for each in optimizer.state if isinstance(each, Tensor)]
    if not weights:
        return
    weight = max(weights, key=lambda each: each.numel())
    values = view_as_floats(gather(weight)).float()

    for name, state in optimizer.state[weight].items():
        could_be_copy = isinstance(state, Tensor) and state.shape == weight.shape and weight.numel() >= _FEWEST_COMPARED
        if could_be_copy and (view_as_floats(gather(state)) - values).norm() < _COPY_DISTANCE * values.norm():
            raise UsageError(
                f"{type(optimizer).__name__} keeps its own copy of the weights ({name}), which the chain's "
                "model cannot replace; use another optimizer."
            )
