"""The contribution statement: how much of the fall of the validators' loss each trainer brought.

**Theory of operation.** A block has each validator's losses of the parent and of the block's model, and the *novelty*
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
    """Return the trainer and the account of each decision of a certified block."""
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
    """Return each validator's estimate for each scored update, with the shape (validators, updates)."""
    body = block.body
    lengths = np.array([float(body.decisions[index].share * body.headers[index].norm) for index in body.scored])

    estimates = {}
    for key, measured in body.passes[-1].measurements.items():
        parent, model = read_losses((measured.parent, measured.model))
        # A parent without a finite loss has the largest possible one, which would outweigh all other blocks.
        fall = max(parent - model, 0) if parent < np.finfo(np.float32).max else 0
        sizes = np.maximum(np.abs(measured.scores), np.abs(measured.novelties))
        estimates[key] = fall * lengths * measured.novelties / (lengths @ sizes or 1)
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
        ranked = [_sum_configurations(key, list(own.values())) for key, own in self._accounts.items()]
        ranked.sort(key=lambda item: (-item.value, item.trainer))
        return tuple(dataclasses.replace(item, rank=rank) for rank, item in enumerate(ranked, 1))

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
    """Return a trainer's line without its rank. The errors of different configurations count as independent."""
    trimmed = [_trim(item.values, get_fault_tolerance(len(item.values))) for item in accounts]
    errors = [error for _, error in trimmed if error is not None]
    return Contribution(
        rank=0,
        trainer=trainer,
        value=math.fsum(value for value, _ in trimmed),
        error=math.hypot(*errors) if errors else None,
        updates=sum(item.updates for item in accounts),
        used=sum(item.used for item in accounts),
    )


def _trim(values: Floats, faulty: int) -> tuple[float, float | None]:
    """Return the mean without the ``faulty`` lowest and highest values, and its standard error.

    The error follows from the winsorised variance, as in Tukey and McLaughlin, Sankhya A 25, 1963.
    """
    ordered = sorted(values.tolist())
    kept = ordered[faulty : len(ordered) - faulty]
    mean = math.fsum(kept) / len(kept)
    if len(kept) < 2:
        return mean, None

    winsorised = [kept[0]] * faulty + kept + [kept[-1]] * faulty
    centre = math.fsum(winsorised) / len(winsorised)
    return mean, math.sqrt(math.fsum((value - centre) ** 2 for value in winsorised) / (len(kept) * (len(kept) - 1)))
