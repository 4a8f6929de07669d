"""The explorer's index: a few numbers per block in SQLite, so that pages need not read the chain.

Theory of operation: one thread adds examined blocks to the index, and pages read the index from other threads. Each
batch of blocks is one transaction, so after a crash the index contains only whole blocks. Everything in the index can
be read from the chain again. Therefore an index is deleted and rebuilt if it is damaged, belongs to another chain or
release, or contains an invalid block.
"""

import contextlib
import fcntl
import logging
import os
import shutil
import sqlite3
import tempfile
import threading
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Any, NamedTuple

from flobc.analysis.contribution import estimate_block
from flobc.analysis.overfitting import read_losses
from flobc.chain import summary
from flobc.chain.summary import explain_outcome
from flobc.errors import UsageError
from flobc.protocol.blocks import Block, Decision, compute_header_digest
from flobc.protocol.configuration import Configuration, get_first_configuration
from flobc.protocol.consensus.state import CoreState
from flobc.protocol.genesis import Genesis, get_chain_id, has_scores
from flobc.protocol.parameter_fields import compute_lower_median
from flobc.protocol.trust_policies import compute_trust_shares
from flobc.version import __version__

NAME = "index.sqlite"
LOCK = "lock"
PREFIX = "flobc-explorer-"
MIN_ABANDONED_AGE_S = 60
"""Age below which a temporary directory is never deleted, because its explorer may not have locked it yet."""
FORMAT = 16
"""Increase this with every change of the tables or of their content."""
_CREATE_MARK_TABLE = "CREATE TABLE mark (format INTEGER, release TEXT, chain BLOB)"

logger = logging.getLogger(__name__)


class IndexFile:
    """The file of one index. An unusable file is deleted, because the index can be rebuilt.

    Raises:
        UsageError: If the directory cannot be used, or if another explorer uses the directory.
    """

    def __init__(self, directory: Path | None, chain: bytes) -> None:
        self._temporary: tempfile.TemporaryDirectory[str] | None = None
        self._lock: IO[str] | None = None
        if directory is None:
            remove_abandoned()
            self._temporary = tempfile.TemporaryDirectory(prefix=PREFIX)
            directory = Path(self._temporary.name)
        self._lock = _lock(directory)
        self.path = directory / NAME
        self.mark = (FORMAT, __version__, chain)

    def open_or_clear(self) -> bool:
        """Return whether there is a usable index. Delete an unusable one, and log the reason."""
        if not self.path.exists():
            return False
        problem = find_index_problem(self.path, self.mark)
        if problem is None:
            return True

        logger.warning("rebuilding the index in %s: %s", self.path, problem)
        for suffix in ("", "-wal", "-shm", "-journal"):
            self.path.with_name(NAME + suffix).unlink(missing_ok=True)
        return False

    def write_mark(self, connection: sqlite3.Connection) -> None:
        """Write the format, release and chain of the index. Call this in the transaction that creates the tables."""
        connection.execute(_CREATE_MARK_TABLE)
        connection.execute("INSERT INTO mark VALUES (?, ?, ?)", self.mark)

    def close(self) -> None:
        """Release the directory, or delete the temporary one."""
        if self._temporary is not None:
            self._temporary.cleanup()
        if self._lock is not None:
            self._lock.close()


def remove_abandoned() -> None:
    """Delete temporary directories of explorers that were killed."""
    for directory in Path(tempfile.gettempdir()).glob(f"{PREFIX}*"):
        with contextlib.suppress(OSError):  # it is being deleted, or belongs to another user
            status = directory.lstat()
            lock = directory / LOCK
            if (
                status.st_uid == os.getuid()
                and time.time() - lock.lstat().st_mtime > MIN_ABANDONED_AGE_S
                and not _is_locked(lock)
            ):
                shutil.rmtree(directory, ignore_errors=True)


def _is_locked(path: Path) -> bool:
    """Return whether an explorer holds the lock."""
    with path.open("a") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False


def _lock(directory: Path) -> IO[str]:
    """Create a directory and lock it. The lock lasts until the returned file is closed."""
    try:
        directory.mkdir(parents=True, exist_ok=True)
        file = (directory / LOCK).open("a")
    except OSError as error:
        raise UsageError(
            f"Cannot store the explorer's index in {directory} ({error.strerror}); correct FLOBC_DATA."
        ) from error

    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        file.close()
        raise UsageError(
            f"Another explorer uses the index in {directory}; give this one its own FLOBC_DATA."
        ) from error
    return file


def find_index_problem(path: Path, mark: tuple[int, str, bytes]) -> str | None:
    """Return the reason why a stored index cannot be used, or None. ``mark`` is the expected format, release and chain.

    An index with an invalid block cannot be used, because the ledger may have replaced this block by a valid one.
    """
    try:
        with contextlib.closing(sqlite3.connect(path)) as connection:
            stored_mark = connection.execute("SELECT format, release, chain FROM mark").fetchone()
            if stored_mark != mark:
                return "it belongs to another chain or release"
            if connection.execute("PRAGMA quick_check(1)").fetchone() != ("ok",):
                return "it is damaged"
            num_blocks, height_span, num_invalid = connection.execute(
                "SELECT COUNT(*), MAX(height) - MIN(height) + 1, COUNT(defect) FROM blocks"
            ).fetchone()
    except sqlite3.Error as error:
        return f"it cannot be read ({error})"

    if num_blocks != (height_span or 0):
        return "it lacks blocks"
    return "it has an invalid block" if num_invalid else None


_SCHEMA = """
CREATE TABLE blocks (
  height INTEGER PRIMARY KEY, digest BLOB, parent BLOB, model BLOB, state BLOB, closing TEXT, loss INTEGER,
  metric INTEGER, accepted INTEGER, rejected INTEGER, unused INTEGER, seals INTEGER, evidence INTEGER,
  size_bytes INTEGER, vote_ms INTEGER, defect TEXT, backstop TEXT);
CREATE INDEX blocks_by_digest ON blocks (digest);
CREATE INDEX blocks_by_parent ON blocks (parent);
CREATE INDEX blocks_by_model ON blocks (model);
CREATE INDEX blocks_by_state ON blocks (state);
CREATE INDEX blocks_defect ON blocks (height) WHERE defect IS NOT NULL;
CREATE TABLE updates (
  height INTEGER, place INTEGER, id BLOB, trainer BLOB, base INTEGER, k INTEGER, outcome TEXT, score INTEGER,
  staleness INTEGER, weight INTEGER, size_bytes INTEGER, examples INTEGER, explanation TEXT,
  PRIMARY KEY (height, place)) WITHOUT ROWID;
CREATE INDEX updates_by_id ON updates (id);
CREATE INDEX updates_by_trainer ON updates (trainer, height);
CREATE TABLE trust (trainer BLOB, height INTEGER, share REAL, probation INTEGER, PRIMARY KEY (trainer, height))
  WITHOUT ROWID;
CREATE INDEX trust_by_height ON trust (height);
CREATE TABLE work (
  validator BLOB, height INTEGER, votes INTEGER, distance INTEGER, elapsed_ms INTEGER, sealed INTEGER,
  PRIMARY KEY (validator, height)) WITHOUT ROWID;
CREATE TABLE outcomes (
  trainer BLOB, outcome TEXT, number INTEGER, score REAL, PRIMARY KEY (trainer, outcome)) WITHOUT ROWID;
CREATE TABLE works (
  validator BLOB PRIMARY KEY, blocks INTEGER, votes INTEGER, sealed INTEGER, voted INTEGER, distance REAL,
  elapsed_ms REAL) WITHOUT ROWID;
CREATE TABLE valid (height INTEGER PRIMARY KEY, median REAL, mean REAL, constant REAL);
CREATE TABLE accounts (
  height INTEGER, place INTEGER, trainer BLOB, estimates BLOB, variance REAL, used INTEGER,
  configured_at INTEGER, unmeasured INTEGER, PRIMARY KEY (height, place)) WITHOUT ROWID;
"""
"""The tables ``outcomes`` and ``works`` contain sums over all blocks, so that pages need not compute them.

The tables ``valid`` (with the validators' losses) and ``accounts`` (for contributions) have rows only for valid blocks.
"""
_TABLES = ("blocks", "updates", "trust", "work", "outcomes", "works", "valid", "accounts")
CACHE_KIB = 8 * 1024
"""Size of the memory cache of each connection to the database."""

MAX_INTEGER = 2**63 - 1

Row = sqlite3.Row


@dataclass(frozen=True)
class IndexedBlock:
    """One block to index at ``height``, whatever height its header claims.

    Attributes:
        core: The core state after the block, if the source has given it and the block is valid.
        defect: What is wrong with the block, or None.
        configuration: The one that certified the block; None for that of the genesis.
    """

    height: int
    block: Block
    core: CoreState | None
    defect: str | None
    configuration: Configuration | None = None


class _CountedVote(NamedTuple):
    """A vote's ``distance`` from the score on which the block has decided, and how long it took."""

    distance: int
    elapsed_ms: int


class Index:
    """Rows of all blocks up to ``height``; one thread writes, many read.

    Args:
        genesis: The chain's genesis. A stored index of another chain is rebuilt.
        directory: Where the file is stored. By default, it is in a temporary directory.

    Attributes:
        height: The newest indexed block, or 0.
        version: Changes with every change of the rows, so that a cached page can tell whether it is out of date.
        generation: How often the index was cleared. Sums over its rows must then begin again.

    Raises:
        UsageError: If the directory cannot be used.
    """

    def __init__(self, genesis: Genesis, directory: Path | None = None) -> None:
        self._first_configuration = get_first_configuration(genesis)
        self._has_scores = has_scores(genesis)
        self._version = genesis.version
        self._file = IndexFile(directory, get_chain_id(genesis))
        self._path = self._file.path
        is_reused = self._file.open_or_clear()

        self._local = threading.local()
        self._connections: list[sqlite3.Connection] = []
        self._lock = threading.Lock()
        self._writer = self._connect()
        self._writer.execute("PRAGMA journal_mode=WAL")

        self.height = 0
        self.version = 0
        self.generation = 0

        if is_reused:
            self.height = self._writer.execute("SELECT MAX(height) FROM blocks").fetchone()[0] or 0
        else:
            self._writer.executescript(f"BEGIN; {_SCHEMA}")
            with self._writer:
                self._file.write_mark(self._writer)

    def add(self, entries: Sequence[IndexedBlock]) -> None:
        """Add the next blocks in one transaction."""
        with self._writer:
            for entry in entries:
                self._add_block(entry)
                self._add_updates(entry)
                self._add_trust(entry)
                self._add_work(entry)
                self._add_findings(entry)
        self.height = max(self.height, *(entry.height for entry in entries))
        self.version += 1

    def forget_before(self, height: int) -> None:
        """Delete the rows of all blocks below this height. The sums over all blocks stay as they are."""
        with self._writer:
            for table in ("blocks", "updates", "trust", "work", "valid", "accounts"):
                self._writer.execute(f"DELETE FROM {table} WHERE height < ?", (height,))
        self.version += 1

    def clear(self) -> None:
        """Delete all blocks. This is necessary if the source has another chain than the index."""
        with self._writer:
            for table in _TABLES:
                self._writer.execute(f"DELETE FROM {table}")
        self.height = 0
        self.generation += 1
        self.version += 1

    def select(self, sql: str, *values: Any) -> list[Row]:
        """Return the rows of a query; safe to call from any thread."""
        connection = getattr(self._local, "connection", None)
        if connection is None:
            connection = self._connect()
            self._local.connection = connection
        rows: list[Row] = connection.execute(sql, values).fetchall()
        return rows

    def select_one(self, sql: str, *values: Any) -> Row | None:
        """Return a query's first row, or None."""
        rows = self.select(sql, *values)
        return rows[0] if rows else None

    def close(self) -> None:
        """Close the file, and delete it if it is temporary."""
        with self._lock:
            for connection in self._connections:
                connection.close()
        self._file.close()

    def _connect(self) -> sqlite3.Connection:
        connection = sqlite3.connect(self._path, check_same_thread=False, timeout=30)
        connection.row_factory = sqlite3.Row
        connection.execute(f"PRAGMA cache_size=-{CACHE_KIB}")
        connection.execute("PRAGMA synchronous=NORMAL")
        with self._lock:
            self._connections.append(connection)
        return connection

    def _add_block(self, entry: IndexedBlock) -> None:
        """Insert a block's row into the table ``blocks``."""
        block = entry.block
        header = block.header
        elapsed_ms = [vote.elapsed_ms for votes in block.body.votes for vote in votes.votes]

        row = {
            "height": entry.height,
            "digest": compute_header_digest(header),
            "parent": header.parent,
            "model": header.model,
            "state": header.state,
            "closing": header.closing.name.lower(),
            "loss": header.loss,
            "metric": header.metric,
            "accepted": len(block.accepted),
            "rejected": len(block.rejected),
            "unused": len(block.body.decisions) - len(block.accepted) - len(block.rejected),
            "seals": len(block.certificate),
            "evidence": len(block.body.evidence),
            "size_bytes": _clamp_to_int64(sum(update.size_bytes for update in block.body.headers)),
            "vote_ms": compute_lower_median(elapsed_ms) if elapsed_ms else None,
            "defect": entry.defect,
            "backstop": header.backstop.name.lower(),
        }
        self._insert("blocks", [row])

    def _add_updates(self, entry: IndexedBlock) -> None:
        """Insert a row for each update that a block has decided, and add them to their trainers' totals."""
        body = entry.block.body
        has_headers = len(body.headers) == len(body.decisions)

        rows: list[dict[str, Any]] = [
            {
                "height": entry.height,
                "place": place,
                "id": decision.update,
                "trainer": decision.trainer,
                "base": _clamp_to_int64(decision.base_height),
                "k": decision.k,
                "outcome": describe_outcome(decision),
                "score": self._score_or_none(decision.score),
                "staleness": decision.staleness,
                "weight": decision.share,
                "size_bytes": _clamp_to_int64(body.headers[place].size_bytes) if has_headers else 0,
                "examples": _clamp_to_int64(body.headers[place].num_examples) if has_headers else 0,
                "explanation": explain_outcome(decision),
            }
            for place, decision in enumerate(body.decisions)
        ]

        self._insert("updates", rows)
        # Add this block to each trainer's sums over the whole chain.
        self._writer.executemany(
            "INSERT INTO outcomes VALUES (:trainer, :outcome, 1, :score) ON CONFLICT DO UPDATE SET"
            " number = number + 1, score = score + excluded.score",
            rows,
        )

    def _score_or_none(self, value: int) -> int | None:
        """Return a score or a distance of scores, or None if the chain has no scores. Sums of None stay None."""
        return value if self._has_scores else None

    def _add_trust(self, entry: IndexedBlock) -> None:
        """Insert each trainer's share of the trust after a block, if the state after that block is known."""
        if entry.core is None:
            return

        trust = entry.core.trust
        configuration = entry.block.header.next_configuration or entry.configuration or self._first_configuration
        rows = [
            {"trainer": trainer, "height": entry.height, "share": share, "probation": trust.entries[trainer].probation}
            for trainer, share in compute_trust_shares(configuration.params.trust, trust).items()
        ]
        self._insert("trust", rows)

    def _add_work(self, entry: IndexedBlock) -> None:
        """Insert each validator's work for a block: its votes, their distance from the decided scores, and its seal."""
        block = entry.block
        sealers = {seal.validator for seal in block.certificate}

        votes_by_validator: dict[bytes, list[_CountedVote]] = {validator: [] for validator in block.header.validators}
        for decision, update_votes in zip(block.body.decisions, block.body.votes, strict=False):
            for vote in update_votes.votes:
                distance = abs(vote.score - decision.score)
                votes_by_validator.setdefault(vote.validator, []).append(_CountedVote(distance, vote.elapsed_ms))

        rows: list[dict[str, Any]] = [
            {
                "validator": validator,
                "height": entry.height,
                "votes": len(own_votes),
                "distance": self._score_or_none(sum(vote.distance for vote in own_votes) // len(own_votes))
                if own_votes
                else None,
                "elapsed_ms": compute_lower_median([vote.elapsed_ms for vote in own_votes]) if own_votes else None,
                "sealed": validator in sealers,
            }
            for validator, own_votes in votes_by_validator.items()
        ]
        self._insert("work", rows)

        # Add this block to each validator's sums over the whole chain.
        self._writer.executemany(
            "INSERT INTO works VALUES (:validator, 1, :votes, :sealed, :votes > 0, :distance, IFNULL(:elapsed_ms, 0))"
            " ON CONFLICT DO UPDATE SET blocks = blocks + 1,"
            " votes = votes + excluded.votes, sealed = sealed + excluded.sealed, voted = voted + excluded.voted,"
            " distance = distance + excluded.distance, elapsed_ms = elapsed_ms + excluded.elapsed_ms",
            [{**row, "distance": self._score_or_none(row["distance"] or 0)} for row in rows],
        )

    def _add_findings(self, entry: IndexedBlock) -> None:
        """Add the losses of a valid block, and what its updates have contributed."""
        block = entry.block
        body = block.body
        if entry.defect is not None or not len(body.decisions) == len(body.headers) == len(body.votes):
            return

        params = (entry.configuration or self._first_configuration).params
        _, median, mean, constant = read_losses(block) or (None,) * 4
        self._insert("valid", [{"height": entry.height, "median": median, "mean": mean, "constant": constant}])

        if params.scoring.mode == "joint":  # contributions are estimated only under joint scoring
            rows = [
                {
                    "height": entry.height,
                    "place": place,
                    "trainer": trainer,
                    "estimates": account.values.tobytes(),
                    "variance": account.variance,
                    "used": account.used,
                    "configured_at": account.configured_at,
                    "unmeasured": account.unmeasured,
                }
                for place, (trainer, account) in enumerate(estimate_block(block, self._version))
            ]
            self._insert("accounts", rows)

    def _insert(self, table: str, rows: Sequence[dict[str, Any]]) -> None:
        """Insert rows that all have the same keys, which are the names of columns."""
        if rows:
            columns = ", ".join(rows[0])
            placeholders = ", ".join(f":{name}" for name in rows[0])
            self._writer.executemany(f"INSERT INTO {table} ({columns}) VALUES ({placeholders})", rows)


def _clamp_to_int64(value: int) -> int:
    """Return ``value``, limited to SQLite's signed 64-bit integers.

    A trainer can write larger numbers into an update.
    """
    return min(value, MAX_INTEGER)


def describe_outcome(decision: Decision) -> str:
    """Return a decision's reason, or the kind of its fault, or that the rule or the backstop left the update out."""
    return summary.describe_outcome(decision).replace("_", " ")
