"""Let the validators of one process approve plans, so that a resumed run can train with other settings (CHAIN-34)."""

from dataclasses import replace

from flobc.config.parameters import PARAMETERS
from flobc.learning.task_api.train_settings import (
    TrainSettings,
    decode_train_settings,
    encode_train_settings,
    list_train_settings,
)
from flobc.protocol.certificates import find_configuration
from flobc.protocol.configuration import Plan
from flobc.protocol.consensus.state import ApprovalEntry, ChainState
from flobc.protocol.encoding import compute_digest
from flobc.protocol.identity import Identity
from flobc.protocol.messages import Approve, encode_record, sign


def get_training(state: ChainState, height: int) -> TrainSettings:
    """Return the settings with which trainers train from the model of ``height``."""
    _, configuration = find_configuration(state.genesis, state.reconfigurations, height + 1)
    return decode_train_settings(configuration.training).at_round(height)


def build_training_plan(state: ChainState, wanted: TrainSettings) -> Plan | None:
    """Return the plan that changes the chain's training settings to ``wanted``, or None if it has them already."""
    if decode_train_settings(state.configuration.training) == wanted:
        return None

    configuration = replace(state.configuration, training=encode_train_settings(wanted))
    return Plan(state.chain, state.configured_at, configuration)


def build_approval(state: ChainState, validator: Identity, plan: Plan | None) -> bytes | None:
    """Return the signed record with which a validator approves ``plan``, or withdraws its approval if that is None.

    Return None if the record would have no effect: the validator is no member, or its last approval says the same.
    """
    if validator.public_key not in state.validators:
        return None

    last_approval = state.core.approvals.get(validator.public_key, ApprovalEntry(0, None))
    plan_digest = None if plan is None else compute_digest(plan)
    if last_approval.plan == plan_digest:
        return None

    approval = Approve(state.chain, validator.public_key, last_approval.number + 1, plan)
    return encode_record(sign(approval, validator))


def describe_steering(state: ChainState, wanted: TrainSettings, rounds: int) -> list[str]:
    """Return sentences on how the training of a resumed run changes, and on rounds after the end of its schedule."""
    current_values = list_train_settings(decode_train_settings(state.configuration.training))
    changes = [
        f"{PARAMETERS[name].flag} {PARAMETERS[name].show(value)}"
        for name, value in list_train_settings(wanted).items()
        if value not in (None, current_values[name])
    ]

    sentences = []
    if changes:
        sentences.append(
            f"Block {state.height + 1} changes the training to {' '.join(changes)}. Round {state.height + 2} is the "
            f"first to use this, with the learning rate {wanted.at_round(state.height + 1).learning_rate:.3g}."
        )

    if state.height and wanted.schedule != "constant" and wanted.schedule_rounds < rounds:
        sentences.append(
            f"The {wanted.schedule} schedule ends in round {wanted.schedule_rounds}, and later rounds keep its last "
            f"learning rate, {wanted.at_round(rounds).learning_rate:.3g}; to extend it, raise --schedule-rounds."
        )
    return sentences
