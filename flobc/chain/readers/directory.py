"""Read the chain in a run's directory."""

import math
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING

from flobc.adapters.filesystem.atomic_files import open_regular, read_regular
from flobc.adapters.filesystem.directory_locks import find_holder
from flobc.adapters.filesystem.record_log import LogReader
from flobc.adapters.filesystem.stores import (
    MAX_BLOCK_BYTES,
    FileModels,
    FilePayloads,
    get_block_name,
    get_block_path,
    read_block,
)
from flobc.chain.genesis_file import load_genesis_file, require_usable
from flobc.chain.inventory import list_files
from flobc.chain.readers.base import STUDY, ChainReader
from flobc.chain.run_directory import is_run_directory, load_height, load_settings, load_stored_genesis, load_tests
from flobc.chain.seeded_keys import derive_identity, load_key_seed
from flobc.errors import DataError
from flobc.old_formats.layouts import decode_stored_genesis
from flobc.ports.ledger_client import MAX_STUDY_BYTES
from flobc.ports.pulse import STOPPED, TIMED_BLOCKS, Pulse, compute_round_s
from flobc.ports.stores import Payload
from flobc.protocol.blocks import Block
from flobc.protocol.encoding import encode
from flobc.protocol.identity import Identity

if TYPE_CHECKING:
    from flobc.learning.task_api.task import Vector


class DirectoryReader(ChainReader):
    """Reads the chain in a run's directory. The run may be in progress.

    A run stores each block after the log record that commits the block. Therefore this class reads the newest height
    first and the size of the log afterwards. So the log covers all blocks.

    Args:
        root: The run's directory.
        keys: The keys of validators, which decrypt the updates. Default: the first one, from the run's key seed.

    Raises:
        DataError: The directory contains no run, or the genesis is invalid.
    """

    def __init__(self, root: Path, keys: Sequence[Identity] = ()) -> None:
        # A party that holds only its own keys gets a genesis with the first model, but no settings of a run.
        is_genesis_only = (root / "initial").is_dir() and not is_run_directory(root)
        if is_genesis_only:
            genesis = load_genesis_file(root / "genesis", decode=decode_stored_genesis)
        else:
            genesis = load_stored_genesis(root)
        super().__init__(str(root), require_usable(genesis, str(root)), load_height(root))

        self._root = root
        log = root / "log"
        self._log_bytes = log.stat().st_size if log.exists() else 0
        self._payloads = FilePayloads(root / "payloads", version=genesis.version)
        model_bytes = 4 * self.genesis.model.longest_size  # float32
        self._models = FileModels(root / ("initial" if is_genesis_only else "models"), model_bytes)

        self.keys = keys
        if not keys:
            with suppress(DataError):  # only --full needs the keys, and says so if they are missing
                key_seed = load_key_seed(root, load_settings(root, self.genesis.params).seed)
                self.keys = [derive_identity(key_seed, "validator", 0)]

    @contextmanager
    def _reporting_damage(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise DataError(f"Cannot read the run in {self.name} ({error}); check permissions and disk.") from error

    def records(self) -> Iterator[bytes]:
        """Yield the log's records. Skip an incomplete last record.

        Raises:
            DataError: A record is damaged.
        """
        path = self._root / "log"
        if not self._log_bytes:
            return
        with self._reporting_damage(), open_regular(path) as file:
            reader = LogReader(file, self._log_bytes, path)
            yield from reader
            self.torn_bytes = reader.torn_bytes

    def block(self, height: int) -> Block | None:
        """Return the stored block at this height, or None."""
        with self._reporting_damage():
            is_stored = 1 <= height <= self.height
            return read_block(self._root / "blocks", height, self.genesis.version) if is_stored else None

    def has_block(self, block: Block) -> bool:
        """Return whether this block is stored."""
        with self._reporting_damage():
            path = get_block_path(self._root / "blocks", block.height)
            return block.height <= self.height and read_regular(path, MAX_BLOCK_BYTES) == encode(block)

    def payload(self, update: bytes) -> Payload | None:
        """Return the stored payload of an update, or None."""
        with self._reporting_damage():
            return self._payloads.get(update)

    def has_model(self, digest: bytes) -> bool:
        """Return whether a model's file exists now."""
        return self._models.has(digest)

    def encoded_model(self, digest: bytes) -> memoryview | None:
        """Return a stored model as little-endian float32 bytes, or None."""
        with self._reporting_damage(), suppress(FileNotFoundError):
            return self._models.get_encoded(digest)
        return None

    def model(self, digest: bytes) -> Vector | None:
        """Return a stored model, or None if it is missing. A run in progress may delete it at any time."""
        with self._reporting_damage(), suppress(FileNotFoundError):
            return self._models.get(digest)
        return None

    @cached_property
    def study_proof(self) -> bytes | None:
        """The encoded proof of the chain's study, or None."""
        with self._reporting_damage():
            return read_regular(self._root / STUDY, MAX_STUDY_BYTES)

    def list_files(self) -> Iterator[str]:
        """Yield the paths of all files in the directory."""
        return list_files(self._root)

    def read_pulse(self) -> Pulse:
        """Return whether a process has locked the run, and its pace by the times of the newest blocks' files."""
        if find_holder(self._root) is None:
            return STOPPED

        height = load_height(self._root)
        heights = range(max(1, height + 1 - TIMED_BLOCKS), height + 1)
        try:
            times_s = [(self._root / "blocks" / get_block_name(each)).stat().st_mtime for each in heights]
            newest_s = times_s[-1] if times_s else (self._root / "genesis").stat().st_mtime
        except OSError:
            return Pulse()
        return Pulse(age_s=max(0, time.time() - newest_s), round_s=compute_round_s(times_s))

    def _open_again(self) -> ChainReader:
        return DirectoryReader(self._root)

    def tests(self) -> dict[int, dict[str, float]]:
        """Return the test results by height. If a killed run left an incomplete line, that line is skipped."""
        if self.study_proof is not None:
            return {}
        with self._reporting_damage():
            tests = load_tests(self._root).items()
            return {
                height: {name: value for name, value in report.values.items() if math.isfinite(value)}
                for height, report in tests
            }
