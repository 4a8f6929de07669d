"""The contribution statement: how much of the fall of the validators' loss each trainer brought.

**Theory of operation.** A block has each validator's losses of the parent and of the block's model, and the *novelty*
of each update: the part of its score that the chain's last step does not explain. The fall of the loss is divided among
the updates by novelty, length and share. So what anyone could compute from the public models earns nothing.

Each validator's estimates are summed over the blocks. The statement is the trimmed mean of these sums, so a lying
validator is either trimmed or near the honest ones. Its uncertainty is the standard error of this mean.

The input is only certified blocks, so anyone can recompute the statement without a key. It has no effect on the chain.

**Source**: `flobc docs contribution` has the formulas, the measurements, and what can game the statement.
"""

from __future__ import annotations

import dataclasses
import itertools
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
    """The sums of one trainer over some blocks of the configuration that block ``configured_at`` made.

    ``values`` has each validator's estimate. **Shapes**: (validators,).
    """

    values: Floats
    updates: int = 0
    used: int = 0
    configured_at: int = 0


def add_accounts(accounts: Sequence[Account]) -> Account:
    """Return the sum of one or more accounts of one configuration."""
    values = np.sum([item.values for item in accounts], axis=0)
    updates = sum(item.updates for item in accounts)
    return Account(values, updates, sum(item.used for item in accounts), accounts[0].configured_at)


@dataclass(frozen=True)
class Contribution:
    """One trainer's line of a statement.

    ``value`` and its standard ``error`` have the unit of the task's loss. With one validator, ``error`` is None.
    ``used`` counts the updates with a share in a model.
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
    return [
        (item.trainer, Account(values[:, index], 1, int(item.share > 0), block.header.configured_at))
        for index, item in enumerate(decisions)
    ]


def _estimate_values(block: Block) -> Floats:
    """Return each validator's estimate for each scored update. **Shapes**: (validators, updates)."""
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
    absent = [key for key in validators if key not in rows]
    filled = {**rows, **dict.fromkeys(absent, np.median(list(rows.values()), axis=0))} if absent else rows
    return np.stack([filled[key] for key in validators])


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
            own = self._accounts.setdefault(trainer, {})
            own[configured_at] = add_accounts([own[configured_at], *group] if configured_at in own else group)

    def rank(self) -> tuple[Contribution, ...]:
        """Return the contribution of each trainer that has an account, from the highest to the lowest."""
        ranked = [_sum_configurations(key, list(own.values())) for key, own in self._accounts.items()]
        ranked.sort(key=lambda item: (-item.value, item.trainer))
        return tuple(dataclasses.replace(item, rank=rank) for rank, item in enumerate(ranked, 1))

    def build_statement(self, first: int, last: int, missing: Iterable[int] = ()) -> Statement:
        """Return the statement for the added blocks. ``missing`` are the heights that were not added, in order."""
        runs = itertools.groupby(enumerate(missing), lambda pair: pair[1] - pair[0])
        spans = tuple((run[0][1], run[-1][1]) for run in (list(pairs) for _, pairs in runs))
        return Statement(get_chain_id(self._genesis), first, last, spans, self.rank())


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

    **Source**: Tukey and McLaughlin, Sankhya A 25, 1963.
    """
    ordered = sorted(values.tolist())
    kept = ordered[faulty : len(ordered) - faulty]
    mean = math.fsum(kept) / len(kept)
    if len(kept) < 2:
        return mean, None
    winsorised = [kept[0]] * faulty + kept + [kept[-1]] * faulty
    centre = math.fsum(winsorised) / len(winsorised)
    return mean, math.sqrt(math.fsum((value - centre) ** 2 for value in winsorised) / (len(kept) * (len(kept) - 1)))
