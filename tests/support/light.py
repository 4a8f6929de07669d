"""A chain checked by headers and certificates alone."""

from collections.abc import Iterable

from flobc.protocol.blocks import Block, Header
from flobc.protocol.genesis import Genesis
from flobc.protocol.roles.light_client import LightClient


def verify_headers(genesis: Genesis, blocks: Iterable[Block]) -> Header:
    """The newest header, when the headers and certificates of all blocks hold."""
    client = LightClient(genesis)
    for block in blocks:
        client.accept(block.header, block.certificate)
    return client.head
