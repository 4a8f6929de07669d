"""Privacy attacks: what an attacker who sees the change of a model finds out about the examples that caused it.

They serve to measure what a chain gives away (``flobc experiment leakage``). Attacks by trainers on the model are in
:mod:`flobc.research.attacks`.

An attack gets an :class:`ObservedChange` and the :class:`BackgroundKnowledge` that every party has, and returns an
:class:`AttackResult`. It never gets the private examples. Only the laboratory has them, to compare the finding with
them.
"""

import functools
from collections.abc import Callable

from flobc.research.experiments.privacy_attacks.base import AttackResult, BackgroundKnowledge, ObservedChange
from flobc.research.experiments.privacy_attacks.gradient_matching import invert_gradient
from flobc.research.experiments.privacy_attacks.inference import estimate_labels, find_members, find_prevailing_classes
from flobc.research.experiments.privacy_attacks.linear_inversion import invert_linear_layer

PrivacyAttack = Callable[[ObservedChange, BackgroundKnowledge], AttackResult]

PRIVACY_ATTACKS: dict[str, PrivacyAttack] = {
    "linear_layer": invert_linear_layer,
    "gradient": invert_gradient,
    "labels": estimate_labels,
    "members": find_members,
    "sure_members": functools.partial(find_members, sure=True),
    "prevailing_classes": find_prevailing_classes,
}
"""All privacy attacks by name."""
