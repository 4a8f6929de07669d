"""Output of all commands: data on stdout, messages on stderr."""

import json
import logging
import math
import os
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, TextIO

from flobc.text.formatting import show_text

Fields = Iterable[tuple[str, object]]
Table = tuple[Sequence[str], Iterable[Sequence[str]]]
"""The column titles of a table, and its rows."""
Steps = Callable[[int, int], None]


@dataclass(frozen=True)
class Console:
    """Prints a command's results on stdout, and its messages on stderr.

    Attributes:
        quiet: Whether to drop messages and warnings.
        json: Whether results are printed as JSON.
    """

    quiet: bool = False
    json: bool = False

    def say(self, sentence: str) -> None:
        """Print a message."""
        if not self.quiet:
            print(show_text(sentence), file=sys.stderr, flush=True)

    def warn(self, sentence: str) -> None:
        """Print a warning."""
        self.say(f"warning: {sentence}")

    def answer(
        self,
        data: Mapping[str, object],
        shown: str | Fields | None = None,
        table: Table | None = None,
        hint: str = "",
    ) -> None:
        """Print a command's result.

        Args:
            data: The result for ``--json``, which prints it as one object on one line. People see its fields if
                there is neither ``shown`` nor ``table``.
            shown: The result for people: a text, or pairs of names and values.
            table: A table for people, which follows ``shown``.
            hint: A message about the next step.
        """
        if self.json:
            print(json.dumps(data, allow_nan=False), flush=True)
        elif shown is None and table is None:
            print_fields(describe_fields(data))
        else:
            _print_for_people(shown, table)

        if hint:
            self.say(hint)


def _print_for_people(shown: str | Fields | None, table: Table | None) -> None:
    """Print a text or pairs of names and values, and then a table. Either may be None."""
    if isinstance(shown, str):
        print(shown, flush=True)
    elif shown is not None:
        print_fields(shown)

    if table is not None:
        if shown is not None:
            print()
        print_table(*table)


class _WarningHandler(logging.Handler):
    def __init__(self, console: Console) -> None:
        super().__init__(logging.WARNING)
        self._console = console

    def emit(self, record: logging.LogRecord) -> None:
        self._console.warn(record.getMessage())


@contextmanager
def show_task_warnings(console: Console) -> Iterator[None]:
    """Context manager: print what is logged about data, models and a new chain like the command's own warnings."""
    names = (
        "flobc.learning.frameworks",
        "flobc.learning.tasks",
        "flobc.preparation",
        "flobc.model_export",
        "flobc.ops.local.system",
        "flobc.studies.site",
    )
    loggers = [logging.getLogger(name) for name in names]

    handler = _WarningHandler(console)
    for logger in loggers:
        logger.addHandler(handler)
    try:
        yield
    finally:
        for logger in loggers:
            logger.removeHandler(handler)


def describe_fields(data: Mapping[str, object]) -> Fields:
    """Return JSON data as names and values for users."""
    return [(name.replace("_", " "), show_value(value)) for name, value in data.items()]


def print_fields(fields: Fields) -> None:
    """Print names and values, one pair per line."""
    pairs = list(fields)
    width = max(len(name) for name, _ in pairs)
    for name, value in pairs:
        print(f"{name:<{width}}  {show_text(str(value))}")


def print_table(titles: Sequence[str], rows: Iterable[Sequence[str]]) -> None:
    """Print rows under their titles, columns aligned."""
    lines = [tuple(titles), *(tuple(map(show_text, row)) for row in rows)]
    widths = [max(len(line[column]) for line in lines) for column in range(len(titles))]
    for line in lines:
        print("  ".join(f"{cell:<{width}}" for cell, width in zip(line, widths, strict=True)).rstrip())


def show_share(value: float | None) -> str:
    """Return a number between -1 and 1 with four decimals, or a dash for None."""
    return "-" if value is None else f"{value:.4f}"


def replace_infinite(value: Any) -> Any:
    """Return a value for JSON, which has no infinite numbers and no NaN: None takes their place."""
    return None if isinstance(value, float) and not math.isfinite(value) else value


def describe_rows(rows: Iterable[Mapping[str, Any]]) -> list[dict[str, Any]]:
    """Return rows of results as JSON data, with None for each number that is not finite."""
    return [{name: replace_infinite(value) for name, value in row.items()} for row in rows]


def describe_test(values: Mapping[str, float]) -> dict[str, float | None]:
    """Return a model's test results as JSON data: ``test_loss``, ``test_accuracy`` and so on.

    If the model was not tested, return None as its accuracy.
    """
    if not values:
        return {"test_accuracy": None}
    return {f"test_{name}": replace_infinite(value) for name, value in values.items()}


def show_value(value: object) -> str:
    """Return a value of JSON data as text for users."""
    if value is None:
        return "-"
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, list):
        return " ".join(str(item) for item in value) or "none"
    return f"{value:g}" if isinstance(value, float) else str(value)


BLOCK_LEGEND = "Loss and metric describe the previous block's model: the median of the validators' own data."


def list_block_titles(metric_name: str) -> tuple[str, ...]:
    """Return the titles of a table of blocks, for a chain with this metric."""
    return "height", "closed by", "accepted", "rejected", "loss", metric_name, "seals", "header", "model"


def describe_row(block: Mapping[str, Any]) -> tuple[str, ...]:
    """Return a block's cells in a table whose columns are ``list_block_titles``. ``block`` is JSON data."""
    return (
        str(block["height"]),
        block["closing"],
        str(len(block["accepted"])),
        str(len(block["rejected"])),
        show_share(block["loss"]),
        show_share(block["metric"]),
        str(block["seals"]),
        block["header"][:16],
        block["model_digest"][:16],
    )


def is_plain(stream: TextIO | None = None) -> bool:
    """Return whether ``stream`` (default: stderr) should get only plain lines, without colours and progress bars.

    This is true if ``stream`` is not a terminal, if ``TERM`` is ``dumb``, or if ``NO_COLOR`` is set.
    """
    is_terminal = (stream or sys.stderr).isatty()
    return not is_terminal or bool(os.environ.get("NO_COLOR")) or os.environ.get("TERM") == "dumb"


@contextmanager
def show_steps(name: str, console: Console) -> Iterator[Steps | None]:
    """Yield a function that updates a progress bar: its arguments are the finished and the total number of steps.

    Yield None if no bar can be shown.
    """
    if console.quiet or is_plain():
        yield None
        return
    from rich.console import Console as Terminal  # noqa: PLC0415 - only where there is a terminal
    from rich.progress import Progress  # noqa: PLC0415

    with Progress(console=Terminal(stderr=True), transient=True) as bars:
        bar = bars.add_task(name, total=None)
        yield lambda done, total: bars.update(bar, completed=done, total=total)
