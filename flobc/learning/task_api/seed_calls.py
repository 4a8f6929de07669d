"""Observe the calls with which a task's code seeds the default generators of Python, numpy and torch.

None of these libraries has a hook for this. So while any thread observes, their public functions are wrapped,
under every name that a module has given them. A wrapper calls the original, and then the observer of its own thread.
"""

import inspect
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from contextvars import ContextVar
from functools import lru_cache
from types import ModuleType
from typing import Any, NamedTuple

GENERATOR_LOCK = threading.RLock()
"""A thread holds this lock while it uses the process's default random generators, or those of a dataset."""
SEED_FUNCTIONS = {
    "random": ("seed",),
    "numpy.random": ("seed",),
    "torch": ("manual_seed",),
    "torch.cuda": ("manual_seed", "manual_seed_all"),
}

Observer = Callable[[str], None]
"""Gets the library whose generator was just seeded, as a key of :data:`SEED_FUNCTIONS`."""

_observer: ContextVar[Observer | None] = ContextVar("observer", default=None)


class SharedContext:
    """A change of the whole process. The first thread that enters makes it, and the last that leaves undoes it."""

    def __init__(self, change: Callable[[], AbstractContextManager[object]]) -> None:
        self._change = change
        self._stack = ExitStack()
        self._users = 0

    def __enter__(self) -> None:
        with GENERATOR_LOCK:
            if not self._users:
                self._stack.enter_context(self._change())
            self._users += 1

    def __exit__(self, *_error: object) -> None:
        with GENERATOR_LOCK:
            self._users -= 1
            if not self._users:
                self._stack.close()


@contextmanager
def observing_seeds(observer: Observer | None) -> Iterator[None]:
    """Context manager: call ``observer`` after each seed that this thread sets. None suspends an outer observer."""
    token = _observer.set(observer)
    try:
        with nullcontext() if observer is None else _WRAPPING:
            yield
    finally:
        _observer.reset(token)


def _wrap(library: str, module: str, name: str, original: Callable[..., object]) -> Callable[..., object]:
    """Return a function that calls the seed function ``original``, and then tells the observer the ``library``.

    ``module`` and ``name`` say where the original is defined.
    """

    def wrapper(*arguments: object, **options: object) -> object:
        observer = _observer.get()
        with observing_seeds(None):
            result = original(*arguments, **options)
            if observer is not None:
                observer(library)
        return result

    # Give the wrapper the original's name, so that pickle finds it, as in DataLoader(worker_init_fn=numpy.random.seed).
    wrapper.__module__ = module
    wrapper.__qualname__ = name
    vars(wrapper)["__wrapped__"] = original
    return wrapper


class _Alias(NamedTuple):
    """A module's variable that holds a seed function, and the wrapper that takes its place."""

    namespace: dict[str, Any]
    name: str
    function: object
    wrapper: object


@lru_cache(maxsize=1)
def _find_aliases(_module_count: int) -> list[_Alias]:
    """Return each variable of a loaded module that holds a seed function, together with its wrapper.

    The argument is only the cache key: an import changes the number of modules, and so repeats the search.
    """
    wrappers = _build_wrappers()
    aliases = []
    for module in sys.modules.copy().values():
        if type(module) is not ModuleType:
            continue
        namespace = vars(module)
        if wrappers.keys().isdisjoint(map(id, list(namespace.values()))):  # quickly skips thousands of modules
            continue

        for name, value in namespace.copy().items():
            if id(value) in wrappers:
                aliases.append(_Alias(namespace, name, value, wrappers[id(value)]))
    return aliases


def _build_wrappers() -> dict[int, Callable[..., object]]:
    """Return a wrapper for each seed function of the loaded libraries, by the function's id."""
    wrappers = {}
    for library, names in SEED_FUNCTIONS.items():
        if not sys.modules.get(library):
            continue
        for name in names:
            function = getattr(sys.modules[library], name)
            wrappers[id(function)] = _wrap(library, library, name, function)

            # torch's compiler decorates torch.manual_seed, but torch.random.manual_seed stays the plain function.
            plain = inspect.unwrap(function)
            if plain is not function:
                wrappers[id(plain)] = _wrap(library, plain.__module__, name, plain)
    return wrappers


@contextmanager
def _wrapping() -> Iterator[None]:
    """Context manager: replace the seed functions by their wrappers in all loaded modules, and undo that afterwards."""
    aliases = _find_aliases(len(sys.modules))
    for namespace, name, function, wrapper in aliases:
        if namespace.get(name) is function:
            namespace[name] = wrapper

    try:
        yield
    finally:
        for namespace, name, function, wrapper in aliases:
            if namespace.get(name) is wrapper:  # torch's compiler adds its own wrapper when it is imported
                namespace[name] = function


_WRAPPING = SharedContext(_wrapping)
