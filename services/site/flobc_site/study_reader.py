"""Reads a running study's chain together with what the site's own validator has stored."""

from pathlib import Path

from flobc.adapters.filesystem.decryption_key_store import StoredSecrets
from flobc.adapters.filesystem.stores import FilePayloads
from flobc.adapters.grpc import TlsSettings
from flobc.adapters.kafka import KafkaSettings
from flobc.chain.readers.remote_ledgers import RemoteReader
from flobc.chain.validator_journal import ValidatorModels
from flobc.learning.task_api.task import Vector
from flobc.node.payload_transfer import is_genuine
from flobc.node.peer_fetching import get_if_intact
from flobc.ports.stores import Payload
from flobc.protocol.genesis import Genesis, get_chain_id


class StudyReader(RemoteReader):
    """The chain at the site's ``ledger``, with the updates, secrets and models in the folder ``validator``."""

    def __init__(self, ledger: str, tls: TlsSettings, kafka: KafkaSettings, genesis: Genesis, validator: Path) -> None:
        super().__init__([ledger], tls, kafka, genesis)
        self._payloads = FilePayloads(validator / "payloads")
        self._models = ValidatorModels(validator, genesis)
        self.secrets = StoredSecrets([validator / "secrets"], get_chain_id(genesis))

    def payload(self, update: bytes) -> Payload | None:
        """Return a stored update, or None. A damaged one counts as missing, not as proof of a wrong model."""
        payload = get_if_intact(self._payloads.get, update)
        return payload if payload is not None and is_genuine(payload) else None

    def model(self, digest: bytes) -> Vector | None:
        """Return a model of shape (D,) from the ledger or the validator, or None."""
        model = super().model(digest)
        return get_if_intact(self._models.get, digest) if model is None else model
