"""The requests that both sides run, and what is recorded of a run."""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from flobc.chain.summary import get_trust_shares
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.trust import WEIGHT_ONE

TASK_FILE = Path(__file__).with_name("padded_task.py")
DURATION_S = 36
"""How long a chain trains. That is eight rounds if each waits for the slow group."""
STOP_AT_S = 6
"""When a validator is killed."""
GROUP = [4, 5]
"""The trainers that are slow or attack."""
SLOWDOWN = 3
ATTACKS = {"noisy": "gaussian:std=0.3", "reversing": "sign_flip:factor=3"}
"""The group's attack, by condition. Noise costs no trust under ``penalty``, so there is also one that does."""
SCHEMES = ("bsp", "ssp", "bap")
POLICIES = ("none", "flobc", "penalty")
SEEDS = 3
"""How many seeds a row has if one run says too little. Under ``ssp`` and ``bap``, milliseconds decide which updates a
block has: with trainings that were 1 % longer, a simulation of ``slow/bap`` made 20 blocks instead of 26."""


@dataclass(frozen=True)
class Row:
    """One request, which both sides run with ``seeds`` seeds.

    Rows with the same ``condition`` differ in one setting, so their order can be compared.
    """

    condition: str
    setting: str
    sync: str = "bsp"
    trust: str = "penalty"
    trainers: int = 6
    validators: int = 4
    seeds: int = 1

    @property
    def name(self) -> str:
        return f"{self.condition}/{self.setting}"

    @property
    def attacks(self) -> tuple[str, ...]:
        return (f"{ATTACKS[self.condition]}@{GROUP}",) if self.condition in ATTACKS else ()

    def build_parameters(self, seed: int) -> dict[str, str | int]:
        """Return the parameters that the chains of both sides get. All others have their defaults."""
        return {
            "task": f"{TASK_FILE}:varying",
            "partition": "dirichlet:0.5",
            "trainers": self.trainers,
            "validators": self.validators,
            "sync": self.sync,
            "trust": self.trust,
            "seed": seed,
        }


ROWS = (
    *(Row(condition, sync, sync=sync, seeds=SEEDS) for condition in ("equal", "slow") for sync in SCHEMES),
    *(Row(condition, trust, trust=trust) for condition in ("honest", *ATTACKS) for trust in POLICIES),
    *(Row("stopped", f"{10 - count}:{count}", trainers=10 - count, validators=count) for count in (3, 4, 7)),
)


@dataclass(frozen=True)
class Round:
    """What a block says. The lists have a value from 0 to 1 for each trainer, by its number.

    Attributes:
        time_s: When the block was certified, since the trainers began.
        accuracy: That of its model on the test set.
        weights: The shares of its aggregate.
        trust: The shares of all trust after it.
    """

    time_s: float
    accuracy: float
    weights: list[float]
    trust: list[float]


def describe_round(state: ChainState, trainer_keys: Sequence[bytes], time_s: float, accuracy: float) -> Round:
    """Return the record of a state's newest block, with the trainers in the order of ``trainer_keys``."""
    weights = []
    for key in trainer_keys:
        share = sum(decision.share for decision in state.head.accepted if decision.trainer == key)
        weights.append(share / WEIGHT_ONE)

    trust_by_key = get_trust_shares(state)
    return Round(time_s, accuracy, weights, trust=[trust_by_key[key] for key in trainer_keys])
