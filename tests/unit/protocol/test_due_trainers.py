"""A broker that drops updates can stall a chain, but cannot make a step from the trainers that it chooses."""

import pytest

from flobc.protocol.blocks import Closing
from flobc.protocol.consensus.presence import GRACE_STEP
from flobc.protocol.messages import Fault, Status
from flobc.protocol.sync_schemes import SCHEMES, count_needed, get_timer_ms
from tests.support.dialogue import Chain, build_params, identity
from tests.support.masked_chain import MaskedChain
from tests.support.reconfiguration import ChangingChain


def start(scheme: str = "bsp", trainers: int = 10, **changes: object) -> Chain:
    return Chain(1, trainers, build_params(scheme, **changes))


def list_due(chain: Chain) -> list[int]:
    return [index for index, one in enumerate(chain.trainers) if one.public_key in chain.state.due_trainers]


def list_drawn(chain: Chain) -> list[int]:
    sample = chain.state.core.samples[chain.state.height]
    return [index for index, one in enumerate(chain.trainers) if one.public_key in sample]


def offer(chain: Chain, *trainers: int) -> bool:
    """Let these trainers' updates through, and let all timers end. Return whether the round has closed."""
    for trainer in trainers:
        chain.votes(chain.update(trainer), *[0] * chain.state.quorum)
    if chain.state.closed is None and chain.state.overdue:
        chain.timeout(0, step=GRACE_STEP)
    while chain.state.closed is None and get_timer_ms(chain.state.params.sync, chain.state.round_view):
        chain.expire()
    return chain.state.closed is not None


@pytest.mark.parametrize("scheme", SCHEMES)
def test_trainers_that_are_silent_for_long_stay_due(scheme: str) -> None:
    """SYNC-29, SYNC-30: the broker cannot drop a third, wait until they are forgotten, and drop the next third."""
    chain = start(scheme, liveness_rounds=1)
    needed = 7 if scheme in ("bsp", "ssp") else 6
    for _ in range(3):
        assert offer(chain, *range(needed))
        chain.commit()
    assert len(chain.state.round_view.active) == needed

    assert not offer(chain, *range(needed - 1))
    assert offer(chain, 9)


@pytest.mark.parametrize(("trainers", "needed"), [(1, 1), (2, 2), (3, 2), (4, 3), (6, 4)])
def test_a_chain_can_lose_a_third_of_its_trainers_from_round_one(trainers: int, needed: int) -> None:
    """SYNC-30."""
    chain = start(trainers=trainers)
    assert not offer(chain, *range(needed - 1))
    assert offer(chain, needed - 1)


def test_one_trainer_counts_once() -> None:
    """SYNC-30."""
    chain = start("ssp", trainers=3)
    chain.votes(chain.update(0, k=1), 0)
    assert not offer(chain, 0)


def test_a_trainer_is_not_due_between_its_leave_and_its_return() -> None:
    """SYNC-29: scaling down needs no plan."""
    chain = start()
    assert not offer(chain, 0, 1)
    for trainer in range(2, 10):
        chain.announce(trainer, Status.STOPPED)
    assert chain.commit().header.closing is Closing.COMPLETE

    chain.announce(2, Status.PRESENT)
    assert list_due(chain) == [0, 1, 2]


def test_the_update_of_a_trainer_that_has_left_does_not_count() -> None:
    """SYNC-30: otherwise attackers could leave to lower the number, and still fill it."""
    chain = start(trainers=4)
    chain.announce(0, Status.STOPPED)
    assert not offer(chain, 0, 1)


@pytest.mark.parametrize("policy", ["penalty", "none", "flobc"])
def test_silent_joiners_stop_nothing(policy: str) -> None:
    """SYNC-29."""
    chain = start(trainers=2, mode="open", policy=policy, probation_rounds=1)
    for number in range(5):
        chain.join(identity("newcomer", number))
    for _ in range(3):
        assert offer(chain, 0, 1)
        chain.commit()
    assert len(chain.state.due_trainers) == 2

    chain.fix_updates(chain.update(identity("newcomer", 0)), chain.update(0), chain.update(1))
    assert len(chain.state.due_trainers) == 3


def test_a_trainer_on_probation_is_not_due() -> None:
    """SYNC-29."""
    chain = start(trainers=3)
    chain.vote(0, chain.update(2), fault=Fault.BAD_LENGTH)
    assert offer(chain, 0, 1)
    assert list_due(chain) == [0, 1]


def test_a_round_does_not_need_the_trainer_that_it_convicts() -> None:
    """SYNC-29, CHAIN-12: this trainer can sign no further update from the round's base."""
    chain = start(trainers=2)
    chain.send(chain.evidence(chain.update(1), chain.update(1, num_examples=7)))
    assert offer(chain, 0)


@pytest.mark.parametrize("removes", [True, False])
def test_a_plan_continues_a_chain_that_has_lost_too_many(removes: bool) -> None:
    """CHAIN-16, SYNC-30."""
    chain = ChangingChain(params=build_params("bsp"))
    assert not offer(chain, 0)

    plan = chain.build_plan(removed=chain.trainers[1:]) if removes else chain.build_plan(min_attendance_ppm=333_333)
    chain.confirm(plan)
    assert chain.commit(chain.genesis.initial_model).header.closing is Closing.RECONFIGURATION
    assert offer(chain, 0)


def test_the_broker_cannot_shrink_the_pool_of_a_sample_to_its_own_trainers() -> None:
    """SYNC-31: it lets the fewest updates through, its own first, so that the others lose their places."""
    chain = start(participation_ppm=600_000)
    sizes = []
    for _ in range(8):
        due = list_due(chain)
        assert offer(chain, *due[: count_needed(chain.state.params.sync, len(due))])
        sizes.append(len(chain.commit().accepted))

    assert min(sizes) >= 4, "a sample of six tenths of seven trainers has five, and needs four"
    assert 7 in sizes, "a round has drawn all trainers"


def test_a_sample_that_has_all_trainers_needs_their_attendance_even_if_one_joins() -> None:
    """SYNC-31."""
    chain = start(participation_ppm=200_000, mode="open")
    assert offer(chain)
    chain.commit(chain.genesis.initial_model)
    chain.join(identity("newcomer", 0))
    assert list_due(chain) == list(range(10))


def test_a_chain_with_samples_soon_stops_waiting_for_a_lost_third() -> None:
    """SYNC-19, SYNC-31."""
    chain = start(trainers=9, participation_ppm=330_000)
    closings = []
    for _ in range(20):
        assert offer(chain, *(trainer for trainer in list_drawn(chain) if trainer < 6))
        closings.append(chain.commit().header.closing)
    assert closings.count(Closing.DEADLINE) <= 4
    assert len(list_drawn(chain)) < 9


def test_the_order_of_the_log_does_not_choose_a_sample() -> None:
    """SYNC-17."""
    samples = []
    for order in (1, -1):
        chain = start(participation_ppm=500_000)
        assert offer(chain, *list_drawn(chain)[::order])
        samples.append(chain.state.core.samples)
    assert samples[0] == samples[1]


def test_a_masked_sum_needs_the_attendance_too() -> None:
    """MASK-8, SYNC-30: its minimum of three updates is not enough among six trainers."""
    chain = MaskedChain(trainers=6).record_keys()
    for update in chain.train(0, 1, 2):
        chain.votes(update, *[0] * chain.state.quorum)
    chain.expire()
    assert chain.state.scoring is None

    chain.fix_updates(*chain.train(3))
    assert chain.state.scoring is not None
