"""Send requests of a chain's members to its validators."""

import time
from collections.abc import Callable, Sequence

from flobc.chain.block_checks import read_certified_state
from flobc.errors import TransientError
from flobc.ports.ledger_client import LedgerPeer
from flobc.ports.topics import Topic
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.genesis import Genesis
from flobc.protocol.messages import Request, encode_record

ACKNOWLEDGED_S = 60.0
POLL_S = 0.5
RESEND_S = 1.0
"""Time after which requests are sent again. A validator forwards only one at a time and drops the others."""


def send_request(updates: Topic, request: Request) -> None:
    """Send a request on the updates topic, where validators read it.

    Raises:
        TransientError: Kafka does not acknowledge the request in time.
    """
    try:
        updates.append(request.sender, encode_record(request)).result(ACKNOWLEDGED_S)
    except TimeoutError as error:
        raise TransientError("Kafka did not acknowledge the request in time; try again.", RESEND_S) from error


def send_requests(
    genesis: Genesis,
    ledger: LedgerPeer,
    updates: Topic,
    requests: Sequence[Request],
    is_accepted: Callable[[ChainState, Request], bool],
    timeout_s: float,
) -> ChainState:
    """Send requests again and again, until a certified state contains all of them.

    Args:
        genesis: The trusted genesis, with which the ledger's answers are checked.
        ledger: Where the newest state is read.
        updates: The updates topic, where validators read requests.
        requests: The signed requests.
        is_accepted: Returns whether a state contains a request.
        timeout_s: How long to try.

    Returns:
        The first state that was seen to contain all requests.

    Raises:
        TransientError: Kafka or the ledger does not answer, or the time runs out.
    """
    deadline_s = time.monotonic() + timeout_s
    last_sent_s = -RESEND_S
    while True:
        state = read_certified_state(genesis, ledger)
        pending_requests = [request for request in requests if not is_accepted(state, request)]
        if not pending_requests:
            return state

        now_s = time.monotonic()
        if now_s > deadline_s:
            raise TransientError(
                f"The chain did not accept {len(pending_requests)} of {len(requests)} requests within {timeout_s:.0f} "
                f"s (newest block: {state.height}). Check that it still makes blocks, and run the same command again.",
                RESEND_S,
            )

        if now_s - last_sent_s >= RESEND_S:
            for request in pending_requests:
                send_request(updates, request)
            last_sent_s = now_s
        time.sleep(POLL_S)
