"""Read the chain of a run in this process from its open stores."""

from collections.abc import Iterator, Sequence

from flobc.chain.readers.base import ChainReader
from flobc.chain.run_directory import Stores
from flobc.learning.task_api.task import Vector
from flobc.ports.stores import Payload
from flobc.protocol.blocks import Block
from flobc.protocol.genesis import Genesis
from flobc.protocol.identity import Identity


class StoresReader(ChainReader):
    """A ``ChainReader`` that reads a chain from open stores. It does not close the stores.

    Args:
        genesis: The chain's genesis.
        stores: Its log, blocks, payloads and models.
        keys: The keys of validators, which decrypt the updates.
    """

    def __init__(self, genesis: Genesis, stores: Stores, keys: Sequence[Identity] = ()) -> None:
        super().__init__("this process's stores", genesis, stores.blocks.height)
        self.keys = keys
        self._stores = stores

    def records(self) -> Iterator[bytes]:
        """Yield the log's records in order."""
        return self._stores.log.read()

    def block(self, height: int) -> Block | None:
        """Return the block at a height, or None."""
        return self._stores.blocks.get(height)

    def payload(self, update: bytes) -> Payload | None:
        """Return a payload, or None."""
        return self._stores.payloads.get(update)

    def model(self, digest: bytes) -> Vector | None:
        """Return a model, or None."""
        return self._stores.models.get(digest)

    def _open_again(self) -> ChainReader:
        return StoresReader(self.genesis, self._stores)
