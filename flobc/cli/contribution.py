"""``flobc contribution``: state what each trainer contributed, from certified blocks alone."""

from __future__ import annotations

from argparse import Namespace
from contextlib import closing

from flobc.chain.annotations import NO_NOTES, find_notes
from flobc.chain.contribution import TITLES, describe_range, describe_statement, list_cells, read_statement
from flobc.cli.output import Talk, answer, show_steps
from flobc.cli.places import choose_path, open_chain, read_addresses, require_chain_id, require_range
from flobc.protocol.identity import short_id


def execute_contribution(arguments: Namespace) -> int:
    """Verify a range of blocks and print their contribution statement. **Raises** VerificationError."""
    talk = Talk(arguments.quiet)
    with closing(open_chain(arguments)) as archive, show_steps("reading", talk) as progress:
        require_chain_id(archive.genesis, arguments.chain)
        first, last = require_range(arguments.first, arguments.last, archive.height)
        statement = read_statement(archive, first, last, progress)
    names = (NO_NOTES if read_addresses(arguments) else find_notes(choose_path(arguments))).names
    if statement.missing and arguments.json:
        talk.warn(describe_range(statement))
    rows = [list_cells(item, names.get(item.trainer, short_id(item.trainer))) for item in statement.contributions]
    shown = f"Chain {statement.chain.hex()}\n{describe_range(statement)}"
    hint = "Contributions are parts of the fall of the validators' loss; docs/contribution.md explains their limits."
    return answer(arguments, describe_statement(statement), shown, (TITLES, rows), hint)
