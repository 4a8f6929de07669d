"""A stand-in for a GPU. It shows wrong placement, but says nothing of kernels, memory or random generators."""

from __future__ import annotations

import torch
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves, tree_map_only

_MAY_MIX = ("copy_", "index", "index_put", "index_put_")


class SecondDevice(TorchDispatchMode):
    """Context manager: tensors on ``meta`` have values in this thread, and do not mix with those of the CPU."""

    def __init__(self):
        super().__init__()
        self._memory = {}

    def _download(self, tensor):
        if not tensor.is_meta:
            return tensor
        storage = tensor.untyped_storage()
        real = self._memory.setdefault(storage, torch.UntypedStorage(storage.nbytes()))
        return _view(real, tensor)

    def _upload(self, tensor):
        storage = torch.UntypedStorage(tensor.untyped_storage().nbytes(), device="meta")
        self._memory[storage] = tensor.untyped_storage()
        return _view(storage, tensor)

    def __torch_dispatch__(self, operation, types, args=(), kwargs=None):
        kwargs = kwargs or {}
        name = operation.__name__.partition(".")[0]
        if name in ("to", "contiguous", "reshape", "flatten"):  # only in inference mode; views that may copy
            with self:
                return operation.decompose(*args, **kwargs)

        tensors = [each for each in tree_leaves((args, kwargs)) if isinstance(each, torch.Tensor)]
        reads = any(each.is_meta for each in tensors)
        writes = kwargs["device"].type == "meta" if kwargs.get("device") else reads
        if operation.is_view or torch.Tag.inplace_view in operation.tags or not (reads or writes):
            return operation(*args, **kwargs)
        if reads and name not in _MAY_MIX and any(each.is_cpu and each.dim() for each in tensors):
            raise RuntimeError(f"{name} got tensors on two devices")

        values, options = tree_map_only(torch.Tensor, self._download, (args, kwargs))
        result = operation(*values, **{key: "cpu" if key == "device" else value for key, value in options.items()})
        if name.endswith("_"):
            return None if result is None else args[0]
        return tree_map_only(torch.Tensor, self._upload, result) if writes else result


def _view(storage, like):
    empty = torch.empty(0, dtype=like.dtype, device=storage.device)
    return empty.set_(storage, like.storage_offset(), like.shape, like.stride())
