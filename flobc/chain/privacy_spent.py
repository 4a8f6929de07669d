"""Compute from a chain's record how much of their examples' privacy the trainers have spent (PRIV-15, PRIV-16)."""

from collections.abc import Mapping
from typing import TYPE_CHECKING

from flobc.chain.first_model import starts_from_model
from flobc.learning.privacy.accountant import get_epsilon
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.genesis import Genesis
from flobc.protocol.versions import is_current_protocol

if TYPE_CHECKING:
    from flobc.chain.readers import ChainReader


def compute_spending(state: ChainState) -> dict[bytes, float]:
    """Return each trainer's spent epsilon by public key. It is empty for a chain without differential privacy."""
    spending = {key: get_epsilon(state.params.privacy, updates) for key, updates in _count_updates(state).items()}
    return {key: epsilon for key, epsilon in spending.items() if epsilon is not None}


def _count_updates(state: ChainState) -> dict[bytes, int]:
    """Return how many updates each trainer has published. What a removed trainer has spent stays spent."""
    return state.core.removed | {key: entry.updates for key, entry in state.core.trainers.items()}


def read_spending(reader: ChainReader) -> dict[bytes, float]:
    """Return each trainer's spent epsilon as its newest update in a block states it.

    Blocks are read from the newest one back, until an update of each initial trainer was found. A trainer without an
    update in the stored blocks keeps the count that it had when these blocks began. Without noise, the result is empty.

    Raises:
        VerificationError: The chain begins at a checkpoint that is not proved.
    """
    privacy = reader.genesis.params.privacy
    if not privacy.noise:
        return {}

    update_counts = _count_updates(reader.begin())
    unseen_trainers = set(update_counts)
    for height in range(reader.height, reader.first - 1, -1):
        block = reader.block(height)
        headers = () if block is None else block.body.headers
        for header in headers:
            update_counts[header.trainer] = max(update_counts.get(header.trainer, 0), header.updates)
            unseen_trainers.discard(header.trainer)
        if not unseen_trainers:
            break

    return {key: get_epsilon(privacy, updates) or 0.0 for key, updates in update_counts.items()}


def describe_uncounted(genesis: Genesis) -> str:
    """Return the clause that follows each statement of a chain's epsilon: what that figure leaves out, if anything."""
    uncounted = []
    if starts_from_model(genesis):
        uncounted.append("the training of the earlier model with which this chain began")
    if not is_current_protocol(genesis.version):
        uncounted.append("updates that are in no block")
    return f"; this does not count {', or '.join(uncounted)}" if uncounted else ""


def describe_spending(spent: Mapping[bytes, float]) -> dict[str, object]:
    """Return the spent epsilon as JSON data: the greatest of all trainers, and each trainer's own."""
    if not spent:
        return {}
    return {"epsilon": max(spent.values()), "epsilon_by_trainer": {key.hex(): spent[key] for key in sorted(spent)}}
