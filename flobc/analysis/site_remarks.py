"""Count the rounds in which a site was absent or left out."""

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
    """Return remarks on how often a site was absent from these blocks, and how often its update was left out.

    A round does not count against the site if it failed as a whole, because too few updates were usable (ROUND-19) or
    their sum could not be unmasked. Nor does a round that only recorded masking keys.
    """
    counts: Counter[str] = Counter()
    for block in blocks:
        if block.header.closing is Closing.KEYS:
            continue
        site_decisions = [decision for decision in block.body.decisions if decision.trainer == site.trainer]
        if not any(
            decision.share or decision.reason in (Reason.TOO_FEW, Reason.NOT_UNMASKED) for decision in site_decisions
        ):
            counts["its update was left out" if site_decisions else "absent"] += 1
    return tuple(
        f"{remark} in {count} of {show_count(len(blocks), 'round')}" for remark, count in sorted(counts.items())
    )
