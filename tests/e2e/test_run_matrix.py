"""Every rule with every codec and scheme makes a chain that anyone can recompute; what a round costs in bytes."""

import functools

import pytest

from flobc.learning.task_api.task import Task
from flobc.learning.tasks.synthetic import SyntheticOptions, build_synthetic_task
from flobc.numerics.aggregation.rules import RULE_NAMES
from flobc.numerics.codecs.registry import CODEC_NAMES
from flobc.protocol.encoding import encode
from flobc.protocol.messages import UpdateHeader
from flobc.protocol.params import COORDINATE_RULES
from flobc.protocol.trust import POLICIES
from tests.support.embedded import Simulation, build_settings

KIB = 1024


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "codec"),
    [
        (rule, codec)
        for rule in RULE_NAMES
        for codec in CODEC_NAMES
        if (codec != "sparse" or rule not in COORDINATE_RULES) and (rule, codec) != ("excess_filter", "sign")
    ],
)
def test_every_rule_with_every_codec(rule: str, codec: str) -> None:
    """AGG: six trainers, so that no rule falls back for lack of updates."""
    params = {"rule": rule, "codec": codec, "byzantine_ppm": 200_000, "trim_ppm": 200_000}
    simulation = Simulation(build_settings("bsp", params=params, trainers=6, rounds=2))
    simulation.run()
    assert simulation.verify().height == 2
    assert len({block.header.model for block in simulation.blocks}) == 2


@pytest.mark.parametrize("scheme", ["ssp", "bap"])
@pytest.mark.parametrize("rule", RULE_NAMES)
@pytest.mark.slow
def test_every_rule_with_late_updates(rule: str, scheme: str) -> None:
    """AGG: discounted updates, and fewer of them than some rules ask for."""
    simulation = Simulation(build_settings(scheme, params={"rule": rule}))
    simulation.run()
    assert simulation.verify().height == 3


@pytest.mark.slow
@pytest.mark.parametrize("policy", POLICIES)
@pytest.mark.parametrize("scheme", ["bsp", "ssp", "bap"])
def test_every_trust_policy_with_an_attacker(policy: str, scheme: str) -> None:
    """TRUST: never all zero, even under attack."""
    attacks = ("sign_flip:factor=3@0.25",)
    simulation = Simulation(build_settings(scheme, params={"policy": policy}, attacks=attacks))
    state = simulation.run()
    assert simulation.verify().height == 3
    assert sum(entry.trust for entry in state.core.trust.entries.values()) > 0


def build_large_task(parameters: int) -> Task:
    return build_synthetic_task(SyntheticOptions(examples=200, parameters=parameters), "large")


@functools.cache
def collect_headers(codec: str) -> tuple[UpdateHeader, ...]:
    """The headers of two rounds on a vector of five chunks, the last one short."""
    settings = build_settings("bsp", params={"codec": codec}, chunk_size=4_096, rounds=2)
    simulation = Simulation(settings, build_large_task(4 * 4_096 + 100))
    simulation.run()
    return tuple(header for block in simulation.blocks for header in block.body.headers)


@pytest.mark.parametrize(("codec", "share"), [("int16", 0.55), ("sign", 0.07), ("sparse", 0.017)])
def test_codecs_save_what_they_promise(codec: str, share: float) -> None:
    plain = collect_headers("float32")
    saved = collect_headers(codec)
    assert len(saved) == len(plain) == 8
    assert sum(header.size_bytes for header in saved) <= share * sum(header.size_bytes for header in plain)


@pytest.mark.slow
@pytest.mark.parametrize("scheme", ["bsp", "ssp", "bap"])
@pytest.mark.parametrize("parameters", [700, 600_000])
def test_a_round_of_the_paper_takes_little_space_on_the_chain(scheme: str, parameters: int) -> None:
    """Seven trainers, three validators: header, certificate and body, whatever the model's size."""
    settings = build_settings(scheme, trainers=7, validators=3, rounds=2, chunk_size=131_072)
    simulation = Simulation(settings, build_large_task(parameters))
    simulation.run()
    sizes = [len(encode(block)) for block in simulation.blocks]
    assert max(sizes) <= 64 * KIB
    # the vote batches, readys and seals of a round
    log_bytes = sum(map(len, simulation.stores.log.read())) / len(sizes)
    assert log_bytes <= 64 * KIB
