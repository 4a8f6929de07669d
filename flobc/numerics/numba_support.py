"""Loops that numba compiles, called *kernels* (``docs/adr/0002-numba.md``).

Kernels check no bounds, so their callers check the arrays with ``checked``.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeAlias, TypeVar, cast

import numba
import numpy as np
import numpy.typing as npt
from numba.extending import intrinsic

from flobc.errors import LocalProtocolError
from flobc.numerics.kernel_cache import open_kernel_cache

Int32s: TypeAlias = npt.NDArray[np.int32]
Int64s: TypeAlias = npt.NDArray[np.int64]
Float32s: TypeAlias = npt.NDArray[np.float32]
Float64s: TypeAlias = npt.NDArray[np.float64]

Function = TypeVar("Function", bound=Callable[..., Any])
Scalar = TypeVar("Scalar", bound=np.generic)


def kernel(function: Function) -> Function:
    """Compile ``function`` at its first call. Other threads run Python code while it computes.

    Its result is the same on all processors, down to the last bit, because ``fastmath`` is off.
    """
    folder = open_kernel_cache()
    config: Any = numba.config
    # numba reads this setting when it decorates a function. Other users of numba in this process keep their folder.
    previous = config.CACHE_DIR
    config.CACHE_DIR = str(folder or previous)
    try:
        return cast(Function, numba.njit(cache=folder is not None, nogil=True, error_model="numpy")(function))
    finally:
        config.CACHE_DIR = previous


def _type_pointer(_context: Any, _address: Any) -> Any:
    """Tell numba how to turn an address into a pointer, for which it has no function of its own."""

    def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        return builder.inttoptr(arguments[0], context.get_value_type(signature.return_type))

    return numba.types.voidptr(numba.types.int64), generate


_to_pointer: Any = intrinsic(_type_pointer)


def _type_trailing_zeros(_context: Any, _word: Any) -> Any:
    def generate(context: Any, builder: Any, _signature: Any, arguments: Any) -> Any:
        return builder.cttz(arguments[0], context.get_constant(numba.types.boolean, False))

    return numba.types.int64(numba.types.uint64), generate


count_trailing_zeros: Any = intrinsic(_type_trailing_zeros)
"""In a kernel: return the position of the lowest 1 in a uint64, with one instruction of the processor."""


@kernel
def array_at(address: int, count: int, dtype: np.dtype[Any] | type[np.generic]) -> npt.NDArray[Any]:
    """Return the ``count`` numbers of this type that start at ``address``.

    This lets kernels use many separate arrays or bytes, which need not be copied into a matrix. The caller must keep
    them alive (see ``UpdateRows``).
    """
    return numba.carray(_to_pointer(address), (count,), dtype)  # type: ignore[attr-defined]


@kernel
def row_at(address: int, first: int, count: int) -> Float32s:
    """Return ``count`` float32 numbers from index ``first`` of the row whose data starts at ``address``."""
    return array_at(address + 4 * first, count, np.float32)


@kernel
def view_part(array: npt.NDArray[Any], first: int, count: int) -> npt.NDArray[Any]:
    """Return ``count`` numbers of ``array`` from index ``first`` on. The part of an empty array is empty."""
    return array[first : first + count]


def get_address(data: bytes | bytearray) -> int:
    """Return the address of the first byte, for ``array_at``."""
    return np.frombuffer(data, np.uint8).ctypes.data


def read_only(array: npt.NDArray[Scalar]) -> npt.NDArray[Scalar]:
    """Return a read-only view of ``array``."""
    view = array.view()
    view.setflags(write=False)
    return view


def checked(array: npt.NDArray[Any], dtype: type[Scalar], size: int, what: str) -> npt.NDArray[Scalar]:
    """Return ``array`` as a read-only vector for kernels.

    **Raises** LocalProtocolError if it is not a contiguous vector of ``size`` numbers of type ``dtype``.
    """
    if array.dtype != dtype or array.shape != (size,) or not array.flags.c_contiguous:
        layout = "contiguous" if array.flags.c_contiguous else "strided"
        raise LocalProtocolError(
            "AGG-1",
            f"{what} as contiguous {np.dtype(dtype)}[{size}]",
            f"{layout} {array.dtype}{list(array.shape)}",
        )
    return read_only(array)
