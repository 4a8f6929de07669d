"""Whether ledgers and validators serve, and whether the ledgers have one chain."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing

from flobc.adapters.grpc import is_serving
from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.errors import FlobcError
from flobc.ops.doctor.findings import TIMEOUTS, CheckResult
from flobc.ports.ledger_client import LedgerPeer, build_light_client
from flobc.protocol.blocks import Block, compute_header_digest
from flobc.protocol.genesis import Genesis
from flobc.runtime.settings import find_tls

LAG = 3
"""How many blocks a ledger may lag behind another while the chain grows."""


def check_serving(role: str, addresses: tuple[str, ...]) -> Iterator[CheckResult]:
    """Yield which services are not serving.

    Raises:
        UsageError: If the TLS files cannot be read.
    """
    tls = find_tls()
    serving = [address for address in addresses if is_serving(address, tls)]
    for address in addresses:
        if address not in serving:
            yield CheckResult(
                "problem",
                f"{role} {address}",
                "is not serving: it has stopped, or still replays the chain; see its log.",
            )
    if serving:
        yield CheckResult("ok", f"{role}s", f"{len(serving)} of {len(addresses)} serving")


def check_heads(addresses: tuple[str, ...], genesis: Genesis | None) -> Iterator[CheckResult]:
    """Yield whether all ledgers serve the same chain with a valid certificate, and up to which block.

    Raises:
        UsageError: If the TLS files cannot be read.
    """
    tls = find_tls()
    with ExitStack() as stack:
        clients = {
            address: stack.enter_context(closing(LedgerClient((address,), tls, TIMEOUTS))) for address in addresses
        }
        heads: dict[str, Block | None] = {}
        for address, client in clients.items():
            try:
                heads[address] = client.get_head()
                _require_certified(heads[address], genesis, client)
            except FlobcError as error:
                heads.pop(address, None)
                yield CheckResult("problem", f"ledger {address}", str(error))

        if heads:
            yield from compare_heads(heads, lambda address, height: clients[address].get_block(height))


def compare_heads(
    heads: dict[str, Block | None], get_block: Callable[[str, int], Block | None]
) -> Iterator[CheckResult]:
    """Yield whether all ledgers have the same block at the highest height that all of them have reached.

    Args:
        heads: The newest block of each ledger by its address, or None if it has none.
        get_block: Returns the block of a height from the ledger at an address.
    """
    heights = {address: 0 if block is None else block.height for address, block in heads.items()}
    common_height = min(heights.values())
    newest_height = max(heights.values())

    digests = {}
    if common_height > 0:
        for address in heads:
            try:
                block = get_block(address, common_height)
            except FlobcError as error:
                yield CheckResult("problem", f"ledger {address}", str(error))
            else:
                digests[address] = b"" if block is None else compute_header_digest(block.header)

    if len(set(digests.values())) > 1:
        answers = ", ".join(f"{address} has {digest.hex()[:12] or 'none'}" for address, digest in digests.items())
        message = f"the ledgers disagree on block {common_height}: {answers}; find the wrong store and rebuild it."
        yield CheckResult("problem", "heads", message, "flobc ops rebuild-ledger --help")
        return

    for address, height in heights.items():
        if newest_height - height > LAG:
            message = f"is at block {height}, but another ledger is at {newest_height}."
            yield CheckResult("warning", f"ledger {address}", message)
    if len(digests) == len(heads) or common_height == 0:
        yield CheckResult("ok", "heads", f"all ledgers agree on block {common_height}")


def _require_certified(head: Block | None, genesis: Genesis | None, ledger: LedgerPeer) -> None:
    if head is not None and genesis is not None:
        build_light_client(genesis, ledger).require_certified(head.header, head.certificate)
