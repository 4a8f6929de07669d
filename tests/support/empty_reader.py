"""A reader of a chain of which nothing is stored, for tests that override only what they need."""

from flobc.chain.readers import ChainReader


class EmptyReader(ChainReader):
    def model(self, digest: bytes) -> None:
        return None

    def _open_again(self) -> ChainReader:
        return self
