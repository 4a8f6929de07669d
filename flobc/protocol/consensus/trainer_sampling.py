"""Partial participation: which trainers are drawn for a round (SYNC-17 to SYNC-19).

Theory of operation: when a round closes, each trainer gets a *rank*: the hash of its key and the height. The
available trainers with the lowest ranks are the sample for the next round. The sample is part of the state to which the
block commits, so a trainer learns from the certified head whether it is drawn, and validators ignore all other updates.
A plug-in can choose among the available trainers instead, from the second round on (SYNC-28).

A trainer that misses several rounds for which it was drawn is no longer *available*, and takes no place in the sample.
It is still drawn, in addition, whenever its rank is low enough. So it can return, but no round waits for it. The same
holds for a trainer that has left or missed a deadline (``presence.py``).

If a whole sample delivers too little, the next one has all trainers. That round waits as long as it takes, so slow
trainers cannot cause an endless row of empty blocks. A sample also has all trainers if too few of those that are due
can take a place in it (``due_trainers.py``).

The share of drawn trainers is the C of FedAvg (McMahan and others, AISTATS 2017, arXiv 1602.05629, algorithm 1).
"""

import bisect
import hashlib
from collections.abc import Collection, Mapping, Sequence

from flobc.protocol.consensus.trainer_entry import TrainerEntry
from flobc.protocol.context import Context
from flobc.protocol.encoding import tagged
from flobc.protocol.messages import Status
from flobc.protocol.parameter_fields import PPM, divide_up
from flobc.protocol.params import ChainParams
from flobc.protocol.plugin_rules import build_rule_error, call_rule
from flobc.protocol.sync_schemes import SELECTIONS, SyncParams, get_oldest_base

Samples = dict[int, tuple[bytes, ...]]


def is_available(params: ChainParams, entry: TrainerEntry) -> bool:
    """Return whether a trainer is active in the rounds that draw it (SYNC-18).

    On an open chain, a newcomer must first have an update scored. Otherwise anyone could fill the sample with new keys.
    """
    is_known = entry.by_genesis or params.admission.mode == "invite" or entry.last_norm is not None
    return is_known and entry.missed < params.sync.liveness_rounds


def takes_place(params: ChainParams, entry: TrainerEntry) -> bool:
    """Return whether a trainer counts towards the size of a sample that has it (SYNC-17)."""
    return entry.status is Status.PRESENT and is_available(params, entry)


def compute_seed(base: int) -> bytes:
    """Return the seed from which the trainers for the base height ``base`` are drawn (SYNC-17).

    The seed does not depend on the log, because the broker could reorder the log until its accomplices are drawn. Nor
    does it depend on the chain id, so that chains with the same trainers but other params draw the same samples, and
    can be compared.
    """
    return hashlib.sha256(tagged("SampleSeed", base.to_bytes(8, "big"))).digest()


def count_sample(sync: SyncParams, available: int) -> int:
    """Return how many of the given number of available trainers are drawn for a round (SYNC-17)."""
    share = divide_up(available * sync.participation_ppm, PPM)
    return min(available, max(share, sync.min_updates))


def select_uniformly(context: Context) -> Sequence[bytes]:
    """Return the sample of the selection ``uniform``. The active trainers come in a random order."""
    return context.active[: context.count]


class Selection:
    """The chain's rule for one sample.

    Args:
        name: The name of a shipped selection, or the pinned name of a plug-in.
        state: The plug-in's state after the last round.
        **known: The values of the rule's ``Context`` that do not depend on the sample.

    Attributes:
        state: The plug-in's state, which ``select`` replaces. It is empty for a shipped selection.
    """

    def __init__(self, name: str = "uniform", state: bytes = b"", **known: object) -> None:
        self._name = name
        self._known = known
        self.state = b"" if name in SELECTIONS else state

    def select(self, sync: SyncParams, active: tuple[bytes, ...], seed: int) -> Sequence[bytes]:
        """Return the ``active`` trainers that the rule chooses for a round. A plug-in also updates ``state`` (SYNC-28).

        Raises:
            UsageError: The plug-in is not allowed, fails, or returns no valid sample.
        """
        context = Context(params=sync, active=active, count=count_sample(sync, len(active)), seed=seed, **self._known)
        if self._name in SELECTIONS or not active:
            return select_uniformly(context)

        chosen_trainers, self.state = call_rule(self._name, context, self.state)

        active_keys = set(active)
        num_needed = min(sync.min_updates, len(active))
        if not (
            isinstance(chosen_trainers, Collection)
            and all(type(key) is bytes and key in active_keys for key in chosen_trainers)
        ):
            raise build_rule_error(self._name, "did not return a list of keys from context.active")
        if len(set(chosen_trainers)) < len(chosen_trainers):
            raise build_rule_error(self._name, "returned a trainer twice, but each trains only once")
        if len(chosen_trainers) < num_needed:
            raise build_rule_error(
                self._name, f"returned {len(chosen_trainers)} trainers, but a round needs {num_needed}"
            )
        return tuple(chosen_trainers)


def draw_sample(
    params: ChainParams, trainers: Mapping[bytes, TrainerEntry], seed: bytes, selection: Selection | None = None
) -> tuple[bytes, ...]:
    """Return the trainers that are drawn with this seed, in ascending order of key (SYNC-17)."""
    prefix = tagged("Sample", seed)
    ranked_trainers = sorted(trainers, key=lambda key: hashlib.sha256(prefix + key).digest())

    active_trainers = tuple(key for key in ranked_trainers if takes_place(params, trainers[key]))
    # With a key in it, a selection's random numbers differ between chains with other trainers.
    rule_seed = hashlib.sha256(tagged("RuleSeed", seed + b"".join(ranked_trainers[:1]))).digest()
    chosen_trainers = (selection or Selection()).select(params.sync, active_trainers, int.from_bytes(rule_seed[:4]))

    # All other trainers are drawn in addition, so that they can return. They must rank before the first
    # active trainer that a uniform sample of this size would leave out.
    cutoff = (
        ranked_trainers.index(active_trainers[len(chosen_trainers)])
        if len(chosen_trainers) < len(active_trainers)
        else len(ranked_trainers)
    )
    returning_trainers = set(ranked_trainers[:cutoff]).difference(active_trainers)
    return tuple(sorted(returning_trainers.union(chosen_trainers)))


def draw_next_sample(
    params: ChainParams,
    trainers: Mapping[bytes, TrainerEntry],
    samples: Samples,
    base: int,
    seed: bytes | None,
    selection: Selection | None = None,
) -> Samples:
    """Return the samples of the bases that are still allowed, with a new one for ``base``; none if all take part.

    Args:
        params: The params of the next round.
        trainers: All admitted trainers.
        samples: The earlier samples, by base height.
        base: The height of the block from which the next round starts.
        seed: The result of ``compute_seed``. With None, the new sample has all trainers (SYNC-19).
        selection: The rule that chooses among the available trainers. The default is uniform.
    """
    if not params.sync.draws_samples:
        return {}

    oldest_base = get_oldest_base(params.sync, base)
    kept_samples = {
        height: sample
        for height, sample in samples.items()
        if height >= oldest_base and _is_needed(sample, height, trainers)
    }

    new_sample = tuple(sorted(trainers)) if seed is None else draw_sample(params, trainers, seed, selection)
    return {**kept_samples, base: new_sample}


def _is_needed(sample: tuple[bytes, ...], base: int, trainers: Mapping[bytes, TrainerEntry]) -> bool:
    """Return whether an update from this base can still come. Without a limit on staleness, nothing else ends that."""
    return any(key in trainers and trainers[key].last_used_base < base for key in sample)


def is_in_sample(samples: Samples, trainer: bytes, base: int) -> bool:
    """Return whether a trainer may train from this base."""
    if not samples:  # all trainers take part
        return True

    sample = samples.get(base, ())
    place = bisect.bisect_left(sample, trainer)
    return place < len(sample) and sample[place] == trainer
