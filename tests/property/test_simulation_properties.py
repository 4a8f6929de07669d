"""Whatever a simulation's network and fates are, its chain verifies, and one seed gives one chain."""

import random

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from flobc.adapters.prometheus import Metrics
from flobc.chain.seeded_keys import derive_identity
from flobc.errors import FlobcError
from flobc.protocol.consensus.state_machine import fold_log
from flobc.research.simulation.run_result import RunResult
from flobc.runtime.chain_metrics import ChainMetrics
from tests.support.scraping import scrape
from tests.support.simulations import simulate_text

LATENCIES = (
    "1ms",
    "80ms",
    "{lognormal: {median: 30ms, sigma: 1.0}}",
    "{pareto: {minimum: 5ms, alpha: 1.2, maximum: 3s}}",
)
TRAININGS = ("500ms", "{uniform: {from: 100ms, to: 3s}}", "{lognormal: {median: 1s, sigma: 0.8}}")
SYNCS = (
    "sync: bsp",
    "sync: ssp, max_updates_per_round: 2",
    "sync: bap, majority_ratio: 50%",
    "sync: bap, max_updates_per_round: 3, max_staleness: 2",
)
SHARES = ("0%", "5%", "40%")


@st.composite
def scenarios(draw: st.DrawFn) -> str:
    """A simulation that always has a quorum: at most one of four is cut off, down or dishonest at a time."""
    run = (
        f"trainers: 5, validators: 4, rounds: 3, round_timeout: 3s, time_limit: 10min, seed: {draw(st.integers(0, 99))}"
    )
    participation = draw(st.sampled_from(("", ", participation: 60%")))

    victim = draw(st.integers(0, 3))
    start = draw(st.integers(0, 3_000))
    length = draw(st.integers(1, 6_000))
    fate = draw(
        st.sampled_from(
            (
                f"partitions: [{{from: {start}ms, to: {start + length}ms, trainers: 40%, validators: [{victim}]}}]",
                f"churn: {{events: [{{at: {start}ms, what: crash, trainers: [0], validators: [{victim}]}}, "
                f"{{at: {start + length}ms, what: return, trainers: [0], validators: [{victim}]}}]}}",
                "churn: {rates: [{trainers: 60%, crash_every: 2s, back_after: 1s}]}",
                "attacks: {trainers: [sign_flip@0.2], validators: [random@0.25]}",
                "attacks: {validators: [silent@0.25]}",
                "attacks: {trainers: [nan@1]}",
            )
        )
    )

    return "\n".join(
        (
            f"run: {{{run}, {draw(st.sampled_from(SYNCS))}{participation}}}",
            f"network: {{trainers: {{latency: {draw(st.sampled_from(LATENCIES))}, jitter: 50%}}, "
            f"validators: {{latency: {draw(st.sampled_from(LATENCIES[:3]))}}}, loss: {draw(st.sampled_from(SHARES))}, "
            f"retry: 100ms, duplication: {draw(st.sampled_from(SHARES))}, "
            f"reordering: {draw(st.sampled_from(SHARES))}, held_back: 400ms}}",
            f"speeds: {{training: {draw(st.sampled_from(TRAININGS))}}}",
            f"clocks: {{drift: {draw(st.sampled_from(('0%', '10%')))}}}",
            fate,
        )
    )


def require_metrics(result: RunResult) -> None:
    """Check that the metrics follow the whole log. Every validator computes them, so an error would stop the chain."""
    reader = result.open_chain()
    meter = Metrics()
    metrics = ChainMetrics(meter, reader.begin())
    metrics.start_counting()

    for step in fold_log(reader.begin(), reader.records()):
        (metrics.on_record if step.broken is None else metrics.on_refused)(step)
    assert scrape(meter)["flobc_height", ()] == result.state.height


def play(text: str, workers: int) -> tuple[str, int]:
    """Return where the simulation ended; a chain that stopped would be an error here."""
    try:
        actual = simulate_text(text, workers=workers)
    except FlobcError as error:
        raise AssertionError(f"{error}\n{text}") from error
    assert actual.verify(full=False).height == actual.state.height == 3
    assert actual.verify(full=False).complete
    assert not actual.state.core.evidence
    assert not any(block.body.evidence for block in [actual.state.head])
    require_metrics(actual)
    return actual.state.head_digest.hex(), actual.virtual_ms


@settings(max_examples=settings().max_examples // 4, suppress_health_check=[HealthCheck.too_slow])
@given(scenarios())
def test_every_simulation_makes_its_blocks_and_they_verify(text: str) -> None:
    play(text, workers=1)


@pytest.mark.slow
@settings(max_examples=settings().max_examples // 12, suppress_health_check=[HealthCheck.too_slow])
@given(scenarios())
def test_one_seed_gives_one_chain_on_any_number_of_threads(text: str) -> None:
    assert play(text, workers=1) == play(text, workers=2)


def draw_changing_scenario(seed: int) -> str:
    """Three validators join, and up to three leave. One of those that stay may equivocate or be silent."""
    draw = random.Random(seed)
    leaving = draw.sample(range(6), draw.randint(1, 3))
    at_ms = sorted(draw.sample(range(8_000), 3))
    events = [
        f"{{at: {at_ms[0]}ms, what: join, validators: [3]}}",
        f"{{at: {at_ms[1]}ms, what: join, validators: [4, 5]}}",
        f"{{at: {at_ms[2]}ms, what: remove, validators: {leaving}, trainers: [0]}}",
    ]

    attack = draw.choice(("equivocating", "equivocating", "random", "silent"))
    if attack != "silent":  # then the chain can spare one more, which goes before its removal is in force
        attack = draw.choice((attack, ""))
        if not attack:
            events.append(f"{{at: {at_ms[2] + 1}ms, what: leave, validators: [{leaving[0]}]}}")
    attackers = f"{attack}@0.15" if attack else ""

    return "\n".join(
        (
            f"run: {{trainers: 3, validators: 7, rounds: 14, round_timeout: 3s, time_limit: 10min, seed: {seed}, "
            f"{draw.choice((*SYNCS[:1], *SYNCS[3:]))}}}",
            f"network: {{validators: {{latency: {draw.choice(LATENCIES[:3])}}}, loss: {draw.choice(SHARES[:2])}, "
            f"retry: 100ms, duplication: {draw.choice(SHARES)}, reordering: {draw.choice(SHARES)}, held_back: 400ms}}",
            f"churn: {{events: [{', '.join(events)}]}}",
            f"attacks: {{validators: [{attackers}]}}",
        )
    )


@pytest.mark.parametrize(
    "seeds",
    [range(1), pytest.param(range(1, 16), marks=pytest.mark.slow), pytest.param(range(1000), marks=pytest.mark.soak)],
    ids=["1", "16", "1000"],
)
def test_chains_continue_and_verify_while_validators_change(seeds: range) -> None:
    """CHAIN-13..CHAIN-18: with a validator that lies or departs. No honest one is convicted."""
    changes = 0
    for seed in seeds:
        text = draw_changing_scenario(seed)
        try:
            actual = simulate_text(text, workers=1)
        except FlobcError as error:
            raise AssertionError(f"{error}\n{text}") from error
        assert actual.verify(full=False).complete, text
        assert actual.verify(full=False).height >= 14, text
        liars = {derive_identity(seed, "validator", 6).public_key} if "equivocating" in text else set()
        assert set(actual.state.core.muted) <= liars, text
        require_metrics(actual)
        changes += len(actual.verify(full=False).reconfigurations)
    print(f"{len(seeds)} simulations, {changes} reconfigurations")
    assert changes >= len(seeds)
