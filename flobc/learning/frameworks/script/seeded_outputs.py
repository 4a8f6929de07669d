"""What a script's model computes with seeded weights and a seeded batch. Sites compare these outputs.

Theory of operation: a constant can hide in any attribute, closure or global variable, but it matters only if it changes
an output. So each script fills its model and a batch of the usual form with the same seeded numbers, runs its own
validation step, and reduces the outputs of some layers to eight sums each. No value of the site's data enters them.
"""

import copy
import textwrap
from collections.abc import Callable, Iterator, Mapping, MutableMapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import update_wrapper
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt
import torch
from torch import Tensor, nn
from torch.nn.modules.module import register_module_forward_hook

from flobc.errors import describe_origin
from flobc.learning.frameworks.pytorch.determinism import own_randomness
from flobc.learning.frameworks.pytorch.huggingface_files import build_probe_inputs
from flobc.learning.frameworks.pytorch.model_factory import is_of_keras
from flobc.learning.frameworks.pytorch.model_probe import list_marks
from flobc.learning.frameworks.pytorch.nested_labels import rebuild_sequence
from flobc.learning.frameworks.pytorch.output_comparison import (
    has_low_precision,
    is_torchmetrics_metric,
    iterate_output_tensors,
)
from flobc.learning.frameworks.pytorch.placement import find_device, is_distributed
from flobc.learning.frameworks.script.batches import count_batch, move_batch
from flobc.learning.frameworks.script.keras_models import KerasModule, name_layers
from flobc.learning.task_api.model_constants import NUM_SUMS, digest_text, encode_outputs

_SEED = 0x0E7B
"""The value is arbitrary, but all sites must use the same one."""
_NUM_EXAMPLES = 2
"""One example would lose its dimension in models that squeeze their outputs."""
_NUM_FIRST_LAYERS = 8
"""Scaling usually happens in the first layers, and the message should name the right one."""
_NUM_LATER_LAYERS = 8
"""These are spread over the rest, because a difference can fade in a deep model. Each is an entry of the genesis."""
_WHOLE_MODEL = "the model"
_BYTE_VALUES = 256
_MAX_ERROR_LENGTH = 160
"""A library's error is quoted inside a one-line note, which must stay readable."""

Sums = npt.NDArray[np.float64]


@dataclass(frozen=True)
class ValidationStep:
    """How a library runs the model on one batch, without the script's callbacks.

    Attributes:
        read_batch: Returns the first validation batch. Only its structure, shapes and types are used.
        run: Runs the model on such a batch.
    """

    read_batch: Callable[[], Any]
    run: Callable[[Any], object]


class SeededOutputs(NamedTuple):
    """A model's outputs for seeded inputs.

    Attributes:
        constants: The outputs of some layers, as entries of ``ModelInfo.constants``.
        problem: Why some or all outputs are missing, as a part of a sentence. It is empty if none is missing.
    """

    constants: dict[str, bytes]
    problem: str


class StepFinishedError(Exception):
    """Ends a validation step once the model has run, before metrics and loggers see the seeded batch."""


def list_seeded_outputs(module: nn.Module, step: ValidationStep) -> SeededOutputs:
    """Return the outputs of some layers for a seeded batch.

    The module must have seeded weights, and be in evaluation mode. There are no outputs if no such batch can be
    built, or if the step gives the model other data. Layers whose outputs are random, and those after an error, have
    none.
    """
    try:
        batch, form = build_seeded_batch(step.read_batch())
    except Exception as error:  # the script's own loader runs here; its validation reports a real fault
        return SeededOutputs({}, f"no seeded batch can be built ({_describe_error(error)})")

    sums, problem = _record_outputs(module, step, batch, seed=0)
    if not _feeds_only_batch(module, step, batch):
        return SeededOutputs({}, problem or "the model's inputs do not seem to come from the validation batch alone")

    # A layer is random if another seed changes its outputs.
    other_sums, _ = _record_outputs(module, step, batch, seed=1)
    repeatable_names = [name for name in sums if name in other_sums and np.array_equal(sums[name], other_sums[name])]
    random_names = [name for name in sums if name not in repeatable_names]
    if random_names and not problem:
        problem = f"those of {random_names[0]} are random"
    if not repeatable_names:
        return SeededOutputs({}, problem or "no layer returns real numbers")

    constants = dict(encode_outputs(name, form, sums[name]) for name in _choose_layers(repeatable_names))
    return SeededOutputs(constants, problem)


def _choose_layers(names: list[str]) -> list[str]:
    """Return the first layers, and evenly spaced later ones that end with the last layer."""
    later_names = names[_NUM_FIRST_LAYERS:]
    stride = len(later_names) // _NUM_LATER_LAYERS + 1
    spaced_from_end = later_names[::-stride]
    return [*names[:_NUM_FIRST_LAYERS], *reversed(spaced_from_end)]


def list_probe_outputs(module: Any) -> SeededOutputs:
    """Return the outputs of a transformers model for generated texts or images.

    Its inputs follow from its configuration, because texts differ in length between sites. Only its first output
    counts, because the others, and those of its layers, change between the library's versions.
    """
    if has_low_precision(module):
        return SeededOutputs({}, "the model has weights of 16 bits or fewer, which each device rounds differently")
    if any(map(is_distributed, module.parameters())):  # FSDP2 may compute in 16 bits too
        return SeededOutputs({}, "the model is sharded")

    sums_by_run: list[Sums] = []

    def run(_batch: None) -> None:
        first_output = next(iterate_output_tensors(call_forward(module, build_probe_inputs(module))))
        sums_by_run.append(_compute_sums([first_output.detach().reshape(-1)]))

    # The model is random if another seed changes its outputs.
    step = ValidationStep(read_batch=lambda: None, run=run)
    for seed in (0, 1):
        if problem := _run_step(module, step, batch=None, seed=seed):
            return SeededOutputs({}, problem)
    if not np.array_equal(sums_by_run[0], sums_by_run[1]):
        return SeededOutputs({}, f"those of {_WHOLE_MODEL} are random")

    name, value = encode_outputs(_WHOLE_MODEL, module.main_input_name, sums_by_run[0])
    return SeededOutputs({name: value}, problem="")


def call_forward(module: nn.Module, inputs: Mapping[str, Any]) -> Any:
    """Return a transformers model's outputs for inputs on any device, without accelerate's mixed precision."""
    moved_inputs = move_batch(inputs, find_device(module))
    if any(map(is_distributed, module.parameters())):  # FSDP2 needs its hooks
        return module(**moved_inputs)
    return type(module).forward(module, **moved_inputs)  # accelerate replaces only the object's method


def initialise_layers(module: nn.Module, step: ValidationStep) -> list[str]:
    """Run the model on a seeded batch, so that layers that initialise themselves in their first call do so now.

    A later initialisation would overwrite the chain's weights, as in GPyTorch's variational strategies. The module
    must be in evaluation mode, so that the seeded batch enters no running statistic.

    Returns:
        The names of the flags that the call has changed. A layer notes in such a flag that it is initialised.
    """
    old_flags = {name: flag.clone() for name, flag in list_marks(module).items() if flag.numel() == 1}
    if not old_flags:
        return []

    try:
        batch, _ = build_seeded_batch(step.read_batch())
    except Exception:  # ``list_seeded_outputs`` reports this
        return []

    _record_outputs(module, step, batch, seed=0)
    new_flags = list_marks(module)
    return [name for name, flag in new_flags.items() if name in old_flags and not torch.equal(flag, old_flags[name])]


def _describe_error(error: Exception) -> str:
    return textwrap.shorten(describe_origin(error), _MAX_ERROR_LENGTH)


def build_seeded_batch(batch: Any, seed: int = _SEED) -> tuple[Any, str]:
    """Return a batch of the same form with seeded values, and a short digest of that form.

    Real numbers lie between 0 and 1, which suits most losses. Integers are 0, because any other index may be invalid.

    Raises:
        TypeError: The batch holds an object whose values cannot be replaced, such as a graph.
    """
    num_examples = count_batch(batch)
    generator = np.random.default_rng(seed)
    forms = []

    def replace_array(array: Tensor | npt.NDArray[Any]) -> Any:
        has_batch_axis = array.shape[:1] == (num_examples,)
        shape = (_NUM_EXAMPLES, *array.shape[1:]) if has_batch_axis else tuple(array.shape)
        forms.append((shape, str(array.dtype)))

        values = _draw_values(generator, shape, str(array.dtype))
        return torch.as_tensor(values).to(array) if isinstance(array, Tensor) else values.astype(array.dtype)

    def replace_sequence(sequence: Any) -> Any:
        has_item_per_example = len(sequence) == num_examples and all(
            isinstance(item, str | Mapping) for item in sequence
        )
        originals = [sequence[0]] * _NUM_EXAMPLES if has_item_per_example else sequence
        return rebuild_sequence(sequence, [replace(item) for item in originals])

    def replace(part: Any) -> Any:
        if isinstance(part, MutableMapping):
            seeded = copy.copy(part)
            seeded.update({key: replace(value) for key, value in part.items()})
            return seeded
        if isinstance(part, list | tuple):
            return replace_sequence(part)
        if part is None or isinstance(part, str | int | float):
            return type(part)()  # None, an empty text or 0
        if isinstance(part, Tensor | np.ndarray):
            return replace_array(part)
        raise TypeError(f"a batch holds a {type(part).__name__}")

    seeded_batch = replace(batch)
    return seeded_batch, digest_text(repr(forms)).hex()[:8]


def _draw_values(generator: np.random.Generator, shape: tuple[int, ...], dtype: str) -> npt.NDArray[Any]:
    """Return seeded values that are valid for an input of this ``dtype``, which is named as in torch or NumPy."""
    if dtype.endswith("uint8"):  # pixels
        return generator.integers(_BYTE_VALUES, size=shape)
    if "int" in dtype:
        return np.zeros(shape, np.int64)
    if "bool" in dtype:
        return np.ones(shape, bool)
    return generator.random(shape)


def _feeds_only_batch(module: nn.Module, step: ValidationStep, batch: Any) -> bool:
    """Return whether the model's inputs follow from the batch. A step may instead look up the site's own examples.

    The step runs on two seeded batches, which have different real numbers and the same integers. So each input that
    follows from the batch either differs between the runs, or is constant.
    """
    other_batch, _ = build_seeded_batch(batch, _SEED + 1)
    inputs = _read_first_inputs(module, step, batch)
    other_inputs = _read_first_inputs(module, step, other_batch)
    if not inputs or len(inputs) != len(other_inputs):
        return False

    pairs = zip(inputs, other_inputs, strict=True)
    return all(not torch.equal(one, other) or _is_constant(one) for one, other in pairs)


def _is_constant(tensor: Tensor) -> bool:
    """Return whether a tensor has only zeros, or repeats one integer. Such a tensor holds no data of a site."""
    if not tensor.any():
        return True
    return not tensor.is_floating_point() and bool(tensor.min() == tensor.max())


def _read_first_inputs(module: nn.Module, step: ValidationStep, batch: Any) -> list[Tensor]:
    """Return the tensors with which the step first calls the model, or one of its layers."""
    inputs: list[Tensor] = []

    def record_inputs(_layer: nn.Module, arguments: Any, named_arguments: Any) -> None:
        inputs.extend(iterate_output_tensors((arguments, named_arguments)))
        raise StepFinishedError

    def forward(*arguments: Any, **named_arguments: Any) -> None:
        record_inputs(module, arguments, named_arguments)

    with ExitStack() as hooks:
        for layer in _get_root(module).modules():
            if not type(layer).__module__.startswith("torch.jit"):  # a scripted layer takes no hook
                hooks.enter_context(layer.register_forward_pre_hook(record_inputs, with_kwargs=True))
        _run_step(module, step, batch, seed=0, forward=forward)
    return inputs


def _get_root(module: nn.Module) -> nn.Module:
    root: nn.Module = module.get_model() if isinstance(module, KerasModule) else module
    return root


def _record_outputs(module: nn.Module, step: ValidationStep, batch: Any, seed: int) -> tuple[dict[str, Sums], str]:
    """Run the step, and reduce the outputs of each layer's first call to sums.

    Returns:
        The sums by the layer's name, in the order in which the layers finish, and the result of ``_run_step``.
    """
    root = _get_root(module)
    names = name_layers(root) if is_of_keras(root) else {id(layer): path for path, layer in root.named_modules()}
    sums: dict[str, Sums] = {}

    def record_layer(layer: nn.Module, _inputs: Any, outputs: Any) -> None:
        # A loss is left out, because it may have a site's own class weights, which change no prediction.
        if id(layer) in names and not _is_loss_or_metric(layer):
            name = names[id(layer)] or _WHOLE_MODEL  # the root's path is empty
            tensors = iterate_output_tensors(outputs)
            values = [tensor.detach().reshape(-1) for tensor in tensors if tensor.is_floating_point()]
            if values:
                sums.setdefault(name, _compute_sums(values))

        if layer is root:
            raise StepFinishedError

    own_forward = module.forward

    def forward(*arguments: Any, **named_arguments: Any) -> Any:
        outputs = own_forward(*arguments, **named_arguments)
        record_layer(module, arguments, outputs)
        return outputs

    with register_module_forward_hook(record_layer):
        problem = _run_step(module, step, batch, seed, forward)
    return sums, problem


def _run_step(
    module: nn.Module, step: ValidationStep, batch: Any, seed: int, forward: Callable[..., Any] | None = None
) -> str:
    """Run the step until it ends, fails, or a hook stops it. It leaves no trace in the layers or the generators.

    If ``forward`` is given, it replaces ``module.forward`` meanwhile. Steps often call that method directly, and such a
    call triggers no hook.

    Returns:
        Why it has failed, as a part of a sentence, or an empty text.
    """
    with _restoring_attributes(module), own_randomness(seed), _computing_exactly():
        if forward is not None:
            update_wrapper(forward, module.forward, updated=())  # libraries read its signature
            vars(module)["forward"] = forward
        try:
            step.run(copy.deepcopy(batch))  # some models write to their inputs
        except StepFinishedError:
            pass
        except Exception as error:  # the seeded batch may be invalid for this model, which does not harm the training
            return f"the validation step fails on a seeded batch ({_describe_error(error)})"
    return ""


def _is_loss_or_metric(layer: nn.Module) -> bool:
    return any(kind.__name__.endswith(("Loss", "Metric")) for kind in type(layer).__mro__)


def _compute_sums(outputs: list[Tensor]) -> Sums:
    """Return ``NUM_SUMS`` seeded random projections of the flat ``outputs``. A change of any output changes each."""
    values = np.concatenate([output.cpu().double().numpy() for output in outputs])
    values = np.arcsinh(np.nan_to_num(values, posinf=0, neginf=0))  # so that a huge number does not hide the others
    generator = np.random.default_rng(_SEED)
    return np.array([generator.standard_normal(len(values)) @ values for _ in range(NUM_SUMS)])


@contextmanager
def _restoring_attributes(module: nn.Module) -> Iterator[None]:
    """Context manager: undo what the step leaves in the layers, such as a hidden state or a list of results."""
    attributes = {layer: dict(vars(layer)) for layer in module.modules()}

    # A step may also change a list or a dict in place, so their contents are saved too.
    all_values = [value for values in attributes.values() for value in values.values()]
    containers = [(value, value.copy()) for value in all_values if type(value) in (list, dict)]

    try:
        yield
    finally:
        for layer, values in attributes.items():
            vars(layer).clear()
            vars(layer).update(values)
            if is_torchmetrics_metric(layer):
                layer.reset()  # type: ignore[operator]  # it adds to its tensors in place

        for container, contents in containers:
            container.clear()
            if isinstance(container, dict):
                container.update(contents)
            else:
                container.extend(contents)


@contextmanager
def _computing_exactly() -> Iterator[None]:
    """Context manager: compute without the compiler, and without TF32, with which a GPU rounds to three digits."""
    precision = torch.get_float32_matmul_precision()
    allows_tf32 = torch.backends.cudnn.allow_tf32
    torch.set_float32_matmul_precision("highest")
    torch.backends.cudnn.allow_tf32 = False

    try:
        with torch.compiler.set_stance("force_eager"):
            yield
    finally:
        torch.set_float32_matmul_precision(precision)
        torch.backends.cudnn.allow_tf32 = allows_tf32
