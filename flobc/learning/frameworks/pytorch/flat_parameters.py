"""A thread's copy of a torch module, whose learnable state is one flat tensor."""

import gc
import hashlib
from collections.abc import Collection, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import NamedTuple, cast

import numpy as np
import torch
from torch import Tensor, nn

from flobc.host.process_memory import release_freed_memory
from flobc.learning.frameworks.pytorch.batches import LARGE_MODEL
from flobc.learning.frameworks.pytorch.determinism import RandomStream
from flobc.learning.frameworks.pytorch.device_model import TorchModel
from flobc.learning.frameworks.pytorch.model_factory import ModuleState, compute_digest, find_dtype, view_as_floats
from flobc.learning.frameworks.pytorch.model_probe import ModelTraits
from flobc.learning.frameworks.pytorch.placement import find_device, is_distributed, list_sharded, place_module
from flobc.learning.task_api.task import ModelInfo, TensorInfo, Vector
from flobc.numerics.spare_arrays import allocate


class Converted(NamedTuple):
    """A tensor that cannot be a view, and its ranges in the flat vector and in the flat gradient."""

    tensor: Tensor
    view: Tensor
    gradient: Tensor


class _View(NamedTuple):
    """A tensor that is a view of the flat vector, as long as its data has this address."""

    tensor: Tensor
    view: Tensor
    address: int


class _Buffer(NamedTuple):
    """A tensor without gradient in the vector. Its layer may assign another tensor to the attribute ``name``."""

    layer: nn.Module
    name: str
    tensor: Tensor
    view: Tensor


class FlatModule:
    """A module whose tensors are views of one flat vector, so that loading and reading the vector takes a single copy.

    Tensors of another dtype or device, and sharded ones, cannot be views (:class:`Converted`). The vector holds
    copies. Before each step, the values of weights are rounded to the tensor's dtype and copied into the module.
    Running statistics are copied before the first step, and back after the last one, because the module changes them.

    Args:
        module: A newly built module, which this object takes over.
        info: Its tensors, and their places in the vector.
        traits: What the trial step has shown about it.
        frozen: The frozen tensors on this device, by name. The first replica adds its own, and later ones share them.

    Attributes:
        flat: The vector, float32 of shape (D,).
        gradient: Its gradient, of the same shape.
        trained: The parts of ``flat`` that an optimizer changes.
        gradients: The same parts of ``gradient``.
        gradient_views: Each weight that is a view, with its part of ``gradient``.
        converted: The tensors of the vector that are not views.
        dtype: The type in which the module computes.
        size: The number of elements in all tensors, frozen ones included.
        recomputes: As in ``ModelTraits``.
    """

    def __init__(self, module: nn.Module, info: ModelInfo, traits: ModelTraits, frozen: dict[str, Tensor]) -> None:
        self.module = place_module(module)
        self.size = info.total_size
        self.recomputes = traits.recomputes
        self._sharded_modules = list_sharded(module)
        self._stream: RandomStream | None = None

        device = find_device(module)
        self.flat = torch.empty(info.size, dtype=torch.float32, device=device)
        self.gradient = torch.empty_like(self.flat)  # takes no memory until the first training writes to it
        self._flat_array = self.flat.numpy() if device.type == "cpu" else None
        trained_ranges = _find_trained_runs(info, traits.moving)
        self.trained = [self.flat[start:stop] for start, stop in trained_ranges]
        self.gradients = [self.gradient[start:stop] for start, stop in trained_ranges]

        # ``_attach`` and ``_share`` fill these lists.
        self._views: list[_View] = []
        self.gradient_views: list[tuple[Tensor, Tensor]] = []
        self._buffers: list[_Buffer] = []
        self.converted: list[Converted] = []
        self._shared_infos: list[TensorInfo] = []
        managed_tensors = [*self._attach(info), *self._share(info, frozen)]
        self._converted_weights = [item for item in self.converted if item.tensor.requires_grad]

        self._state = ModuleState(self.module, managed_tensors)
        self.dtype = find_dtype(self.module)
        if self.size >= LARGE_MODEL:
            gc.collect()  # modules of trial steps are garbage now, and refer to themselves

    def _attach(self, info: ModelInfo) -> Iterator[Tensor]:
        """Turn the module's float32 tensors and their gradients into views of ``flat`` and ``gradient``.

        Yield every tensor that belongs to the vector.
        """
        state = self.module.state_dict(keep_vars=True)
        with torch.no_grad():
            for tensor_info, start, stop in info.layout:
                tensor = state[tensor_info.name]
                view = self.flat[start:stop].view(tensor_info.shape)
                view.copy_(view_as_floats(tensor))
                gradient = self.gradient[start:stop].view(tensor_info.shape)

                if not self._can_view(tensor):
                    self.converted.append(Converted(tensor, view, gradient))
                else:
                    # Set ``data`` instead of replacing the tensor, so that tied tensors stay tied.
                    tensor.data = view
                    self._views.append(_View(tensor, view, view.data_ptr()))
                    if tensor.requires_grad:
                        self.gradient_views.append((tensor, gradient))

                if not tensor.requires_grad:
                    owner, _, attribute_name = tensor_info.name.rpartition(".")
                    self._buffers.append(_Buffer(self.module.get_submodule(owner), attribute_name, tensor, view))
                yield tensor

    def _can_view(self, tensor: Tensor) -> bool:
        return tensor.dtype == torch.float32 and tensor.device == self.flat.device and not is_distributed(tensor)

    def _share(self, info: ModelInfo, frozen: dict[str, Tensor]) -> Iterator[Tensor]:
        """Replace frozen tensors by the first replica's tensors. Yield every replaced tensor.

        Each replica keeps its own integer buffers, because a module may use them as counters.
        """
        state = self.module.state_dict(keep_vars=True)
        for tensor_info in info.tensors:
            if tensor_info.kind != "frozen":
                continue
            tensor = state[tensor_info.name]
            is_weight = isinstance(tensor, nn.Parameter) and tensor.numel() > 1  # a single number may be a counter
            if tensor.is_floating_point() or is_weight:
                if not is_distributed(tensor):
                    tensor.data = frozen.setdefault(tensor_info.name, tensor.data)
                self._shared_infos.append(tensor_info)
                yield tensor

    def find_changed(self, *, only_buffers: bool = False) -> str | None:
        """Return the name of a shared tensor that no longer matches its digest in the genesis, or None."""
        state = self.module.state_dict(keep_vars=True)
        for tensor_info in self._shared_infos:
            tensor = state[tensor_info.name]
            if only_buffers and isinstance(tensor, nn.Parameter):
                continue
            if compute_digest(tensor) != tensor_info.digest:
                return tensor_info.name
        return None

    def load(self, vector: Vector | Tensor, seed: int = 0) -> None:
        """Load ``vector`` and undo all changes of earlier calls. Seed the module's own generators with ``seed``."""
        if self.size >= LARGE_MODEL:
            release_freed_memory()  # the gaps that earlier calls left add up to several copies of the model
        self.restore(vector, seed)

    def restore(self, vector: Vector | Tensor, seed: int) -> None:
        """Load ``vector``, undo all changes of earlier calls, and seed the module's own generators with ``seed``.

        Unlike :meth:`load`, this returns no freed memory to the system, so it suits calls in quick succession.
        """
        for part in self._sharded_modules:
            part.reshard()  # after a pass without gradient, FSDP2 would compute with its gathered copy again
        self._state.restore(seed)
        self._repair_views()

        if isinstance(vector, Tensor):
            self.flat.copy_(vector)
        elif self._flat_array is not None:
            np.copyto(self._flat_array, vector)
        else:
            self.flat.copy_(torch.from_numpy(np.array(vector)))
        self._write_to_module(self.converted)

    def round_weights(self) -> None:
        """Copy the weights that are not views from the vector to the module, rounded to their dtype."""
        self._write_to_module(self._converted_weights)

    def _write_to_module(self, items: list[Converted]) -> None:
        if items:
            with torch.no_grad():
                for item in items:
                    view_as_floats(item.tensor).copy_(item.view)

    def _repair_views(self) -> None:
        """If the module replaced a tensor's ``data``, copy it into the vector and make the tensor a view again."""
        for tensor, view, address in self._views:
            if tensor.data_ptr() != address:
                with torch.no_grad():
                    view.copy_(tensor)
                tensor.data = view

    def read(self, like: Vector | TorchModel | None = None) -> Vector:
        """Return a copy of the module's vector. It stays on the device if the loaded model ``like`` is a handle."""
        self._repair_views()
        with torch.no_grad():
            for owner, attribute_name, buffer, view in self._buffers:
                attribute = getattr(owner, attribute_name)
                if attribute is not buffer or not self._can_view(attribute):  # reassigned, or not a view
                    view.copy_(view_as_floats(attribute))

        if isinstance(like, TorchModel) and like.tensor.device.type != "cpu":
            return cast(Vector, TorchModel(self.flat.clone()))
        if self._flat_array is None:
            return self.flat.cpu().numpy()

        vector = allocate(len(self._flat_array), np.float32)
        np.copyto(vector, self._flat_array)
        return vector

    def differentiate(self, loss: Tensor) -> None:
        """Compute the gradients of ``loss``."""
        self.gradient.zero_()
        for item in self.converted:
            item.tensor.grad = None
        for parameter, gradient in self.gradient_views:
            if parameter.grad is not gradient:  # ``zero_grad`` of a loop or of the module removes it
                parameter.grad = gradient
        loss.backward()  # type: ignore[no-untyped-call]

    def collect(self) -> None:
        """Copy values and gradients that are not views into ``flat`` and ``gradient``, for the optimizer.

        Call this without gradient tracking.
        """
        self._repair_views()
        for item in self.converted:
            if item.tensor.grad is not None:
                item.gradient.copy_(view_as_floats(item.tensor.grad))

    def collect_weights(self) -> None:
        """Copy the weights that are not views from the module to the vector, the reverse of :meth:`round_weights`."""
        with torch.no_grad():
            for item in self._converted_weights:
                trained = view_as_floats(item.tensor).to(self.flat.device)
                # Keep what rounding has hidden from the module, or the update would contain the rounding error.
                item.view.sub_(item.view.to(trained.dtype)).add_(trained)

    @contextmanager
    def seeded(self, seed: int, draws: bool) -> Iterator[None]:
        """Context manager: all random numbers that the module draws inside ``drawing`` come from ``seed``."""
        self._stream = RandomStream(seed) if draws else None
        try:
            yield
        finally:
            self._stream = None

    def drawing(self) -> AbstractContextManager[None]:
        """Context manager: reserve the process's default generators for this thread, if the module draws from them."""
        return nullcontext() if self._stream is None else self._stream.drawing()


def digest_vector(vector: Vector | TorchModel) -> bytes:
    """Return the SHA-256 of a model's values, as the key of a cache or as a seed. A handle has only a key."""
    if isinstance(vector, TorchModel):
        return vector.key
    return hashlib.sha256(np.ascontiguousarray(vector).data).digest()


def _find_trained_runs(info: ModelInfo, moving: Collection[str]) -> list[tuple[int, int]]:
    """Return the ranges ``[start, stop)`` of the learnt tensors; adjacent ones are merged.

    The tensors in ``moving`` are left out, because the module itself changes them.
    """
    runs: list[tuple[int, int]] = []
    for tensor, start, stop in info.layout:
        if tensor.kind != "train" or tensor.name in moving:
            continue
        if runs and runs[-1][1] == start:
            runs[-1] = (runs[-1][0], stop)
        else:
            runs.append((start, stop))
    return runs
