"""Keeps the global variables of a Flower app's server and clients apart."""

import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from types import ModuleType
from typing import Any


class ModuleGlobals:
    """The values that one part of an app gives to the global variables of the app's modules.

    In Flower, the server and its clients run in processes of their own. Apps rely on this. Most of them divide their
    data set once, and keep it in a global variable. A server that evaluates on one partition must not change how many
    partitions the clients have.
    """

    def __init__(self, modules: Sequence[ModuleType]) -> None:
        self._modules = modules
        self._values = self._read()

    @contextmanager
    def used(self) -> Iterator[None]:
        """Context manager: let the modules use these values, and restore the former ones afterwards."""
        previous_values = self._read()
        self._write(self._values)
        try:
            yield
        finally:
            self._values = self._read()
            self._write(previous_values)

    def _read(self) -> list[dict[str, Any]]:
        return [dict(vars(module)) for module in self._modules]

    def _write(self, values: list[dict[str, Any]]) -> None:
        for module, module_values in zip(self._modules, values, strict=True):
            variables = vars(module)
            variables.update(module_values)
            for name in variables.keys() - module_values.keys():
                del variables[name]


def find_modules(folder: Path) -> list[ModuleType]:
    """Return the loaded modules that Python found in ``folder``, and the modules inside them."""
    real_path = os.path.realpath(folder)
    top_level_names = {
        name
        for name, module in sys.modules.items()
        if "." not in name and name != "__main__" and _find_folder(module) == real_path
    }
    return [module for name, module in sys.modules.items() if name.partition(".")[0] in top_level_names]


def _find_folder(module: ModuleType) -> str | None:
    """Return the folder that contains a module's file, or the folder of a package."""
    variables = getattr(module, "__dict__", {})  # other attributes can load a module that is lazy
    location = next(iter(variables.get("__path__") or ()), None) or variables.get("__file__")
    return os.path.realpath(os.path.dirname(location)) if isinstance(location, str) else None
