"""Tell an auditor which kind of folder was verified, and which of its files were not checked (CHAIN-41)."""

from collections.abc import Iterator

from flobc.chain.inventory import Inventory
from flobc.chain.verdict import Verdict, describe_unchecked
from flobc.text.formatting import show_count


def show_verdict(verdict: Verdict, kind: str, files: Inventory, root: str = "") -> Iterator[tuple[str, str]]:
    """Yield the first lines of a successful verification. Paths are shown without the prefix ``root``."""
    yield "verified", "yes" if verdict.state == "genuine" else f"only in part: {verdict.reason}"
    yield "checked as", f"{kind}; {show_count(files.proven, 'file')} proven" if files.proven else kind

    if unchecked := describe_unchecked(files, root):
        yield "not checked", unchecked


def describe_files(files: Inventory) -> dict[str, object]:
    """Return an inventory as JSON data."""
    return {"proven": files.proven, "unchecked": dict(files.unchecked), "foreign": files.foreign}
