"""The bytes in which a chain certifies the state of a plug-in rule (CHAIN-49).

They are one line of JSON, and then the numbers of all arrays. Unlike a pickle, equal states give equal bytes, and
reading them runs no code. A rule always gets its state from these bytes, so it cannot notice a restart.
"""

import io
import json
import math
from typing import Any

_NUMBERS = "biuf"
"""numpy's kinds of booleans, integers and floats."""


def encode_state(name: str, state: dict[Any, Any]) -> bytes:
    """Return the state of the rule with this pinned name. An empty one has no bytes.

    Raises:
        TypeError: A value has another type than ``Context.state`` allows.

    Examples:
        >>> decode_state("rule", encode_state("rule", {b"key": [1, (2.5, None)]}))
        {b'key': [1, (2.5, None)]}
    """
    if type(state) is not dict:
        raise TypeError(f"the state must remain a dictionary, but is a {type(state).__name__}")
    if not state:
        return b""

    arrays: list[bytes] = []
    line = json.dumps([name, _describe(state, arrays)], separators=(",", ":"))
    return b"".join((line.encode(), b"\n", *arrays))


def decode_state(name: str, data: bytes) -> dict[Any, Any]:
    """Return a state from certified bytes, which may be padded. It is empty if another rule than ``name`` wrote it."""
    if not data:
        return {}

    stream = io.BytesIO(data)
    author, described = json.loads(stream.readline())
    return dict(_build(described, stream)) if author == name else {}


def _describe(value: Any, arrays: list[bytes]) -> Any:
    """Return a value as JSON data, and append the bytes of its numpy arrays to ``arrays``.

    Types must match exactly, because a subclass would be decoded as its base class.
    """
    kind = type(value)
    if value is None or kind in (bool, int, float, str):
        return value
    if kind is bytes:
        return ["bytes", value.hex()]

    if kind in (list, tuple):
        return [kind.__name__, *(_describe(item, arrays) for item in value)]
    if kind is dict:
        return ["dict", *(_describe(part, arrays) for item in value.items() for part in item)]

    if kind.__module__ == "numpy" and getattr(getattr(value, "dtype", None), "kind", "O") in _NUMBERS:
        dtype = value.dtype.newbyteorder("<")
        arrays.append(value.astype(dtype, copy=False).tobytes())
        return ["array", dtype.str, *value.shape]
    raise TypeError(f"a state cannot hold this {kind.__name__}; use numpy arrays of numbers, lists or plain dicts")


def _build(described: Any, stream: io.BytesIO) -> Any:
    """Return the value that ``_describe`` turned into JSON. ``stream`` stands at the numbers of its first array."""
    if not isinstance(described, list):
        return described

    kind, *parts = described
    if kind == "bytes":
        return bytes.fromhex(parts[0])
    if kind == "array":
        import numpy as np  # noqa: PLC0415 - a verifier needs it only for a rule that uses it

        dtype, *shape = parts
        data = stream.read(np.dtype(dtype).itemsize * math.prod(shape))
        return np.frombuffer(data, dtype).reshape(shape).copy()[()]  # [()] makes a scalar of the shape ()

    items = [_build(part, stream) for part in parts]
    if kind == "dict":
        return dict(zip(items[::2], items[1::2], strict=True))
    return items if kind == "list" else tuple(items)
