"""Files with which an auditor reads the updates of some blocks (PRIV-11).

A file contains the secrets of these updates, encrypted for the auditor's key in the same way as an update is encrypted
for the validators.
"""

import json
import secrets
from collections.abc import Mapping
from pathlib import Path

from flobc.adapters.filesystem.atomic_files import read_regular
from flobc.errors import DataError, UsageError
from flobc.protocol.encryption import SECRET_BYTES, encode_keys, encrypt_chunk, unwrap_secret
from flobc.protocol.identity import Identity

FORMAT = "flobc-secrets"
VERSION = 1
_MAX_BYTES = 1 << 30


def encode_grant(chain: bytes, auditor: bytes, known: Mapping[bytes, bytes]) -> str:
    """Return the contents of a file with which only an auditor can read some updates.

    Args:
        chain: The chain id.
        auditor: The auditor's public key.
        known: The secrets of the updates, by update id.
    """
    secret = secrets.token_bytes(SECRET_BYTES)
    content = json.dumps({update.hex(): update_secret.hex() for update, update_secret in known.items()}).encode()

    data = {
        "format": FORMAT,
        "version": VERSION,
        "chain": chain.hex(),
        "auditor": auditor.hex(),
        "keys": encode_keys(secret, chain, [auditor]).hex(),
        "secrets": encrypt_chunk(secret, chain, 0, content).hex(),
    }
    return json.dumps(data, indent=2) + "\n"


def load_grant(path: Path, chain: bytes, auditor: Identity) -> dict[bytes, bytes]:
    """Return the secrets in a file, by update id.

    Args:
        path: A file with the text of ``encode_grant``.
        chain: The id of the chain for which the file must be.
        auditor: The key pair for which the secrets were encrypted.

    Raises:
        DataError: The file is missing or damaged.
        UsageError: The file is for another chain or another key.
    """
    try:
        data = json.loads(read_regular(path, _MAX_BYTES) or b"")
        if (data["format"], data["version"]) != (FORMAT, VERSION):
            raise ValueError

        for name, expected in (("chain", chain), ("auditor", auditor.public_key)):
            if data[name] != expected.hex():
                raise UsageError(
                    f"The secrets in {path} are for {name} {data[name][:12]}, not for {expected.hex()[:12]}; "
                    "give the matching chain and key."
                )

        secret = unwrap_secret(bytes.fromhex(data["keys"]), chain, [auditor.public_key], auditor)
        # A stream cipher decrypts by encrypting again.
        content = json.loads(encrypt_chunk(secret or b"", chain, 0, bytes.fromhex(data["secrets"])))
        return {bytes.fromhex(update): bytes.fromhex(update_secret) for update, update_secret in content.items()}
    except (OSError, ValueError, KeyError, TypeError, AttributeError, RecursionError) as error:
        raise DataError(
            f"The file {path} has no secrets of updates, or is damaged; get another copy from the validator."
        ) from error
