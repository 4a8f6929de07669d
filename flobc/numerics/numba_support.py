"""Loops that numba compiles, called *kernels*.

NumPy is slow with the integers that exact sums need, and code in C would require a compiler at each install.

Kernels check no bounds, so their callers check the arrays with ``checked``. numba is imported at the first call of a
kernel, because it takes longer to load than most commands take to run.
"""

import functools
import threading
from collections.abc import Callable
from typing import Any, cast

import numpy as np
import numpy.typing as npt

from flobc.errors import LocalProtocolError

type Int32s = npt.NDArray[np.int32]
type Int64s = npt.NDArray[np.int64]
type Float32s = npt.NDArray[np.float32]
type Float64s = npt.NDArray[np.float64]


_LOCK = threading.Lock()
_backend: Any = None


class Kernel:
    """A function that numba compiles. Python code and other kernels can call it."""

    def __init__(self, function: Callable[..., Any]) -> None:
        functools.update_wrapper(self, function)
        self._function = function
        self._dispatcher: Any = None

    def load(self) -> Any:
        """Return numba's dispatcher of the function."""
        if self._dispatcher is None:
            with _LOCK:
                _load_backend()
                if self._dispatcher is None:  # another thread may have held the lock first
                    self._dispatcher = _backend.build_dispatcher(self._function)
        return self._dispatcher

    def __call__(self, *arguments: Any, **options: Any) -> Any:
        """Call the compiled function."""
        return self.load()(*arguments, **options)


@functools.cache
def _load_backend() -> None:
    global _backend  # noqa: PLW0603 - a kernel cannot import, and finds modules only in global variables
    from flobc.numerics import numba_backend  # noqa: PLC0415

    numba_backend.register_wrapper(Kernel)
    _backend = numba_backend


def kernel[Function: Callable[..., Any]](function: Function) -> Function:
    """Compile ``function`` at its first call. Other threads run Python code while it computes.

    Its result is the same on all processors, down to the last bit, because ``fastmath`` is off.
    """
    return cast(Function, Kernel(function))


@kernel
def count_trailing_zeros(word: np.uint64) -> int:
    """Return the position of the lowest 1, with one instruction of the processor."""
    return _backend.count_trailing_zeros(word)  # type: ignore[no-any-return]


@kernel
def array_at(address: int, count: int, dtype: np.dtype[Any] | type[np.generic]) -> npt.NDArray[Any]:
    """Return the ``count`` numbers of this type that start at ``address``.

    This lets kernels use many separate arrays or bytes, which need not be copied into a matrix. The caller must keep
    them alive (see ``UpdateRows``).
    """
    return _backend.carray(_backend.to_pointer(address), (count,), dtype)  # type: ignore[no-any-return]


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


def read_only[Scalar: np.generic](array: npt.NDArray[Scalar]) -> npt.NDArray[Scalar]:
    """Return a read-only view of ``array``."""
    view = array.view()
    view.setflags(write=False)
    return view


def checked[Scalar: np.generic](
    array: npt.NDArray[Any], dtype: type[Scalar], size: int, what: str
) -> npt.NDArray[Scalar]:
    """Return ``array`` as a read-only vector for kernels.

    Args:
        array: The array to check. It is not copied.
        dtype: The type that its numbers must have.
        size: The length that it must have.
        what: Its name, for the message.

    Raises:
        LocalProtocolError: It is not a contiguous vector of this type and length.
    """
    if array.dtype != dtype or array.shape != (size,) or not array.flags.c_contiguous:
        layout = "contiguous" if array.flags.c_contiguous else "strided"
        raise LocalProtocolError(
            "AGG-1",
            f"{what} as contiguous {np.dtype(dtype)}[{size}]",
            f"{layout} {array.dtype}{list(array.shape)}",
        )
    return read_only(array)
