"""Open the files with which a validator reads encrypted updates. The service and its workers share them."""

from flobc.adapters.filesystem.decryption_key_store import FileReadingKeys, FileSecrets
from flobc.adapters.filesystem.stores import FilePayloads
from flobc.ports.stores import ReadingStores
from flobc.protocol.genesis import Genesis, get_chain_id
from flobc.runtime.settings import ValidatorSettings


def open_reading_stores(settings: ValidatorSettings, genesis: Genesis) -> ReadingStores | None:
    """Return the stores of reading keys and secrets in the validator's directory, or None if updates are open.

    Secrets are stored only if Kafka or this validator keeps settled updates, because they are of no use without them.
    """
    if genesis.params.payloads == "open":
        return None

    chain = get_chain_id(genesis)
    are_updates_kept = settings.keep_payloads or settings.keep_updates
    secrets = FileSecrets(settings.data / "secrets", chain) if are_updates_kept else None
    payloads = FilePayloads(settings.data / "payloads", fsync=False)
    return ReadingStores(FileReadingKeys(settings.data / "reading", chain), secrets, payloads)
