"""Canonical encoding: each value has exactly one encoding, and no other bytes decode to it (WIRE-1..WIRE-8).

A message is a frozen dataclass whose annotations are the schema. Fields are written in the order of their declaration,
without names or padding:

=========================  ==============================================================
annotation                 bytes
=========================  ==============================================================
``U8 U16 U32 U64 U128``    unsigned, big-endian, fixed width
``I32 I64``, ``int``       two's complement, big-endian, fixed width (``int`` is ``I64``)
``bool``                   one byte, 0 or 1
``Digest Key Signature``   32, 32 and 64 raw bytes
``bytes``                  ``U32`` length, then the bytes
``str``, ``Literal[...]``  ``U32`` length, then UTF-8
``tuple[T, ...]``          ``U32`` count, then the items
``dict[K, V]``             ``U32`` count, then pairs in strictly ascending order of the key's bytes
``T | None``               one byte 0, or 1 and then ``T``
``IntEnum``                one byte
dataclass                  its fields
=========================  ==============================================================

For each class a :class:`_Form` is built once from its annotations: a pair of functions that write and read the class.
"""

import dataclasses
import enum
import functools
import hashlib
import itertools
import operator
import struct
import types
import typing
from collections.abc import Callable, Mapping, Sequence
from typing import Annotated, Any, Literal

from flobc.errors import LocalProtocolError, RemoteProtocolError


@dataclasses.dataclass(frozen=True)
class _Width:
    """An integer's width in bytes and whether it is signed."""

    size: int
    signed: bool = False


@dataclasses.dataclass(frozen=True)
class _Fixed:
    """A byte string of exactly ``size`` bytes."""

    size: int


@dataclasses.dataclass(frozen=True)
class Codes:
    """An enumeration whose byte is the position of a value in ``members``, for a layout that numbers it otherwise."""

    members: tuple[Any, ...]


U8 = Annotated[int, _Width(1)]
U16 = Annotated[int, _Width(2)]
U32 = Annotated[int, _Width(4)]
U64 = Annotated[int, _Width(8)]
U128 = Annotated[int, _Width(16)]
I32 = Annotated[int, _Width(4, signed=True)]
I64 = Annotated[int, _Width(8, signed=True)]
Digest = Annotated[bytes, _Fixed(32)]
Key = Annotated[bytes, _Fixed(32)]
Signature = Annotated[bytes, _Fixed(64)]

MAX_LENGTH = 1 << 24
"""Longest byte string or collection that a decoder accepts, far above any valid record (WIRE-5)."""


def replace_fields[T](value: T, /, **changes: Any) -> T:
    """Return what ``dataclasses.replace`` does, in a tenth of the time. A round calls this seven times per update.

    The dataclass must have no cached property, because its value would be copied.
    """
    copy = object.__new__(type(value))
    vars(copy).update(vars(value), **changes)
    assert len(vars(copy)) == len(vars(value)), "only existing fields can change"
    return copy


class _Reader:
    """A cursor over received bytes. It raises an error instead of reading past their end."""

    __slots__ = ("data", "offset")

    def __init__(self, data: bytes, offset: int) -> None:
        self.data = data
        self.offset = offset

    def take(self, size: int) -> bytes:
        end = self.offset + size
        if end > len(self.data):
            raise RemoteProtocolError(
                "WIRE-3", expected=f"{size} more bytes", actual=f"{len(self.data) - self.offset} bytes before the end"
            )

        piece = self.data[self.offset : end]
        self.offset = end
        return piece

    def length(self, item_size: int) -> int:
        """Read how many items follow. Each item has at least ``item_size`` bytes.

        A number that the remaining bytes cannot hold is rejected.
        """
        count = int.from_bytes(self.take(4), "big")
        if count > MAX_LENGTH or count * item_size > len(self.data) - self.offset:
            raise RemoteProtocolError("WIRE-5", expected="a length that fits the record", actual=f"length {count}")
        return count


@dataclasses.dataclass(frozen=True)
class _Packed:
    """How one field is packed.

    Attributes:
        code: Its ``struct`` code.
        length: Its length in bytes, if it is a byte string.
        members: The members by their number, if it is an enumeration.
    """

    code: str
    length: int | None = None
    members: Mapping[int, Any] | None = None


class _PackedFields:
    """Two or more adjacent fields of fixed width, which one ``struct`` call writes or reads.

    Most of a log consists of such fields, and a call for each would take most of the time of reading it. This class
    reports no errors. If a value does not fit, the caller goes field by field, which raises an error that names it.
    """

    def __init__(self, by_name: Mapping[str, _Packed]) -> None:
        fields = by_name.values()
        self._struct = struct.Struct(">" + "".join(field.code for field in fields))
        self._get = operator.attrgetter(*by_name)
        self.size = self._struct.size

        # struct silently pads or truncates byte strings and does not know enumerations, so both are checked here
        self._lengths = [(index, field.length) for index, field in enumerate(fields) if field.length is not None]
        self._members = [(index, field.members) for index, field in enumerate(fields) if field.members is not None]

    def pack(self, value: Any) -> bytes | None:
        """Return the bytes of ``value``'s fields, or None if one of them does not fit."""
        values = self._get(value)
        try:
            for index, length in self._lengths:  # a plain loop, because this runs several times per vote
                if len(values[index]) != length:
                    return None
            return self._struct.pack(*values)
        except struct.error, TypeError:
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


@dataclasses.dataclass(frozen=True)
class _Form:
    """The functions that write and read values of one annotation. ``minimum`` is the smallest size of a value in bytes.

    ``packed`` is set for fixed-width values, which are packed together with adjacent ones.
    """

    write: Callable[[list[bytes], Any], None]
    read: Callable[[_Reader], Any]
    minimum: int
    packed: _Packed | None = None


_INTEGER_CODES = {1: "B", 2: "H", 4: "I", 8: "Q"}
"""The ``struct`` codes of unsigned integers, by width in bytes. Codes of signed integers are in lower case."""


def _integer(width: _Width) -> _Form:
    """Return the form of a big-endian integer of this width."""
    size = width.size
    signed = width.signed

    def write(out: list[bytes], value: int) -> None:
        try:
            # index() accepts every integer type but no float; int() would silently round one.
            out.append(operator.index(value).to_bytes(size, "big", signed=signed))
        except (OverflowError, TypeError) as error:
            kind = "signed" if signed else "unsigned"
            raise LocalProtocolError("WIRE-1", f"a {kind} {8 * size}-bit integer", repr(value)) from error

    def read(reader: _Reader) -> int:
        return int.from_bytes(reader.take(size), "big", signed=signed)

    code = _INTEGER_CODES.get(size)
    if code is None:
        return _Form(write, read, size)
    return _Form(write, read, size, _Packed(code.lower() if signed else code))


def _fixed(size: int) -> _Form:
    def write(out: list[bytes], value: bytes) -> None:
        if len(value) != size:
            raise LocalProtocolError("WIRE-1", f"{size} bytes", f"{len(value)} bytes")
        out.append(bytes(value))

    return _Form(write, lambda reader: reader.take(size), size, _Packed(f"{size}s", length=size))


def _write_bool(out: list[bytes], value: bool) -> None:
    out.append(b"\x01" if value else b"\x00")


def _read_bool(reader: _Reader) -> bool:
    byte = reader.take(1)[0]
    if byte > 1:
        raise RemoteProtocolError("WIRE-4", expected="0 or 1 for a boolean", actual=str(byte))
    return byte == 1


def _write_bytes(out: list[bytes], value: bytes) -> None:
    if len(value) > MAX_LENGTH:
        raise LocalProtocolError("WIRE-5", f"at most {MAX_LENGTH} bytes", f"{len(value)} bytes")
    out.append(len(value).to_bytes(4, "big"))
    out.append(bytes(value))


def _read_bytes(reader: _Reader) -> bytes:
    return reader.take(reader.length(1))


def _read_text(reader: _Reader) -> str:
    try:
        return _read_bytes(reader).decode("utf-8")
    except UnicodeDecodeError as error:
        raise RemoteProtocolError("WIRE-4", expected="UTF-8 text", actual=str(error)) from error


_TEXT = _Form(lambda out, value: _write_bytes(out, value.encode("utf-8")), _read_text, 4)


def _literal(choices: tuple[str, ...]) -> _Form:
    """Return the form of a text that must be one of ``choices``."""

    def write(out: list[bytes], value: str) -> None:
        if value not in choices:
            raise LocalProtocolError("WIRE-1", f"one of {', '.join(choices)}", repr(value))
        _TEXT.write(out, value)

    def read(reader: _Reader) -> str:
        text = _read_text(reader)
        if text not in choices:
            raise RemoteProtocolError("WIRE-4", expected=f"one of {', '.join(choices)}", actual=repr(text))
        return text

    return _Form(write, read, 4)


def _enumeration(cls: type[enum.IntEnum]) -> _Form:
    """Return the form of an enumeration: one byte with the member's value."""

    def read(reader: _Reader) -> enum.IntEnum:
        byte = reader.take(1)[0]
        try:
            return cls(byte)
        except ValueError as error:
            raise RemoteProtocolError("WIRE-4", expected=f"a {cls.__name__} code", actual=str(byte)) from error

    def write(out: list[bytes], value: enum.IntEnum) -> None:
        out.append(int(value).to_bytes(1, "big"))

    return _Form(write, read, 1, _Packed("B", members={int(member): member for member in cls}))


def _coded(members: tuple[Any, ...]) -> _Form:
    """Return the form of a value that is one of ``members``: one byte with its position."""

    def read(reader: _Reader) -> Any:
        byte = reader.take(1)[0]
        if byte >= len(members):
            raise RemoteProtocolError("WIRE-4", expected="a known code", actual=str(byte))
        return members[byte]

    return _Form(lambda out, value: out.append(bytes([members.index(value)])), read, 1)


def _sequence(item: _Form) -> _Form:
    """Return the form of a tuple: a 4-byte count, and then each item in the form ``item``."""

    def write(out: list[bytes], values: tuple[Any, ...]) -> None:
        out.append(len(values).to_bytes(4, "big"))
        for value in values:
            item.write(out, value)

    def read(reader: _Reader) -> tuple[Any, ...]:
        count = reader.length(max(1, item.minimum))
        return tuple(map(item.read, itertools.repeat(reader, count)))

    form = _Form(write, read, 4)
    packed = item.packed
    if packed is not None and packed.members is not None:
        return _pack_members(form, packed.members)
    if packed is not None and packed.length is None:  # the items are integers
        return _pack_integers(form, packed.code)
    return form


def _pack_members(plain_form: _Form, members: Mapping[int, Any]) -> _Form:
    """Return a form that reads a whole sequence of an enumeration's members at once.

    Each member takes one byte, so a call for each would make this the most expensive input to decode.
    """

    def read(reader: _Reader) -> tuple[Any, ...]:
        codes = _read_bytes(reader)
        unknown_codes = set(codes).difference(members)
        if unknown_codes:
            raise RemoteProtocolError("WIRE-4", expected="a known code", actual=str(min(unknown_codes)))
        return tuple(map(members.__getitem__, codes))

    return _Form(plain_form.write, read, 4)


def _pack_integers(plain_form: _Form, code: str) -> _Form:
    """Return a form that writes and reads a whole sequence of integers with one ``struct`` call, for speed.

    ``code`` is the ``struct`` code of one integer. ``plain_form`` handles the same sequence item by item.
    """
    size = struct.calcsize(f">{code}")

    def write(out: list[bytes], values: tuple[int, ...]) -> None:
        try:
            out.append(struct.pack(f">I{len(values)}{code}", len(values), *values))
        except struct.error, TypeError:
            plain_form.write(out, values)  # raises an error that names the value

    def read(reader: _Reader) -> tuple[int, ...]:
        count = reader.length(size)
        return struct.unpack(f">{count}{code}", reader.take(count * size))

    return _Form(write, read, 4)


def _mapping(key_form: _Form, value_form: _Form) -> _Form:
    """Return the form of a dict: a 4-byte count, and then the pairs in strictly ascending order of encoded key."""

    def encode_key(key: Any) -> bytes:
        parts: list[bytes] = []
        key_form.write(parts, key)
        return b"".join(parts)

    def write(out: list[bytes], values: dict[Any, Any]) -> None:
        out.append(len(values).to_bytes(4, "big"))
        for encoded_key, key in sorted((encode_key(key), key) for key in values):
            out.append(encoded_key)
            value_form.write(out, values[key])

    def read(reader: _Reader) -> dict[Any, Any]:
        count = reader.length(max(1, key_form.minimum + value_form.minimum))

        result: dict[Any, Any] = {}
        previous_key = b""
        for index in range(count):
            start = reader.offset
            key = key_form.read(reader)
            encoded_key = reader.data[start : reader.offset]
            if index > 0 and encoded_key <= previous_key:
                raise RemoteProtocolError("WIRE-6", expected="keys in ascending order", actual=encoded_key.hex())

            previous_key = encoded_key
            result[key] = value_form.read(reader)
        return result

    return _Form(write, read, minimum=4)


def _optional(inner: _Form) -> _Form:
    """Return the form of a value that may be None: the byte 0, or the byte 1 and then the value in ``inner``."""

    def write(out: list[bytes], value: Any) -> None:
        if value is None:
            out.append(b"\x00")
        else:
            out.append(b"\x01")
            inner.write(out, value)

    def read(reader: _Reader) -> Any:
        return inner.read(reader) if _read_bool(reader) else None

    return _Form(write, read, 1)


class Signable:
    """A dataclass whose last field is a signature over all other fields."""

    @functools.cached_property
    def covered(self) -> bytes:
        """The encoding of all fields except the last, which is what the signature covers."""
        out: list[bytes] = []
        _record_form(type(self), skip_last=True).write(out, self)
        return b"".join(out)


_FORMS: dict[tuple[type[Any], bool], _Form] = {}


def _record_form(cls: type[Any], skip_last: bool = False) -> _Form:
    """Return the form of a dataclass, cached; ``skip_last`` leaves out its last field."""
    form = _FORMS.get((cls, skip_last))
    if form is None:
        form = _FORMS[cls, skip_last] = _build_record_form(cls, skip_last)
    return form


_Run = tuple[dict[str, _Form], _PackedFields | None]
"""Adjacent fields of a dataclass by name, and what writes and reads them in one call if they have a fixed width."""


def _split_runs(fields: Mapping[str, _Form]) -> list[_Run]:
    """Split the fields of a dataclass wherever they change between fixed and variable width."""
    runs: list[_Run] = []
    for _, group in itertools.groupby(fields.items(), key=lambda item: item[1].packed is not None):
        forms = dict(group)
        packed = {name: form.packed for name, form in forms.items() if form.packed is not None}
        runs.append((forms, _PackedFields(packed) if len(packed) > 1 else None))
    return runs


def _build_record_form(cls: type[Any], skip_last: bool) -> _Form:
    """Build the functions that write and read a dataclass, field by field in the order of their declaration.

    Adjacent fields of fixed width form a *run*, which one ``struct`` call handles. ``skip_last`` leaves out the last
    field, which gives the part of a signed message that its signature covers.
    """
    hints = typing.get_type_hints(cls, include_extras=True)
    names = [field.name for field in dataclasses.fields(cls)]
    if skip_last:
        names = names[:-1]
    fields = {name: _form(hints[name]) for name in names}
    runs = _split_runs(fields)

    # A signed message caches the encoding of all fields before its signature.
    signature_field = names[-1] if issubclass(cls, Signable) and not skip_last else None

    def write(out: list[bytes], value: Any) -> None:
        if type(value) is not cls:  # a subclass has the layout of an earlier protocol version
            _record_form(type(value), skip_last).write(out, value)
            return
        if signature_field is not None:
            out.append(value.covered)
            fields[signature_field].write(out, getattr(value, signature_field))
            return

        for forms, packed in runs:
            run_bytes = None if packed is None else packed.pack(value)
            if run_bytes is not None:
                out.append(run_bytes)
            else:  # If a value did not fit, writing field by field raises an error that names it.
                for name, form in forms.items():
                    form.write(out, getattr(value, name))

    def read(reader: _Reader) -> Any:
        start = reader.offset
        values: list[Any] = []
        for forms, packed in runs:
            run_values = None if packed is None else packed.unpack(reader.data, reader.offset)
            if packed is not None and run_values is not None:
                reader.offset += packed.size
                values += run_values
            else:
                for form in forms.values():
                    values.append(form.read(reader))

        record = cls(*values)
        if signature_field is not None:
            # These bytes are the only encoding of the message, so it need not be encoded again.
            record.__dict__["covered"] = reader.data[start : reader.offset - fields[signature_field].minimum]
        return record

    return _Form(write, read, sum(form.minimum for form in fields.values()))


_PLAIN: dict[Any, _Form] = {
    int: _integer(_Width(8, signed=True)),
    bool: _Form(_write_bool, _read_bool, 1),
    bytes: _Form(_write_bytes, _read_bytes, 4),
    str: _TEXT,
}


def _form(hint: Any) -> _Form:
    """Return the functions that write and read values of a type annotation.

    Raises:
        LocalProtocolError: The annotation has no canonical encoding, which is a bug in the message class.
    """
    if hint in _PLAIN:
        return _PLAIN[hint]

    origin = typing.get_origin(hint)
    arguments = typing.get_args(hint)
    if origin is Annotated:
        layout = arguments[1]
        if isinstance(layout, Codes):
            return _coded(layout.members)
        return _integer(layout) if isinstance(layout, _Width) else _fixed(layout.size)
    if origin is Literal:
        return _literal(arguments)

    if origin is tuple and len(arguments) == 2 and arguments[1] is Ellipsis:
        return _sequence(_form(arguments[0]))
    if isinstance(origin, type) and issubclass(dict, origin):  # dict or Mapping
        return _mapping(_form(arguments[0]), _form(arguments[1]))
    if origin in (typing.Union, types.UnionType) and len(arguments) == 2 and type(None) in arguments:
        inner = arguments[0] if arguments[1] is type(None) else arguments[1]
        return _optional(_form(inner))

    if isinstance(hint, type) and issubclass(hint, enum.IntEnum):
        return _enumeration(hint)
    if isinstance(hint, type) and dataclasses.is_dataclass(hint):
        return _record_form(hint)
    raise LocalProtocolError("WIRE-1", "an annotation with a canonical form", repr(hint))


def encode(value: Any, prefix: bytes = b"") -> bytes:
    """Return ``prefix``, followed by the canonical encoding of a dataclass (WIRE-1).

    Raises:
        LocalProtocolError: A value does not fit its annotation.
    """
    out = [prefix]
    _record_form(type(value)).write(out, value)
    return b"".join(out)


def decode[T](cls: type[T], data: bytes, start: int = 0) -> T:
    """Decode ``data``, from the offset ``start`` on, to an instance of ``cls``.

    Raises:
        RemoteProtocolError: The bytes break a WIRE rule, which the error names. Trailing bytes break WIRE-3.
    """
    reader = _Reader(data, start)
    value: T = _record_form(cls).read(reader)
    if reader.offset != len(data):
        raise RemoteProtocolError(
            "WIRE-3", expected="the end of the record", actual=f"{len(data) - reader.offset} bytes more"
        )
    return value


def find_end(cls: type[Any], data: bytes, start: int) -> int:
    """Return the offset after the instance of ``cls`` that begins at ``start``.

    Raises:
        RemoteProtocolError: The bytes there do not begin with such an instance.
    """
    reader = _Reader(data, start)
    _record_form(cls).read(reader)
    return reader.offset


def tagged(tag: str, body: bytes) -> bytes:
    """Return ``body`` preceded by its domain tag (WIRE-7).

    The tag ensures that no hash or signature is valid for two kinds of data.
    """
    return _build_tag(tag) + body


@functools.cache
def _build_tag(tag: str) -> bytes:
    name = f"flobc/1/{tag}".encode()
    return bytes([len(name)]) + name


def compute_digest(value: Any) -> bytes:
    """Return SHA-256 over the tagged encoding of a dataclass. The tag is the name of the class (WIRE-8)."""
    return hashlib.sha256(tagged(type(value).__name__, encode(value))).digest()
