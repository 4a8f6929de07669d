"""Read a chain from its services: blocks and models from ledgers, the log and payloads from Kafka."""

from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import replace
from functools import cached_property, partial
from pathlib import Path

from flobc.adapters.grpc import Timeouts, TlsSettings
from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.adapters.kafka import KafkaSettings, KafkaTopic
from flobc.chain.genesis_file import require_usable
from flobc.chain.local_system_directory import find_model, find_payload, load_plan, load_validator_keys, open_secrets
from flobc.chain.readers.base import ChainReader, SeenBlock
from flobc.chain.readers.kafka_log_and_payloads import TopicPayloads, read_topic
from flobc.chain.run_directory import load_stored_genesis
from flobc.errors import DataError, OldVersionError, TransientError, UsageError
from flobc.learning.task_api.task import Vector
from flobc.ports.ledger_client import LedgerPeer, find_reconfiguration
from flobc.ports.object_store import ObjectStore
from flobc.ports.pulse import Pulse
from flobc.ports.stores import Payload
from flobc.ports.telemetry import NO_PEER_REPORTS, PeerReports
from flobc.ports.topics import get_topic_names
from flobc.protocol.best_model import BestModel
from flobc.protocol.blocks import Block, CertifiedHeader
from flobc.protocol.genesis import Genesis
from flobc.protocol.roles.log_checkpoint import Checkpoint, resume
from flobc.protocol.versions import describe_protocol, is_current_protocol

BLOCKS_AHEAD = 8
"""How many blocks are requested in parallel when blocks are read in order. This hides the network's latency."""
FETCHERS = 4
FOLLOW_BATCH = 64
"""``follow`` fetches existing blocks with ``FETCHERS`` threads, in batches of ``FOLLOW_BATCH`` blocks."""
FOLLOWING = Timeouts(retry_s=2.0)
"""Report an unreachable ledger after 2 s, so that viewers soon see that no new blocks arrive. The caller retries."""
ASKING = Timeouts(call_s=5.0, stream_s=60.0, retry_s=0.5)
"""These timeouts are short, because a web page waits for the answers."""


class LedgerReader(ChainReader):
    """Reads a chain's blocks, states and models from its ledgers. They have neither the log nor payloads.

    Args:
        addresses: the ledgers as HOST:PORT.
        tls: the files for mutual TLS, or None for plain connections.
        genesis: the trusted genesis. By default a ledger's is used; then compare the chain id with one that you trust.
        ledger: the client to use, which this reader closes. By default, a new client connects to ``addresses``.
        pages: a second client for ``read_block``; see ``watch_ledgers``. With it, the snapshot has height 0.

    Raises:
        TransientError: No ledger answers.
        DataError: The ledgers' genesis is invalid.
        UsageError: A TLS file cannot be read.
    """

    has_log = False
    is_excerpt = True
    is_served = True
    has_states = True

    def __init__(
        self,
        addresses: Sequence[str],
        tls: TlsSettings | None = None,
        genesis: Genesis | None = None,
        ledger: LedgerPeer | None = None,
        *,
        pages: LedgerPeer | None = None,
    ) -> None:
        name = ",".join(addresses)
        self._addresses = tuple(addresses)
        self._tls = tls
        self._ledger = ledger or LedgerClient(addresses, tls)
        self._page_client = pages or self._ledger

        try:
            if genesis is None and isinstance(self._ledger, LedgerClient):
                genesis = self._ledger.get_genesis()
            super().__init__(name, require_usable(genesis, name), height=0)
            self._ledger.pin_genesis(self.genesis)
            self._page_client.pin_genesis(self.genesis)
            if pages is None:
                self.height = self.read_height()
                self.checkpoint = self._ledger.get_checkpoint()
        except BaseException:
            self._close_clients()
            raise

        self._threads = ThreadPoolExecutor(BLOCKS_AHEAD, "flobc-blocks")
        self._prefetched_blocks: dict[int, Future[Block | None]] = {}
        self._last_read_height = 0

    def block(self, height: int) -> Block | None:
        """Return the recorded block at this height, or None.

        Raises:
            TransientError: No ledger answers, or the ledgers deleted the block after this reader was opened.
            DataError: The block is damaged.
        """
        block = self._read_ahead(height)
        if block is None and self.first <= height <= self.height:
            # The block should exist. Ledgers that delete old blocks offer a checkpoint from which to read instead, so a
            # checkpoint above this height means that the block has been deleted.
            checkpoint = self._ledger.get_checkpoint()
            if checkpoint is not None and checkpoint.height > height:
                raise TransientError(
                    f"The ledgers at {self.name} have just deleted block {height}; run the same command again.",
                    delay_s=0.0,
                )
        return block

    def _read_ahead(self, height: int) -> Block | None:
        """Fetch a block. If blocks are read in order, also request the next ones."""
        is_next = height == self._last_read_height + 1
        self._last_read_height = height
        if not is_next:
            return self._ledger.get_block(height)

        for next_height in range(height, min(height + BLOCKS_AHEAD, self.height + 1)):
            if next_height not in self._prefetched_blocks:
                self._prefetched_blocks[next_height] = self._threads.submit(self._ledger.get_block, next_height)

        request = self._prefetched_blocks.pop(height, None)
        return self._ledger.get_block(height) if request is None else request.result()

    def model(self, digest: bytes) -> Vector | None:
        """Return a model of shape (D,) from the ledgers, or None."""
        return self._ledger.get_model(digest)

    def state(self, digest: bytes) -> bytes | None:
        """Return a core state from the ledger, or None."""
        return self._ledger.get_state(digest)

    def get_archive(self) -> ObjectStore | None:
        """Return the archive that the ledgers serve, which may be empty."""
        return self._ledger.get_archive() if isinstance(self._ledger, LedgerClient) else None

    @cached_property
    def study_proof(self) -> bytes | None:
        """The encoded proof of the chain's study, or None."""
        return self._ledger.get_study()

    def choose_study_proof(self, check: Callable[[bytes], object]) -> bytes | None:
        """Return ``study_proof``, after replacing it with that of a ledger for which ``check`` raises no DataError."""
        if self.study_proof is not None and len(self._addresses) > 1:
            self.study_proof = self._ledger.get_study(check)
        return self.study_proof

    @property
    def _genesis_for_reopening(self) -> Genesis | None:
        """The genesis, unless an only ledger is asked for its own, which shows that another chain has replaced it."""
        return self.genesis if len(self._addresses) > 1 else None

    def _open_again(self) -> ChainReader:
        return LedgerReader(self._addresses, self._tls, self._genesis_for_reopening)

    # The methods below ask the ledgers directly, which is cheaper than a new reader for each call.

    def find_reconfiguration(self, height: int) -> CertifiedHeader | None:
        """Fetch the unchecked reconfiguration at this height, or None."""
        return find_reconfiguration(self._page_client, height)

    def read_height(self) -> int:
        """Ask for the current height."""
        head = self._ledger.get_head()
        return 0 if head is None else head.height

    def read_first(self) -> int:
        """Ask the ledgers for the height of their oldest block. An invalid checkpoint raises VerificationError."""
        checkpoint = self._ledger.get_checkpoint()
        if checkpoint is None:
            return 1

        resume(self.genesis, checkpoint)  # only to check the checkpoint
        return checkpoint.height

    def read_block(self, height: int) -> Block | None:
        """Fetch one block, or return None if it is not stored."""
        return self._page_client.get_block(height)

    def read_headers(self, height: int, limit: int) -> list[Block]:
        """Fetch up to ``limit`` blocks without their bodies."""
        return self._ledger.list_blocks(height, limit)

    def read_kept_best(self) -> BestModel | None:
        """Return the unchecked headers of the best model that the ledgers keep, or None."""
        return self._ledger.get_best()

    def read_pulse(self) -> Pulse:
        """Ask a ledger for the chain's pace."""
        return self._page_client.get_pulse()

    def read_tests(self) -> dict[int, dict[str, float]]:
        """Return the test metrics by height."""
        return self.tests()

    def follow(self, height: int, *, bodies: bool = True, states: bool = False) -> Iterator[SeenBlock]:
        """Yield existing blocks, then new ones.

        Existing blocks are fetched in parallel, because each request mostly waits.
        """
        if not bodies:
            yield from map(SeenBlock, self._ledger.follow(height))
            return

        fetch = partial(self._fetch, states=states)
        newest_height = self.read_height()
        with ThreadPoolExecutor(FETCHERS, "flobc-follow") as executor:
            for start in range(height, newest_height + 1, FOLLOW_BATCH):
                yield from executor.map(fetch, range(start, min(start + FOLLOW_BATCH, newest_height + 1)))

        for head in self._ledger.follow(max(height, newest_height + 1)):
            yield fetch(head.height)

    def _fetch(self, height: int, *, states: bool) -> SeenBlock:
        """Return a block, with its core state if ``states`` is set. If the body is lost, return the header and why."""
        missing_reason = "the ledger has lost it"
        try:
            block = self._ledger.get_block(height)
        except DataError as error:
            block = None
            missing_reason = str(error)
        if block is not None:
            return SeenBlock(block, self.read_core(block) if states else None)

        header_only_blocks = self._ledger.list_blocks(height, 1)
        if not header_only_blocks:
            raise DataError(f"The ledger at {self.name} has lost block {height}; use another ledger.")
        return SeenBlock(header_only_blocks[0], missing=missing_reason)

    def close(self) -> None:
        """Close all connections. This ends a running ``follow``."""
        super().close()
        self._threads.shutdown(wait=False, cancel_futures=True)
        self._close_clients()

    def _close_clients(self) -> None:
        self._ledger.close()
        if self._page_client is not self._ledger:
            self._page_client.close()


def watch_ledgers(
    addresses: Sequence[str],
    tls: TlsSettings | None = None,
    genesis: Genesis | None = None,
    timeouts: Timeouts = FOLLOWING,
    reports: PeerReports = NO_PEER_REPORTS,
) -> LedgerReader:
    """Return a reader for a long-running viewer, which reports an outage instead of waiting for its end.

    The reader's own snapshot has height 0, so use ``follow``, ``reopen`` and the methods ``read_...``.

    Args:
        addresses: The ledgers as HOST:PORT.
        tls: The files for mutual TLS, or None for plain connections.
        genesis: The trusted genesis. If it is given, no ledger has to answer yet.
        timeouts: How long the calls of ``follow`` wait and retry.
        reports: Learns which ledgers were left, and why.

    Raises:
        TransientError: The genesis is not given, and no ledger answers.
        DataError: The genesis is invalid.
        UsageError: A TLS file cannot be read.
    """
    ledger = LedgerClient(addresses, tls, timeouts, reports)
    return LedgerReader(addresses, tls, genesis, ledger, pages=LedgerClient(addresses, tls, ASKING, reports))


class KafkaLogReader(ChainReader):
    """Reads only a chain's log and models. Callers compute blocks and states from the log.

    Args:
        name: Where the log is stored, for messages.
        genesis: The chain's genesis.
        read_records: Yields the log's records, from ``checkpoint`` on if the log lacks its beginning.
        fetch_model: Returns the model with a digest, or None.
        close: Closes the connection to the log.
        checkpoint: Where the records begin if older ones were deleted.
        best: The headers of the best model, if the caller has them.
    """

    def __init__(
        self,
        name: str,
        genesis: Genesis,
        read_records: Callable[[], Iterator[bytes]],
        fetch_model: Callable[[bytes], Vector | None],
        *,
        close: Callable[[], None] = lambda: None,
        checkpoint: Checkpoint | None = None,
        best: BestModel | None = None,
    ) -> None:
        super().__init__(name, genesis, height=0, checkpoint=checkpoint)
        self._read_records = read_records
        self._fetch_model = fetch_model
        self._close = close
        self._best = best

    def read_kept_best(self) -> BestModel | None:
        """Return the unchecked headers of the best model, or None."""
        return self._best

    def records(self) -> Iterator[bytes]:
        """Yield the log's records."""
        return self._read_records()

    def model(self, digest: bytes) -> Vector | None:
        """Return a model of shape (D,), or None."""
        return self._fetch_model(digest)

    def _open_again(self) -> ChainReader:
        raise UsageError(f"The log at {self.name} has no blocks to follow; give the ledger addresses.")

    def close(self) -> None:
        """Close the connection to the log."""
        super().close()
        self._close()


def open_kafka_log(
    settings: KafkaSettings,
    genesis: Genesis,
    fetch_model: Callable[[bytes], Vector | None],
    fetch_checkpoint: Callable[[], Checkpoint | None] = lambda: None,
    best: BestModel | None = None,
) -> KafkaLogReader:
    """Open the chain's log in Kafka up to its current end.

    Args:
        settings: How to reach Kafka.
        genesis: The chain's genesis, which determines the topic's name.
        fetch_model: Returns the model with a digest, or None.
        fetch_checkpoint: Returns a checkpoint of a ledger or validator. It is called only if the log's beginning was
            deleted.
        best: The headers of the best model, if the caller has them.

    Returns:
        A reader, which the caller must close.

    Raises:
        TransientError: Kafka does not answer, does not have this log, or has just deleted the records after the
            checkpoint.
        DataError: The log's beginning was deleted, and there is no checkpoint from which to read the rest.
    """
    topic = KafkaTopic(settings, get_topic_names(genesis).log)
    try:
        # The log has only partition 0. Its first offset is above 0 if old records were deleted.
        start_offset = topic.starts().get(0, 0)
        end_offset = topic.ends().get(0, 0)

        checkpoint = fetch_checkpoint() if start_offset else None
        if checkpoint is not None and checkpoint.offset < start_offset:
            raise TransientError(
                f"Records of the log at {settings.address} were deleted while it was read; run the same command again.",
                delay_s=0.0,
            )
        if start_offset and checkpoint is None:
            raise DataError(
                f"The log at {settings.address} lacks its records before offset {start_offset}, and there is no "
                "checkpoint from which to read the rest; use an archive or a ledger as the source."
            )
    except BaseException:
        topic.close(0)
        raise

    first_offset = 0 if checkpoint is None else checkpoint.offset
    return KafkaLogReader(
        settings.address,
        genesis,
        read_records=lambda: read_topic(topic, first_offset, end_offset),
        fetch_model=fetch_model,
        close=lambda: topic.close(0),
        checkpoint=checkpoint,
        best=best,
    )


class RemoteReader(LedgerReader):
    """Reads a chain's blocks from its ledgers, and the chain's log from Kafka.

    Payloads are read from Kafka, as long as it keeps them. This class reads the newest height first and the end of the
    log afterwards. So the log covers all blocks.

    Args:
        addresses: The ledgers as HOST:PORT.
        tls: The files for mutual TLS with the ledgers, or None for plain connections.
        kafka: How to reach Kafka. It is first contacted when the log or a payload is read.
        genesis: The trusted genesis. By default, a ledger's is used.

    Raises:
        TransientError: No ledger answers.
        DataError: The ledgers' genesis is invalid.
        UsageError: A TLS file cannot be read.
    """

    has_log = True

    def __init__(
        self,
        addresses: Sequence[str],
        tls: TlsSettings | None,
        kafka: KafkaSettings,
        genesis: Genesis | None = None,
    ) -> None:
        super().__init__(addresses, tls, genesis)
        quick = replace(kafka, fetch_wait_s=0.01)  # a seek waits for the fetch that is under way
        self._topic_payloads = TopicPayloads(
            lambda: KafkaTopic(quick, get_topic_names(self.genesis).updates, is_lossy=True)
        )
        self._kafka = kafka
        self._log_id: bytes | None = None

    def _open_again(self) -> ChainReader:
        return RemoteReader(self._addresses, self._tls, self._kafka, self._genesis_for_reopening)

    def _open_log(self) -> KafkaTopic:
        return KafkaTopic(self._kafka, get_topic_names(self.genesis).log)

    def get_log_id(self) -> bytes:
        """Return the id of the log's topic."""
        if self._log_id is None:
            topic = self._open_log()
            self._log_id = topic.topic_id
            topic.close(0)
        return self._log_id

    def get_log_start(self) -> int:
        """Return the offset of the oldest record in Kafka."""
        topic = self._open_log()
        try:
            return topic.starts().get(0, 0)
        finally:
            topic.close(0)

    def records(self) -> Iterator[bytes]:
        """Yield the log's records up to its current end."""
        return self.records_from(0 if self.checkpoint is None else self.checkpoint.offset)

    def records_from(self, offset: int) -> Iterator[bytes]:
        """Yield the records from this offset up to the log's current end.

        Raises:
            TransientError: Kafka does not answer, or ledgers delete these records at the same time.
            DataError: The records cannot be read for another reason.
        """
        topic = self._open_log()
        try:
            yield from read_topic(topic, offset, topic.ends().get(0, 0))
        except DataError as error:
            if topic.starts().get(0, 0) <= offset:
                raise
            raise TransientError(
                f"The ledgers at {self.name} have just deleted the oldest records; run the same command again.",
                delay_s=0.0,
            ) from error
        finally:
            topic.close(0)

    def payload(self, update: bytes) -> Payload | None:
        """Return an update's payload from Kafka, or None."""
        return self._topic_payloads.get(update)

    def close(self) -> None:
        """Close all connections."""
        super().close()
        self._topic_payloads.close()


class SystemReader(RemoteReader):
    """Reads the chain of a system that ``flobc up`` started.

    Raises:
        DataError: No system was started in this directory.
        TransientError: No ledger answers.
    """

    def __init__(self, root: Path) -> None:
        genesis = load_served_genesis(root)
        plan = load_plan(root)
        kafka = KafkaSettings(plan.kafka, "reader")
        super().__init__(plan.ledgers, None, kafka, genesis)
        self.name = str(root)
        self._root = root

        self.keys = load_validator_keys(root)
        self.secrets = open_secrets(root, self.genesis)

    def _open_again(self) -> ChainReader:
        return SystemReader(self._root)

    def payload(self, update: bytes) -> Payload | None:
        """Return an update's payload from a validator's directory or from Kafka, or None."""
        return find_payload(self._root, self.genesis, update) or super().payload(update)

    def model(self, digest: bytes) -> Vector | None:
        """Return a model of shape (D,) from the ledgers or from a validator's directory, or None."""
        model = super().model(digest)
        return find_model(self._root, self.genesis, digest) if model is None else model


def load_served_genesis(root: Path) -> Genesis:
    """Return the genesis of a running system.

    Raises:
        OldVersionError: An earlier release runs the system, so its ledgers cannot be read.
    """
    genesis = load_stored_genesis(root)
    if not is_current_protocol(genesis.version):
        raise OldVersionError(
            f"The running system in {root} has {describe_protocol(genesis.version)}. This release reads it once it "
            f"is stopped, with: flobc down --dir {root}"
        )
    return genesis
