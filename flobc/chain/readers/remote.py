"""Read a chain from its services: blocks and models from ledgers, the log and payloads from Kafka."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

from flobc.adapters.filesystem.stores import FileModels, FilePayloads
from flobc.adapters.grpc import LedgerClient, TlsSettings
from flobc.adapters.kafka import KafkaSettings, KafkaTopic
from flobc.chain.readers.kafka_records import TopicPayloads, read_topic
from flobc.chain.run_directory import load_genesis, require_usable
from flobc.chain.system_directory import load_plan, load_reader, open_secrets
from flobc.errors import DataError, TransientError
from flobc.learning.task import Vector
from flobc.ports.peers import ChainReader, LedgerPeer
from flobc.ports.stores import Payload
from flobc.ports.topics import get_topic_names
from flobc.protocol.blocks import Block
from flobc.protocol.genesis import Genesis
from flobc.protocol.roles.checkpoint import Checkpoint

BLOCKS_AHEAD = 8
"""How many blocks are requested in parallel when blocks are read in order. This hides the network's latency."""


class LedgerReader(ChainReader):
    """Reads a chain from its ledgers. Blocks that the ledgers add later are ignored.

    If ``genesis`` is given, it is trusted. Otherwise the genesis is read from a ledger. ``ledger`` is the client to
    use. By default, a new client connects to ``addresses``.

    **Raises** TransientError if no ledger answers, DataError if the ledgers' genesis is invalid, and UsageError if a
    TLS file cannot be read.
    """

    is_excerpt = True

    def __init__(
        self,
        addresses: Sequence[str],
        tls: TlsSettings | None = None,
        genesis: Genesis | None = None,
        ledger: LedgerPeer | None = None,
    ) -> None:
        self.name = ",".join(addresses)
        self._ledger = ledger or LedgerClient(addresses, tls)
        self._threads = ThreadPoolExecutor(BLOCKS_AHEAD, "flobc-blocks")
        self._ahead: dict[int, Future[Block | None]] = {}
        self._last = 0
        try:
            genesis = genesis or (self._ledger.get_genesis() if isinstance(self._ledger, LedgerClient) else None)
            self.genesis = require_usable(genesis, self.name)
            head = self._ledger.get_head()
            self.checkpoint = self._ledger.get_checkpoint()
        except BaseException:
            self.close()
            raise
        self.height = 0 if head is None else head.height

    def block(self, height: int) -> Block | None:
        """Return the recorded block at this height, or None.

        **Raises** TransientError, also if the ledgers deleted the block after this archive was opened, and DataError.
        """
        block = self._read_block(height)
        if block is None and self.first <= height <= self.height:
            checkpoint = self._ledger.get_checkpoint()
            if checkpoint is not None and checkpoint.height > height:
                raise TransientError(
                    f"The ledgers at {self.name} have just deleted block {height}; run the same command again.", 0.0
                )
        return block

    def _read_block(self, height: int) -> Block | None:
        is_next = height == self._last + 1
        self._last = height
        if not is_next:
            return self._ledger.get_block(height)
        for ahead in range(height, min(height + BLOCKS_AHEAD, self.height + 1)):
            if ahead not in self._ahead:
                self._ahead[ahead] = self._threads.submit(self._ledger.get_block, ahead)
        asked = self._ahead.pop(height, None)
        return self._ledger.get_block(height) if asked is None else asked.result()

    def model(self, digest: bytes) -> Vector | None:
        """Return a model from the ledgers, or None. **Shapes**: (D,)."""
        return self._ledger.get_model(digest)

    def state(self, digest: bytes) -> bytes | None:
        """Return a core state from the ledger, or None."""
        return self._ledger.get_state(digest)

    def close(self) -> None:
        """Close all connections."""
        self._threads.shutdown(wait=False, cancel_futures=True)
        self._ledger.close()


class KafkaLogReader(ChainReader):
    """An archive that has only a chain's log and models. Callers compute blocks and states from the log.

    ``read`` returns the log's records, from ``checkpoint`` on if the log lacks its beginning. ``fetch`` returns the
    model with the given digest, or None. ``close`` closes the connection to the log.
    """

    def __init__(
        self,
        name: str,
        genesis: Genesis,
        read: Callable[[], Iterator[bytes]],
        fetch: Callable[[bytes], Vector | None],
        close: Callable[[], None] = lambda: None,
        checkpoint: Checkpoint | None = None,
    ) -> None:
        self.name = name
        self.genesis = genesis
        self.checkpoint = checkpoint
        self._read = read
        self._fetch = fetch
        self._close = close

    def records(self) -> Iterator[bytes]:
        """Yield the log's records."""
        return self._read()

    def model(self, digest: bytes) -> Vector | None:
        """Return a model from ``fetch``, or None. **Shapes**: (D,)."""
        return self._fetch(digest)

    def close(self) -> None:
        """Close the connection to the log."""
        self._close()


def open_kafka_log(
    settings: KafkaSettings,
    genesis: Genesis,
    fetch: Callable[[bytes], Vector | None],
    ask: Callable[[], Checkpoint | None] = lambda: None,
) -> KafkaLogReader:
    """Open the chain's log in Kafka up to its current end.

    If the log's beginning was deleted, ``ask`` returns a checkpoint of a ledger or validator.

    **Raises** TransientError if Kafka does not answer, does not have this log, or has just deleted the records after
    the checkpoint. **Raises** DataError if the log's beginning was deleted and there is no checkpoint from which to
    read the rest.
    """
    topic = KafkaTopic(settings, get_topic_names(genesis)[0])
    try:
        start = topic.starts().get(0, 0)
        end = topic.ends().get(0, 0)
        checkpoint = ask() if start else None
        if checkpoint is not None and checkpoint.offset < start:
            raise TransientError(
                f"Records of the log at {settings.address} were deleted while it was read; run the same command again.",
                0.0,
            )
        if start and checkpoint is None:
            raise DataError(
                f"The log at {settings.address} lacks its records before offset {start}, and there is no checkpoint "
                "from which to read the rest; use an archive or a ledger as the source."
            )
    except BaseException:
        topic.close(0)
        raise
    first = 0 if checkpoint is None else checkpoint.offset
    return KafkaLogReader(
        settings.address, genesis, lambda: read_topic(topic, first, end), fetch, lambda: topic.close(0), checkpoint
    )


class RemoteReader(LedgerReader):
    """Reads a chain's blocks from its ledgers, and the chain's log from Kafka.

    ``models`` lists folders in which validators store models. These folders have the newest models before any ledger
    does. Payloads are read from Kafka, as long as it keeps them. This class reads the newest height first and the end
    of the log afterwards. So the log covers all blocks.

    **Raises** TransientError if no ledger answers, DataError if the ledgers' genesis is invalid, and UsageError if a
    TLS file cannot be read.
    """

    def __init__(
        self,
        addresses: Sequence[str],
        tls: TlsSettings | None,
        kafka: KafkaSettings,
        models: Iterable[Path],
        genesis: Genesis | None = None,
    ) -> None:
        # set before super().__init__, which calls close() if no ledger answers
        self._topic_payloads = TopicPayloads(lambda: KafkaTopic(kafka, get_topic_names(self.genesis)[1], forgets=True))
        super().__init__(addresses, tls, genesis)
        self._kafka = kafka
        self._log_id: bytes | None = None
        self._models = [FileModels(path) for path in models]

    def _open_log(self) -> KafkaTopic:
        return KafkaTopic(self._kafka, get_topic_names(self.genesis)[0])

    def get_log_id(self) -> bytes:
        """Return the id of the log's topic. **Raises** TransientError."""
        if self._log_id is None:
            topic = self._open_log()
            self._log_id = topic.topic_id
            topic.close(0)
        return self._log_id

    def get_log_start(self) -> int:
        """Return the offset of the oldest record in Kafka. **Raises** TransientError."""
        topic = self._open_log()
        try:
            return topic.starts().get(0, 0)
        finally:
            topic.close(0)

    def records(self) -> Iterator[bytes]:
        """Yield the log's records up to its current end. **Raises** TransientError, DataError."""
        return self.records_from(0 if self.checkpoint is None else self.checkpoint.offset)

    def records_from(self, offset: int) -> Iterator[bytes]:
        """Yield the records from this offset up to the log's current end.

        **Raises** TransientError, also if ledgers delete these records at the same time, and DataError.
        """
        topic = self._open_log()
        try:
            yield from read_topic(topic, offset, topic.ends().get(0, 0))
        except DataError as error:
            if topic.starts().get(0, 0) <= offset:
                raise
            raise TransientError(
                f"The ledgers at {self.name} have just deleted the oldest records; run the same command again.",
                0.0,
            ) from error
        finally:
            topic.close(0)

    def payload(self, update: bytes) -> Payload | None:
        """Return an update's payload from Kafka, or None. **Raises** TransientError, DataError."""
        return self._topic_payloads.get(update)

    def model(self, digest: bytes) -> Vector | None:
        """Return a model from the ledgers or the folders, or None. **Shapes**: (D,)."""
        model = super().model(digest)
        if model is not None:
            return model
        return next((model for store in self._models if (model := store.get(digest)) is not None), None)

    def close(self) -> None:
        """Close all connections."""
        super().close()
        self._topic_payloads.close()


class SystemReader(RemoteReader):
    """Reads the chain of a system that ``flobc up`` started. Blocks that are added later are ignored.

    **Raises** DataError if no system was started in this directory, TransientError if no ledger answers.
    """

    def __init__(self, root: Path) -> None:
        plan = load_plan(root)
        nodes = root / "nodes"
        kafka = KafkaSettings(plan.kafka, "archive")
        super().__init__(plan.ledgers, None, kafka, sorted(nodes.glob("validator-*/models")), load_genesis(root))
        self.name = str(root)
        self._payloads = [FilePayloads(path) for path in sorted(nodes.glob("validator-*/payloads"))]
        self.keys = load_reader(root)
        self.secrets = open_secrets(root, self.genesis)

    def payload(self, update: bytes) -> Payload | None:
        """Return an update's payload from a validator's directory or from Kafka, or None."""
        payload = next((payload for store in self._payloads if (payload := store.get(update)) is not None), None)
        return super().payload(update) if payload is None else payload
