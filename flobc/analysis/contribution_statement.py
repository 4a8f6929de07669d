"""Read a chain's contribution statement, and present it as text, a table or JSON. ``contribution.py`` computes it."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from flobc.analysis.contribution import Contribution, ContributionTotals, Statement, estimate_block, find_obstacle
from flobc.chain.readers import ChainReader
from flobc.errors import UsageError
from flobc.protocol.blocks import EMPTY_BODY
from flobc.protocol.roles.light_client import require_certified
from flobc.text.formatting import build_table

TITLES = ("rank", "trainer", "contribution", "standard error", "updates", "used")
MEANING = (
    "A trainer's contribution is its part of the fall of the validators' loss, summed over the blocks. Only what is "
    "new in an update counts: repeating the chain's last step earns nothing, and neither does noise. A low value does "
    "not prove bad intent, because validators may lack the kind of data that the trainer has."
)
_MAX_SPANS = 5
_MAX_DRAWN = 20


def read_statement(
    reader: ChainReader, first: int = 1, last: int | None = None, progress: Callable[[int, int], None] | None = None
) -> Statement:
    """Return the statement for the blocks ``first`` to ``last`` (default: the newest), and verify each of them.

    **Raises** UsageError if the chain has no joint scoring, VerificationError if a block is not certified or its body
    was changed, and DataError if a block is damaged. Blocks that are not stored are named in the statement.
    """
    obstacle = find_obstacle(reader.find_configuration().params)
    if obstacle is not None:
        raise UsageError(obstacle)
    last = reader.height if last is None else last
    tally = ContributionTotals(reader.genesis)
    missing = list(range(first, min(reader.first, last + 1)))
    for height in range(max(first, reader.first), last + 1):
        block = reader.block(height)
        if block is None or (block.header.num_decisions and block.body == EMPTY_BODY):
            missing.append(height)
        else:
            tally.add(estimate_block(require_certified(reader.light_client, block, height)))
        if progress is not None:
            progress(height - first + 1, last - first + 1)
    return tally.build_statement(first, last, missing)


def describe_statement(statement: Statement) -> dict[str, object]:
    """Return a statement as JSON data."""
    return {
        "chain": statement.chain.hex(),
        "first": statement.first,
        "last": statement.last,
        "missing": [list(span) for span in statement.missing],
        "contributions": [describe_contribution(item) for item in statement.contributions],
    }


def describe_contribution(item: Contribution) -> dict[str, object]:
    """Return one line of a statement as JSON data."""
    counts = {"updates": item.updates, "used": item.used}
    return {"rank": item.rank, "key": item.trainer.hex(), "contribution": item.value, "error": item.error, **counts}


def describe_range(statement: Statement) -> str:
    """Return a sentence that says which blocks a statement covers, and one that names the missing blocks, if any."""
    if statement.last < statement.first:
        return "The statement covers no blocks yet."
    covered = f"The statement covers {_name_blocks([(statement.first, statement.last)])}."
    if not statement.missing:
        return covered
    return (
        f"{covered} It is incomplete: it lacks {_name_blocks(statement.missing)}, whose content is not available here; "
        "use a copy of the chain that has them."
    )


def _name_blocks(spans: Sequence[tuple[int, int]]) -> str:
    names = [str(first) if first == last else f"{first} to {last}" for first, last in spans[:_MAX_SPANS]]
    more = f" and more up to {spans[-1][1]}" if len(spans) > _MAX_SPANS else ""
    return f"block{'' if spans[0][0] == spans[-1][1] else 's'} {', '.join(names)}{more}"


def choose_extremes(contributions: Sequence[Contribution]) -> list[Contribution]:
    """Return the contributions for a picture. If there are too many, return the highest and the lowest."""
    half = _MAX_DRAWN // 2
    return list(contributions) if len(contributions) <= _MAX_DRAWN else [*contributions[:half], *contributions[-half:]]


def list_cells(item: Contribution, name: str) -> tuple[str, ...]:
    """Return a trainer's cells in a table whose columns are ``TITLES``."""
    error = "-" if item.error is None else f"{item.error:.2g}"
    counts = (item.updates, item.used)
    return str(item.rank), name, f"{item.value:.4g}", error, *map(str, counts)


def build_card_section(reader: ChainReader, height: int, names: Mapping[bytes, str]) -> str:
    """Return the section of a model card, in Markdown, about the blocks up to ``height``.

    **Raises** like ``read_statement``, but not for a chain without joint scoring.
    """
    obstacle = find_obstacle(reader.find_configuration().params)
    if obstacle is not None:
        return f"## Contributions\n\n{obstacle}\n"
    statement = read_statement(reader, last=height)
    lines = ["## Contributions", "", describe_range(statement)]
    if statement.contributions:
        rows = [
            list_cells(item, names.get(item.trainer, f"`{item.trainer.hex()}`")) for item in statement.contributions
        ]
        lines += ["", MEANING, "", *build_table(TITLES, rows)]
        lines += ["", f"To recompute this table from the chain, run `flobc chain contribution PATH --to {height}`."]
    return "\n".join(lines) + "\n"
