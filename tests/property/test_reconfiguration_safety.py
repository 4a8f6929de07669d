"""No fork and no lost block while validators change, lie and leave, and while the broker splits and loses the log.

Each seed is one history. Honest validators run their real duties. A liar runs them too, but on every log at once and
without a memory of its seals, so it equivocates wherever logs differ ("Twins", Bano et al. 2021). Operators approve
different plans on different logs.
"""

import random
from collections import Counter
from dataclasses import replace

import pytest

from flobc.protocol.blocks import Block
from flobc.protocol.configuration import Configuration, Plan
from flobc.protocol.consensus.log_recovery import LockedRound, is_behind
from flobc.protocol.consensus.state import ChainState, build_initial_state
from flobc.protocol.consensus.state_machine import Step, take_record
from flobc.protocol.genesis import Genesis
from flobc.protocol.identity import Identity
from flobc.protocol.messages import Approve, UpdateHeader, encode_record, sign
from flobc.protocol.roles import validator as rules
from flobc.protocol.roles.light_client import LightClient
from flobc.protocol.roles.log_checkpoint import LockKeeper
from tests.support.dialogue import Chain, build_params, identities
from tests.support.reconfiguration import list_keys, list_recovery_records
from tests.support.replica import Replica

POOL = 7
TURNS = 60


class Log(list[bytes]):
    """One version of the log. Each record is applied once, for all its readers."""

    def __init__(self, genesis: Genesis, steps: list[Step] | None = None) -> None:
        super().__init__()
        self.state = build_initial_state(genesis)
        self.steps: list[Step] = []
        self.keeper = LockKeeper(self.state)
        self.updates: dict[bytes, UpdateHeader] = {}
        for step in steps or ():
            self._take(step)

    def append(self, record: bytes) -> None:
        self._take(take_record(self.state, record))

    def _take(self, step: Step) -> None:
        super().append(step.record)
        self.steps.append(step)
        self.state = step.after
        if step.broken is None:
            self.keeper.take(step)


class Validator(Replica):
    """A validator that stores its sealed round, and writes it to a log that lacks it (CHAIN-22)."""

    log: Log
    locked: LockedRound | None = None
    stored = (0, True)

    def read_from(self, log: list[bytes]) -> None:
        super().read_from(log)
        if self.locked is not None and is_behind(self.log.state, self.locked):
            for record in list_recovery_records(self.identity, self.locked):
                log.append(record)

    def catch_up(self, until: int | None = None) -> None:
        for step in self.log.steps[self.offset :]:
            if step.is_recovery:
                self.role = rules.on_recovered(self.role)
            if step.after.height > step.before.height:
                self.role = rules.forget_old(self.role, step.after)
        self.offset = len(self.log)
        self.state = self.log.state
        keeper = self.log.keeper
        if keeper.progress > self.stored and (locked := keeper.build()) is not None:
            self.stored = locked.progress
            self.locked = locked if self.identity.public_key in locked.senders else self.locked


class History:
    """One run. With ``splits``, the broker shows validators different logs; otherwise it only loses the log."""

    def __init__(self, seed: int, *, splits: bool, forgets_seals: bool = False) -> None:
        self.random = random.Random(seed)
        self.splits = splits
        self.forgets_seals = forgets_seals
        scheme = self.random.choice(("bsp", "bap"))
        self.chain = Chain(4, 2, build_params(scheme, max_staleness=1))
        self.genesis = self.chain.genesis
        self.pool = identities("validator", POOL)
        self.liar = self.random.choice(self.chain.validators)
        self.logs = [Log(self.genesis)]
        self.twins = [self.start(self.liar, self.logs[0])]
        self.honest = [self.start(one, self.logs[0]) for one in self.pool if one.public_key != self.liar.public_key]
        self.away: set[bytes] = set()
        self.number = 1

    def start(self, signer: Identity, log: Log) -> Validator:
        return Validator(0, signer, self.genesis, log, lambda *_: 0)

    def list_on(self, log: Log) -> list[Validator]:
        return [one for one in (*self.honest, *self.twins) if one.log is log]

    def turn(self) -> None:
        """Let the readers of each log act for a while, in a random order. Time passes if none has anything to do."""
        for log in self.logs:
            nodes = [one for one in self.list_on(log) if one.identity.public_key not in self.away]
            self.train(log, nodes)
            self.random.shuffle(nodes)
            if not [one for one in nodes * 2 if one.step()]:
                for one in nodes:
                    one.expire()

    def train(self, log: Log, nodes: list[Validator]) -> None:
        self.chain.state = log.state
        if log.state.head_digest not in log.updates:
            log.updates = {log.state.head_digest: self.chain.update(0), b"": self.chain.update(1)}
        for one in nodes:
            one.catch_up()
            for header in log.updates.values():
                one.deliver(header)

    def propose(self) -> None:
        log = self.random.choice(self.honest).log
        state = log.state
        keys = list_keys(self.random.sample(self.pool, self.random.randint(4, POOL)))
        plan = Plan(state.chain, state.configured_at, Configuration(keys, state.params, state.genesis.training))
        self.number += 1
        self.away.clear()
        for one in self.list_on(log):
            if one.identity.public_key in state.validators:
                log.append(
                    encode_record(sign(Approve(state.chain, one.identity.public_key, self.number, plan), one.identity))
                )

    def depart(self) -> None:
        """Validators that are neither in force nor incoming on their log stop, until the next plan."""
        self.away = {
            one.identity.public_key
            for one in self.honest
            if not rules.takes_part(one.log.state, one.identity.public_key)
        }

    def lose_log(self) -> None:
        self.logs.append(Log(self.genesis))
        self.move([*self.honest], self.logs[-1])

    def split(self) -> None:
        """Show some validators a log that ends a little earlier and then goes its own way."""
        old = self.random.choice(self.honest).log
        self.logs.append(Log(self.genesis, old.steps[: max(0, len(old) - self.random.randint(0, 25))]))
        self.move(self.random.sample(self.honest, self.random.randint(1, POOL - 1)), self.logs[-1])

    def move(self, validators: list[Validator], log: Log) -> None:
        self.twins.append(self.start(self.liar, log))
        for one in self.random.sample(validators, len(validators)):
            if self.forgets_seals:
                one.role = replace(one.role, seal=None)
                one.locked = None
            one.read_from(log)
            one.catch_up()
            if self.random.random() < 0.5:
                one.step()  # it acts before the others have arrived

    def play(self) -> None:
        events = [*[self.propose] * 4, self.depart, self.lose_log, *[self.split] * (2 * self.splits)]
        for _ in range(TURNS):
            if self.random.random() < 0.15:
                self.random.choice(events)()
            self.turn()

    def list_blocks(self) -> list[Block]:
        return [step.committed for log in self.logs for step in log.steps if step.committed is not None]

    def count_forks(self) -> int:
        headers = {block.header for block in self.list_blocks()}
        return len(headers) - len({header.height for header in headers})

    def finish(self) -> ChainState:
        """The liar falls silent, and all others make two more blocks on the newest log."""
        self.twins.clear()
        self.away.clear()
        log = self.logs[-1]
        goal = max((block.height for block in self.list_blocks()), default=0) + 2
        for _ in range(TURNS):
            if log.state.height >= goal:
                return log.state
            self.turn()
        raise AssertionError(f"the chain stands at block {log.state.height} instead of {goal}")


def check(seed: int) -> Counter[str]:
    """CHAIN-17, CHAIN-21: one header per height on all logs together, and the genesis alone proves each of them."""
    history = History(seed, splits=bool(seed % 2))
    history.play()
    if not history.splits:  # a broker that splits the log can always stop the chain
        history.finish()
    assert history.count_forks() == 0, seed
    by_height = {block.height: block for block in history.list_blocks()}
    assert sorted(by_height) == list(range(1, len(by_height) + 1)), seed
    client = LightClient(history.genesis)
    for _, block in sorted(by_height.items()):
        client.accept(block.header, block.certificate)
    recoveries = sum(step.is_recovery for log in history.logs for step in log.steps)
    return Counter(blocks=len(by_height), reconfigurations=len(client.reconfigurations), recoveries=recoveries)


@pytest.mark.parametrize(
    "seeds",
    [range(4), pytest.param(range(4, 40), marks=pytest.mark.slow), pytest.param(range(1000), marks=pytest.mark.soak)],
    ids=["4", "40", "1000"],
)
def test_no_height_has_two_certificates_and_no_block_is_lost(seeds: range) -> None:
    seen = sum(map(check, seeds), Counter[str]())
    print(f"{len(seeds)} histories: {dict(seen)}")
    assert min(seen["reconfigurations"], seen["recoveries"]) >= len(seeds) // 2, "the histories try too little"


@pytest.mark.slow
def test_the_histories_find_the_fork_of_validators_that_forget_their_seals() -> None:
    """ROUND-15: what the test above rules out can happen."""

    def forks(seed: int) -> int:
        history = History(seed, splits=True, forgets_seals=True)
        history.play()
        return history.count_forks()

    assert any(map(forks, range(10)))
