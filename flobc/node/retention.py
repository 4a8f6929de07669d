"""Retention: delete models and updates that the chain no longer needs, and bound how much a node stores."""

from collections import deque
from collections.abc import Collection
from typing import Protocol

from flobc.ports.stores import PayloadStore
from flobc.protocol.blocks import Header
from flobc.protocol.consensus.state import ChainState, find_oldest_open_base
from flobc.protocol.messages import UpdateHeader, compute_update_id
from flobc.protocol.sync_schemes import UNBOUNDED_STALENESS, SyncParams, get_scheme, is_base_allowed

LINGERING_ROUNDS = 2
"""For how many more rounds a node keeps an update after a block decided about it. A worker may still be scoring it."""
FEWEST_STEPS = 4
"""A validator keeps as many steps as are no larger than a model, but at least this many."""
PRUNING_STEPS = 8
"""A ledger deletes an eighth of the kept blocks at a time."""
LONGEST_ROUND_PERIODS = 2
"""A round that decides updates lasts at most this many periods (SYNC, ``decide``)."""
LARGEST_SMALL_SIZE = 1 << 22
"""Vectors of up to this many numbers are stored in every round, which takes about as long as flushing its updates."""
CHECKPOINT_ROUNDS = 16
"""A validator stores larger vectors after at most this many rounds. Each change of reading keys needs that too."""


def is_large(size: int) -> bool:
    """Return whether nodes keep vectors of this many numbers in memory, and store them rarely."""
    return size > LARGEST_SMALL_SIZE


def compute_updates_window_s(sync: SyncParams) -> float | None:
    """Return for how many seconds after its publication an update may be needed, or None if there is no limit.

    The result is the longest possible total duration of several rounds: the rounds by which the update may be late, the
    round that decides about it, and ``LINGERING_ROUNDS`` more. If the chain stalls, validators need the update for
    longer. Trainers then publish it again from their spools.
    """
    accepts_late = not get_scheme(sync).is_lockstep or sync.late_at_full_weight
    stale_rounds = sync.max_staleness if accepts_late else 0
    if stale_rounds >= UNBOUNDED_STALENESS:
        return None
    return (stale_rounds + 1 + LINGERING_ROUNDS) * LONGEST_ROUND_PERIODS * sync.round_timeout_ms / 1000


class Prunable(Protocol):
    """A cache or store from which ``Retention`` deletes old models and updates, for example a ``LearningEngine``."""

    def keep_models(self, digests: frozenset[bytes]) -> None:
        """Delete all models and steps except these."""

    def drop_updates(self, updates: Collection[bytes]) -> None:
        """Evict these updates' decoded forms."""


class Retention:
    """Decides what a node can delete after each block. All methods run on the scheduler's loop.

    Args:
        caches: Holds the models, steps and decoded updates.
        payloads: The store from which the payloads of settled updates are deleted. None keeps all payloads, so that
            models can be recomputed later.
        first_vectors: The digests of the chain's first model and its computed tensors, which always stay.
        kept_steps: The steps of this many newest blocks stay, for ledgers that are behind. None keeps all.
        serves_trainers: Whether trainers read the same store. Their possible bases then stay under any scoring.
    """

    def __init__(
        self,
        caches: Prunable,
        payloads: PayloadStore | None,
        first_vectors: tuple[bytes, ...],
        kept_steps: int | None = 0,
        *,
        serves_trainers: bool = False,
    ) -> None:
        self._caches = caches
        self._payloads = payloads
        self._serves_trainers = serves_trainers

        self._best_height = 0
        self._first_vectors = first_vectors
        self._models = {0: first_vectors[0]}
        self._moments: dict[int, tuple[bytes, ...]] = {}
        self._steps: deque[bytes] = deque(maxlen=kept_steps)
        self._open: dict[bytes, int] = {}  # the base height of each update that is not settled
        self._settled: deque[set[bytes]] = deque()  # the updates that each of the newest blocks settled

    @property
    def models(self) -> frozenset[bytes]:
        """The digests of the certified models that stay. Unlike the methods, this may be used on any thread."""
        return frozenset(self._models.copy().values())

    def limit_steps(self, kept_steps: int) -> None:
        """From now on, keep only the steps of the newest ``kept_steps`` blocks."""
        self._steps = deque(self._steps, maxlen=kept_steps)

    def keep_best(self, height: int) -> None:
        """Keep the model of this height as the best one, in place of the previous best."""
        self._best_height = height

    def on_block(self, header: Header) -> None:
        """Register the model, the step and the optimiser's state of a new certified block."""
        self._models[header.height] = header.model
        self._moments[header.height] = header.vectors[1:]
        if header.model_step is not None:
            self._steps.append(header.model_step)

    def on_update(self, header: UpdateHeader) -> None:
        """Register an update that validators may score."""
        self._open[compute_update_id(header)] = header.base_height

    def on_commit(self, state: ChainState) -> None:
        """Delete the models and updates that no node needs after the newest block."""
        sync = state.params.sync
        height = state.height

        def is_allowed(base: int) -> bool:
            return base > height or is_base_allowed(sync, base, height)

        self._drop_models(state)

        # An update is settled when a block has decided about it, or when its base has become too old.
        settled_updates = {decision.update for decision in state.head.body.decisions}
        settled_updates |= {update for update, base in self._open.items() if not is_allowed(base)}
        for update in settled_updates:
            self._open.pop(update, None)

        self._settled.append(settled_updates)
        if len(self._settled) > LINGERING_ROUNDS:
            self._drop_updates(self._settled.popleft())

    def _drop_models(self, state: ChainState) -> None:
        """Delete all models, steps and moments of the server optimiser that are no longer needed.

        The first model, the best model, the newest models and the bases that the state still names are kept.
        """
        height = state.height
        oldest_base = height
        if self._serves_trainers:
            oldest_base = find_oldest_open_base(state.params, state.core.trainers.values(), height)

        # The model before the oldest base stays too, because a validator that missed a round still sketches it.
        recent_models = {
            block_height: model
            for block_height, model in self._models.items()
            if block_height >= oldest_base - 1 or block_height in (0, self._best_height)
        }
        self._models = recent_models | state.core.base_models
        # A validator that is one block behind still asks for the moments of the block before the newest.
        self._moments = {
            block_height: moments for block_height, moments in self._moments.items() if block_height >= height - 1
        }

        needed_digests = frozenset(self._models.values()).union(
            self._first_vectors, self._steps, *self._moments.values()
        )
        self._caches.keep_models(needed_digests)

    def _drop_updates(self, updates: set[bytes]) -> None:
        self._caches.drop_updates(updates)
        if self._payloads is not None:
            self._payloads.drop(updates)
