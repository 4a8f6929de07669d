"""Read the parameters of functions that users and libraries have written."""

import inspect
from annotationlib import Format
from collections.abc import Callable
from typing import Any


def read_signature(target: Callable[..., Any]) -> inspect.Signature:
    """Return a signature, even if its annotations name types that are imported only for type checkers.

    Raises:
        ValueError: ``target`` has no signature, as some built-in functions.

    Examples:
        >>> def scale(factor: float, like: OnlyForTypeCheckers = None): ...
        >>> parameters = read_signature(scale).parameters
        >>> list(parameters), parameters["factor"].annotation
        (['factor', 'like'], <class 'float'>)
    """
    return inspect.signature(target, annotation_format=Format.FORWARDREF)
