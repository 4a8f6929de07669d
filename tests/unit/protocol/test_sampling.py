"""Partial participation: which trainers are drawn and awaited, and what happens if the sample is silent."""

from collections import Counter

import pytest

from flobc.protocol.blocks import Closing
from flobc.protocol.consensus.state import get_active_trainers
from flobc.protocol.consensus.trainer_entry import TrainerEntry
from flobc.protocol.consensus.trainer_sampling import draw_sample
from flobc.protocol.roles.trainer import TrainerRole, get_duties
from flobc.protocol.trust import WEIGHT_ONE
from tests.support.dialogue import Chain, build_joint_params, build_params, digest, identity


def build_chain(trainers: int = 8, **changes: object) -> Chain:
    return Chain(trainers=trainers, params=build_joint_params(**{"participation_ppm": 250_000, **changes}))


def list_drawn(chain: Chain) -> list[int]:
    sample = chain.state.core.samples[chain.state.height]
    return [at for at, trainer in enumerate(chain.trainers) if trainer.public_key in sample]


@pytest.mark.parametrize(("share", "least", "size"), [(100_000, 1, 10), (1, 1, 1), (101_000, 1, 11), (1, 7, 7)])
def test_the_sample_has_its_size_and_is_fair(share: int, least: int, size: int) -> None:
    """SYNC-17."""
    params = build_joint_params(participation_ppm=share, min_updates=least)
    trainers = {digest(at): TrainerEntry(0, by_genesis=True) for at in range(100)}
    samples = [draw_sample(params, trainers, digest("seed", seed)) for seed in range(500)]
    assert {len(sample) for sample in samples} == {size}
    counts = Counter(key for sample in samples for key in sample)
    mean = 5 * size
    assert all(abs(counts[key] - mean) < 4.5 * mean**0.5 for key in trainers)


def test_only_the_sample_trains_and_it_makes_a_whole_step() -> None:
    """SYNC-17, AGG-W3. Trainers that were not drawn for many rounds are still waited for."""
    chain = build_chain(liveness_rounds=1)
    seen = set()
    for _ in range(12):
        drawn = list_drawn(chain)
        assert [
            at for at, one in enumerate(chain.trainers) if get_duties(TrainerRole(one.public_key), chain.state)
        ] == drawn
        assert len(drawn) == len(get_active_trainers(chain.state)) == 2
        with chain.refuses("ROUND-5"):
            chain.vote(0, chain.update(min(set(range(8)) - set(drawn))))
        block = chain.play_round(*drawn)
        assert block.header.closing is Closing.COMPLETE
        assert sum(item.weight for item in block.accepted) == WEIGHT_ONE
        seen.add(tuple(drawn))
    assert len(seen) > 6


def test_a_silent_sample_is_replaced_and_silent_trainers_lose_their_places() -> None:
    """SYNC-18, SYNC-19. Only trainer 0 runs."""
    chain = build_chain(liveness_rounds=2, min_attendance_ppm=0)
    for _ in range(30):
        if 0 in list_drawn(chain):
            block = chain.play_round(0)
        else:
            chain.expire()
            block = chain.commit(chain.state.head.header.model)
            assert (block.header.closing, block.body.decisions) == (Closing.DEADLINE, ())
    assert get_active_trainers(chain.state) == (chain.trainers[0].public_key,)
    assert block.header.closing is Closing.COMPLETE

    returning = max(list_drawn(chain))  # the others are still drawn, without being waited for
    assert returning
    chain.play_round(returning, 0)
    assert chain.state.core.trainers[chain.trainers[returning].public_key].missed == 0


def test_after_an_empty_block_the_chain_waits_for_slow_trainers() -> None:
    """SYNC-19."""
    chain = Chain(trainers=4, params=build_params("bsp", participation_ppm=250_000))
    for _ in range(3):
        chain.expire()
        chain.commit(chain.state.head.header.model)
        chain.expire()
        assert (chain.state.closed, list_drawn(chain)) == (None, [0, 1, 2, 3])
        chain.fix_updates(score=100_000)
        assert len(chain.commit().accepted) == 4
        assert len(list_drawn(chain)) == 1


def test_newcomers_on_an_open_chain_take_no_places() -> None:
    """SYNC-18."""
    chain = build_chain(mode="open")
    for number in range(40):
        chain.join(identity("newcomer", number))
    chain.play_round(*list_drawn(chain))
    assert len(list_drawn(chain)) == len(get_active_trainers(chain.state)) == 2


def test_a_late_update_needs_the_sample_of_its_own_base() -> None:
    """SYNC-17, ROUND-3."""
    chain = build_chain(scheme="bap", majority_ratio_ppm=500_000)
    first, late = list_drawn(chain)
    chain.play_round(first)
    with chain.refuses("ROUND-5"):
        chain.vote(0, chain.update(min(set(range(8)) - {first, late}), base=0))
    update = chain.update(late, base=0)
    chain.vote(0, update)
    assert update.update_id in chain.state.core.pending


def test_one_sample_does_not_choose_the_noise_norm() -> None:
    """AGG-W10: attackers may fill a sample by chance, and would then lift the bound on lengths for good."""
    chain = build_chain()
    chain.fix_updates(*(chain.update(at, norm=10**9) for at in list_drawn(chain)))
    assert chain.state.scoring is not None
    assert chain.state.core.noise_norm == 0
