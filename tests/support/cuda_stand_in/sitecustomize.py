"""Gives torch's CUDA build a device: after ``import torch``, every CUDA kernel is the CPU's, on the same memory.

Devices, allocator, generators, autocast, the backward thread and the ban on forks are torch's own code. Two rules are
imitated: tensors of two devices do not mix, and cuDNN differentiates an RNN only in training mode. The stand-in shows
nothing of speed, rounding, NCCL, Triton or a second GPU. torch has no public way to replace its kernels.
"""

# ruff: noqa: PLC0415 - Python runs this file at its start, and torch must load only when the program asks for it

import collections
import functools
import importlib.machinery
import sys
import warnings

COPIED_BYTES = collections.Counter()
"""What was copied to each type of device from the other."""
_KEPT = {"empty", "empty_strided", "set_", "resize_", "record_stream", "is_pinned", "is_set_to", "_fused_sdp_choice"}
_INDEXING = {"index", "index_put_", "_index_put_impl_"}
"""The indices of these operations may lie on the CPU."""
_libraries = []  # torch drops the kernels of a library that is freed


def view_on_host(tensor):
    import torch

    if not tensor.is_cuda:
        return tensor
    memory = tensor.untyped_storage()
    same = torch._C._construct_storage_from_data_pointer(memory.data_ptr(), torch.device("cpu"), memory.nbytes())
    return torch.empty(0, dtype=tensor.dtype).set_(same, tensor.storage_offset(), tensor.size(), tensor.stride())


def check_devices(name, tensors):
    if name == "copy_":
        if tensors[0].device != tensors[-1].device:
            COPIED_BYTES[tensors[0].device.type] += tensors[0].nbytes
        return

    operands = tensors[:1] if name in _INDEXING else tensors
    reads_host = any(each.is_cpu and each.dim() and each.numel() for each in operands)
    if reads_host or (name.endswith("_") and tensors[0].is_cpu):
        raise RuntimeError(f"Expected all tensors to be on the same device, but {name} got cuda:0 and cpu")


def derive_generator(generator):
    """Advance a CUDA generator, and return one for the CPU that follows from its state."""
    import torch

    source = generator or torch.cuda.default_generators[0]
    if source.device.type != "cuda":
        raise RuntimeError("Expected a 'cuda' device type for generator but found 'cpu'")
    source.set_offset(source.get_offset() + 4)
    return torch.Generator().manual_seed(hash((source.initial_seed(), source.get_offset())))


def compute(operation, name, args, options):
    import torch
    from torch.utils._pytree import tree_leaves, tree_map_only

    tensors = [each for each in tree_leaves((args, options)) if isinstance(each, torch.Tensor)]
    check_devices(name, tensors)
    if any(each.name == "generator" and each.kwarg_only for each in operation._schema.arguments):
        options["generator"] = derive_generator(options.get("generator"))

    hosts = {
        id(each): view_on_host(each) if each.numel() else torch.empty(each.size(), dtype=each.dtype) for each in tensors
    }
    originals = {id(hosts[id(each)]): each for each in tensors}
    args, options = tree_map_only(torch.Tensor, lambda each: hosts[id(each)], (args, options))
    if name in ("_softmax", "_log_softmax") and args[2]:  # half_to_float exists only on a GPU
        args = (args[0].float(), args[1], False)

    def move_back(result):
        original = originals.get(id(result))
        if original is None:
            original = torch.empty_like(result, device="cuda")
            view_on_host(original).copy_(result)
        elif original.size() != result.size():
            view_on_host(original.resize_(result.size())).copy_(result)
        return original

    options = {key: "cpu" if key == "device" else value for key, value in options.items()}
    return tree_map_only(torch.Tensor, move_back, operation(*args, **options))


def run_kernel(operation, name, *args, **options):
    import torch

    with torch._C.DisableTorchFunction(), torch._C._DisableAutocast():
        return compute(operation, name, args, options)


def run_dropout(values, share, _train):
    mask = values.new_empty(values.shape).bernoulli_(1 - share)
    return values * mask / (1 - share), mask.bool()


def run_recurrent(operation, *args):
    import torch
    from torch.utils._pytree import tree_map_only

    def refuse(_):
        raise RuntimeError("cudnn RNN backward can only be called in training mode")

    is_training = args[6]
    results = tuple(each.cuda() for each in operation(*tree_map_only(torch.Tensor, torch.Tensor.cpu, args)))
    for each in results:
        if each.requires_grad and torch.backends.cudnn.enabled and not is_training:
            each.register_hook(refuse)
    return results


def install(torch):
    from torch._decomp import decompositions

    library = torch.library.Library("aten", "IMPL")
    _libraries.append(library)
    special = {name: getattr(decompositions, name) for name in ("cudnn_batch_norm", "cudnn_batch_norm_backward")}
    special["native_dropout"] = run_dropout
    registered = torch._C._dispatch_get_registrations_for_dispatch_key("CUDA")
    names = {name.removeprefix("aten::") for name in registered if name.startswith("aten::")}

    with warnings.catch_warnings(action="ignore"):
        for full_name in {*names, "copy_", "convolution", "convolution_backward"}:
            name, _, overload = full_name.partition(".")
            operation = getattr(getattr(torch.ops.aten, name), overload or "default")
            if name not in _KEPT and not operation.is_view:
                kernel = special.get(full_name) or functools.partial(run_kernel, operation, name)
                library.m.impl(full_name, "CUDA", kernel, False)
        for name in ("lstm", "gru", "rnn_tanh", "rnn_relu"):
            for key in ("CUDA", "AutogradCUDA"):
                library.impl(
                    f"{name}.input", functools.partial(run_recurrent, getattr(torch.ops.aten, name).input), key
                )

    torch.nn.RNNBase.flatten_parameters = lambda _: None
    for name in ("flash", "mem_efficient", "cudnn"):
        getattr(torch.backends.cuda, f"enable_{name}_sdp")(False)


class AfterImport:
    """Installs the kernels as soon as torch is imported."""

    def find_spec(self, name, *_):
        spec = importlib.machinery.PathFinder.find_spec(name) if name == "torch" else None
        if spec is not None:
            execute = spec.loader.exec_module
            spec.loader.exec_module = lambda module: (execute(module), install(module))
        return spec


sys.meta_path.insert(0, AfterImport())
