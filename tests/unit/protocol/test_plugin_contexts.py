"""What the chain tells each kind of plug-in, and what it does with the result (CHAIN-48, CHAIN-49)."""

import hashlib
import itertools
import math
from dataclasses import replace

import pytest

from flobc.errors import UsageError
from flobc.protocol.blocks import FACTOR_ONE, Backstop, Reason
from flobc.protocol.consensus.rule_inputs import describe_arrival, describe_updates
from flobc.protocol.consensus.state import exceeds_norm_bound
from flobc.protocol.consensus.trainer_sampling import Selection, compute_seed
from flobc.protocol.context import Trainer, Update
from flobc.protocol.encoding import tagged
from flobc.protocol.genesis import SCORE_ONE
from flobc.protocol.messages import Fault, Status, Vote
from flobc.protocol.parameter_fields import PPM
from flobc.protocol.plugin_rules import set_function
from flobc.protocol.sync_schemes import SyncParams
from tests.support.dialogue import HEIGHT, Chain, build_batch, build_params, digest

_numbers = itertools.count()


class Plugin:
    """An allowed rule that keeps its contexts, and whose state grows by a byte with each call."""

    def __init__(self, answer=lambda context: None, module="rules"):
        self.name = f"{module}:rule#{digest('rule', next(_numbers)).hex()}"
        self.contexts = []
        self._answer = answer
        set_function(self.name, self)

    def __call__(self, context, state, owner):
        self.contexts.append(context)
        return self._answer(context), state + b"x"


def start(scheme="ssp", validators=4, trainers=3, **changes) -> Chain:
    return Chain(validators, trainers, build_params(scheme, min_attendance_ppm=0, **changes)).skip_to(HEIGHT)


def test_a_scheme_sees_the_decided_updates_and_keeps_the_state_of_its_last_call():
    """SYNC-20, SYNC-15."""
    scheme = Plugin(lambda context: 2)
    chain = start(scheme.name)
    first, second, _ = (trainer.public_key for trainer in chain.trainers)
    chain.votes(chain.update(1, base=HEIGHT - 2, num_examples=7), 5000, 5000, 5000)
    context = scheme.contexts[-1]
    assert context.round == HEIGHT + 1
    assert list(context.updates) == [Update(second, HEIGHT - 2, discount=FACTOR_ONE // 3, staleness=2, examples=7)]
    assert context.trainers[first] == Trainer(PPM)

    chain.votes(chain.update(0), 0, 0, 0)
    assert [update.trainer for update in scheme.contexts[-2].updates] == [first, second]
    assert [update.score_ppm for update in scheme.contexts[-1].updates] == [5000, 0]
    assert chain.state.core.scheme_state == b"x"

    chain.commit()
    chain.play_round(0, 1)
    assert (scheme.contexts[-1].arrivals_ms, chain.state.core.scheme_state) == ((1, 1), b"xx")


def test_arrivals_are_the_lower_medians_of_the_votes_in_the_last_block():
    """SYNC-15: a liar's elapsed time moves nothing beyond the honest ones."""
    chain = Chain(trainers=2, params=build_params(Plugin(lambda context: 2).name))
    assert chain.state.round_view.arrivals_ms == ()
    for trainer, times_ms in ((0, (300, 310, 9_000_000)), (1, (700, 710, 1))):
        update = chain.update(trainer)
        for validator, elapsed_ms in enumerate(times_ms):
            vote = Vote(update.update_id, 0, Fault.NONE, elapsed_ms)
            timed = build_batch(chain.state, chain.validators[validator].public_key, (update,), [vote])
            chain.say(timed, chain.validators[validator])
    chain.commit()
    assert sorted(chain.state.round_view.arrivals_ms) == [310, 700]


def test_a_shipped_scheme_or_selection_drops_the_state_of_a_plugin_before_it():
    """CHAIN-49."""
    chain = start().change_core(scheme_state=b"x", selection_state=b"x")
    chain.close_round()
    assert (chain.state.core.scheme_state, chain.state.core.selection_state) == (b"", b"")


@pytest.mark.parametrize(("lag", "staleness"), [(-1, 0), (0, 0), (1, 1), (3, 3)])
def test_an_update_from_a_later_base_is_not_late(lag, staleness):
    """CHAIN-48."""
    chain = start()
    assert describe_arrival(chain.state.params, HEIGHT, chain.update(0, base=HEIGHT - lag)).staleness == staleness


def test_a_rule_sees_a_trainers_loss_only_if_the_chain_publishes_losses():
    """CHAIN-48."""
    chain = start(Plugin().name, publish_loss=True)
    params = chain.state.params
    assert describe_arrival(params, HEIGHT, chain.update(0, loss=2_500_000)).loss == 2.5
    assert math.isnan(describe_arrival(params, HEIGHT, chain.update(0)).loss)
    assert describe_arrival(replace(params, publish_loss=False), HEIGHT, chain.update(0, loss=1)).stated_loss is None


@pytest.mark.parametrize("scoring", ["alone", "none"])
def test_a_trust_policy_sees_how_each_update_was_judged(scoring):
    """TRUST-20, TRUST-24, ROUND-8, CHAIN-12."""
    policy = Plugin(lambda context: {})
    chain = start(trainers=6, scoring=scoring, policy=policy.name)
    keys = [trainer.public_key for trainer in chain.trainers]
    chain.votes(chain.update(5, k=1), 0, 0, 0)
    chain.send(chain.evidence(chain.update(5), chain.update(5, norm=7)))
    chain.faults(chain.update(0), *[Fault.NORM_MISMATCH] * 3)
    chain.faults(chain.update(1), *[Fault.NORM_BOUND] * 3)
    chain.faults(chain.update(2), *[Fault.BAD_KEYS] * 3)
    chain.fix_updates(chain.update(3), chain.update(3, k=1), chain.update(4, base=HEIGHT - 1), score=5000)

    (context,) = policy.contexts
    assert context.round == HEIGHT + 1
    *updates, conviction = context.updates
    score = 5000 if scoring == "alone" else 0
    superseded = [(keys[3], score, False, True, False, PPM)] if scoring == "alone" else []
    assert [(one.trainer, one.score_ppm, one.fault, one.accepted, one.used, one.evidence_ppm) for one in updates] == [
        (keys[0], -SCORE_ONE, True, False, False, -PPM),
        (keys[1], -SCORE_ONE, False, False, False, 0),
        (keys[2], -SCORE_ONE, True, False, False, -PPM),
        *superseded,
        (keys[3], score, False, True, True, PPM),
        (keys[4], score, False, True, True, PPM),
    ]
    assert updates[-1].scores_ppm == (dict.fromkeys(chain.state.validators[:3], 5000) if scoring == "alone" else None)
    assert replace(conviction, stated_loss=None) == Update(
        keys[5], HEIGHT, -SCORE_ONE, discount=0, fault=True, accepted=False, used=False, scores_ppm={}
    )


def test_an_update_that_is_held_back_counts_as_used_and_a_low_score_is_no_fault():
    """TRUST-21, ROUND-19."""
    chain = start(trainers=2, min_updates=2)
    chain.votes(chain.update(0), *[-500_000] * 3)
    chain.votes(chain.update(1), *[5000] * 3)
    body = chain.state.closed.body
    assert [decision.reason for decision in body.decisions] == [Reason.LOW_SCORE, Reason.TOO_FEW]

    judged = describe_updates(chain.state.params, body)
    assert [(one.score_ppm, one.fault, one.used) for one in judged] == [(-500_000, False, False), (5000, False, True)]
    unjudged = describe_updates(chain.state.params, body, is_scored=False)
    assert [(one.score_ppm, one.scores_ppm) for one in unjudged] == [(0, None)] * 2


@pytest.mark.parametrize("module", ["a", "z"])  # before and after the names of the shipped modes
@pytest.mark.parametrize(
    ("scores", "median", "evidence"),
    [((4, 1, 3, 2), 2, 2), ((9, 7, 8), 8, 3), ((-9, -7, -8), -8, -3), ((7, -1, 0, 1, -2, 5, 6), 1, 1)],
)
def test_a_plugin_score_is_the_lower_median_of_one_pass_without_a_backstop(module, scores, median, evidence):
    """JOINT-11."""
    policy = Plugin(lambda context: {})
    chain = start(validators=len(scores), scoring=Plugin(module=module).name, policy=policy.name, norm_cap=1)
    chain.change_core(backoff=3)
    chain.votes(chain.update(0, k=1), *[-SCORE_ONE] * chain.state.quorum)
    chain.fix_updates(chain.update(0), chain.update(1), chain.update(2))
    assert not exceeds_norm_bound(chain.state, chain.update(0))
    for validator, score in enumerate(scores):
        chain.assess({0: score}, by=[validator], model=9.0)

    block = chain.commit()
    decision = block.body.decisions[0]
    assert (decision.reason, decision.score, decision.clip) == (Reason.ACCEPTED, median * PPM, FACTOR_ONE)
    assert (block.body.passes, block.header.backstop) == ((), Backstop.NONE)
    assert [vote.score for vote in block.body.votes[0].votes] == [score * PPM for score in scores]
    assert [update.evidence_ppm for update in policy.contexts[-1].updates] == [evidence * PPM, 100_000, 100_000]

    core = chain.state.core
    assert (chain.entry(0).last_scored_height, core.base_models, core.norm_bounds[HEIGHT + 1]) == (HEIGHT + 1, {}, 1)


def test_a_selection_chooses_among_the_present_trainers_in_the_order_of_their_ranks():
    """SYNC-17, SYNC-28, CHAIN-48."""
    selection = Plugin(lambda context: context.active[-2:])
    chain = start("bsp", trainers=8, selection=selection.name, participation_ppm=500_000).change_core(samples={})
    seed = hashlib.sha256(tagged("SampleSeed", (HEIGHT + 1).to_bytes(8))).digest()
    assert seed == compute_seed(HEIGHT + 1)
    keys = [trainer.public_key for trainer in chain.trainers]
    ranked = sorted(keys, key=lambda key: hashlib.sha256(tagged("Sample", seed + key)).digest())
    for place in (2, 4):
        chain.change_trainer(keys.index(ranked[place]), status=Status.STOPPED)
    present = [ranked[place] for place in (0, 1, 3, 5, 6, 7)]
    chain.close_round(*map(keys.index, present))

    (context,) = selection.contexts
    rule_seed = hashlib.sha256(tagged("RuleSeed", seed + ranked[0])).digest()
    assert (context.round, context.count, context.seed) == (HEIGHT + 2, 3, int.from_bytes(rule_seed[:4]))
    assert list(context.active) == [update.trainer for update in context.updates] == present
    assert list(context.trainers) == keys
    assert chain.state.core.samples == {HEIGHT + 1: tuple(sorted([ranked[2], *present[-2:]]))}
    assert chain.state.core.selection_state == b"x"


KEYS = tuple(digest("trainer", number) for number in range(400))


@pytest.mark.parametrize(
    ("answer", "problem"),
    [
        (None, "did not return a list of keys"),
        ([digest("stranger"), *KEYS[:2]], "did not return a list of keys"),
        ([bytearray(key) for key in KEYS[:2]], "did not return a list of keys"),
        ([*KEYS[:2], KEYS[0]], "returned a trainer twice"),
        (KEYS[:1], "returned 1 trainers, but a round needs 2"),
    ],
)
def test_invalid_sample_of_a_plugin(answer, problem):
    """SYNC-28, CHAIN-33."""
    with pytest.raises(UsageError, match=problem):
        Selection(Plugin(lambda context: answer).name).select(SyncParams(min_updates=2), KEYS, seed=0)


@pytest.mark.parametrize(("available", "chosen"), [(400, 2), (400, 300), (1, 1), (0, 0)])
def test_a_selection_may_choose_any_number_from_min_updates_on(available, chosen):
    """SYNC-28: it is not called if no trainer is available."""
    plugin = Plugin(lambda context: context.active[:chosen])
    assert Selection(plugin.name).select(SyncParams(min_updates=2), KEYS[:available], seed=0) == KEYS[:chosen]
    assert len(plugin.contexts) == min(available, 1)
