"""Count a site's data sets for its card, and compare sizes with the data (STUDY-15).

Only commands count, on their user's own account. The running site holds the signing key, so it parses no data.
"""

from collections.abc import Iterator, Mapping
from pathlib import Path

from flobc.analysis.site_table import SiteTable
from flobc.errors import UsageError
from flobc.learning.data.disclosure import FEWEST_PERSONS
from flobc.studies.site.overview import Overview

_FAR_FACTOR = 2
"""A size is far from a count beyond this factor. It is wide, because data grows, and a new card needs approvals."""
_MIN_TRAINING_SHARE = 0.5
"""The least share of its examples on which a site is expected to train. A no-code study trains on 60 %."""


def round_size(count: int) -> int:
    """Return a count to two digits and at least to tens, so that it seldom shows one person; 0 for too few.

    >>> [round_size(count) for count in (4, 5, 47, 1_234)]
    [0, 10, 50, 1200]
    """
    if count < FEWEST_PERSONS:
        return 0
    rounded_digits = max(1, len(str(count)) - 2)
    return max(10, round(count, -rounded_digits))


def measure_size(path: Path) -> int:
    """Return the rounded number of examples at a path, or 0 if they are too few or cannot be counted from here."""
    try:
        from flobc.learning.data.loader import count_examples  # noqa: PLC0415 - a site can do without the extra data

        return round_size(count_examples(path))
    except UsageError, OSError, ImportError:  # a volume of a cluster, or a format that only a study's code reads
        return 0


def is_far(size: int, measured: int) -> bool:
    """Return whether both sizes are known, and far from each other."""
    return 0 < _FAR_FACTOR * min(size, measured) < max(size, measured)


def compare_with_data(root: Path | None, overview: Overview) -> Iterator[str]:
    """Yield a sentence for each data set whose approved size is far from its number of examples.

    ``root`` is the site's directory. If it is None, the site is on another machine, and nothing is compared.
    """
    card = overview.federation.newest.find_card(overview.key)
    if root is None or card is None:
        return

    for name, dataset in overview.datasets.items():
        approved_size = card.sizes.get(name)
        if not approved_size:
            continue
        measured_size = measure_size(root / Path(dataset.path).expanduser())
        if is_far(approved_size, measured_size):
            yield (
                f"{name} has about {measured_size} examples here, but its approved size is {approved_size}, so "
                f"studies give this site a wrong weight; renew the card with: "
                f"flobc site card {root} --size {name}={measured_size}"
            )


def compare_with_claims(table: SiteTable | None) -> Iterator[str]:
    """Yield a clause for each site that claims far more or fewer training examples than its agreed size."""
    if table is None:
        return

    for row in table.rows:
        claim = row.claimed_size
        if (
            row.size
            and claim is not None
            and not _MIN_TRAINING_SHARE * row.size / _FAR_FACTOR <= claim <= _FAR_FACTOR * row.size
        ):
            yield (
                f"{row.site} reports {claim} training examples, but counts with the size {row.size}; check its data "
                "and its size"
            )


def show_shares(sizes: Mapping[str, int]) -> str:
    """Return sizes by site, each with its share of their sum. If a site has none (0), no share is known.

    >>> show_shares({"north": 900, "south": 100})
    'north 900 (90.0%), south 100 (10.0%)'
    """
    if not all(sizes.values()):
        return ", ".join(f"{name} {size or 'none'}" for name, size in sizes.items())
    total = sum(sizes.values())
    return ", ".join(f"{name} {size} ({size / total:.1%})" for name, size in sizes.items())
