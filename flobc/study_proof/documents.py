"""The JSON form of cards, federation files, proofs and a site's state, and the checks that their fields share."""

import json
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict
from functools import cache
from typing import Any

from pydantic import ConfigDict, TypeAdapter, ValidationError

from flobc.errors import DataError, LocalProtocolError, UsageError, VersionError
from flobc.protocol.encoding import encode
from flobc.protocol.versions import describe_format, omit_format, read_format

_NAME = re.compile(r"[a-z]([a-z0-9-]{0,30}[a-z0-9])?")
"""Names become parts of paths and of names in Kubernetes. Without other alphabets, none can imitate another."""


def require(condition: object, problem: str) -> None:
    """Check a condition on data from outside.

    Raises:
        DataError: The condition is false. ``problem`` is the message.
    """
    if not condition:
        raise DataError(problem)


@contextmanager
def explaining(failure: str, remedy: str = "") -> Iterator[None]:
    """Context manager: turn the error of a check into a DataError with a whole sentence.

    The sentence is "FAILURE, because PROBLEM; REMEDY.", where the problem is the message of the check.
    """
    try:
        yield
    except VersionError:  # it has its own remedy
        raise
    except UsageError as error:  # a DataError is one too
        problem = str(error).removesuffix(".")
        advice = f"; {remedy}" if remedy else ""
        raise DataError(f"{failure}, because {problem}{advice}.") from error


def validate_names(*names: str) -> None:
    """Check names of federations, sites, data sets or studies.

    Raises:
        DataError: A name is too long, or has other characters than small letters, digits and hyphens.
    """
    for name in names:
        require(_NAME.fullmatch(name), f"{name[:40]!r} is not a name of up to 32 small letters, digits and hyphens")


def validate_text(what: str, text: str) -> None:
    """Check that a text cannot hide or forge other lines on a steward's screen.

    Raises:
        DataError: It has control characters. The message calls it ``what``.
    """
    require(text.isprintable(), f"{what} has control characters")


def encode_document(value: Any) -> bytes:
    """Return a dataclass as JSON, with bytes in hex. Signatures cover the canonical encoding, and not this text.

    If the class has a ``FORMAT``, the text begins with it, its version and this release.
    """
    start = describe_format(value.FORMAT) if hasattr(value, "FORMAT") else {}
    return json.dumps(start | asdict(value), indent=2, default=bytes.hex).encode() + b"\n"


def decode_document[T](cls: type[T], data: bytes, source: str) -> T:
    """Return the dataclass in a JSON file. Its form is checked, but not its signatures.

    Args:
        cls: The dataclass that the file must hold.
        data: The file's content.
        source: The file's name, for messages.

    Raises:
        VersionError: A later release wrote the file in another format.
        DataError: The file is malformed.
    """
    format_name = getattr(cls, "FORMAT", None)
    if format_name:
        # Check the format's version, and strip its keys. Invalid JSON is left to pydantic, which says where it fails.
        with suppress(ValueError, RecursionError):
            values = json.loads(data)
            read_format(format_name, values, source)
            data = json.dumps(omit_format(values)).encode()

    optional: Any = cls | None  # pydantic takes no configuration for a bare dataclass
    try:
        value: T | None = _build_adapter(optional).validate_json(data)
        if value is None:
            raise DataError(f"{source} is empty")
        encode(value)  # checks the lengths of keys and the ranges of numbers
    except ValidationError as errors:
        first_error = errors.errors()[0]
        location = ".".join(map(str, first_error["loc"]))
        raise DataError(f"{source} is damaged at {location!r} ({first_error['msg']})") from errors
    except LocalProtocolError as error:
        raise DataError(f"{source} is damaged ({error})") from error
    return value


@cache
def _build_adapter(optional: Any) -> TypeAdapter[Any]:
    """Return the reader of ``cls | None``, because pydantic takes no configuration for a bare dataclass."""
    return TypeAdapter(optional, config=ConfigDict(strict=True, extra="forbid", val_json_bytes="hex"))
