"""Where a system kept its nodes' names before protocol 13 put them on the chain."""

import re
from typing import Any

from flobc.text.formatting import show_text

NAMES_FILE = "names.json"
_MAX_CHARACTERS = 60


def read_names_file(content: Any) -> dict[bytes, str]:
    """Return the names by public key from JSON data such as ``{"KEY": "trainer 0"}``."""
    names = {bytes.fromhex(key): show_text(str(name))[:_MAX_CHARACTERS] for key, name in dict(content).items()}
    # Settings name an attacker by its number, which is found by today's spelling.
    return {key: re.sub(r"^trainer (?=\d+$)", "trainer-", name) for key, name in names.items()}
