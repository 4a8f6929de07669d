"""No order of crashes, late records and split logs lets the allowed colluders read more than one sum.

The broker builds any logs that it likes, even with forged votes, and shows them to real nodes in any order. Nodes
restart without their disks. Afterwards, linear algebra finds every combination of masked updates whose masks the
colluders can remove. MASK-2, MASK-5, MASK-6, MASK-8, MASK-9, MASK-10, MASK-11, MASK-13.
"""

import os
from collections import Counter
from dataclasses import replace

import numpy as np
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from scipy.linalg import null_space

from flobc.node import masked_updates
from flobc.node.masked_updates import apply_masked_sum, build_masked_coding, open_chunk
from flobc.protocol import masking
from flobc.protocol.blocks import FACTOR_ONE
from flobc.protocol.consensus import round_decisions, unmasking
from flobc.protocol.masking import Party, open_box
from flobc.protocol.messages import Endorsement, Fault, SeedShares, UpdateHeader, sign
from flobc.protocol.roles import masking_duties
from flobc.protocol.roles import trainer as trainer_rules
from flobc.protocol.secret_sharing import combine_shares
from tests.support.masked_chain import MODEL, MaskedChain

TRAINERS = 5
MINIMUM = 3


class Attack:
    """One round under a hostile broker. As many validators as allowed collude, and so do the last trainers."""

    def __init__(self, validators, colluding_trainers):
        # Secrecy must not depend on the attendance, which a plan can lower.
        self.chain = MaskedChain(validators, TRAINERS, min_attendance_ppm=0).record_keys()
        self.base = self.chain.state
        self.holders = list(self.chain.validator_processes)
        self.colluders = self.holders[validators - (2 * self.base.quorum - validators - 1) :]
        self.dishonest = {each.public_key for each in self.chain.trainers[TRAINERS - colluding_trainers :]}
        self.logs = []
        self.lists = []
        self.seen = []
        self.dealings = {}

    def run(self, steps):
        deal = masked_updates.deal

        def watch(trainer, threshold):
            dealing = deal(trainer, threshold)
            self.dealings[dealing.boxes] = dealing
            return dealing

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(masked_updates, "deal", watch)
            for name, *arguments in steps:
                getattr(self, name)(*arguments)
        return self

    def train(self, indices):
        """Show the base to these trainers. It comes with its seals in a new order, so that it looks like news."""
        head = self.base.head
        self.base = replace(self.base, head=replace(head, certificate=head.certificate[::-1]))
        for index in indices:
            self.chain.trainer_processes[index].show(self.base)

    def restart_trainer(self, index):
        self.chain.restart_trainer(index)

    def restart_validator(self, index):
        self.chain.restart_validator(index % len(self.holders))

    def build_log(self, chosen, faulty=()):
        """Start a log in which these of the published updates are in time. The others are late, or never arrive."""
        log = self.chain.fork()
        published = [payload.header for payload in self.chain.payloads.values()]
        by_trainer = {published[at].trainer: (at, published[at]) for at in chosen if at < len(published)}
        if len(by_trainer) < MINIMUM:
            return
        for at, header in by_trainer.values():
            log.decide(header, fault=Fault.BAD_LENGTH if at in faulty else Fault.NONE)
        if (log.state.closed or log.state.scoring) is None:
            log.expire()
        if log.state.scoring is not None:
            self.logs.append(log)
            self.lists.append(log.state.scoring.masked)
            for process in self.colluders:
                log.offer(
                    sign(
                        Endorsement(self.base.chain, process.identity.public_key, 2, self.lists[-1].digest),
                        process.identity,
                    )
                )

    def show(self, number, validators):
        """Show one log to these validators, twice. Each record that they publish is offered to every log."""
        for index in validators * 2 if self.logs else ():
            process = self.chain.validator_processes[index % len(self.holders)]
            for record in process.show(self.logs[number % len(self.logs)].state):
                if isinstance(record, Endorsement | SeedShares):
                    self.seen.append(record)
                    for log in self.logs:
                        log.offer(record)

    def list_known_seeds(self):
        """Return the seeds of which the colluders have enough shares, and those that one of them has derived."""
        cohort = self.base.core.cohort
        published = {value for record in self.seen for item in getattr(record, "items", ()) for value in item}
        holders = {}
        known = set()
        for payload in self.chain.payloads.values():
            trainer = payload.header.trainer
            parties = [
                Party(each.identity.public_key, each.masking, self.base.head_digest, cohort) for each in self.holders
            ]
            boxes = [open_box(party, trainer, payload.chunks[0], [trainer]) for party in parties]
            for other, shares in zip(cohort.trainers, zip(*boxes, strict=True), strict=True):
                seed = combine_shares(dict(enumerate(shares, 1)))
                pairs = zip(self.holders, shares, strict=True)
                holders[seed, payload.header.update_id] = {each for each, share in pairs if share in published}
                if self.dishonest & {trainer, other}:
                    known.add(seed)
        return known | {
            seed for (seed, _), given_by in holders.items() if len(given_by | {*self.colluders}) >= self.base.quorum
        }

    def require_secrecy(self):
        known = self.list_known_seeds()
        honest = [each for each in self.chain.payloads.values() if each.header.trainer not in self.dishonest]
        signs = [
            dict.fromkeys(seeds.added, 1) | dict.fromkeys(seeds.subtracted, -1)
            for seeds in (self.dealings[payload.chunks[0]].seeds for payload in honest)
        ]
        used = Counter((seed, sign_) for own in signs for seed, sign_ in own.items())
        assert max(used.values(), default=1) == 1, "a mask was used twice"
        unknown = sorted({seed for own in signs for seed in own} - known)
        masks = np.array([[own.get(seed, 0) for own in signs] for seed in [*unknown, None]], float)
        readable = null_space(masks) if honest else np.zeros((0, 0))
        assert readable.shape[1] <= 1, "more than one sum is readable"
        for combination in readable.T:
            summed = {each.header.update_id for each, part in zip(honest, combination, strict=True) if abs(part) > 1e-9}
            assert len(summed) >= MINIMUM - len(self.dishonest), "a sum of too few updates is readable"
            certified = [masked for masked in self.lists if self._count_endorsers(masked) >= self.base.quorum]
            assert [summed] == [self._list_honest(masked) for masked in certified][:1], "no quorum certified this sum"

    def _count_endorsers(self, masked):
        records = [each for each in self.seen if isinstance(each, Endorsement) and each.list_digest == masked.digest]
        return len({each.validator for each in records} | {each.identity.public_key for each in self.colluders})

    def _list_honest(self, masked):
        return {header.update_id for key, header in masked.headers.items() if key not in self.dishonest}

    def require_exact_sums(self):
        """Check every opened sum, and return their number."""
        coding = build_masked_coding(self.chain.genesis)
        opened = [(log.state.scoring.body.unmasking, masked) for log, masked in zip(self.logs, self.lists, strict=True)]
        for found, masked in (pair for pair in opened if pair[0] is not None):
            payloads = [self.chain.payloads[header.update_id].chunks for header in masked.headers.values()]
            for index in range(MODEL.num_chunks):
                plain = bytearray(coding.chunk_bytes[index])
                for chunks in payloads:
                    coding.add(index, plain, open_chunk(coding, index, [chunks], self.dealings[chunks[0]].seeds))
                assert open_chunk(coding, index, payloads, found.seeds) == plain
            mean = apply_masked_sum(coding, np.zeros(MODEL.size, np.float32), payloads, found, FACTOR_ONE)
            expected = sum(self._weigh(header) for header in masked.headers.values()) / found.divisor
            assert np.abs(mean - expected).max() <= 2 * len(payloads) / found.divisor  # a level of each
        return sum(found is not None for found, _ in opened)

    def _weigh(self, header: UpdateHeader):
        return self.base.core.cohort.trainers[header.trainer].levels * self.chain.plain[header.update_id].astype(float)


ALL = [0, 1, 2, 3, 4]
SPLIT = [("train", ALL), ("build_log", ALL), ("build_log", [0, 1, 2, 3])]
ATTACKS = {
    "the same validators see two logs": [*SPLIT, ("show", 0, [0, 1, 2]), ("show", 1, [0, 1, 2])],
    "validators restart between two logs": [
        *SPLIT,
        ("show", 0, [0, 1]),
        ("restart_validator", 1),
        ("show", 1, [1, 2]),
        ("show", 1, [0, 2]),
        ("show", 0, [0, 2]),
    ],
    "no log gets a quorum": [*SPLIT, ("show", 0, [0]), ("show", 1, [1]), ("show", 1, [0]), ("show", 0, [1])],
    "forged faults shrink the list": [("train", ALL), ("build_log", [0, 1, 2], [1, 2]), ("show", 0, [0, 1, 2])],
    "an update is late": [("train", ALL), ("build_log", [0, 1, 2, 3]), ("show", 0, [0, 1, 2])],
    "a trainer restarts": [("train", ALL), ("restart_trainer", 0), ("train", [0])],
    "a trainer sees its base again": [("train", ALL), ("train", [0])],
}
OPENING = ("the same validators see two logs", "validators restart between two logs", "an update is late")
"""The attacks during which one sum is opened, as it should be."""

TRAINER = st.integers(0, TRAINERS - 1)
VALIDATOR = st.integers(0, 4)
STEP = st.one_of(
    st.tuples(st.just("train"), st.lists(TRAINER, min_size=1)),
    st.tuples(st.just("restart_trainer"), TRAINER),
    st.tuples(st.just("restart_validator"), VALIDATOR),
    st.tuples(st.just("build_log"), st.lists(TRAINER, min_size=3, unique=True), st.lists(TRAINER, max_size=1)),
    st.tuples(st.just("show"), st.integers(0, 3), st.lists(VALIDATOR, min_size=1, max_size=5)),
    st.tuples(st.just("show"), st.integers(0, 3), st.permutations(ALL)),
)
# Most random steps would do nothing before there are updates and two logs.
LOG = st.tuples(st.just("build_log"), st.lists(TRAINER, min_size=3, unique=True))
BEGINNING = st.tuples(st.tuples(st.just("train"), st.lists(TRAINER, min_size=3, unique=True)), LOG, LOG)


@settings(max_examples=settings().max_examples * 2)
@given(st.sampled_from([2, 3, 4, 5]), st.integers(0, 1), BEGINNING, st.lists(STEP, min_size=3, max_size=14))
@example(4, 0, (), ATTACKS["an update is late"])
def test_colluders_read_at_most_one_certified_sum_and_it_is_exact(validators, colluding_trainers, beginning, steps):
    attack = Attack(validators, colluding_trainers).run([*beginning, *steps])
    attack.require_secrecy()
    attack.require_exact_sums()


@pytest.mark.parametrize("name", ATTACKS)
def test_known_attacks_fail(name):
    attack = Attack(4, 0).run(ATTACKS[name])
    attack.require_secrecy()
    assert attack.require_exact_sums() == (name in OPENING)


def drop_own_seeds(seeds, sort=masking.sort_seeds):
    return sort([item for item in seeds if item[0] != item[1]])


GUARDS = {
    "one endorsement for a height": (
        "the same validators see two logs",
        "more than one sum",
        [(masking_duties, "may_endorse", lambda *_: True)],
    ),
    "no endorsement without the cohort's key": (
        "validators restart between two logs",
        "more than one sum",
        [(masking_duties, "holds_key", lambda *_: True)],
    ),
    "shares only for a certified list": (
        "no log gets a quorum",
        "more than one sum",
        [(masking_duties, "is_certified", lambda *_: True)],
    ),
    "the minimum of updates": (
        "forged faults shrink the list",
        "too few updates",
        [(round_decisions, "can_open", lambda *arguments: bool(arguments[-1].headers))],
    ),
    "the own mask": (
        "an update is late",
        "more than one sum",
        [(masking, "sort_seeds", drop_own_seeds), (unmasking, "sort_seeds", drop_own_seeds)],
    ),
    "a new key at each start": ("a trainer restarts", "used twice", [(os, "urandom", bytes)]),
    "one update for a base": (
        "a trainer sees its base again",
        "used twice",
        [(trainer_rules, "on_published", lambda role, _: role)],
    ),
}


@pytest.mark.parametrize("guard", GUARDS)
def test_each_guard_is_needed(guard, monkeypatch):
    name, failure, changes = GUARDS[guard]
    for module, attribute, replacement in changes:
        monkeypatch.setattr(module, attribute, replacement)
    with pytest.raises(AssertionError, match=failure):
        Attack(4, 0).run(ATTACKS[name]).require_secrecy()
