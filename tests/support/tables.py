"""The table in ``spec/SYNC.md`` that the code writes.

``python -m tests.support.tables`` renews it; a test compares.
"""

import re
from pathlib import Path

from tests.support import sync_stories

PAGE = Path(__file__).parents[2] / "spec" / "SYNC.md"

_TABLE = re.compile(r"(<!-- table stories -->\n).*?(<!-- end -->)", re.DOTALL)


def render() -> str:
    """The page as it should be."""
    table = sync_stories.render_stories()
    text, places = _TABLE.subn(lambda match: match[1] + table + match[2], PAGE.read_text(encoding="utf-8"))
    if places != 1:
        raise ValueError(f"expected one place for the table in {PAGE.name}, found {places}")
    return text


if __name__ == "__main__":
    PAGE.write_text(render(), encoding="utf-8")
