"""The table of a round's transitions, from which its diagram is drawn, is what really happens."""

from collections.abc import Callable
from functools import partial

from flobc.protocol.consensus.state import ChainState, build_initial_state
from flobc.protocol.consensus.state_machine import TRANSITIONS, Phase, take_record
from flobc.protocol.messages import MaskingKey, Seal, Status, decode_record, sign
from tests.support.dialogue import Chain, build_params, digest
from tests.support.masked_chain import MaskedChain
from tests.support.reconfiguration import ChangingChain

Move = tuple[type, Phase, Phase]


def get_phase(state: ChainState) -> Phase:
    """Where the round of the next block stands."""
    if state.closed is None:
        return Phase.OPEN if state.scoring is None else Phase.SCORING
    return Phase.CLOSED if state.closed.locked is None else Phase.LOCKED


def list_moves(chain: Chain) -> set[Move]:
    """What each record of a chain's log did to the phase of its round."""
    state = build_initial_state(chain.state.genesis)
    moves = set()
    for record in chain.log:
        step = take_record(state, record)
        before = get_phase(step.before)
        state = step.after
        if before is not get_phase(state):
            moves.add((type(decode_record(record)), before, get_phase(state)))
    return moves


def play_rounds(scoring: str) -> Chain:
    chain = Chain(params=build_params("bsp", scoring=scoring))
    chain.play_round()
    chain.play_round()
    return chain


def let_timers_close(scoring: str) -> Chain:
    """SYNC-6: a round in which something is decided closes when a quorum's timers have expired."""
    chain = Chain(params=build_params("bsp", scoring=scoring))
    for trainer in (0, 1):
        chain.votes(chain.update(trainer), *[100_000] * chain.state.quorum)
    chain.expire()
    return chain


def let_the_last_one_leave(scoring: str) -> Chain:
    """SYNC-23"""
    chain = Chain(trainers=2, params=build_params("bsp", scoring=scoring))
    chain.votes(chain.update(0), *[100_000] * chain.state.quorum)
    chain.announce(1, Status.STOPPED)
    return chain


def seal_into_the_next(scoring: str) -> Chain:
    """ROUND-12: votes for the next round are counted while a block is sealed, so one record may do both."""
    chain = Chain(params=build_params("bap", scoring=scoring, majority_ratio_ppm=1, max_staleness=4))
    chain.close_round(0)
    chain.votes(chain.update(1, base=0), *[100_000] * chain.state.quorum)
    chain.commit()
    return chain


def end_a_pass_without_one(*, is_convicted: bool) -> Chain:
    """JOINT-5: a pass stops waiting for a validator when a quorum's timers expire, or when it is convicted."""
    chain = Chain(params=build_params("bsp", scoring="joint"))
    chain.fix_updates()
    chain.assess(by=range(3))
    if is_convicted:
        liar = chain.validators[3]
        chain.send(chain.evidence(*(sign(Seal(chain.state.chain, liar.public_key, 1, digest(n)), liar) for n in "ab")))
    else:
        chain.expire()
    return chain


def repair_by_a_plan() -> Chain:
    """CHAIN-16: a round that has no updates at its deadline closes when a plan is confirmed."""
    chain = ChangingChain()
    chain.expire()
    chain.confirm(chain.build_plan(round_timeout_ms=1))
    return chain


def continue_on_a_new_log() -> Chain:
    """CHAIN-21"""
    chain = ChangingChain()
    chain.close_round()
    locked = chain.lock()
    chain.lose_log()
    chain.recover(chain.validators[0], locked)
    return chain


def restart_a_masking_trainer() -> Chain:
    """MASK-3, MASK-4: keys end the first round, and a new key ends the wait for its trainer."""
    chain = MaskedChain().record_keys()
    chain.decide(*chain.train(0, 1, 2))
    chain.hear(MaskingKey, chain.restart_trainer(3))
    return chain


def open_false_seeds() -> Chain:
    """MASK-11"""
    chain = MaskedChain().record_keys()
    first, *others = chain.train()
    chain.decide(chain.spoil_masks(first), *others)
    chain.open_sum()
    return chain


STORIES: tuple[Callable[[], Chain], ...] = (
    *(
        partial(summary, scoring)
        for summary in (play_rounds, let_timers_close, let_the_last_one_leave, seal_into_the_next)
        for scoring in ("alone", "joint")
    ),
    partial(end_a_pass_without_one, is_convicted=False),
    partial(end_a_pass_without_one, is_convicted=True),
    repair_by_a_plan,
    continue_on_a_new_log,
    restart_a_masking_trainer,
    open_false_seeds,
)


def test_every_move_in_the_table_happens_and_no_other() -> None:
    """CHAIN-10"""
    seen = set().union(*(list_moves(summary()) for summary in STORIES))
    assert seen == {(kind, *move) for kind, transition in TRANSITIONS.items() for move in transition.moves}
