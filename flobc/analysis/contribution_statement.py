"""Read a chain's contribution statement, and present it as text, a table or JSON. ``contribution.py`` computes it."""

from collections.abc import Callable, Mapping, Sequence

from flobc.analysis.contribution import Contribution, ContributionTotals, Statement, estimate_block, find_obstacle
from flobc.analysis.site_table import has_body
from flobc.chain.readers import ChainReader
from flobc.errors import UsageError
from flobc.old_formats.contribution import PLAIN_MEANING, has_plain_statement
from flobc.protocol.roles.light_client import require_certified
from flobc.text.formatting import build_table, show_count

TITLES = ("rank", "trainer", "contribution", "interval", "updates", "used")
_MEANING = (
    "A trainer's contribution is its reward: its part of the fall of the validators' loss, summed over the blocks. "
    "Only what is new in an update counts. The chain's steps, noise and a greater length earn nothing, and harm is "
    "charged. A low value does not prove bad intent, because unusual data can lower it too."
)
_INTERVALS = (
    "The interval says how sure a value is: it covers what validators with other keys would state on average. "
    "Trainers whose intervals overlap share their ranks."
)
_NO_INTERVAL = (
    "A value that rests on one validator has no interval, because nothing shows its error; the statement then puts no "
    "trainer above another."
)
_MAX_SPANS = 5
_MAX_DRAWN = 20


def describe_meaning(version: int) -> str:
    """Return what the contributions in a chain of this protocol version mean."""
    return PLAIN_MEANING if has_plain_statement(version) else _MEANING


def describe_intervals(statement: Statement) -> str:
    """Return what a statement's intervals and ranks mean, or why it has none."""
    return _NO_INTERVAL if any(item.interval is None for item in statement.contributions) else _INTERVALS


def read_statement(
    reader: ChainReader, first: int = 1, last: int | None = None, progress: Callable[[int, int], None] | None = None
) -> Statement:
    """Return the statement for a range of blocks, and verify each of them.

    Args:
        reader: The chain. Blocks that it lacks, or whose bodies are pruned, are named in the statement.
        first: The height of the first block.
        last: The height of the last block; by default the newest.
        progress: Called after each block with the number of blocks read, and their total.

    Raises:
        UsageError: If the chain has no joint scoring, or hides its updates.
        VerificationError: If a block is not certified, or its body was changed.
        DataError: If a block is damaged.
    """
    obstacle = find_obstacle(reader.find_configuration().params)
    if obstacle is not None:
        raise UsageError(obstacle)
    if last is None:
        last = reader.height

    totals = ContributionTotals(reader.genesis)
    missing_heights = list(range(first, min(reader.first, last + 1)))  # the blocks before the oldest one that is stored
    for height in range(max(first, reader.first), last + 1):
        block = reader.block(height)
        if block is None or not has_body(block):
            missing_heights.append(height)
        else:
            require_certified(reader.light_client, block, height)
            totals.add(estimate_block(block, reader.genesis.version))
        if progress is not None:
            progress(height - first + 1, last - first + 1)

    return totals.build_statement(first, last, missing_heights)


def describe_statement(statement: Statement) -> dict[str, object]:
    """Return a statement as JSON data."""
    return {
        "chain": statement.chain.hex(),
        "first": statement.first,
        "last": statement.last,
        "missing": [list(span) for span in statement.missing],
        "unmeasured": statement.unmeasured,
        "contributions": [describe_contribution(item) for item in statement.contributions],
    }


def describe_contribution(item: Contribution) -> dict[str, object]:
    """Return one line of a statement as JSON data."""
    low, high = item.interval or (None, None)
    return {
        "rank": item.rank,
        "key": item.trainer.hex(),
        "contribution": item.value,
        "low": low,
        "high": high,
        "error": item.error,
        "updates": item.updates,
        "used": item.used,
    }


def describe_range(statement: Statement) -> str:
    """Return a sentence that says which blocks a statement covers, and one for each thing that it lacks."""
    if statement.last < statement.first:
        return "The statement covers no blocks yet."

    sentences = [f"The statement covers {_name_blocks([(statement.first, statement.last)])}."]
    if statement.missing:
        sentences.append(
            f"It is incomplete: it lacks {_name_blocks(statement.missing)}, whose content is not available here; use a "
            "copy of the chain that has them."
        )
    if statement.unmeasured:
        sentences.append(
            f"It leaves out {show_count(statement.unmeasured, 'update')}, because too few validators had seen the "
            "chain's steps before them."
        )
    return " ".join(sentences)


def _name_blocks(spans: Sequence[tuple[int, int]]) -> str:
    names = [str(first) if first == last else f"{first} to {last}" for first, last in spans[:_MAX_SPANS]]
    more = f" and more up to {spans[-1][1]}" if len(spans) > _MAX_SPANS else ""
    noun = "block" if spans[0][0] == spans[-1][1] else "blocks"
    return f"{noun} {', '.join(names)}{more}"


def choose_extremes(contributions: Sequence[Contribution]) -> list[Contribution]:
    """Return the contributions for a plot. If there are too many, return the highest and the lowest."""
    if len(contributions) <= _MAX_DRAWN:
        return list(contributions)
    half = _MAX_DRAWN // 2
    return [*contributions[:half], *contributions[-half:]]


def list_cells(item: Contribution, name: str) -> tuple[str, ...]:
    """Return a trainer's cells in a table whose columns are ``TITLES``."""
    rank = str(item.rank) if item.rank == item.last_rank else f"{item.rank}-{item.last_rank}"
    interval = "-" if item.interval is None else " to ".join(f"{end:.4g}" for end in item.interval)
    return rank, name, f"{item.value:.4g}", interval, str(item.updates), str(item.used)


def build_card_section(reader: ChainReader, height: int, names: Mapping[bytes, str]) -> str:
    """Return the section of a model card about contributions, in Markdown. Without a statement, it says why.

    Args:
        reader: The model's chain.
        height: The model's height, which is the last block that counts.
        names: The trainers' names by public key. A trainer without one is shown by its key.

    Raises:
        VerificationError: If a block is not certified, or its body was changed.
        DataError: If a block is damaged.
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
        lines += ["", describe_meaning(reader.genesis.version), "", *build_table(TITLES, rows)]
        lines += ["", describe_intervals(statement)]
        lines += ["", f"To recompute this table from the chain, run `flobc chain contribution PATH --to {height}`."]
    return "\n".join(lines) + "\n"
