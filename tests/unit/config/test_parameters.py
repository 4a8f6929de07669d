"""Every parameter is declared in its field alone; options, keys of scenarios and the docs follow from that."""

import dataclasses

import numpy as np
import pytest

from flobc.config.file_validation import read_model
from flobc.config.parameters import (
    FEDERATION,
    PARAMETERS,
    Parameter,
    build_settings,
    change_settings,
    find_conflict,
    list_parameters,
    read_values,
)
from flobc.config.resolved_settings import ResolvedSettings, end_schedule, get_preset, validate_settings
from flobc.config.yaml_loader import parse_document
from flobc.errors import UsageError
from flobc.federation.presets import PRESETS
from flobc.protocol.parameter_fields import declare, validate_parameters
from flobc.simulation.scenario import Scenario
from flobc.task_api.train_settings import TrainSettings
from tests.support.command_line import parse_parameters
from tools.docs import PAGE, build_page

SAMPLES = {
    "task": "synthetic",
    "partition": "dirichlet:0.5",
    "validator_partition": "dirichlet:0.5",
    "attack": "gaussian:std=0.05@0.3",
    "data_dir": "/data",
    "preset": "paper",
    "max_staleness": "9",
    "dp_delta": "0.000001",
    "server_optimizer": "yogi",
}
"""What parameters take that no default of another one is an example of."""
OF_SCORING_ALONE = (
    *("score_metric", "score_step", "loss_floor", "score_scale", "norm_cap"),
    *("trust_rate", "trust_decay", "credit_cap", "reference_window"),
)
"""Parameters of scoring alone and of its trust policy."""
by_name = pytest.mark.parametrize("parameter", PARAMETERS.values(), ids=lambda parameter: parameter.name)


def sample(parameter: Parameter) -> str:
    """A value other than that of the default preset."""
    before = parameter.get(get_preset("default"))
    texts = (SAMPLES.get(parameter.name), *parameter.kind.choices, "1", "7", "0.25", "110%", "50%", "1%", "1500ms")
    for text in filter(None, texts):
        try:
            value = parameter.kind.parse(text)
        except ValueError:
            continue
        if (value,) != before and value != before:
            return text
    raise AssertionError(parameter.name)


def read(*line: str) -> dict[str, object]:
    return parse_parameters(["run", *line])


def read_sample(parameter: Parameter) -> dict[str, object]:
    if parameter.is_switch:
        return read(parameter.flags[sample(parameter) == "false"])
    return read(parameter.flag, sample(parameter))


@by_name
def test_an_option_changes_its_setting_and_no_other(parameter: Parameter) -> None:
    if parameter.name in ("preset", "scoring"):
        return
    before = get_preset("default")
    if parameter.name.startswith("server_"):  # adam uses all hyperparameters, and has the same defaults as yogi
        before = change_settings(before, {"server_optimizer": "adam"})
    if parameter.name == "density":
        before = change_settings(before, {"codec": "sparse"})
    if parameter.name in OF_SCORING_ALONE:
        before = change_settings(before, {"scoring": "alone"})
    given = read_sample(parameter)
    after = change_settings(before, given)
    changed = [other.name for other in PARAMETERS.values() if other.get(before) != other.get(after)]
    assert changed == [parameter.name]
    assert parameter.show(parameter.get(after)) == sample(parameter), "what is shown is what was given"
    conflict = find_conflict(before, given)
    assert (conflict is None) == parameter.node, "a stored run contradicts all but the node's own"
    assert conflict is None or conflict[0] == parameter.flag
    assert find_conflict(after, given) is None


def test_another_way_of_scoring_brings_its_own_defaults_unless_they_are_given() -> None:
    alone = build_settings(read("--scoring", "alone")).params
    assert (alone.scoring.mode, alone.trust.policy, alone.scoring.accept_tolerance) == ("alone", "flobc_plus", 20_000)
    assert build_settings(read("--scoring", "alone", "--trust", "none")).params.trust.policy == "none"
    assert change_settings(ResolvedSettings(params=alone), {"scoring": "joint"}).params == get_preset("default").params
    assert build_settings(read("--scoring", "joint")) == get_preset("default")
    assert find_conflict(get_preset("default"), read("--scoring", "alone")) == ("--scoring", "joint", "alone")


@pytest.mark.parametrize(
    ("line", "cause", "remedy"),
    [
        ("--score-scale 0.5", "--scoring joint", "--scoring alone"),
        ("--scoring alone --lone-validator outvoted", "--scoring alone", "--scoring joint"),
        ("--preset paper --max-regression 5%", "--scoring alone", "--scoring joint"),
        ("--preset fedavg --accept-tolerance 5%", "--scoring none", "--scoring joint or alone"),
        ("--trust-rate 50%", "--trust penalty", "--trust flobc_plus"),
        ("--weight-by equal --claims-share 60%", "--weight-by equal", "--weight-by examples"),
    ],
)
def test_invalid_option_without_an_effect(line: str, cause: str, remedy: str) -> None:
    with pytest.raises(UsageError) as caught:
        build_settings(read(*line.split()))
    assert str(caught.value) == f"{line.split()[-2]} has no effect with {cause}; leave it out, or choose {remedy}."


@by_name
def test_an_option_is_a_key_of_scenarios_too(parameter: Parameter) -> None:
    """Of ``run`` or of ``training``, in the same words."""
    section = "training" if parameter.path.startswith("training.") else "run"
    if section == "run" and not (parameter.is_of_chain or parameter.group == FEDERATION):
        return
    source, root = parse_document("w", f"{section}: {{{parameter.name}: {sample(parameter)}}}")
    scenario = read_model(Scenario, source, root)
    assert {**scenario.run.given, **scenario.training.list_given()} == read_sample(parameter)


def test_users_write_plain_decimals_for_what_the_chain_stores_in_fixed_units() -> None:
    line = ("--scoring", "alone", "--score-scale", "0.125", "--norm-cap", "2.5", "--loss-floor", "0.01")
    params = build_settings(read(*line)).params
    assert (params.scoring.probe_shift, params.scoring.loss_floor) == (3, 10_000)
    assert params.aggregation.norm_cap == 5 * 2**23
    assert read("--norm-cap", "1e-12") == {"norm_cap": 1}, "0 would mean no limit"


def test_a_new_declaration_is_an_option_a_key_and_a_row_of_the_docs() -> None:
    @dataclasses.dataclass(frozen=True)
    class Params:
        patience_ms: int = declare(2_000, "how long to be patient", minimum=1_000)

    (actual,) = list_parameters(Params, "params.", "chain")
    assert (actual.name, actual.flag, actual.path, actual.is_of_chain) == (
        "patience",
        "--patience",
        "params.patience_ms",
        True,
    )
    assert actual.kind.read(actual.flag, "5s") == 5_000
    with pytest.raises(
        UsageError, match=r"--patience must be a time of at least 1s with its unit .* did you mean 3s\?"
    ):
        actual.kind.read(actual.flag, "3")
    with pytest.raises(UsageError, match="patience_ms must be a whole number from 1000 to 1000000000, not 7"):
        validate_parameters(Params(patience_ms=7))
    assert "`--patience TIME`" in build_page([actual], {})


def test_the_page_of_parameters_is_up_to_date() -> None:
    assert PAGE.read_text() == build_page(PARAMETERS.values(), {name: get_preset(name) for name in PRESETS})


@pytest.mark.parametrize("preset", PRESETS)
def test_a_preset_is_valid_and_overridden_by_given_options_alone(preset: str) -> None:
    validate_settings(get_preset(preset))
    settings = build_settings(read("--preset", preset, "--trainers", "9"))
    assert settings.trainers == 9
    assert dataclasses.replace(settings, trainers=get_preset(preset).trainers) == get_preset(preset)


def test_another_preset_than_the_run_s_is_a_conflict() -> None:
    conflict = find_conflict(get_preset("paper"), read("--preset", "prototype"))
    assert conflict == ("--preset", "paper", "prototype")
    assert find_conflict(get_preset("paper"), read("--preset", "paper")) is None


def test_epochs_take_the_place_of_a_preset_s_steps() -> None:
    assert build_settings(read("--preset", "paper", "--epochs", "2")).training == {"epochs": 2}


def test_attacks_add_up() -> None:
    given = read("--attack", "nan@0.2", "--attack", "noise_step:step=0.1", "--attack", "zero@0.2")
    assert build_settings(given).attacks == ("nan@0.2", "noise_step:step=0.1", "zero@0.2")


@pytest.mark.parametrize("line", [("--attack", "nna"), ("--partition", "label"), ("--preset", "papre")])
def test_invalid_specs(line: tuple[str, str]) -> None:
    with pytest.raises(UsageError):
        read(*line)


def test_settings_may_be_computed_with_numpy_and_lists() -> None:
    settings = ResolvedSettings(trainers=np.int64(5), attacks=["nan@0.2"])  # type: ignore[arg-type]
    validate_settings(settings)
    assert (type(settings.trainers), settings.attacks) == (int, ("nan@0.2",))
    rate = TrainSettings(learning_rate=np.geomspace(0.01, 0.1, 3)[1]).learning_rate
    assert type(rate) is float


def test_on_the_command_line_a_plain_number_is_seconds_or_a_part_of_one() -> None:
    assert read("--round-timeout", "8", "--majority-ratio", "0.6") == read(
        "--round-timeout", "8s", "--majority-ratio", "60%"
    )


def test_a_schedule_without_an_end_ends_with_the_run() -> None:
    asked = {"schedule": "cosine", "rounds": 7}
    assert end_schedule(build_settings(asked)).training["schedule_rounds"] == 7
    assert end_schedule(build_settings({**asked, "schedule_rounds": 5})).training["schedule_rounds"] == 5
    assert end_schedule(build_settings({"rounds": 7})).training == {}


def test_python_values_are_those_of_the_command_line() -> None:
    line = read("--round-timeout", "8", "--majority-ratio", "0.6", "--learning-rate", "1e-05", "--attack", "nan@0.2")
    assert read_values({"round_timeout": 8, "majority_ratio": 0.6, "learning_rate": 1e-05, "attack": "nan@0.2"}) == line
    assert read_values({"round_timeout": "8s", "majority_ratio": "60%", "steps": None, "trainers": np.int64(3)}) == {
        "round_timeout": 8000,
        "majority_ratio": 600_000,
        "trainers": 3,
    }
