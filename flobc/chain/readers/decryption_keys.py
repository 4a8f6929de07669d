"""Give a reader the keys and secrets with which it decrypts a chain's updates."""

from pathlib import Path

from flobc.adapters.filesystem.decryption_key_store import StoredSecrets
from flobc.adapters.filesystem.key_files import load_key_file
from flobc.chain.audit_keys import load_grant
from flobc.chain.readers.base import ChainReader
from flobc.errors import UsageError
from flobc.protocol.genesis import get_chain_id


def attach_decryption_keys(reader: ChainReader, key_file: Path | None, secrets: Path | None) -> ChainReader:
    """Let a reader decrypt the chain's updates with the files that the user gave, if any.

    Args:
        reader: The reader, whose ``keys`` and ``secrets`` are replaced.
        key_file: The user's ``--key``: a validator's key, or the auditor's if ``secrets`` is a file.
        secrets: The user's ``--secrets``: a directory of a validator, or a file for an auditor.

    Returns:
        The same reader.

    Raises:
        DataError: A file is missing or damaged.
        UsageError: A file does not belong to this chain or key.
    """
    key = None if key_file is None else load_key_file(key_file)
    chain_id = get_chain_id(reader.genesis)

    if secrets is not None and not secrets.is_dir():
        if key is None:
            raise UsageError(f"The file {secrets} can be used only with the auditor's key; give it with --key.")
        reader.keys = ()
        reader.secrets = load_grant(secrets, chain_id, key)
        return reader

    if key is not None and not _was_validator(reader, key.public_key):
        raise UsageError(
            f"The key in {key_file} is not one of this chain's validators, and only they can read the updates."
        )
    if key is not None:
        reader.keys = (key,)
    if secrets is not None:
        reader.secrets = StoredSecrets([secrets], chain_id)
    return reader


def _was_validator(reader: ChainReader, key: bytes) -> bool:
    """Return whether a public key has belonged to a validator at any time in the chain's life."""
    if key in reader.genesis.validators or key in reader.find_configuration().validators:
        return True
    return key in reader.light_client.list_validators()  # the client now knows every reconfiguration
