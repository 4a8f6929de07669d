"""Every parameter is declared in its field alone; options, keys of scenarios and the docs follow from that."""

import dataclasses

import click
import numpy as np
import pytest

from flobc import run
from flobc.cli.run_options import RUN_PARAMETERS
from flobc.config.file_validation import read_model
from flobc.config.parameters import (
    FEDERATION,
    OPTIONS,
    PARAMETERS,
    Parameter,
    list_parameters,
    read_values,
    write_values,
)
from flobc.config.run_parameters import ResolvedSettings
from flobc.config.yaml_loader import parse_document
from flobc.errors import UsageError
from flobc.learning.task_api.train_settings import TrainSettings
from flobc.preparation.presets import PRESETS
from flobc.preparation.resolve import list_preset_values, resolve
from flobc.protocol.parameter_fields import declare, validate_parameters
from flobc.research.simulation.scenario import Scenario
from tests.support.command_line import list_commands, parse_parameters
from tests.support.settings import resolve_keywords
from tools.docs import PAGE, build_page

SAMPLES = {
    "task": "synthetic",
    "partition": "dirichlet:0.5",
    "validator_partition": "dirichlet:0.5",
    "attack": "gaussian:std=0.05@0.3",
    "data_dir": "/data",
    "start_from": "/earlier",
    "device": "cuda:1",
    "preset": "paper",
    "selection": "mine:select#" + 64 * "0",
    "max_staleness": "9",
    "known_to_differ": "1",
    "dp_delta": "0.000001",
    "server_optimizer": "yogi",
}
"""What parameters take that no default of another one is an example of."""
by_name = pytest.mark.parametrize("parameter", OPTIONS.values(), ids=lambda parameter: parameter.name)


def sample(parameter: Parameter) -> str:
    """A value other than that of the default preset."""
    before = parameter.default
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
    """The sample as an option of a command that has it; only Python and files have some."""
    command = ["run"] if parameter in RUN_PARAMETERS else ["up", "--dir", "system"]
    words = (
        [parameter.flags[sample(parameter) == "false"]] if parameter.is_switch else [parameter.flag, sample(parameter)]
    )
    return dict(parse_parameters([*command, *words]).items())


@pytest.mark.slow
@by_name
def test_an_option_changes_its_field_and_no_other(parameter: Parameter) -> None:
    before = {name: item.default for name, item in PARAMETERS.items()} | {
        "dp_noise_multiplier": 9,
        "schedule_rounds": 9,
    }
    given = read_sample(parameter) | ({"epochs": None} if parameter.name == "steps" else {})
    after = write_values(ResolvedSettings(), before | given)
    assert {name for name, item in PARAMETERS.items() if item.get(after) != before[name]} == set(given)
    assert parameter.show(parameter.get(after)) == sample(parameter), "what is shown is what was given"


@pytest.mark.slow
@by_name
def test_an_option_is_a_key_of_scenarios_too(parameter: Parameter) -> None:
    """Of ``run`` or of ``training``, in the same words."""
    section = "training" if parameter.path.startswith("training.") else "run"
    if section == "run" and not (parameter.is_of_chain or parameter.group == FEDERATION):
        return
    source, root = parse_document("w", f"{section}: {{{parameter.name}: {sample(parameter)}}}")
    assert read_model(Scenario, source, root).given == read_sample(parameter)


def test_each_condition_names_a_parameter_and_values_that_it_can_have() -> None:
    conditions = [each for item in PARAMETERS.values() for each in item.declared.read_if]
    for condition in [*conditions, *filter(None, (each.otherwise for each in conditions))]:
        other = PARAMETERS[condition.parameter]
        assert tuple(other.show(other.kind.parse(value)) for value in condition.values) == condition.values


def test_run_has_at_most_84_options() -> None:
    assert len([item for item in dict(list_commands())["run"].params if isinstance(item, click.Option)]) <= 84


def test_users_write_plain_decimals_for_what_the_chain_stores_in_fixed_units() -> None:
    params = resolve_keywords(scoring="alone:scale=0.125,norm_cap=2.5,loss_floor=0.01").params
    assert (params.scoring.probe_shift, params.scoring.loss_floor) == (3, 10_000)
    assert params.aggregation.norm_cap == 5 * 2**23
    assert resolve_keywords(scoring="alone:norm_cap=1e-12").params.aggregation.norm_cap == 1, "0 would mean no limit"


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
    assert PAGE.read_text() == build_page(PARAMETERS.values(), {name: list_preset_values(name) for name in PRESETS})


def test_attacks_add_up() -> None:
    given = read("--attack", "nan@0.2", "--attack", "noise_step:step=0.1", "--attack", "zero@0.2")
    assert resolve(given).settings.attacks == ("nan@0.2", "noise_step:step=0.1", "zero@0.2")


@pytest.mark.parametrize(
    "given",
    [{"attack": "nna"}, {"partition": "label"}, {"preset": "papre"}, {"aggregator": "krum:byzantine=1%,byzantine=2%"}],
)
def test_invalid_specs(given: dict[str, str]) -> None:
    with pytest.raises(UsageError):
        run(**given)


def test_settings_may_be_computed_with_numpy_and_lists() -> None:
    settings = resolve_keywords(trainers=np.int64(5), attack=["nan@0.2"])
    assert (type(settings.trainers), settings.attacks) == (int, ("nan@0.2",))
    rate = TrainSettings(learning_rate=np.geomspace(0.01, 0.1, 3)[1]).learning_rate
    assert type(rate) is float


def test_on_the_command_line_a_plain_number_is_seconds_or_a_part_of_one() -> None:
    assert read("--round-timeout", "8", "--majority-ratio", "0.6") == read(
        "--round-timeout", "8s", "--majority-ratio", "60%"
    )


def test_python_values_are_those_of_the_command_line() -> None:
    line = read("--round-timeout", "8", "--majority-ratio", "0.6", "--learning-rate", "1e-05", "--attack", "nan@0.2")
    assert read_values({"round_timeout": 8, "majority_ratio": 0.6, "learning_rate": 1e-05, "attack": "nan@0.2"}) == line
    assert read_values({"round_timeout": "8s", "majority_ratio": "60%", "steps": None, "trainers": np.int64(3)}) == {
        "round_timeout": 8000,
        "majority_ratio": 600_000,
        "trainers": 3,
    }
