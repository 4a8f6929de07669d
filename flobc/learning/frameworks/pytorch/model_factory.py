"""Build a task's modules, describe their tensors, and restore a module to its original state.

A module can hold more than its weights: counters in integer buffers, caches outside the state dict, attributes assigned
in ``forward``, random generators. None of this is part of the chain's model. If it survived a call, the next result
would depend on what the same thread computed before.

:class:`ModuleState` therefore records once everything that a module refers to. :meth:`ModuleState.restore` writes the
recorded contents back into the same objects, so that all references stay valid.
"""

import argparse
import copy
import gc
import itertools
import re
import sys
import types
import weakref
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator
from operator import is_
from typing import Any, cast

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn.parameter import is_lazy

from flobc.errors import FlobcError, UsageError, describe_origin
from flobc.host.process_memory import release_freed_memory
from flobc.learning.frameworks.hub_kernels import disable_hub_kernels
from flobc.learning.frameworks.pytorch import device_model
from flobc.learning.frameworks.pytorch.determinism import AnyGenerator, own_randomness
from flobc.learning.frameworks.pytorch.device import uses_gpu
from flobc.learning.frameworks.pytorch.placement import get_local, list_sharded, place_module, validate_single_rank
from flobc.learning.frameworks.pytorch.running_statistics import list_statistics
from flobc.learning.frameworks.thread_limits import limited_threads
from flobc.learning.privacy.default_generators import derive_child_seed, list_torch_generators, seed_generator
from flobc.learning.task_api.dataset_seeds import describe_state
from flobc.learning.task_api.task import ModelInfo, TensorInfo, Vector, compute_tensor_digest
from flobc.learning.user_code.references import list_enclosed

ModelBuilder = Callable[[], nn.Module]
DryRun = Callable[[nn.Module], object]
"""A function that calls a module once with examples, so that lazy layers get their sizes."""
NO_KERAS = (
    "A task takes no Keras model or loss; give your script's fit callbacks=[flobc.federate(model, training=x, "
    "validation=(x_val, y_val))], and use KERAS_BACKEND=torch flobc run script:FILE (`flobc docs scripts`)."
)
_KERAS_TABLE = re.compile(r"weights\.\d+\.(embeddings|lora_embeddings_a)")
_POSITION_EMBEDDINGS = re.compile(r"position_emb|embed_positions|pos_emb|\bwpe\b|token_type|relative_attention")
"""Embeddings with these names have a row for each place in a text or image, not for each word."""
_LARGE_BASE = 1 << 22
"""With fewer frozen numbers, a copy takes at most 16 MiB, which hardly shows beside torch."""


class ModelFactory:
    """Builds modules whose initial values depend only on the seed, and which share no trained tensors.

    A model with a large frozen base is built once for the seed 0. Its copies share the frozen parameters.

    Some builders return the same module each time. From the second call on, ``build`` then returns copies of it.
    Callers must therefore not change the module that the first call returned.
    """

    def __init__(self, name: str, builder: ModelBuilder, dry_run: DryRun) -> None:
        disable_hub_kernels()
        self._name = name
        self._builder = builder
        self._dry_run = dry_run

        self._first_module: weakref.ref[nn.Module] | None = None  # to see if the builder returns it again
        self._singleton: nn.Module | None = None  # the builder's module, if it always returns the same one
        self._template: nn.Module | None = None  # the module of seed 0; copies share its frozen parameters
        self._may_share: bool | None = None  # unknown until a module was built
        self._has_large_frozen_base = False
        self._original: nn.Module | None = None  # the module of seed 0 on the host, until a GPU has its replica
        self._keeps_original = True

    def build(self, seed: int, dry_run: DryRun | None = None) -> nn.Module:
        """Return a module whose initial values come from ``seed``. The caller must not write to its frozen parameters.

        If the model has a large frozen base, the module of seed 0 is built once and kept as a template. Later calls
        with the seed 0 return copies that share its frozen parameters. Another large model that will train on a GPU is
        copied whole, because initialising it takes seconds. In all other cases this calls :meth:`build_anew`.
        """
        if seed == 0 and self._original is not None:
            return copy.deepcopy(self._original)

        template = self._template
        if seed != 0 or template is None:
            module = self.build_anew(seed, dry_run, shares=bool(self._may_share))
            if self._may_share is None:
                self._may_share = self._has_large_frozen_base and _can_share_frozen_base(module)
            if seed == 0 and self._keeps_original and not self._has_large_frozen_base and _waits_for_gpu(module):
                self._original = _copy_if_safe(module, copy.deepcopy)
            if seed != 0 or not self._may_share:
                return module
            template = place_module(module)
            self._template = template

        module_copy: nn.Module = copy_sharing_frozen(template)
        return module_copy

    def drop_original(self) -> None:
        """Free the host's copy of a model that trains on a GPU, and keep none again."""
        self._original = None
        self._keeps_original = False

    def release(self) -> None:
        """Drop the template module, and free its frozen base unless other modules still use it."""
        self._template = None
        if self._has_large_frozen_base:
            free_modules()
        self._has_large_frozen_base = False  # nothing is left to free until the next module is built

    def stop_sharing(self, written: Collection[str]) -> None:
        """Stop sharing frozen parameters if training changes one of them. ``written`` names the changed tensors."""
        if self._template is not None and any(name in written for name, _ in self._template.named_parameters()):
            self._may_share = False
            self._template = None

    def build_anew(self, seed: int, dry_run: DryRun | None = None, *, shares: bool = False) -> nn.Module:
        """Build a module without the template. The template is dropped first, to free its frozen base.

        Args:
            seed: The seed of the default generators while the builder runs.
            dry_run: Replaces the default way to size lazy layers.
            shares: Only for a builder that always returns the same module, of which this method then returns a copy:
                whether that copy may share the frozen parameters with the original.

        Raises:
            UsageError: The builder fails, or returns nothing that a task can train.
        """
        self.release()
        num_seeded_generators = len(list_torch_generators())
        module = self._build(seed, dry_run, shares=shares)
        # If there are more generators now, the builder has started CUDA, whose generators had no seed. Build again.
        if len(list_torch_generators()) > num_seeded_generators:
            del module  # so that two modules are not in memory at once
            module = self._build(seed, dry_run, shares=shares)

        validate_single_rank(module)
        self._has_large_frozen_base = has_large_base(module)
        self._refuse_8_bits(module)
        prevent_repacking(module)
        return module

    def _refuse_8_bits(self, module: nn.Module) -> None:
        """Raise UsageError if a layer of bitsandbytes has 8 bits."""
        for layer in module.modules():
            if type(layer).__name__ == "Linear8bitLt":  # its state dict has tensors that are no parameters or buffers
                raise UsageError(
                    f"The model of {self._name} has a base of 8 bits (load_in_8bit), which a task cannot train; use "
                    "load_in_4bit, or 16 bits."
                )

    def _build(self, seed: int, dry_run: DryRun | None, *, shares: bool) -> nn.Module:
        """Call the builder with seeded generators, and size the lazy layers. The arguments are as in ``build_anew``.

        If the builder turns out to return the same module each time, return a copy of that module.
        """
        # One thread, because a builder may compute frozen tensors, whose last bits would depend on the threads.
        with own_randomness(seed), limited_threads():
            if self._singleton is not None:
                return self._copy(self._singleton, shares=shares)

            module = self._call_builder()
            if any(is_lazy(tensor) for tensor in itertools.chain(module.parameters(), module.buffers())):
                (dry_run or self._dry_run)(module)

            if self._first_module is None:
                self._first_module = weakref.ref(module)
            elif self._first_module() is module:
                self._singleton = module  # the builder returns the same module each time
                return self._copy(module, shares=shares)
        return module

    def _call_builder(self) -> nn.Module:
        """Return the module of the user's builder. Raise UsageError if it fails or returns no plain torch module."""
        try:
            module: object = self._builder()
        except FlobcError:
            raise
        except Exception as error:  # the user's own code may raise anything
            raise UsageError(f"Building the model of {self._name} failed ({describe_origin(error)}).") from error

        parts = module.modules() if isinstance(module, nn.Module) else [module]
        if any(map(is_of_keras, parts)):
            raise UsageError(NO_KERAS)
        if not isinstance(module, nn.Module):
            raise UsageError(
                f"The function that builds the model of {self._name} should return a torch module, not "
                f"{type(module).__name__}."
            )
        return module

    def _copy(self, module: nn.Module, *, shares: bool) -> nn.Module:
        try:
            return cast(nn.Module, copy_sharing_frozen(module)) if shares else copy.deepcopy(module)
        except Exception as error:  # the user's own objects may raise anything
            raise UsageError(
                f"The model of {self._name} cannot be copied ({describe_origin(error)}). The function that builds it "
                "returns the same module each time; let it build a new one in each call."
            ) from error


def is_of_keras(model: object) -> bool:
    """Return whether this is a Keras 3 model or layer, without importing Keras."""
    return isinstance(model, getattr(sys.modules.get("keras"), "Layer", ()))


def prevent_repacking(module: nn.Module) -> None:
    """Let the 4-bit layers of bitsandbytes compute alike on all CPUs.

    On some CPUs, they would repack their weights in the first evaluation. They could then no longer be trained, and
    their outputs would differ by about a percent.
    """
    for layer in module.modules():
        if hasattr(layer, "support_avx512bf16_for_cpu"):
            cast(Any, layer).support_avx512bf16_for_cpu = False


def has_large_base(module: nn.Module) -> bool:
    """Return whether a module has so many frozen parameters that a second copy of them matters."""
    return sum(each.numel() for each in module.parameters() if not each.requires_grad) >= _LARGE_BASE


def free_modules() -> None:
    """Return the memory of unused modules to the system. Many refer to themselves, and would stay until much later."""
    gc.collect()
    release_freed_memory()


def copy_sharing_frozen(module: Any) -> Any:
    """Return a copy of a module whose frozen parameters are new objects with the same memory."""
    return copy.deepcopy(module, {id(each): copy.copy(each) for each in module.parameters() if not each.requires_grad})


def _can_share_frozen_base(module: nn.Module) -> bool:
    """Return whether copies that share the module's frozen parameters save memory and are otherwise independent."""
    num_trained = sum(parameter.numel() for parameter in module.parameters() if parameter.requires_grad)
    num_total = sum(parameter.numel() for parameter in module.parameters())
    if 2 * num_trained >= num_total:
        # The template's own trained weights would take more memory than sharing the frozen ones saves.
        return False
    return _copy_if_safe(module, copy_sharing_frozen) is not None


def _copy_if_safe(module: nn.Module, make_copy: Callable[[nn.Module], nn.Module]) -> nn.Module | None:
    """Return a copy that is independent of the module, or None if the builder must be called for each."""
    if list_sharded(module) or ModuleState(module, module.parameters()).has_bound_closure():
        return None
    try:
        return make_copy(module)
    except Exception:  # the user's own objects may raise anything
        return None


def _waits_for_gpu(module: nn.Module) -> bool:
    """Return whether a large module lies on the host, whose memory the training will not need."""
    weights = list(module.parameters())
    is_large = sum(map(torch.numel, weights)) >= device_model.SMALLEST_PLACED
    return uses_gpu() and is_large and all(weight.is_cpu for weight in weights)


def list_state(module: nn.Module) -> dict[str, Tensor]:
    """Return the module's own tensors by their names in its state dict, without its extra state of other types."""
    return {name: value for name, value in module.state_dict(keep_vars=True).items() if isinstance(value, Tensor)}


def describe_module(module: nn.Module, moving: Collection[str] = ()) -> ModelInfo:
    """List the tensors of ``module`` in the order of its state dict; a tied tensor is listed once.

    Buffers that change during training are part of the model: running statistics, and all buffers named in ``moving``.
    Parameters in ``moving`` that begin as copies of weights follow these weights, so they are listed as weights too.
    All other tensors without gradient are frozen. Their digests make sure that all parties use the same values.

    Raises:
        UsageError: No tensor can be trained, or a buffer that changes contains NaN or infinity.
    """
    trained_weights = [parameter for parameter in module.parameters() if parameter.requires_grad]
    trained_ids = {id(parameter) for parameter in trained_weights}
    statistics_names = list_statistics(module)

    seen_ids: set[int] = set()
    tensors = []
    for name, tensor in list_state(module).items():
        if id(tensor) in seen_ids:
            continue
        seen_ids.add(id(tensor))

        shape = (*tensor.shape, 2) if tensor.is_complex() else tuple(tensor.shape)
        dtype = str(tensor.dtype).removeprefix("torch.")
        if id(tensor) in trained_ids or (name in moving and _is_copy(tensor, trained_weights)):
            tensors.append(TensorInfo(name, shape, dtype, "train"))
        elif name in moving or (name in statistics_names and tensor.is_floating_point()):
            tensors.append(_describe_buffer(name, shape, dtype, tensor))
        else:
            tensors.append(TensorInfo(name, shape, dtype, "frozen", digest=compute_digest(tensor)))

    if not any(info.kind == "train" for info in tensors):
        raise UsageError("The model has no parameter that can be trained; build one with requires_grad=True.")
    return ModelInfo(tuple(tensors), list_embeddings(module))


def list_embeddings(module: nn.Module) -> tuple[str, ...]:
    """Return the names of the trained tensors in which only the rows of the data's words or ids get a gradient."""
    embedding_layers = (layer for layer in module.modules() if isinstance(layer, nn.Embedding | nn.EmbeddingBag))
    table_ids = {id(parameter) for layer in embedding_layers for parameter in layer.parameters()}

    names = []
    for name, parameter in module.named_parameters():
        is_table = id(parameter) in table_ids or "lora_embedding_A" in name or _KERAS_TABLE.fullmatch(name)
        if parameter.requires_grad and is_table and not _POSITION_EMBEDDINGS.search(name):
            names.append(name)
    return tuple(names)


def _is_copy(tensor: Tensor, weights: Iterable[Tensor]) -> bool:
    """Return whether a parameter equals one of the weights, like a slow copy of a network (a mean teacher)."""
    alike = (each for each in weights if each.shape == tensor.shape and each.dtype == tensor.dtype)
    return isinstance(tensor, nn.Parameter) and any(torch.equal(each.to(tensor.device), tensor) for each in alike)


def _describe_buffer(name: str, shape: tuple[int, ...], dtype: str, tensor: Tensor) -> TensorInfo:
    if not torch.isfinite(tensor).all():
        raise UsageError(
            f"The buffer {name} contains NaN or infinity before the first training step, but a model must be "
            "finite. Set the buffer in build_model, for instance by running the module on an example."
        )
    return TensorInfo(name, shape, dtype, "variance" if name.rpartition(".")[2] == "running_var" else "buffer")


def compute_digest(tensor: Tensor) -> bytes:
    """Return a tensor's digest. The genesis contains this digest for each frozen tensor."""
    cpu_tensor = get_local(tensor).detach().cpu().contiguous()
    real_tensor = torch.view_as_real(cpu_tensor) if cpu_tensor.is_complex() else cpu_tensor
    contents = real_tensor.reshape(-1).view(torch.uint8).numpy()
    if sys.byteorder == "big":
        contents = contents.reshape(-1, real_tensor.element_size())[:, ::-1]
    dtype = str(tensor.dtype).removeprefix("torch.")
    return compute_tensor_digest(dtype, tuple(real_tensor.shape), np.ascontiguousarray(contents).data)


def find_other_frozen(module: nn.Module, info: ModelInfo) -> str | None:
    """Return the name of a frozen tensor whose digest differs from that in ``info``, or None."""
    state = module.state_dict()
    frozen = (tensor for tensor in info.tensors if tensor.kind == "frozen")
    return next((tensor.name for tensor in frozen if compute_digest(state[tensor.name]) != tensor.digest), None)


def read_vector(module: nn.Module, info: ModelInfo) -> Vector:
    """Return the flat vector of a newly built module."""
    state = module.state_dict()
    vector = np.empty(info.size, dtype=np.float32)
    for tensor, start, stop in info.layout:
        vector[start:stop] = view_as_floats(state[tensor.name]).reshape(-1).cpu().float().numpy()
    return vector


def view_as_floats(tensor: Tensor) -> Tensor:
    """Return a tensor of real numbers. A complex tensor gets a new last dimension for real and imaginary part."""
    tensor = get_local(tensor)
    return torch.view_as_real(tensor.resolve_conj()) if tensor.is_complex() else tensor


def find_dtype(module: nn.Module) -> torch.dtype:
    """Return the dtype in which the module computes: the dtype of its first parameter that is not complex."""
    return next((each.dtype for each in module.parameters() if each.is_floating_point()), torch.float32)


_IMMUTABLE_TYPES = (str, bytes, int, float, complex, bool, type(None), type, torch.dtype, torch.device, torch.Size)
_CODE_TYPES = (types.FunctionType, types.MethodType, types.BuiltinFunctionType, types.ModuleType)
_UNRECORDED_LIBRARIES = frozenset({"flobc", "torch", "numpy", *sys.stdlib_module_names}) - {"__main__"}
"""Objects from these libraries, such as loggers and locks, are not recorded. Lists, dicts and sets always are."""


class ModuleState:
    """Records everything that ``module`` refers to, and restores it on request.

    The tensors in ``lasting`` are left out. The caller restores them.
    """

    def __init__(self, module: nn.Module, lasting: Iterable[Tensor]) -> None:
        self._visited: dict[int, Any] = {id(tensor): tensor for tensor in lasting}
        self._dicts: list[tuple[dict[Any, Any], dict[Any, Any]]] = []
        self._empty_dicts: list[dict[Any, Any]] = []  # every module has a dozen empty dictionaries, for hooks
        self._lists: list[tuple[list[Any] | deque[Any], list[Any]]] = []
        self._sets: list[tuple[set[Any], set[Any]]] = []
        self._tensors: list[tuple[Tensor, Tensor]] = []
        self._arrays: list[tuple[np.ndarray, np.ndarray]] = []
        self._generators: list[AnyGenerator] = []

        waiting: list[Any] = [module]
        while waiting:
            value = waiting.pop()
            if isinstance(value, _IMMUTABLE_TYPES) or id(value) in self._visited:
                continue
            self._visited[id(value)] = value  # keep the object alive, so that no other one gets its id
            waiting.extend(self._remember(value))

        states = list(map(describe_state, self._generators))
        self._generator_labels = [f"module/{states.index(state)}" for state in states]  # equal seeds stay equal

    def restore(self, seed: int) -> None:
        """Restore everything that was recorded. Generators that the module owns are seeded with ``seed``."""
        for filled in filter(None, self._empty_dicts):
            filled.clear()
        for current, saved in self._dicts:
            if not _are_same(current.values(), saved.values()):
                current.clear()
                current.update(saved)
        for sequence, items in self._lists:
            if not _are_same(sequence, items):
                sequence.clear()
                sequence.extend(items)
        for group, members in self._sets:
            group.intersection_update(members)
            group.update(members)

        with torch.no_grad():
            for tensor, contents in self._tensors:  # all of them, because torch cannot detect writes to ``data``
                if tensor.shape != contents.shape or 0 in tensor.stride():  # an expanded tensor cannot be written to
                    tensor.data = contents.clone()
                else:
                    tensor.copy_(contents)
        for array, values in self._arrays:
            np.copyto(array, values)

        self.seed_generators(seed)

    def has_bound_closure(self) -> bool:
        """Return whether a function, such as a hook, encloses a part of the module. Its copy would use the original."""
        functions = (each for each in self._visited.values() if isinstance(each, types.FunctionType))
        enclosed = (value for function in functions for _, value in list_enclosed(function))
        return any(id(getattr(value, "__self__", value)) in self._visited for value in enclosed)

    def seed_generators(self, seed: int) -> None:
        """Seed the generators that the module owns."""
        for generator, label in zip(self._generators, self._generator_labels, strict=True):
            seed_generator(generator, derive_child_seed(seed, label))

    def has_changed(self) -> bool:
        """Return whether anything changed since it was recorded. Always True if the module owns a generator."""
        if self._generators or any(self._empty_dicts):
            return True
        return not (
            all(_are_same(current.values(), saved.values()) for current, saved in self._dicts)
            and all(_are_same(current, saved) for current, saved in self._lists)
            and all(current == saved for current, saved in self._sets)
            and all(torch.equal(current, saved) for current, saved in self._tensors)
            and all(np.array_equal(current, saved) for current, saved in self._arrays)
        )

    def _remember(self, value: Any) -> Iterator[Any]:
        """Record one object, and yield the objects to which it refers."""
        if isinstance(value, Tensor):
            self._tensors.append((value, value.detach().clone()))
        elif isinstance(value, np.ndarray):
            if value.flags.writeable:
                self._arrays.append((value, value.copy()))

        elif isinstance(value, dict) and not value:
            self._empty_dicts.append(value)
        elif isinstance(value, dict):
            self._dicts.append((value, dict(value)))
            yield from value.values()
        elif isinstance(value, list | deque):
            self._lists.append((value, list(value)))
            yield from value
        elif isinstance(value, set):
            self._sets.append((value, set(value)))
        elif isinstance(value, tuple | frozenset):
            yield from value

        elif isinstance(value, AnyGenerator):
            self._generators.append(value)
        elif isinstance(value, nn.Module) or _is_owned(value):
            self._dicts.append((vars(value), dict(vars(value))))
            yield from vars(value).values()


def _are_same(current: Collection[Any], saved: Collection[Any]) -> bool:
    """Return whether two collections hold the same objects in the same order."""
    return len(current) == len(saved) and all(map(is_, current, saved, strict=True))


def _is_owned(value: object) -> bool:
    """Return whether this is a plain object of the model's own code, such as a configuration or a running average."""
    if isinstance(value, _CODE_TYPES) or not hasattr(value, "__dict__"):
        return False
    is_namespace = isinstance(value, types.SimpleNamespace | argparse.Namespace)
    return is_namespace or type(value).__module__.partition(".")[0] not in _UNRECORDED_LIBRARIES
