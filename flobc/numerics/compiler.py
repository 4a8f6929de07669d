"""Compile kernels with numba. This module is imported only if the cache lacks a kernel's machine code."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import cache
from itertools import count
from typing import Any

import llvmlite.binding as llvm  # type: ignore[import-untyped]
import numpy as np
from numba import carray, cfunc, from_dtype, njit, types  # type: ignore[attr-defined]
from numba.extending import intrinsic

from flobc.numerics.machine_code import NAME, Kind, get_machine, returns_nothing

_NO_COUNTS = """
define void @NRT_incref(ptr %array) { ret void }
define void @NRT_decref(ptr %array) { ret void }
"""
"""These functions replace those that count references to arrays. Kernels own no arrays, so this is not needed."""
_FORBIDDEN = ("NRT_", "numba_", "Py")
"""How the names of functions begin that create arrays or raise errors."""


def compile_kernel(kernel: Callable[..., Any], kinds: tuple[Kind, ...]) -> bytes:
    """Return the machine code of a kernel for arguments of these kinds.

    numba's result also contains code to raise errors and to free arrays. All functions except the kernel become
    internal here, so LLVM sees that this code is never used, and removes it.
    """
    text, name = _translate(kernel, kinds)
    module = llvm.parse_assembly(_NO_COUNTS)
    machine = get_machine()
    module.link_in(llvm.parse_assembly(text))
    for function in module.functions:
        if not function.is_declaration:
            function.linkage = "external" if function.name == name else "internal"
    module.get_function(name).name = NAME
    builder = llvm.create_pass_builder(machine, llvm.create_pipeline_tuning_options(speed_level=3))
    builder.getModulePassManager().run(module, builder)
    forbidden = [function.name for function in module.functions if function.name.startswith(_FORBIDDEN)]
    if forbidden:
        raise AssertionError(f"kernel {kernel.__name__} creates arrays or raises errors: {', '.join(forbidden)}")
    code: bytes = machine.emit_object(module)
    return code


def _translate(kernel: Callable[..., Any], kinds: tuple[Kind, ...]) -> tuple[str, str]:
    """Return a function in the language of LLVM, and its name.

    It takes the numbers that stand for the kernel's arguments (``kernels._flatten``), and returns an integer.
    """
    names = (f"n{place}" for place in count())
    scope: dict[str, Any] = {"carray": carray, "kernel": kernel, "point": _point, "read": _read}
    signature: list[Any] = []
    arguments = ", ".join([_rebuild(kind, names, signature, scope) for kind in kinds])
    parameters = ", ".join(f"n{place}" for place in range(len(signature)))
    call = f"kernel({arguments})"
    exec(f"def enter({parameters}): " + (f"{call}; return 0" if returns_nothing(kernel) else f"return {call}"), scope)
    compiled = cfunc(types.int64(*signature), error_model="numpy")(scope["enter"])
    return compiled.inspect_llvm(), compiled.native_name


def _rebuild(kind: Kind, names: Iterator[str], signature: list[Any], scope: dict[str, Any]) -> str:
    """Return the code that makes an argument of this kind from numbers, and add their types to ``signature``."""
    if isinstance(kind, str):
        signature.append(from_dtype(np.dtype(kind)))
        return next(names)
    first, second = kind
    if isinstance(first, str):
        signature.append(types.int64)
        scope[f"dtype_{first}"] = np.dtype(first)
        place = next(names)
        shape = "".join(f"read(read({place}, 2), {axis})," for axis in range(second))
        return f"carray(point(read({place}, 0)), ({shape}), dtype_{first})"
    parts = ", ".join([_rebuild(part, names, signature, scope) for part in second])
    if first is tuple:
        return f"({parts},)"
    scope[first.__name__] = first
    return f"{first.__name__}({parts})"


def make_callable(function: Callable[..., Any], *, reorders: bool = False) -> Any:
    """Return the type by which numba lets kernels call ``function``."""
    return types.Dispatcher(_prepare(function, reorders))


@cache  # because the type keeps only a weak reference to this object
def _prepare(function: Callable[..., Any], reorders: bool) -> Any:
    # Otherwise fastmath must stay off, because it lets the compiler change results.
    return njit(error_model="numpy", fastmath={"reassoc", "contract"} if reorders else False)(function)


def _describe_point(_context: Any, _address: Any) -> Any:
    """Turn an address into a pointer."""

    def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        return builder.inttoptr(arguments[0], context.get_value_type(signature.return_type))

    return types.voidptr(types.int64), generate


_point: Any = intrinsic(_describe_point)


@njit
def _read(address: int, index: int) -> int:
    """Return the integer with this index in the array of int64 at ``address``."""
    number: int = carray(_point(address), (index + 1,), np.int64)[index]
    return number


def read_array(address: int, count: int, dtype: Any) -> Any:
    """See ``kernels.array_at``."""
    return carray(_point(address), (count,), dtype)
