"""The only module that imports numba. The first call of a kernel loads it."""

from collections.abc import Callable
from typing import Any

import numba
from numba.extending import intrinsic, typeof_impl

from flobc.numerics.kernel_cache import open_kernel_cache

carray: Any = numba.carray  # type: ignore[attr-defined]


def register_wrapper(wrapper: type) -> None:
    """Let kernels call the objects of this class, whose method ``load`` returns a dispatcher."""
    typeof_impl.register(wrapper, lambda value, context: typeof_impl(value.load(), context))


def build_dispatcher(function: Callable[..., Any]) -> Any:
    """Return numba's form of a kernel, which compiles it or loads it from the cache."""
    folder = open_kernel_cache()
    config: Any = numba.config
    config.reload_config()  # opening the cache may have chosen the processor

    # numba reads this setting when it decorates a function. Other users of numba in this process keep their folder.
    previous = config.CACHE_DIR
    config.CACHE_DIR = str(folder or previous)
    try:
        return numba.njit(cache=folder is not None, nogil=True, error_model="numpy")(function)
    finally:
        config.CACHE_DIR = previous


def _type_pointer(_context: Any, _address: Any) -> Any:
    """Tell numba how to turn an address into a pointer, for which it has no function of its own."""

    def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        return builder.inttoptr(arguments[0], context.get_value_type(signature.return_type))

    return numba.types.voidptr(numba.types.int64), generate


to_pointer: Any = intrinsic(_type_pointer)


def _type_trailing_zeros(_context: Any, _word: Any) -> Any:
    def generate(context: Any, builder: Any, _signature: Any, arguments: Any) -> Any:
        return builder.cttz(arguments[0], context.get_constant(numba.types.boolean, False))

    return numba.types.int64(numba.types.uint64), generate


count_trailing_zeros: Any = intrinsic(_type_trailing_zeros)
