"""Fast path of the encoding: adjacent fields of fixed width are written and read with one ``struct`` call.

Most of a log consists of such fields. If each field needed its own ``struct`` call, these calls would take most of the
time that a node needs to read the log.

This module reports no errors. If a value does not fit, it returns None. The caller then encodes field by field, which
raises an error that names the value.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import Any


@dataclass(frozen=True)
class Packed:
    """How one field is packed.

    - ``code``: its ``struct`` code.
    - ``length``: the length in bytes, if it is a byte string.
    - ``members``: the members by their number, if it is an enumeration.
    """

    code: str
    length: int | None = None
    members: Mapping[int, Any] | None = None


class PackedFields:
    """Two or more adjacent fields of fixed width."""

    def __init__(self, members: Sequence[tuple[str, Packed]]) -> None:
        names, fields = zip(*members, strict=True)
        self._struct = struct.Struct(">" + "".join(field.code for field in fields))
        self._get = attrgetter(*names)
        # struct silently pads or truncates byte strings and does not know enumerations, so both are checked here
        self._lengths = [(index, field.length) for index, field in enumerate(fields) if field.length is not None]
        self._members = [(index, field.members) for index, field in enumerate(fields) if field.members is not None]
        self.size = self._struct.size

    def pack(self, value: Any) -> bytes | None:
        """Return the bytes of ``value``'s fields, or None if one of them does not fit."""
        values = self._get(value)
        try:
            for index, length in self._lengths:  # a plain loop, because this runs several times per vote
                if len(values[index]) != length:
                    return None
            return self._struct.pack(*values)
        except (struct.error, TypeError):
            return None

    def unpack(self, data: bytes, offset: int) -> Sequence[Any] | None:
        """Return the fields that start at ``offset``. Return None if bytes are missing or an enum code is unknown."""
        if offset + self.size > len(data):
            return None
        unpacked = self._struct.unpack_from(data, offset)
        if not self._members:
            return unpacked
        values = list(unpacked)
        for index, members in self._members:
            member = members.get(values[index])
            if member is None:
                return None
            values[index] = member
        return values
