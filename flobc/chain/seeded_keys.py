"""The keys of a run in one process, which all follow from one *key seed*.

On shipped public data, the key seed is the run's seed, so that the whole chain can be repeated. On any other data it is
a random secret, which stays in the run's directory (PRIV-14).
"""

import hashlib
import re
import secrets
from pathlib import Path

from flobc.adapters.filesystem.atomic_files import open_new_private, read_regular, replace_atomically
from flobc.errors import DataError
from flobc.protocol.identity import Identity

SEEDED_SALT = hashlib.sha256(b"flobc/1/sandbox").digest()
"""The salt of a chain whose keys follow from a seed. So its exports and models cannot claim to hide the updates."""
SEEDED_NOISE_SALT = hashlib.sha256(b"flobc/1/sandbox/noise").digest()
"""The salt of a chain whose noise follows from a seed too. So they cannot claim differential privacy either."""
KEY_SEED_FILE = "nodes.key"
_SECRET_BITS = 256
_MAX_FILE_BYTES = 1024


def derive_identity(seed: int, role: str, index: int) -> Identity:
    """Return the key pair of a node of a run in one process.

    Anyone who knows the seed can derive this key pair. Never use it for a real party.

    Args:
        seed: The run's key seed.
        role: What the key is for, such as ``trainer`` or ``validator``.
        index: The node's number within its role, from 0.
    """
    return Identity.from_seed(hashlib.sha256(f"flobc/1/sandbox/{seed}/{role}/{index}".encode()).digest())


def derive_operator(seed: int) -> Identity:
    """Return the operator's key of a run in one process."""
    return derive_identity(seed, "operator", 0)


def draw_key_seed() -> int:
    """Return a secret key seed."""
    return secrets.randbits(_SECRET_BITS)


def save_key_seed(root: Path, key_seed: int, seed: int) -> None:
    """Store the key seed of a new run, unless it is the run's public ``seed``."""
    path = root / KEY_SEED_FILE
    if key_seed == seed:
        path.unlink(missing_ok=True)  # an interrupted start of another run may have left one
        return

    with replace_atomically(path, opener=open_new_private) as file:
        file.write(f"flobc-key-seed:{key_seed:064x}\n".encode())


def load_key_seed(root: Path, seed: int) -> int:
    """Return the key seed of a stored run. If the run has no secret one, that is its public ``seed``.

    Raises:
        DataError: The file is damaged, or this user may not read it.
    """
    path = root / KEY_SEED_FILE
    try:
        data = read_regular(path, _MAX_FILE_BYTES)
    except OSError as error:
        raise DataError(f"Cannot read the run's keys in {path} ({error.strerror}); ask the run's owner.") from error
    if data is None:
        return seed

    match = re.fullmatch(rb"flobc-key-seed:([0-9a-f]{64})\s*", data)
    if match is None:
        raise DataError(f"The run's keys in {path} are damaged; restore the file from a copy.")
    return int(match[1], 16)
