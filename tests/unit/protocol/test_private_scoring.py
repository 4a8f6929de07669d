"""Private updates are scored at a small size, and accepted if noise can explain their score (PRIV-18)."""

from dataclasses import replace

import pytest

from flobc.protocol.params import PrivacyParams
from flobc.protocol.score_by_loss_or_accuracy import compute_tolerance, find_probe_shift
from tests.support.dialogue import Chain, build_params
from tests.support.settings import SIMPLE

ONE = 1 << 24
"""A norm of 1."""
PARAMS = replace(
    build_params("bap"), scoring=replace(SIMPLE.scoring, probe_shift=2, accept_tolerance=20_000, score_step=10)
)


def build_chain(noise: float) -> Chain:
    return Chain(params=replace(PARAMS, privacy=PrivacyParams(noise=int(noise * 10**6))))


def test_without_noise_the_params_decide():
    chain = build_chain(0)
    assert find_probe_shift(chain.genesis, 100 * ONE) == 2
    assert compute_tolerance(chain.genesis, chain.state.params.scoring, chain.update(0, norm=100 * ONE)) == 20_000


@pytest.mark.parametrize("norm", [0, 1, ONE // 1000, ONE, 77 * ONE, 2**64 - 1])
def test_a_private_update_is_halved_until_it_is_small(norm):
    genesis = build_chain(1).genesis
    shift = find_probe_shift(genesis, norm)
    size = genesis.model.count("train")
    small = (2**-9) ** 2 * size
    assert (norm / ONE / 2**shift) ** 2 <= small * 1.0001
    assert shift == 2 or (norm / ONE / 2 ** (shift - 1)) ** 2 > small


@pytest.mark.parametrize(("noise", "examples", "maximum"), [(3.3, 1_000, 500), (3.3, 12, 1_114), (20, 12, 1_311)])
def test_the_tolerance_grows_with_the_noise(noise, examples, maximum):
    chain = build_chain(noise)
    longest = int((chain.genesis.model.count("train") ** 0.5) * 2**15)  # is halved twice and then has the full size
    header = chain.update(0, norm=4 * longest, num_examples=examples)
    assert compute_tolerance(chain.genesis, chain.state.params.scoring, header) == pytest.approx(maximum, abs=2)
    assert (
        compute_tolerance(chain.genesis, chain.state.params.scoring, chain.update(0, norm=0, num_examples=examples))
        == 0
    )


def test_blocks_apply_the_tolerance():
    chain = build_chain(20)
    norm = int((chain.genesis.model.count("train") ** 0.5) * 2**17)
    chain.votes(chain.update(0, norm=norm, num_examples=12), -1_200, -1_200, -1_200)
    chain.votes(chain.update(1, norm=norm, num_examples=12), -1_400, -1_400, -1_400)
    chain.commit()
    assert sorted(reason for _, reason in chain.outcomes()) == ["ACCEPTED", "LOW_SCORE"]
