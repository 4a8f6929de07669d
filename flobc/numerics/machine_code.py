"""Keep the machine code of kernels in a cache, and load it.

LLVM is the compiler that numba uses. Its Python binding, llvmlite, loads machine code in a few milliseconds, without
numba.
"""

from __future__ import annotations

import ctypes
import functools
import hashlib
import inspect
import itertools
import os
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeAlias

import llvmlite  # type: ignore[import-untyped]
import llvmlite.binding as llvm  # type: ignore[import-untyped]

from flobc.cache_directory import get_cache

Kind: TypeAlias = Any
"""The type of an argument: ``(dtype character, dimensions)`` of an array, ``(class, kinds)`` of a tuple, or the
character of a number's type."""

NAME = "flobc_kernel"
"""The name of each kernel in its machine code."""
_C_TYPES = {"f": ctypes.c_float, "d": ctypes.c_double}
_places = itertools.count()
"""LLVM wants another name for everything that it links."""


def returns_nothing(kernel: Callable[..., Any]) -> bool:
    """Return whether a kernel returns None. All others return an integer."""
    return bool(kernel.__annotations__["return"] == "None")


def get_path(kernel: Callable[..., Any], kinds: tuple[Kind, ...]) -> Path:
    """Return the file in the cache for a kernel with arguments of these kinds.

    Other source code, processors and compilers have other files.
    """
    source = Path(inspect.getfile(inspect.unwrap(kernel))).read_bytes()
    key = hashlib.sha256(repr(kinds).encode() + source + _describe_surroundings()).hexdigest()
    return get_cache() / "kernels" / f"{kernel.__name__.strip('_')}-{key[:32]}.o"


@functools.cache
def _describe_surroundings() -> bytes:
    """Return a digest of what all kernels depend on: this package's source code, the compiler and the processor."""
    sources = [path.read_bytes() for path in sorted(Path(__file__).parent.rglob("*.py"))]
    texts = [llvmlite.__version__, get_machine().triple, llvm.get_host_cpu_name()]
    texts.append(llvm.get_host_cpu_features().flatten())
    return hashlib.sha256(b"\0".join([*sources, *map(str.encode, texts)])).digest()


def write(path: Path, code: bytes) -> None:
    """Write a file so that other processes find either the whole file or none. **Raises** OSError."""
    path.parent.mkdir(parents=True, exist_ok=True)
    descriptor, temporary = tempfile.mkstemp(dir=path.parent)
    with os.fdopen(descriptor, "wb") as file:
        file.write(code)
    os.replace(temporary, path)


@functools.cache
def get_machine() -> Any:
    """Return LLVM's description of this processor."""
    llvm.initialize_native_target()
    llvm.initialize_native_asmprinter()
    return llvm.Target.from_default_triple().create_target_machine(
        cpu=llvm.get_host_cpu_name(), features=llvm.get_host_cpu_features().flatten(), opt=3, jit=True
    )


@functools.cache
def _get_linker() -> Any:
    return llvm.create_lljit_compiler(get_machine(), use_jit_link=False, suppress_errors=False)


def link(code: bytes, kernel: Callable[..., Any], kinds: tuple[Kind, ...]) -> Callable[..., Any]:
    """Return machine code as a function of the numbers that stand for the kernel's arguments.

    Other threads run Python code while it is called. **Raises** RuntimeError if the code is damaged.
    """
    library = llvm.JITLibraryBuilder().add_object_img(code).add_current_process().export_symbol(NAME)
    linked = library.link(_get_linker(), f"{NAME}{next(_places)}")
    result = None if returns_nothing(kernel) else ctypes.c_int64
    run = ctypes.CFUNCTYPE(result, *_list_types(kinds))(linked[NAME])
    run.linked = linked  # type: ignore[attr-defined] # LLVM frees the code together with this object
    return run


def _list_types(kinds: tuple[Kind, ...]) -> list[Any]:
    found: list[Any] = []
    for kind in kinds:
        if isinstance(kind, tuple) and isinstance(kind[0], type):
            found += _list_types(kind[1])
        else:
            found.append(_C_TYPES.get(kind, ctypes.c_int64))
    return found
