"""A reader of a chain of which nothing is stored, for tests that override only what they need."""

from __future__ import annotations

from collections.abc import Iterator

from flobc.chain.readers import ChainReader
from flobc.protocol.blocks import Block


class EmptyReader(ChainReader):
    def records(self) -> Iterator[bytes]:
        return iter(())

    def block(self, height: int) -> Block | None:
        return None

    def payload(self, update: bytes) -> None:
        return None

    def model(self, digest: bytes) -> None:
        return None

    def state(self, digest: bytes) -> bytes | None:
        return None

    def tests(self) -> dict[int, dict[str, float]]:
        return {}

    def _open_again(self) -> ChainReader:
        return self
