"""Decide whether a chain's model has converged, and say how to end the training and export the best model.

Theory of operation: a loss that no longer falls can mean two things: the model is finished, or it is stuck. So
``has_converged`` also requires that neither known cause of a stall shows in the last ``BLOCKS`` blocks:

- Attackers that cancel the others' updates, and a learning rate that is too low, leave most scores far from 0.
- A learning rate that is too high leaves a poor model, whose loss jumps or whose steps the backstop shortens.

In doubt, the answer is no. Convergence is no fault, so it is not a notice. It has no effect on the chain.

`flobc docs notices` has the conditions.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from statistics import fmean, median, median_high
from typing import NamedTuple

from flobc.analysis.data_coverage import DataCoverage
from flobc.chain.annotations import Annotations
from flobc.protocol.blocks import Backstop, Block
from flobc.protocol.genesis import SCORE_ONE

BLOCKS = 60
"""With 40, digits counted as converged while its loss still had a fifth to a third to lose."""
_MIN_MEASURED = 3 * BLOCKS // 4
"""A block without usable updates has no measurement. A chain with many such blocks has another problem."""
_LEAST_FALL = 0.02
"""A loss still falls if it loses this part of itself, or of its distance from a constant answer's if that is less."""
_NEGLIGIBLE_LOSS = 0.001
"""A smaller fall never counts, because a loss near 0 can halve again and again."""
_MAX_SCORE = 0.5
"""Converged chains had mean scores below 0.35. Those that attackers or a low rate held back had 0.65 and more."""
_GOOD_LOSS = 0.25
"""Below this, a model is good even if its loss jumps. Digits that a high rate had spoiled stayed above 0.3."""
_GOOD_MASKED_LOSS = 0.1
"""Masked updates have no scores, so only a very good model shows that no attacker holds it back."""
_LEARNT_LOSS = 0.95
"""Weak predictors beat a constant answer by a tenth."""
_STEADY_RANGE = 0.05
"""The loss of a weak predictor that has converged varies by less than this part of itself."""
_STEADY_BACKSTOPS = 0.25
"""With a rate that is too high, the loss can be steady only because the backstop shortens most steps."""


class Progress(NamedTuple):
    """What one block says about the training.

    Attributes:
        configured_at: The block that appointed its validators and params.
        loss: The validators' median loss of the parent's model, where a constant answer has 1.
        score: The median score of its updates, from -1 to 1; None if they are masked.
        has_backstop: Whether the backstop shortened or cancelled its step.
    """

    configured_at: int
    loss: float
    score: float | None
    has_backstop: bool


def read_progress(block: Block, losses: Sequence[float]) -> Progress | None:
    """Return what a block says about the training, given the validators' relative ``losses`` of its parent's model.

    Return None if there are no losses, as on a chain without joint scoring.
    """
    if not losses:
        return None
    scores = [block.body.decisions[index].score / SCORE_ONE for index in block.body.scored]
    score = median_high(scores) if scores else None
    has_backstop = block.header.backstop > Backstop.PLAIN_STEP
    return Progress(block.header.configured_at, median_high(losses), score, has_backstop)


def has_converged(recent: Sequence[Progress | None]) -> bool:
    """Return whether the model is good and no longer improves. ``recent`` has an item for each of the last blocks."""
    measured_blocks = [progress for progress in recent[-BLOCKS:] if progress is not None]
    if len(recent) < BLOCKS or len(measured_blocks) < _MIN_MEASURED:
        return False
    # Losses are not comparable across a reconfiguration: new validators have other data, and new rules may end a stall.
    if measured_blocks[0].configured_at != measured_blocks[-1].configured_at:
        return False

    # Compare the median loss of the newer half with the lowest of the older half, so that noise is not seen as a fall.
    half = len(measured_blocks) // 2
    lowest_old_loss = min(progress.loss for progress in measured_blocks[:half])
    new_loss = median(progress.loss for progress in measured_blocks[half:])
    if lowest_old_loss - new_loss > max(_NEGLIGIBLE_LOSS, _LEAST_FALL * min(new_loss, 1 - new_loss)):
        return False

    scores = [progress.score for progress in measured_blocks if progress.score is not None]
    if not scores:  # the updates are masked
        return new_loss < _GOOD_MASKED_LOSS
    return abs(fmean(scores)) < _MAX_SCORE and (new_loss < _GOOD_LOSS or _is_steady(measured_blocks))


def _is_steady(measured: Sequence[Progress]) -> bool:
    """Return whether the loss is clearly below a constant answer's, and stays level while the backstop rarely acts."""
    highest = max(progress.loss for progress in measured)
    lowest = min(progress.loss for progress in measured)
    backstop_share = fmean(progress.has_backstop for progress in measured)
    return highest < _LEARNT_LOSS and highest - lowest < _STEADY_RANGE * highest and backstop_share < _STEADY_BACKSTOPS


@dataclass(frozen=True)
class ChainCommands:
    """How commands name one chain.

    Attributes:
        location: The arguments of ``flobc model export`` that name it.
        ending: A sentence on how to end its training, with ``HEIGHT`` for the last block; empty if there is none.
    """

    location: str
    ending: str = ""


_END_RELEASE = "helm upgrade {} CHART -n {} --reuse-values --set rounds=HEIGHT"
END_SYSTEM = "flobc up --dir {} --rounds HEIGHT"
ANY_CHAIN = ChainCommands(
    "PATH",
    f"End a Helm release's training with `{_END_RELEASE.format('RELEASE', 'NAMESPACE')}`, and a local system's with "
    f"`{END_SYSTEM.format('DIR')}`.",
)
"""For a service, which does not know how it was started."""


def build_release_commands(name: str, namespace: str) -> ChainCommands:
    """Return the commands for a Helm release."""
    ending = f"End the training with `{_END_RELEASE.format(name, namespace)}`."
    return ChainCommands(f"--release {name} -n {namespace}", ending)


def describe_convergence(
    height: int, commands: ChainCommands, annotations: Annotations, coverage: DataCoverage | None = None
) -> str:
    """Return that the model has converged at this height, and what to do.

    Args:
        height: The chain's newest block.
        commands: The words with which commands name the chain and end its training.
        annotations: The chain's planned rounds and its study. A study gets no advice, because its settings are fixed.
        coverage: How much of the training data has a trainer, or None if the caller does not know.
    """
    evidence = f"the validators' loss has not fallen noticeably in the {BLOCKS} blocks up to {height}"
    if coverage is not None and coverage.unused:
        finding = (
            f"The model may have converged on only part of the data: {evidence}, but {coverage.describe()}. "
            "Run the missing trainers before you accept this model."
        )
    else:
        finding = f"The model has converged: {evidence}."
    if annotations.study is not None:
        return finding

    sentences = [finding]
    has_ended = annotations.rounds is not None and height >= annotations.rounds
    if commands.ending and not has_ended:
        sentences.append(commands.ending.replace("HEIGHT", str(height)))
    sentences.append(f"Export the best model with `flobc model export {commands.location} --height best --out model`.")
    return " ".join(sentences)
