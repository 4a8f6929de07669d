"""The contribution statement: how much of the fall of the validators' loss each trainer brought.

Theory of operation: a block has each validator's losses of the parent and of the block's model, and the *novelty*
of each update: the part of its score that the chain's last step does not explain. The fall of the loss is divided among
the updates by novelty, length and share. So what anyone could compute from the public models earns nothing.

Each validator's estimates are summed over the blocks. The statement is the trimmed mean of these sums, so a lying
validator is either trimmed or near the honest ones. Its uncertainty is the standard error of this mean.

The input is only certified blocks, so anyone can recompute the statement without a key. It has no effect on the chain.

`flobc docs contribution` has the formulas, the measurements, and what can game the statement.
"""

from __future__ import annotations

import dataclasses
import math
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

import numpy as np
import numpy.typing as npt

from flobc.protocol.blocks import Block
from flobc.protocol.genesis import Genesis, get_chain_id
from flobc.protocol.params import ChainParams
from flobc.protocol.quorum import get_fault_tolerance
from flobc.protocol.update_protection import get_protection

Floats = npt.NDArray[np.float64]


@dataclass(frozen=True)
class Account:
    """The sums of one trainer over some blocks of one configuration.

    Attributes:
        values: Each validator's estimate of the contribution, in the unit of the task's loss. Shape (validators,).
        updates: The number of the trainer's updates that these blocks decide.
        used: The number of those with a share in a model.
        configured_at: The height of the block that made the configuration.
    """

    values: Floats
    updates: int = 0
    used: int = 0
    configured_at: int = 0


def add_accounts(accounts: Sequence[Account]) -> Account:
    """Return the sum of one or more accounts of one configuration."""
    return Account(
        values=np.sum([account.values for account in accounts], axis=0),
        updates=sum(account.updates for account in accounts),
        used=sum(account.used for account in accounts),
        configured_at=accounts[0].configured_at,
    )


@dataclass(frozen=True)
class Contribution:
    """One trainer's line of a statement.

    Attributes:
        rank: Its place in the statement; 1 is the highest contribution.
        trainer: Its public key.
        value: Its part of the fall of the loss, in the unit of the task's loss.
        error: The standard error of ``value``, or None if the chain has only one validator.
        updates: The number of its decided updates.
        used: The number of those with a share in a model.
    """

    rank: int
    trainer: bytes
    value: float
    error: float | None
    updates: int
    used: int


@dataclass(frozen=True)
class Statement:
    """The contributions in the blocks ``first`` to ``last``, by rank.

    ``missing`` has the first and last height of each run of blocks that is not included, because it was not available.
    """

    chain: bytes
    first: int
    last: int
    missing: tuple[tuple[int, int], ...]
    contributions: tuple[Contribution, ...]


def find_obstacle(params: ChainParams) -> str | None:
    """Return why a chain with these params has no contribution statement, or None if it has one."""
    mode = params.scoring.mode
    if not get_protection(params).validators_read_updates:
        return "This chain has no contribution statement, because secure aggregation hides what each update did."
    if mode == "joint":
        return None
    return (
        f"This chain has no contribution statement, because with --scoring {mode} its blocks lack the validators' "
        "losses; start a chain with --scoring joint."
    )


def estimate_block(block: Block) -> list[tuple[bytes, Account]]:
    """Return, for each decision of a certified block, the update's trainer and an account with the update's value.

    An update is worth 0 if it was not scored, or if the block took no step.
    """
    decisions = block.body.decisions
    values = np.zeros((len(block.header.validators), len(decisions)))
    if block.body.passes and block.body.scored and block.header.model_step is not None:
        values[:, block.body.scored] = _estimate_values(block)

    configured_at = block.header.configured_at
    accounts = []
    for index, decision in enumerate(decisions):
        account = Account(values[:, index], updates=1, used=int(decision.share > 0), configured_at=configured_at)
        accounts.append((decision.trainer, account))
    return accounts


def _estimate_values(block: Block) -> Floats:
    """Return each validator's estimate of how much each scored update lowered the loss.

    A validator divides the fall of its loss among the updates. With ``length = share * norm``, an update gets
    ``fall * length * novelty / sum(length * max(|score|, |novelty|))``, where the sum runs over all scored updates.

    Returns:
        The estimates, with the shape (validators, updates).
    """
    body = block.body
    lengths = np.array([float(body.decisions[index].share * body.headers[index].norm) for index in body.scored])

    estimates = {}
    for validator, measurement in body.passes[-1].measurements.items():
        parent_loss, model_loss = read_losses((measurement.parent, measurement.model))
        # A loss that is not finite is stored as the largest float. A fall from there would outweigh all other blocks.
        fall = max(parent_loss - model_loss, 0) if parent_loss < np.finfo(np.float32).max else 0
        magnitudes = np.maximum(np.abs(measurement.scores), np.abs(measurement.novelties))
        total = lengths @ magnitudes or 1  # if the sum is 0, so are all numerators
        estimates[validator] = fall * lengths * measurement.novelties / total
    return _fill_absent(block.header.validators, estimates)


def _fill_absent(validators: Sequence[bytes], rows: Mapping[bytes, Floats]) -> Floats:
    """Return the rows in the order of ``validators``. A validator without a row gets the median of the others."""
    median = np.median(list(rows.values()), axis=0)
    return np.stack([rows.get(key, median) for key in validators])


def read_losses(bits: Sequence[int]) -> Floats:
    """Return the losses that a block stores as the bits of binary32 numbers (JOINT-4)."""
    return np.array(bits, np.uint32).view(np.float32).astype(np.float64)


class ContributionTotals:
    """Sums accounts by trainer. Its memory does not grow with the number of blocks.

    Estimates are trimmed for each configuration by itself, because each has its own validators.
    """

    def __init__(self, genesis: Genesis) -> None:
        self._genesis = genesis
        self._accounts: dict[bytes, dict[int, Account]] = {}

    def add(self, accounts: Iterable[tuple[bytes, Account]]) -> None:
        """Add accounts, each given with its trainer."""
        groups: dict[tuple[bytes, int], list[Account]] = defaultdict(list)
        for trainer, account in accounts:
            groups[trainer, account.configured_at].append(account)

        for (trainer, configured_at), group in groups.items():
            by_configuration = self._accounts.setdefault(trainer, {})
            if configured_at in by_configuration:
                group.insert(0, by_configuration[configured_at])
            by_configuration[configured_at] = add_accounts(group)

    def rank(self) -> tuple[Contribution, ...]:
        """Return the contribution of each trainer that has an account, from the highest to the lowest."""
        ranked = [_sum_configurations(key, list(accounts.values())) for key, accounts in self._accounts.items()]
        ranked.sort(key=lambda contribution: (-contribution.value, contribution.trainer))
        return tuple(dataclasses.replace(contribution, rank=rank) for rank, contribution in enumerate(ranked, 1))

    def build_statement(self, first: int, last: int, missing: Iterable[int] = ()) -> Statement:
        """Return the statement for the added blocks.

        Args:
            first: The height of the first block that the statement covers.
            last: The height of the last one.
            missing: The heights between them that were not added, in ascending order.
        """
        return Statement(get_chain_id(self._genesis), first, last, _find_spans(missing), self.rank())


def _find_spans(heights: Iterable[int]) -> tuple[tuple[int, int], ...]:
    """Return the first and last height of each run of consecutive heights."""
    spans: list[tuple[int, int]] = []
    for height in heights:
        if spans and spans[-1][1] == height - 1:
            spans[-1] = (spans[-1][0], height)
        else:
            spans.append((height, height))
    return tuple(spans)


def _sum_configurations(trainer: bytes, accounts: Sequence[Account]) -> Contribution:
    """Return a trainer's contribution from its accounts, one for each configuration. The caller sets the rank.

    The value is the sum of the accounts' trimmed means. Their standard errors are combined as independent errors.
    """
    trimmed_means = [_trim(account.values, get_fault_tolerance(len(account.values))) for account in accounts]
    errors = [error for _, error in trimmed_means if error is not None]
    return Contribution(
        rank=0,
        trainer=trainer,
        value=math.fsum(value for value, _ in trimmed_means),
        error=math.hypot(*errors) if errors else None,
        updates=sum(account.updates for account in accounts),
        used=sum(account.used for account in accounts),
    )


def _trim(values: Floats, num_faulty: int) -> tuple[float, float | None]:
    """Return the mean without the ``num_faulty`` lowest and highest values, and its standard error.

    The error follows from the winsorised variance, as in Tukey and McLaughlin, Sankhya A 25, 1963.
    """
    sorted_values = sorted(values.tolist())
    middle_values = sorted_values[num_faulty : len(sorted_values) - num_faulty]
    mean = math.fsum(middle_values) / len(middle_values)
    if len(middle_values) < 2:
        return mean, None

    winsorised = [middle_values[0]] * num_faulty + middle_values + [middle_values[-1]] * num_faulty
    centre = math.fsum(winsorised) / len(winsorised)
    return mean, math.sqrt(
        math.fsum((value - centre) ** 2 for value in winsorised) / (len(middle_values) * (len(middle_values) - 1))
    )
