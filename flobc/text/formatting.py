"""Format tables as Markdown, and numbers with their nouns."""

import re
from collections.abc import Iterable, Sequence

_BYTE_UNITS = ("bytes", "KiB", "MiB", "GiB", "TiB")


def build_table(titles: Sequence[str], rows: Iterable[Sequence[str]]) -> list[str]:
    """Return the lines of a Markdown table."""
    rule = ["---"] * len(titles)
    return [_build_row(cells) for cells in (titles, rule, *rows)]


def _build_row(cells: Sequence[str]) -> str:
    escaped = [show_text(cell).replace("|", r"\|") for cell in cells]
    return f"| {' | '.join(escaped)} |"


def show_count(count: int, thing: str) -> str:
    """Return a number with its noun, such as ``1 trainer`` or ``2 trainers``."""
    return f"{count} {thing}" if count == 1 else f"{count} {thing}s"


def show_size(size: float) -> str:
    """Return a number of bytes in a readable unit."""
    exponent = 0
    while size >= 1024 and exponent < len(_BYTE_UNITS) - 1:
        size /= 1024
        exponent += 1
    return f"{size:.1f} {_BYTE_UNITS[exponent]}" if exponent else f"{size:.0f} bytes"


def show_duration(seconds: float) -> str:
    """Return a time in the largest unit of which it has at least two.

    >>> [show_duration(seconds) for seconds in (0.4, 119, 120, 7300, 200_000)]
    ['0 s', '119 s', '2 min', '2 h', '2 days']
    """
    for unit, unit_s in (("days", 86_400), ("h", 3_600), ("min", 60)):
        if seconds >= 2 * unit_s:
            return f"{seconds // unit_s:.0f} {unit}"
    return f"{seconds // 1:.0f} s"


def show_text(text: str) -> str:
    """Return a text as one line without control characters.

    Names in a chain or a file can come from attackers. With control characters, they could forge output.
    """
    return "".join(char if char.isprintable() else repr(char)[1:-1] for char in text)


def escape_markdown(text: str) -> str:
    """Return another party's text so that Markdown shows it as it is."""
    return re.sub(r"[!-+/:-@\[-`{-~]", r"\\\g<0>", text)  # ASCII punctuation except commas, hyphens and full stops
