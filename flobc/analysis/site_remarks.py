"""Count the rounds in which a site was absent or left out."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from flobc.analysis.site_table import has_body
from flobc.chain.annotations import SiteNodes
from flobc.chain.readers import ChainReader
from flobc.protocol.blocks import Block, Closing, Reason
from flobc.protocol.roles.light_client import require_certified
from flobc.text.formatting import show_count


def read_bodies(reader: ChainReader) -> list[Block]:
    """Return the stored blocks that have their bodies.

    Raises:
        VerificationError: If one of them is not certified.
    """
    blocks = []
    for height in range(max(1, reader.first), reader.height + 1):
        block = reader.block(height)
        if block is not None and has_body(block):
            blocks.append(require_certified(reader.light_client, block, height))
    return blocks


def list_site_remarks(blocks: Sequence[Block], site: SiteNodes) -> tuple[str, ...]:
    """Return how often a site was absent or left out. That too few others were usable (ROUND-19) is neither."""
    counts: Counter[str] = Counter()
    for block in blocks:
        if block.header.closing is Closing.KEYS:
            continue
        own = [item for item in block.body.decisions if item.trainer == site.trainer]
        if not any(item.share or item.reason in (Reason.TOO_FEW, Reason.NOT_UNMASKED) for item in own):
            counts["its update was left out" if own else "absent"] += 1
    return tuple(f"{what} in {count} of {show_count(len(blocks), 'round')}" for what, count in sorted(counts.items()))
