"""Ask a chain to admit a trainer, without a trainer's service."""

from flobc.chain.invitations import find_join_refusal
from flobc.chain.member_requests import send_requests
from flobc.errors import UsageError
from flobc.ports.ledger_client import LedgerPeer
from flobc.ports.topics import Topic
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.genesis import Genesis
from flobc.protocol.messages import Join, Request


def wait_for_admission(genesis: Genesis, ledger: LedgerPeer, updates: Topic, join: Join, timeout_s: float) -> int:
    """Send the request until a certified state contains the trainer, and return that state's height.

    Raises:
        UsageError: The chain does not admit the trainer.
        TransientError: A server does not answer, or the time runs out.
    """

    def is_admitted(state: ChainState, _: Request) -> bool:
        if join.trainer in state.core.trainers:
            return True
        refusal = find_join_refusal(state, join)
        if refusal is not None:
            raise UsageError(f"The chain does not admit this trainer: {refusal}")
        return False

    return send_requests(genesis, ledger, updates, [join], is_admitted, timeout_s).height
