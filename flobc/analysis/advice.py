"""Say in one sentence what to do about all notices with the same cause."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from flobc.analysis.problem_notices import MAX_SHOWN, Notice, list_sentences
from flobc.chain.annotations import Annotations

_ADVICE = {
    "low_trust": "Check the labels and preprocessing of {}, whose updates lost weight for low trust.",
    "low_score": "Check the labels and preprocessing of {}, whose updates were rejected for their scores.",
    "fault": "Check the release and the task of {}, whose updates were faulty.",
    "shortened": "Check the scale of the data of {}, whose updates were shortened.",
    "late": "Find a faster machine for {}, whose updates arrived late.",
    "rule": "Check the data of {}, whose weight the aggregation rule lowered.",
    "claim": "Check the size of {} and agree on it, because such a large claim counts only in part.",
    "opposed": "Train for more rounds and check {}, whose updates worked against the others.",
    "regression": "Lower the learning rate, because full steps make the model worse and it has learnt little.",
    "high_loss": "Check the learning rate, the data and the trainers, because the model does not learn.",
    "too_few": "Fix the trainers that are rejected or absent, because too few updates are usable for a step.",
    "masked_steps": "Check the data and the code at every site, because the chain refuses most sums of masked updates.",
    "masking_keys": "Find the trainer or validator that keeps starting again, because it costs the chain its rounds.",
    "misfit": "Check the codes, units and labels of {}, whose data the model does not fit.",
    "long_first_update": "Check the units of {}, whose first update was far longer than the others.",
    "stopped": "Start {} again, because the training continues without their data.",
    "failed": "Read the log of {}, whose training failed.",
    "budget_spent": "Expect no more updates from {}, whose privacy budget is spent.",
    "finished": "Give all sites the same number of steps, because the script of {} has finished before the others.",
    "deadline": "Check the machine and the connection of {}, whose updates missed a deadline.",
    "unknown": "Check the machine and the connection of {}, whose updates do not arrive.",
}
"""What to do about each cause, in one sentence that fits one party or several."""


@dataclass(frozen=True)
class Advice:
    """One ``sentence`` that says what to do about all notices with a ``cause``. Their texts are the ``evidence``."""

    cause: str
    sentence: str
    evidence: Sequence[str]


def list_advice(notices: Sequence[Notice], annotations: Annotations) -> list[Advice]:
    """Return what to do about each cause of these notices."""
    advice = []
    for cause in dict.fromkeys(notice.cause for notice in notices):
        group = [notice for notice in notices if notice.cause == cause]
        names = _join_names(name for notice in group for name in notice.list_names(annotations))
        advice.append(Advice(cause, _ADVICE[cause].format(names), list_sentences(group, annotations)))
    return advice


def _join_names(names: Iterable[str]) -> str:
    """Return sorted names as ``a, b and c``. Those beyond ``MAX_SHOWN`` are only counted."""
    sorted_names = sorted(names)
    if len(sorted_names) > MAX_SHOWN:
        sorted_names[MAX_SHOWN:] = [f"{len(sorted_names) - MAX_SHOWN} more"]
    if len(sorted_names) < 2:
        return "".join(sorted_names)
    return f"{', '.join(sorted_names[:-1])} and {sorted_names[-1]}"
