"""An adversary owns the broker, f validators and one ledger. It can stall a chain, but not fork or steer it.

The broker drops, delays, reorders and replays records, loses the end of a log, and shows validators different logs.
One trainer may copy the updates of others, which the broker can deliver before the originals.
When it behaves again, the chain must continue without the lying validators, and trainers must get its blocks.
"""

from collections import defaultdict
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace

from hypothesis import event, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.adapters.grpc.ledger_server import LedgerServer
from flobc.learning.user_code.plugins import pin_function
from flobc.learning.user_code.rule_state import decode_state
from flobc.node.light_follower import LightFollower
from flobc.protocol.blocks import compute_header_digest
from flobc.protocol.encoding import encode
from flobc.protocol.messages import (
    Assessment,
    Endorsement,
    MaskingKey,
    Presence,
    Ready,
    RecoveryPiece,
    ScoringTimeout,
    Seal,
    SeedShares,
    Timeout,
    VoteBatch,
    sign,
)
from flobc.protocol.params import ChainParams
from flobc.protocol.sync_schemes import SyncParams
from tests.support.adversary import (
    HONEST_LOSSES,
    HONEST_METRICS,
    MAX_HONEST,
    NUM_TRAINERS,
    Network,
    Plot,
    compute_loss,
    compute_result,
    compute_scores,
)
from tests.support.hand_scheduler import HandScheduler
from tests.support.masked_chain import build_masked_params


def remember_round(context):
    context.state["rounds"] = [*context.state.get("rounds", []), context.round]


def select_all(context):
    remember_round(context)
    return context.active


def wait_for_all(context):
    remember_round(context)
    return len(context.active)


def keep_trust(context):
    remember_round(context)
    return {}


DEFAULT = ChainParams(codec="int16", payloads="open")
"""The default rules. No rule for records depends on the codec or on encryption."""
CHAINS = {
    "default": DEFAULT,
    "ssp": replace(DEFAULT, sync=SyncParams(scheme="ssp")),
    "masked": build_masked_params(),
    "plug-ins": replace(
        DEFAULT,
        sync=SyncParams(scheme=pin_function(wait_for_all), selection=pin_function(select_all)),
        trust=replace(DEFAULT.trust, policy=pin_function(keep_trust)),
    ),
}
ROUND_KINDS = (Assessment, Ready, Seal, VoteBatch, Timeout, ScoringTimeout)
KINDS = (*ROUND_KINDS, Endorsement, SeedShares, MaskingKey, Presence, RecoveryPiece)
DEADLINES_TO_RECOVER = 40
"""A node checks its log at least every ten round timeouts, and a masked chain then needs rounds for new keys."""

ALL_VALIDATORS = frozenset(range(MAX_HONEST))
some_validators = st.sets(st.integers(0, MAX_HONEST - 1), min_size=1)
validators = st.just(ALL_VALIDATORS) | some_validators
orders = st.permutations(range(NUM_TRAINERS))
plots = st.builds(
    Plot,
    trainers=orders | st.builds(lambda order, count: order[:count], orders, st.integers(1, NUM_TRAINERS)),
    withheld=st.just(()) | st.sets(st.sampled_from(KINDS), max_size=2),
    reverses=st.booleans(),
    replays=st.booleans(),
    lies=st.just(ROUND_KINDS) | st.sets(st.sampled_from(ROUND_KINDS)),
)


class Adversary(RuleBasedStateMachine):
    """Each rule is one move of the adversary or of a member. ``finish`` follows the last one."""

    network = None

    @initialize(
        chain=st.sampled_from(list(CHAINS)),
        num_validators=st.sampled_from([4, 4, 4, 7]),  # seven take three times as long
        ledger=st.sampled_from(["stale", "forged", "stateless"]),
        copies=st.booleans(),
    )
    def start(self, chain, num_validators, ledger, copies):
        has_copier = copies and chain != "masked"  # any trainer can spoil a masked sum, and so stop all progress
        self.directory = TemporaryDirectory()
        self.network = Network(CHAINS[chain], Path(self.directory.name), num_validators, has_copier=has_copier)
        self.ledger_lie = ledger
        self.has_failed = False

    def teardown(self):
        if self.network is not None:
            with self.directory:
                if not self.has_failed:
                    self.finish()

    # What the adversary and the members do.

    @rule(plot=plots, deadlines=st.integers(0, 2))
    def round_runs(self, plot, deadlines):
        height = self.network.newest_state.height
        self.network.run(plot, deadlines=deadlines, until=lambda: self.network.newest_state.height > height)

    @rule(first=plots, withheld=st.sampled_from(ROUND_KINDS[:3]), second=plots, moved=validators)
    def round_runs_twice(self, first, withheld, second, moved):
        """Keep a round from its end, and repeat it on a log that has lost it."""
        start = len(self.network.validators[1].log)
        self.round_runs(replace(first, withheld={withheld}), deadlines=1)
        self.move(moved, self.network.validators[1].log[:start])
        self.round_runs(replace(second, replays=True), deadlines=1)

    @rule(source=st.integers(0), lost=st.integers(0, 60), moved=validators)
    def log_is_lost_or_split(self, source, lost, moved):
        log = self.network.logs[source % len(self.network.logs)]
        self.move(moved, log[: max(len(log) - lost, 0)])

    @rule(deceived=some_validators, kind=st.sampled_from(ROUND_KINDS[:4]), plot=plots)
    def validators_miss_a_record(self, deceived, kind, plot):
        for validator in self.select(deceived):
            validator.misses = kind
        self.round_runs(plot, deadlines=0)

    @rule(index=st.integers(0, 1))
    def trainer_leaves(self, index):
        self.network.trainers[index].leave()

    @rule()
    def operators_approve_a_plan(self):
        self.network.approve_plan()

    def move(self, indices, log):
        self.network.logs.append(log)
        for validator in self.select(indices):
            validator.start(log)

    def select(self, indices):
        """Return the honest validators with these indices, which wrap around in a small network."""
        validators = self.network.validators
        return [validators[index] for index in sorted({index % len(validators) for index in indices})]

    # What holds, whatever they do.

    @invariant()
    def chain_is_safe(self):
        self.has_failed = True
        self.check_subjects()
        self.check_numbers()
        self.check_attendance()
        self.check_seals()
        self.check_rule_states()
        self.has_failed = False

    def check_subjects(self):
        """JOINT-4, JOINT-5: each honest measurement in a round was made for its updates, their order and weights."""
        for closed in self.network.history.closed:
            updates = [decision.update for decision in closed.body.decisions]
            for scoring_pass in closed.body.passes:
                for validator, measurement in scoring_pass.measurements.items():
                    if validator not in self.network.liars:
                        assert measurement.scores == compute_scores(closed.body)
                        assert measurement.model == compute_loss(updates, scoring_pass.weights)

    def check_numbers(self):
        """ROUND-18, JOINT-10: each number that a round states lies between honest values."""
        for closed in self.network.history.closed:
            assert closed.template.loss in (None, *HONEST_LOSSES)
            assert closed.template.metric in (None, *HONEST_METRICS)
            if closed.body.passes:
                scores = tuple(closed.body.decisions[index].score for index in closed.body.scored)
                assert scores == compute_scores(closed.body)

    def check_attendance(self):
        """SYNC-30, ROUND-11: two thirds of the trainers that have not left or been removed compete for each step."""
        left = {trainer.key.public_key for trainer in self.network.trainers if trainer.has_left}
        for closed in self.network.history.closed:
            if any(decision.is_aggregated for decision in closed.body.decisions):
                members = self.network.history.cores[closed.template.state].trainers.keys()
                attending = {decision.trainer for decision in closed.body.decisions if decision.is_scored}
                assert 3 * len(attending) >= 2 * len(members - left)

    def check_seals(self):
        """CHAIN-5, CHAIN-6, ROUND-15: counted over every seal that was ever signed, written or not."""
        history = self.network.history
        true_headers = {
            compute_header_digest(closed.build_proposal(compute_result(closed)).header) for closed in history.closed
        }
        for headers in self.list_honest_seals().values():
            assert len(headers) == 1
            assert headers <= true_headers

        certified = {(block.height, compute_header_digest(block.header)) for block in history.blocks}
        assert len(certified) == len({height for height, _ in certified})

    def check_rule_states(self):
        """CHAIN-49: a plug-in's state has each round once, also after abandoned rounds, recoveries and plans."""
        params = self.network.genesis.params
        if params is not CHAINS["plug-ins"]:
            return

        for core in self.network.history.cores.values():
            assert decode_state(params.trust.policy, core.trust.rule_state)["rounds"] == [*range(1, core.height + 1)]
            # These two are not called in every round (SYNC-20, SYNC-28).
            for name, state in ((params.sync.scheme, core.scheme_state), (params.sync.selection, core.selection_state)):
                rounds = decode_state(name, state).get("rounds", [])
                assert rounds == sorted(set(rounds))

    def list_honest_seals(self):
        """Return the headers that were sealed, by validator and height."""
        headers = defaultdict(set)
        for record in self.network.history.records.values():
            if isinstance(record, Seal) and record.validator not in self.network.liars:
                headers[record.validator, record.height].add(record.header)
        return headers

    # What follows when the broker behaves.

    def finish(self):
        """CHAIN-21, CHAIN-55: the chain makes steps again, unless honest validators have split their seals."""
        network = self.network
        log = network.validators[1].log
        for validator in network.validators:
            validator.misses = None
            if validator.log is not log:
                validator.start(log)

        height = network.newest_state.height

        def has_stepped():
            head = network.newest_state.head
            return head.height > height + 1 and any(decision.is_aggregated for decision in head.body.decisions)

        has_continued = network.run(Plot(), deadlines=DEADLINES_TO_RECOVER, until=has_stepped)
        self.chain_is_safe()
        event(f"the chain has continued: {has_continued}")
        if has_continued:
            self.follow_ledgers()
        else:
            assert self.are_seals_split(network.get_state(log)), "the chain has stalled"

    def are_seals_split(self, state):
        """CHAIN-56: whether an honest validator has sealed another header than the one that the log has locked."""
        if state.closed is None or state.closed.locked is None:
            return False
        locked = compute_header_digest(state.closed.locked.header)
        seals = self.list_honest_seals()
        return any(seals[key, state.closed.height] - {locked} for key in state.validators)

    def follow_ledgers(self):
        """CHAIN-58: a trainer reaches the newest block, although its first ledger is the adversary's."""
        network = self.network
        head = network.newest_state.head
        blocks = {block.height: block for block in network.history.blocks}
        states = {state: encode(core) for state, core in network.history.cores.items()}

        forged_header = replace(head.header, height=head.height + 1, parent=compute_header_digest(head.header))
        liar, *_ = network.liars.values()
        seal = sign(
            Seal(head.header.chain, liar.public_key, head.height + 1, compute_header_digest(forged_header)), liar
        )
        lies = {
            "stale": ({1: blocks[1]}, states),
            "forged": ({**blocks, head.height + 1: replace(head, header=forged_header, certificate=(seal,) * 3)}, {}),
            "stateless": (blocks, {}),
        }

        with ExitStack() as stack:
            addresses = [
                stack.enter_context(self.serve(*ledger)) for ledger in (lies[self.ledger_lie], (blocks, states))
            ]
            loop = HandScheduler()
            follower = LightFollower(network.genesis, LedgerClient(addresses), loop, network.genesis.trainers[:1])
            follower.start()
            stack.callback(follower.stop, 2)

            assert loop.run_until(lambda: follower.state.height >= head.height)
            assert follower.state.head.header == head.header

    @contextmanager
    def serve(self, blocks, states):
        server = LedgerServer(self.network.genesis, SimpleNamespace(height=max(blocks), get=blocks.get), states, {})
        try:
            yield server.start("127.0.0.1:0")
        finally:
            server.stop(0)


Adversary.TestCase.settings = settings(max_examples=settings().max_examples, stateful_step_count=8)
TestAdversary = Adversary.TestCase
