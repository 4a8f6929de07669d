"""A scenario becomes the settings of a run; what it leaves out stays as the preset has it."""

from pathlib import Path

import pytest

from flobc.errors import DataError, UsageError
from flobc.protocol.sync_schemes import UNBOUNDED_STALENESS
from flobc.research.simulation.distributions import Constant, Lognormal, NodeSelection
from flobc.research.simulation.scenario_loader import load_simulation, read_simulation


def test_what_is_given_replaces_the_presets() -> None:
    settings = read_simulation(
        "w",
        "run: {preset: paper, sync: bap, majority_ratio: 60%, round_timeout: 1.5s, max_staleness: unbounded, "
        "codec: sign}\n"
        "training: {learning_rate: 0.25}\ndata: {partition: 'dirichlet:0.5'}\nattacks: {trainers: [zero@0.5]}",
    ).settings
    sync = settings.params.sync
    assert (sync.scheme, sync.majority_ratio_ppm, sync.round_timeout_ms) == ("bap", 600_000, 1_500)
    assert sync.max_staleness == UNBOUNDED_STALENESS
    assert settings.params.codec == "sign"
    assert (settings.training.steps, settings.training.learning_rate) == (250, 0.25)
    assert (settings.partition, settings.attacks, settings.validators) == ("dirichlet:0.5", ("zero@0.5",), 3)


def test_units_are_whole_milliseconds_bytes_and_ppm() -> None:
    scenario = read_simulation(
        "w",
        "network: {loss: 2.5%, retry: 1 s, validators: {latency: 3ms, up: 1.5GB/s}}\n"
        "speeds: {training: {lognormal: {median: 2min, sigma: 0.5}}}\n"
        "partitions: [{from: 1h, to: 2h, trainers: all, validators: [2, 0, 2]}]",
    ).scenario
    assert (scenario.network.loss, scenario.network.retry) == (25_000, 1_000)
    assert scenario.network.validators.latency == Constant(value=3)
    assert scenario.network.validators.up == Constant(value=1_500_000_000)
    assert scenario.speeds.training == Lognormal(median=120_000, sigma=0.5)
    partition = scenario.partitions[0]
    assert (partition.from_, partition.to) == (3_600_000, 7_200_000)
    assert partition.trainers == NodeSelection(share_ppm=1_000_000)
    assert partition.validators.choose(4, 0) == (0, 2)


def test_changes_come_before_what_the_file_says(tmp_path: Path) -> None:
    path = tmp_path / "simulation.yaml"
    path.write_text("run: {seed: 1, rounds: 5}")
    simulation = load_simulation(path, {"seed": 7}, tmp_path)
    assert (simulation.settings.seed, simulation.settings.rounds, simulation.settings.data_directory) == (
        7,
        5,
        tmp_path,
    )
    assert simulation.text == path.read_text()


def test_a_missing_scenario_file_is_named(tmp_path: Path) -> None:
    with pytest.raises(DataError, match=r"There is no scenario .*nowhere\.yaml"):
        load_simulation(tmp_path / "nowhere.yaml")
    with pytest.raises(DataError, match="is a directory, not a scenario; name the file in it"):
        load_simulation(tmp_path)


def test_bytes_that_are_no_text_are_named(tmp_path: Path) -> None:
    path = tmp_path / "simulation.yaml"
    path.write_bytes(b"run: \xff")
    with pytest.raises(DataError, match="not UTF-8 text"):
        load_simulation(path)


def test_a_switch_may_have_capitals() -> None:
    capitals, plain = (read_simulation("w", f"run: {{encryption: {word}}}") for word in ("FALSE", "false"))
    assert capitals.settings == plain.settings


def test_a_no_break_space_is_named() -> None:
    with pytest.raises(UsageError, match="line 2 has a no-break space"):
        read_simulation("w", "run:\n  trainers:\u00a03\n  rounds: 2\n")


def test_the_shipped_scenarios_can_be_simulated() -> None:
    paths = sorted((Path(__file__).parents[4] / "examples" / "scenarios").rglob("*.yaml"))
    assert len(paths) >= 5
    for path in paths:
        load_simulation(path)
