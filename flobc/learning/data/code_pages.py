"""Turn a table's bytes into UTF-8. chardet names the encoding of a file that has another one."""

import codecs
import re
from contextlib import suppress
from itertools import islice
from pathlib import Path

from flobc.errors import DataError

_WESTERN = "cp1252"
_ENCODINGS = (
    *("utf-16", "utf-16-le", "utf-16-be"),
    *(_WESTERN, "cp1250", "cp1251", "cp1253", "cp1254", "cp1257"),
    *("cp932", "gb18030", "cp949", "big5"),
)
_WORD = re.compile(rb"(?<![@-\xff])(?![A-z]?[\x80-\xbf][A-z]?(?![@-\xff]))[@-\x7f]*+[\x80-\xff][@-\xff]*")
"""A word that is not ASCII, and no unit such as ``°C`` or ``m³``. Among a table's numbers, chardet would miss it."""
_MAX_WORDS = 10_000
_LEAST_CONFIDENCE = 0.015
_DOUBTFUL_LEAD = (1.5, 3.0)
"""How much likelier than Windows-1252 another code page seems. Western names seldom give more than the first number,
and two words of other languages seldom less than the second."""


def convert_to_utf8(path: Path, content: bytes) -> tuple[bytes, str]:
    """Return a file's text in UTF-8, and the name of the encoding that it had.

    Raises:
        DataError: Its words fit two code pages about equally.
        UnicodeError: It is no text.
    """
    # UTF-8 is never guessed, because digests of stored encodings depend on it. UTF-16 has a zero in its first letters.
    with suppress(UnicodeDecodeError):
        if b"\0" not in content[:4] and (content.isascii() or content.decode()):
            return content.removeprefix(codecs.BOM_UTF8), "utf-8"

    encoding = _name_encoding(path, content)
    return content.decode(encoding).encode(), encoding


def _name_encoding(path: Path, content: bytes) -> str:
    import chardet  # noqa: PLC0415 - few files need it

    if b"\0" in content:
        return chardet.detect(content, include_encodings=_ENCODINGS)["encoding"] or "utf-8"

    # Each word follows a space, so that the first one is not taken for a byte order mark.
    words = b"".join(dict.fromkeys(b" " + match[0] for match in islice(_WORD.finditer(content), _MAX_WORDS)))
    guesses = chardet.detect_all(words, ignore_threshold=True, include_encodings=_ENCODINGS) if words else []
    readings = [(words.decode(guess["encoding"] or "utf-8", "replace"), guess) for guess in guesses]
    western = words.decode(_WESTERN, "replace")
    rival = max((guess["confidence"] for reading, guess in readings if reading == western), default=0.0)
    if readings and readings[0][0] == words.decode("cp1254", "replace") != western:
        rival = 0.0  # the Turkish page differs only in letters that no Western language but Icelandic has
    if not readings or readings[0][1]["confidence"] <= _DOUBTFUL_LEAD[0] * rival:
        return "Windows-1252"

    text, best = readings[0]
    if best["confidence"] < max(_LEAST_CONFIDENCE, _DOUBTFUL_LEAD[1] * rival):
        one, other = next(pair for pair in zip(western.split(" "), text.split(" "), strict=False) if len(set(pair)) > 1)
        raise DataError(
            f"{path} has too few words to show its encoding: it may say {one[:40]!r} or {other[:40]!r}; save it as "
            "CSV with UTF-8."
        )
    return best["encoding"] or "utf-8"
