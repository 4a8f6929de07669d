"""The parties that may try to read private data out of a chain, and what each of them holds.

Each position is a function of a finished chain. It takes what this party really gets (an export, the records of a
topic, a key) and opens it as this party would. Whether an update is readable is never assumed.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field, replace
from pathlib import Path

from flobc.chain.export import export_chain
from flobc.chain.readers import ChainReader, open_chain
from flobc.chain.readers.directory import DirectoryReader
from flobc.node.payload_encryption import PayloadReader
from flobc.node.payload_transfer import Assembler, build_records
from flobc.ports.stores import Payload
from flobc.preparation.genesis_builder import PreparedChain
from flobc.protocol.identity import Identity
from flobc.protocol.masking import derive_masking_key
from flobc.protocol.messages import UpdateChunk, UpdateHeader, compute_update_id, read_record
from flobc.protocol.quorum import get_fault_tolerance, get_quorum
from flobc.research.simulation.trainers import FIRST_ENTROPY


@dataclass(frozen=True)
class ObservedChain:
    """A finished chain in a run's directory, with the keys of all parties. ``folder`` is for the exports."""

    root: Path
    prepared: PreparedChain
    folder: Path

    def open(self) -> ChainReader:
        """Open the chain with the keys of all validators."""
        return DirectoryReader(self.root, keys=self.prepared.validators)


@dataclass(frozen=True)
class PartyView:
    """What one party holds: the log, payloads by update id, and a reader with this party's keys and secrets.

    ``masking_keys`` are its private keys of secure aggregation, by member. Any observer can also get the models,
    because ledgers give them to anyone who asks.
    """

    log: Iterable[bytes]
    payloads: Mapping[bytes, Payload]
    reader: PayloadReader
    masking_keys: Mapping[bytes, Identity] = field(default_factory=dict)


def view_from_export(chain: ObservedChain, *, readable: bool = False) -> PartyView:
    """Return what the owner of an export holds. If it is ``readable``, a validator has added the secrets."""
    path = chain.folder / f"{'readable' if readable else 'plain'}.zip"
    export_chain(chain.open(), path, readable=readable, force=True)

    with closing(open_chain(path)) as export:
        payloads = {update: export.payload(update) for update in list_updates(export)}
        exported_payloads = {update: payload for update, payload in payloads.items() if payload is not None}
        return PartyView(
            tuple(export.records()), exported_payloads, PayloadReader(export.genesis, export.keys, export.secrets)
        )


def list_updates(reader: ChainReader) -> list[bytes]:
    """Return the ids of all updates that the blocks of a chain decide."""
    blocks = (reader.block(height) for height in range(1, reader.height + 1))
    return [decision.update for block in blocks if block is not None for decision in block.body.decisions]


def view_from_topics(
    chain: ObservedChain, keys: Sequence[Identity] = (), secrets: Mapping[bytes, bytes] | None = None
) -> PartyView:
    """Return what a reader of Kafka holds: every record of the log and of the updates topic.

    The payloads are put together from the records, as a validator does it.

    Args:
        chain: The finished chain.
        keys: The keys of the validators that this party controls.
        secrets: The secrets of encrypted updates that this party knows, by update id.
    """
    reader = chain.open()
    assembler = Assembler(lambda _: True)

    payloads = {}
    for update in list_updates(reader):
        sent_payload = reader.payload(update)
        if sent_payload is None:
            continue
        for data in build_records(sent_payload):
            record = read_record(data)
            assembled_payload = assembler.take(record) if isinstance(record, UpdateHeader | UpdateChunk) else None
            if assembled_payload is not None:
                payloads[compute_update_id(assembled_payload.header)] = assembled_payload

    payload_reader = PayloadReader(reader.genesis, keys, secrets)
    return PartyView(tuple(reader.records()), payloads, payload_reader, _derive_masking_keys(keys))


def _derive_masking_keys(members: Iterable[Identity]) -> dict[bytes, Identity]:
    return {member.public_key: derive_masking_key(member, FIRST_ENTROPY) for member in members}


def view_from_trainer(chain: ObservedChain) -> PartyView:
    """Return what the last trainer holds: the topics, and the secrets of its own updates."""
    trainer = chain.prepared.trainers[-1]
    full_view = view_from_topics(chain, chain.prepared.validators)

    secrets = {}
    for update, payload in full_view.payloads.items():
        is_own = payload.header.trainer == trainer.public_key
        if is_own and chain.prepared.genesis.params.payloads != "open":
            secrets[update] = full_view.reader.find_secret(payload)  # the trainer has made this secret itself

    return replace(view_from_topics(chain, secrets=secrets), masking_keys=_derive_masking_keys([trainer]))


def view_from_validators(chain: ObservedChain) -> PartyView:
    """Return what the most validators that may be dishonest hold together: the topics, and their keys."""
    validators = chain.prepared.validators
    return view_from_topics(chain, validators[: max(1, get_fault_tolerance(len(validators)))])


def view_from_quorum(chain: ObservedChain) -> PartyView:
    """Return what a quorum of validators holds together. No protection is meant to withstand it."""
    validators = chain.prepared.validators
    return view_from_topics(chain, validators[: get_quorum(len(validators))])


POSITIONS: dict[str, Callable[[ObservedChain], PartyView]] = {
    "outsider": view_from_export,
    "kafka_host": view_from_topics,
    "trainer": view_from_trainer,
    "validator": lambda chain: view_from_topics(chain, chain.prepared.validators[:1]),
    "validators": view_from_validators,
    "quorum": view_from_quorum,
    "auditor": lambda chain: view_from_export(chain, readable=True),
}
"""All positions by name."""
