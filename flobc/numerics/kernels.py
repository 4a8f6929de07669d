"""Compiled loops, called *kernels*, and how Python calls them (``docs/adr/0002-numba.md``).

**Theory of operation.** Kernels are written in Python, and numba compiles them at their first call. Importing numba and
preparing it takes a second, but most commands only need machine code that an earlier one has already compiled. So the
machine code is kept in a cache, and loaded without numba (``machine_code.py``).

Machine code knows neither Python nor numpy. It gets only numbers: for each array, the address of its description. So a
kernel cannot raise an error, and it cannot create an array. Its caller passes all arrays that it needs.
"""

from __future__ import annotations

import ctypes
import functools
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Generic, ParamSpec, TypeAlias, TypeVar

import numpy as np
import numpy.typing as npt

from flobc.errors import LocalProtocolError
from flobc.numerics.machine_code import Kind, get_path, link, write

Int32s: TypeAlias = npt.NDArray[np.int32]
Int64s: TypeAlias = npt.NDArray[np.int64]
Float32s: TypeAlias = npt.NDArray[np.float32]
Float64s: TypeAlias = npt.NDArray[np.float64]

P = ParamSpec("P")
R = TypeVar("R")
Scalar = TypeVar("Scalar", bound=np.generic)

_lock = threading.Lock()


class Kernel(Generic[P, R]):
    """A compiled loop. Other threads run Python code while it is called from Python.

    Arguments are contiguous arrays, numbers, and tuples of them. A kernel that Python calls returns an integer or None;
    other kernels may call it with any arguments, and get any results.
    """

    def __init__(self, function: Callable[P, R], *, reorders: bool) -> None:
        self._function = function
        self._reorders = reorders
        self._loaded: dict[tuple[Kind, ...], Callable[..., Any]] = {}
        functools.update_wrapper(self, function)

    def __call__(self, *arguments: P.args, **_: P.kwargs) -> R:
        """Run the kernel, and compile it before if there is no machine code for arguments of these types."""
        numbers: list[Any] = []
        kinds = tuple([_flatten(argument, numbers) for argument in arguments])
        run = self._loaded.get(kinds)
        if run is None:
            with _lock:
                run = self._loaded[kinds] = self._loaded.get(kinds) or self._load(kinds)
        result: R = run(*numbers)
        return result

    def _load(self, kinds: tuple[Kind, ...]) -> Callable[..., Any]:
        """Return the machine code. If the cache cannot be written, each process compiles it again."""
        path = get_path(self, kinds)
        with suppress(OSError, RuntimeError):  # the file is missing, or a power failure has damaged it
            return link(path.read_bytes(), self, kinds)
        from flobc.numerics.compiler import compile_kernel  # noqa: PLC0415 - this takes a second

        code = compile_kernel(self, kinds)
        with suppress(OSError):
            write(path, code)
        return link(code, self, kinds)

    @functools.cached_property
    def _numba_type_(self) -> Any:
        """Where numba looks for the type of an unknown object. It lets kernels call each other."""
        from flobc.numerics.compiler import make_callable  # noqa: PLC0415 - numba itself asks for it

        return make_callable(self._function, reorders=self._reorders)


def kernel(function: Callable[P, R]) -> Kernel[P, R]:
    """Make a kernel from ``function``. Its result is the same on all processors, down to the last bit."""
    return Kernel(function, reorders=False)


def exact_kernel(function: Callable[P, R]) -> Kernel[P, R]:
    """Like ``kernel``, but the compiler may reorder additions, and so compute several sums at once.

    Use this only if floating-point numbers hold all products and sums exactly, whatever their order.
    """
    return Kernel(function, reorders=True)


_NUMBERS = {int: "q", np.int64: "q", float: "d", np.float64: "d", np.float32: "f"}
"""The types of numbers that kernels accept, and the characters that numpy uses for them."""
_HEAD = object.__basicsize__
"""Every Python object begins with so many bytes. An array's description follows them: the address of its data, the
number of its dimensions, and the address of its shape, with 8 bytes each (``PyArrayObject`` in numpy's C interface)."""


def _flatten(argument: Any, numbers: list[Any]) -> Kind:
    """Append the numbers that stand for an argument to ``numbers``, and return its kind."""
    if isinstance(argument, np.ndarray):
        if not argument.flags.c_contiguous:
            raise LocalProtocolError("AGG-1", "a contiguous array", f"strides {argument.strides}")
        numbers.append(id(argument) + _HEAD)  # asking numpy for the address of the data would take longer
        return argument.dtype.char, argument.ndim
    if isinstance(argument, tuple):
        return type(argument), tuple([_flatten(part, numbers) for part in argument])
    numbers.append(argument)
    return _NUMBERS[type(argument)]


class _ArrayReader:
    """The function ``array_at``, which only kernels can call."""

    def __call__(self, address: int, count: int, dtype: npt.DTypeLike) -> npt.NDArray[Any]:
        """Return the ``count`` numbers of this type that start at ``address``.

        This lets kernels use many separate arrays or bytes, which need not be copied into a matrix. The caller must
        keep them alive (see ``UpdateRows``).
        """
        raise NotImplementedError("only kernels can call array_at")

    @functools.cached_property
    def _numba_type_(self) -> Any:
        from flobc.numerics.compiler import make_callable, read_array  # noqa: PLC0415 - numba itself asks for it

        return make_callable(read_array)


array_at = _ArrayReader()


@kernel
def row_at(address: int, first: int, count: int) -> Float32s:
    """Return ``count`` float32 numbers from index ``first`` of the row whose data starts at ``address``."""
    return array_at(address + 4 * first, count, np.float32)


@kernel
def view_part(array: npt.NDArray[Any], first: int, count: int) -> npt.NDArray[Any]:
    """Return ``array[first : first + count]``, which must be within the array, unless the array is empty.

    A slice would check its bounds. For 256 numbers, that takes as long as computing with them.
    """
    return array_at(np.int64(array.ctypes.data) + array.itemsize * first, count if len(array) else 0, array.dtype)  # type: ignore[arg-type]


_new_bytes = ctypes.PYFUNCTYPE(ctypes.py_object, ctypes.c_char_p, ctypes.c_ssize_t)(
    ("PyBytes_FromStringAndSize", ctypes.pythonapi)
)
_find_bytes = ctypes.PYFUNCTYPE(ctypes.c_void_p, ctypes.py_object)(("PyBytes_AsString", ctypes.pythonapi))


def allocate_bytes(size_bytes: int) -> bytes:
    """Return uninitialised bytes. A kernel must fill all of them before any other code sees them.

    Python's C interface allows this for new bytes. It saves a copy, during which no other thread could run.
    """
    data: bytes = _new_bytes(None, size_bytes)
    return data


def get_address(data: bytes) -> int:
    """Return the address of the first byte, for ``array_at``. It is a multiple of 8."""
    address: int = _find_bytes(data)
    return address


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
