"""Which trainers are *due*: a round makes a step only with the updates of enough of them (SYNC-29 to SYNC-31).

Theory of operation: the broker decides which updates reach the validators. If rounds went on with those that arrive,
it could make a few attackers the majority. A round stops waiting for a silent trainer (``presence.py``), and after some
rounds this trainer is not active either. But silence is what the broker can cause, so it never ends being due. Only a
trainer's own signed leave does, or a fault of its own, or a plan.

Newcomers are not due, or anyone who may join could stop the chain by doing nothing.
docs/development/design/consensus.md has the rejected alternatives.
"""

from collections.abc import Mapping, Sequence

from flobc.protocol.consensus.trainer_entry import TrainerEntry
from flobc.protocol.consensus.trainer_sampling import takes_place
from flobc.protocol.params import ChainParams
from flobc.protocol.sync_schemes import count_needed
from flobc.protocol.trust import TrustState


def list_due_trainers(trust: TrustState, trainers: Mapping[bytes, TrainerEntry]) -> tuple[bytes, ...]:
    """Return the established trainers that have not left, in ascending order of key (SYNC-29)."""
    past_probation = [key for key, entry in trust.entries.items() if not entry.probation]
    return tuple(sorted(key for key in past_probation if _has_begun_and_stays(trainers[key])))


def _has_begun_and_stays(entry: TrainerEntry) -> bool:
    # Some trust policies have no probation, so a newcomer must also have had an update accepted.
    has_begun = entry.by_genesis or entry.last_accepted_height is not None
    return has_begun and not entry.status.has_left


def select_drawn(
    params: ChainParams, trainers: Mapping[bytes, TrainerEntry], due_trainers: Sequence[bytes], sample: Sequence[bytes]
) -> tuple[bytes, ...]:
    """Return the trainers that are due in a round with this sample (SYNC-31).

    If the sample contains all ``due_trainers``, they all stay due. Otherwise only the drawn ones that are present and
    available are due.
    """
    drawn_trainers = set(sample)
    if drawn_trainers.issuperset(due_trainers):
        return tuple(due_trainers)
    return tuple(key for key in due_trainers if key in drawn_trainers and takes_place(params, trainers[key]))


def can_sample(params: ChainParams, trust: TrustState, trainers: Mapping[bytes, TrainerEntry]) -> bool:
    """Return whether enough due trainers are present and available to draw a sample from them (SYNC-31).

    Without this rule, the broker could keep honest trainers silent until only its accomplices are left to draw from.
    """
    due_trainers = list_due_trainers(trust, trainers)
    num_candidates = sum(takes_place(params, trainers[key]) for key in due_trainers)
    return num_candidates >= count_needed(params.sync, len(due_trainers))
