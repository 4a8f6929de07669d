"""Count in how many rounds each trainer was. A valid chain can still lack the trainers that its broker has kept out."""

import itertools
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from flobc.protocol.blocks import Block
from flobc.text.formatting import show_count

MAX_NAMED = 12
"""A line names at most this many trainers, so that it fits on a screen."""


@dataclass(frozen=True)
class TrainerRounds:
    """In how many rounds one trainer was.

    Attributes:
        key: Its public key in hexadecimal.
        name: Its name, or the beginning of its key.
        rounds: The number of blocks that have a decided update of it.
    """

    key: str
    name: str
    rounds: int


def list_block_trainers(block: Block) -> set[bytes]:
    """Return the trainers of which a block has a decided update."""
    return {decision.trainer for decision in block.body.decisions}


def list_trainer_rounds(counts: Mapping[bytes, int], get_name: Callable[[bytes], str]) -> tuple[TrainerRounds, ...]:
    """Return the trainers with these numbers of rounds, the one with the fewest first."""
    trainers = [TrainerRounds(key.hex(), get_name(key), rounds) for key, rounds in counts.items()]
    return tuple(sorted(trainers, key=lambda trainer: (trainer.rounds, trainer.name)))


def describe_trainer_rounds(trainers: Sequence[TrainerRounds], num_rounds: int) -> str:
    """Return one line that says in how many of ``num_rounds`` rounds each trainer took part.

    ``trainers`` must be sorted, the fewest rounds first. Only the first ``MAX_NAMED`` trainers are named.

    >>> describe_trainer_rounds([TrainerRounds("", "a", 2), TrainerRounds("", "b", 9), TrainerRounds("", "c", 9)], 9)
    'of 9 rounds, a in 2; b, c in 9'
    """
    if not trainers:
        return "none"
    if trainers[0].rounds == trainers[-1].rounds:
        return f"each of {len(trainers)} in {trainers[0].rounds} of {show_count(num_rounds, 'round')}"

    clauses = []
    for rounds, group in itertools.groupby(trainers[:MAX_NAMED], key=lambda trainer: trainer.rounds):
        names = ", ".join(trainer.name for trainer in group)
        clauses.append(f"{names} in {rounds}")

    if others := trainers[MAX_NAMED:]:
        clauses.append(describe_others(others))
    return f"of {show_count(num_rounds, 'round')}, {'; '.join(clauses)}"


def describe_others(others: Sequence[TrainerRounds]) -> str:
    """Return a summary such as "3 others in 7 to 9" of trainers that are sorted, the fewest rounds first."""
    fewest = others[0].rounds
    most = others[-1].rounds
    span = str(fewest) if fewest == most else f"{fewest} to {most}"
    return f"{show_count(len(others), 'other')} in {span}"
