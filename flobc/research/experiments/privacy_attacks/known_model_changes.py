"""Compute which changes of the model a party knows from what it holds."""

import itertools
from collections.abc import Callable, Iterable
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from flobc.errors import DataError, NotFoundError, PayloadFault
from flobc.learning.frameworks.pytorch.batches import count_steps
from flobc.learning.task_api.task import TrainSettings, Vector
from flobc.node.aggregation import UpdateEngine, build_optimizer
from flobc.numerics.codecs.chunking import decode_update
from flobc.protocol.blocks import Block
from flobc.protocol.consensus.state import ChainState, build_initial_state
from flobc.protocol.consensus.state_machine import fold_log
from flobc.protocol.genesis import Genesis
from flobc.protocol.messages import UpdateHeader
from flobc.protocol.roles.optimizer_access import is_optimizer_state_private
from flobc.protocol.trust import WEIGHT_ONE
from flobc.research.experiments.privacy_attacks.base import ObservedChange
from flobc.research.experiments.privacy_attacks.mask_removal import remove_masks
from flobc.research.experiments.privacy_attacks.threat_models import PartyView


@dataclass(frozen=True, eq=False)
class KnownChange:
    """A change of the model that a party knows, and the keys of the trainers whose updates caused it."""

    trainers: frozenset[bytes]
    change: ObservedChange


@dataclass(frozen=True, eq=False)
class PublicRound:
    """The last round of a chain: its block, the model before it, and this model plus the round's aggregate.

    Any observer can compute them. A server optimiser hides nothing, because its moments follow from the public models.
    With the codec ``sparse``, steps are rounded, and so the aggregate is an estimate. ``opened`` is the state in
    which the round began.
    """

    block: Block
    before: Vector
    after: Vector
    opened: ChainState


def read_last_round(genesis: Genesis, log: Iterable[bytes], get_model: Callable[[bytes], Vector | None]) -> PublicRound:
    """Read the last round from the log. ``get_model`` returns a stored vector by its digest.

    Raises:
        DataError: If the chain has no block, or a model is missing.
    """
    initial = build_initial_state(genesis)
    steps = [step for step in fold_log(initial, log) if step.committed is not None]
    missing_error = DataError(
        "Leakage is measured in a chain's last round, but this chain has no block or lacks its models."
    )
    if not steps:
        raise missing_error

    def load(digest: bytes) -> Vector:
        vector = get_model(digest)
        if vector is None:
            raise missing_error
        return vector

    parent = steps[-1].before.head.header
    block = steps[-1].after.head
    model_before = load(parent.model)
    model_after = load(block.header.model)

    # If a server optimiser took a step, the new model is not the old one plus the aggregate.
    if block.header.optimizer.steps > parent.optimizer.steps:
        if is_optimizer_state_private(genesis.params):
            headers = [step.before.head.header for step in steps] + [block.header]
            aggregate = _estimate_pseudo_gradient(genesis, [load(header.model) for header in headers])
        else:
            old_moment = load(parent.optimizer.moments[0]) if parent.optimizer.moments else np.zeros_like(model_before)
            aggregate = _find_pseudo_gradient(genesis, old_moment, load(block.header.optimizer.moments[0]))
        num_trained = genesis.model.count("train")
        model_after = np.concatenate(
            [(model_before + aggregate)[:num_trained], model_after[num_trained:]], dtype=np.float32
        )

    opening_state = steps[-2].after if len(steps) > 1 else initial
    return PublicRound(block, model_before, model_after, opening_state)


def _find_pseudo_gradient(genesis: Genesis, old: Vector, new: Vector) -> NDArray[np.float64]:
    """Return the round's aggregate, from the server optimiser's first moment before and after it (AGG-41..AGG-43)."""
    optimizer = build_optimizer(genesis.params.optimizer)
    added = new.astype(np.float64) - optimizer.momentum * old.astype(np.float64)
    return added / (1 - optimizer.momentum) if optimizer.name in ("adam", "yogi") else added


def _estimate_pseudo_gradient(genesis: Genesis, models: list[Vector]) -> NDArray[np.float64]:
    """Estimate the last round's aggregate from all public models, by undoing the server optimiser (AGG-41, AGG-42).

    The moment is rebuilt round by round, as if no step had been rounded. For adaptive optimisers the estimate is the
    last step itself, which has about the direction of the aggregate.
    """
    optimizer = build_optimizer(genesis.params.optimizer)
    beta = optimizer.momentum

    moment = np.zeros(len(models[0]))
    aggregate = moment
    for before, after in itertools.pairwise(models):
        step = after.astype(np.float64) - before
        if not step.any():  # the block accepted nothing, and the moment stayed
            continue

        if optimizer.name == "momentum":
            aggregate = step / optimizer.learning_rate - beta * moment
        elif optimizer.name == "nesterov":
            aggregate = (step / optimizer.learning_rate - beta * beta * moment) / (1 + beta)
        else:
            aggregate = step
        moment = beta * moment + aggregate
    return aggregate


def list_changes(
    genesis: Genesis, holdings: PartyView, training: TrainSettings, last: PublicRound
) -> list[KnownChange]:
    """Return the changes of the model that a party knows in the last round.

    Each update that the party can decrypt is one change, unless its base is older than the last block's parent. One
    more change is the weighted mean of all updates that it cannot decrypt: the change of the public model, minus the
    weighted updates that it can.
    """
    engine = UpdateEngine(genesis, holdings.reader)
    weights = {decision.update: decision.share / WEIGHT_ONE for decision in last.block.body.decisions if decision.share}

    known_changes = []
    unexplained_change = last.after - last.before
    unreadable_headers = []
    for decision, header in zip(last.block.body.decisions, last.block.body.headers, strict=True):
        update = _read_update(engine, holdings, decision.update, last.opened)
        if update is None:
            if decision.update in weights:
                unreadable_headers.append(header)
            continue

        unexplained_change = unexplained_change - np.float32(weights.get(decision.update, 0)) * update
        if header.base_height == last.block.height - 1:
            known_changes.append(_build_known_change([header], last.before, update, training))

    if unreadable_headers:
        unreadable_share = sum(weights[header.update_id] for header in unreadable_headers)
        mean_update = unexplained_change / np.float32(unreadable_share)
        known_changes.append(_build_known_change(unreadable_headers, last.before, mean_update, training))
    return known_changes


def _read_update(engine: UpdateEngine, holdings: PartyView, update: bytes, opened: ChainState) -> Vector | None:
    """Return an update, (D,), or None if this party does not have it or cannot open it."""
    payload = holdings.payloads.get(update)
    if payload is None:
        return None
    if payload.header.masking is not None:
        return remove_masks(opened, holdings.masking_keys, payload)

    chunk_size = engine.genesis.model.chunk_size
    try:
        return decode_update(engine.read(payload), engine.layout, engine.codec, chunk_size).update
    except NotFoundError, PayloadFault:
        return None


def _build_known_change(
    headers: list[UpdateHeader], base: Vector, difference: Vector, training: TrainSettings
) -> KnownChange:
    """Return a change with the numbers of examples and steps behind it, which follow from the public headers."""
    steps = [count_steps(header.num_examples, training) for header in headers]
    examples = [
        min(header.num_examples, count * training.batch_size) for header, count in zip(headers, steps, strict=True)
    ]
    change = ObservedChange(base, difference, sum(examples), max(steps))
    return KnownChange(frozenset(header.trainer for header in headers), change)
