"""What is asked is what runs: every way in gives the same settings for a request, or the same refusal."""

import ast
import dataclasses
import json
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import yaml

import flobc
from examples.numpy_task import task as numpy_task
from flobc import RunSettings, Suggestions, UsageError
from flobc.chain.run_directory import load_genesis, load_height, load_settings
from flobc.cli.commands import up_down
from flobc.cli.main import main
from flobc.config.parameters import PARAMETERS, read_values, spell
from flobc.learning.learners.task_adapter import as_workload
from flobc.ops.load_test.plan import read_plan
from flobc.ops.local.system import create_system
from flobc.preparation.presets import PRESETS
from flobc.preparation.resolve import change_params, resolve
from flobc.protocol import plugin_rules
from flobc.protocol.params import ChainParams
from flobc.research.experiments.definition import read_experiment
from flobc.research.experiments.trials import Overrides, list_trials
from tests.support.chart import list_genesis_arguments, refuse
from tests.support.command_line import parse_parameters
from tests.support.settings import resolve_keywords

Request = dict[str, Any]
SMALL = {"task": "synthetic:examples=200,features=4", "trainers": 3, "validators": 4, "seed": 1}
ROUNDS = 2


class Refused(Exception):
    """The command line refused a request; the text is what it printed."""


def write_options(request: Request) -> list[str]:
    words = []
    for name, value in request.items():
        item = PARAMETERS[name]
        words += [item.flags[not value]] if item.is_switch else [item.flag, spell(value)]
    return words


def write_scenario(request: Request) -> dict[str, Request]:
    sections: dict[str, Request] = {}
    for name, value in {**SMALL, "rounds": ROUNDS, **request}.items():
        section = "training" if PARAMETERS[name].path.startswith("training.") else "run"
        sections.setdefault("data" if name == "partition" else section, {})[name] = value
    return sections


class WaysIn:
    """Each method sends a request through one way in, and leaves the chain in ``root``."""

    def __init__(self, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
        self._capsys = capsys
        self._monkeypatch = monkeypatch

    def call(self, *words: object) -> str:
        code = main(list(map(str, words)))
        printed = self._capsys.readouterr()
        if code:
            assert code == 2, printed.err
            raise Refused(" ".join(printed.err.split()))
        return printed.out

    def command_line(self, request: Request, root: Path) -> None:
        self.call("run", "--dir", root, *write_options({**SMALL, "rounds": ROUNDS, **request}))

    def keywords(self, request: Request, root: Path) -> None:
        flobc.run(directory=root, rounds=ROUNDS, **SMALL, **request)

    def settings_object(self, request: Request, root: Path) -> None:
        flobc.run(RunSettings(rounds=ROUNDS, **SMALL, **request), directory=root)

    def object_and_keywords(self, request: Request, root: Path) -> None:
        flobc.run(RunSettings(rounds=ROUNDS, **SMALL), directory=root, **request)

    def task_object(self, request: Request, root: Path) -> None:
        flobc.run(directory=root, rounds=ROUNDS, **{**SMALL, "task": flobc.get_task(SMALL["task"])}, **request)

    def resumed(self, request: Request, root: Path) -> None:
        flobc.run(directory=root, rounds=ROUNDS, callbacks=lambda _: True, **SMALL, **request)
        self.command_line(request, root)

    def scenario(self, request: Request, root: Path) -> None:
        file = root.with_suffix(".yaml")
        file.write_text(yaml.safe_dump(write_scenario(request)))
        self.call("run", "--scenario", file, "--dir", root)

    def experiment(self, request: Request, root: Path) -> None:
        scenario = write_scenario(request)
        seeds = {"seeds": 1, "first_seed": scenario["run"].pop("seed")}
        axis = {"name": "a", "points": [{"name": "p", "simulation": scenario}]}
        part = {"name": "part", "title": "t", "axes": [axis], "measures": ["final_accuracy"]}
        text = yaml.safe_dump({"title": "t", "question": "q", **seeds, "parts": [part]})
        (trial,) = list_trials("e", read_experiment("e", text).experiment, Overrides())
        flobc.run(scenario=yaml.safe_load(trial.text), directory=root)

    def up(self, request: Request, root: Path) -> None:
        def stop_before_the_servers(*_: object, **__: object) -> None:
            raise InterruptedError

        self._monkeypatch.setattr(up_down, "start_system", stop_before_the_servers)
        main(["up", "--dir", str(root), *write_options({**SMALL, "rounds": ROUNDS, **request})])
        if not root.exists():
            raise Refused(" ".join(self._capsys.readouterr().err.split()))

    def load_plan(self, request: Request, root: Path) -> None:
        system = {"task": SMALL["task"], "seed": SMALL["seed"], **request}
        plan = read_plan("p", yaml.safe_dump({"steps": [{"trainers": 3, "validators": 4}], "system": system}))
        # A plan has no last round, so it refuses a budget and a schedule. All else is what a load test does.
        given = {**plan.given, "trainers": 3, "validators": 4, "rounds": ROUNDS}
        create_system(root, *resolve(given, purpose="system"), 1)

    def chart(self, request: Request, root: Path) -> None:
        ends = {"rounds": ROUNDS} if {"dp_epsilon", "schedule"} & set(request) else {}
        places = {"trust": "trust", "sync": "sync", "round_timeout": "roundTimeout"}
        options = {name: value for name, value in request.items() if name not in ("partition", *places)}
        chain = {"task": SMALL["task"], "seed": SMALL["seed"], "options": write_options(options | ends)}
        chain |= {key: request[name] for name, key in places.items() if name in request}
        values = {"chain": chain, "genesis": {"admission": "allowlist"}, "ratio": "3:4"}
        values["data"] = {"partition": request.get("partition", "")}
        self.call("ops", "genesis", "--dir", root, *list_genesis_arguments(values | ends))


WAYS = [name for name in vars(WaysIn) if not name.startswith("_") and name != "call"]


@pytest.fixture
def ways(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> WaysIn:
    return WaysIn(capsys, monkeypatch)


def read_chain(root: Path) -> dict[str, Any]:
    """What runs, as the genesis and the stored settings have it."""
    genesis = load_genesis(root)
    settings = load_settings(root, genesis.params)
    training = {name: value for name, value in json.loads(genesis.training).items() if name != "dp_epsilon"}
    return {"params": genesis.params, "training": training, "budget": settings.dp_epsilon, "preset": settings.preset}


APPLIED: list[tuple[Request, Callable[[ChainParams], object]]] = [
    ({"dp_epsilon": 1.0}, lambda params: params.privacy.noise > 5e6 and params.payloads == "encrypted"),
    pytest.param(
        {"preset": "fedavg", "aggregator": "trimmed_mean:share=40%", "schedule": "cosine", "steps": 2},
        lambda params: (params.scoring.mode, params.aggregation.trim_ppm) == ("none", 400_000),
        marks=pytest.mark.slow,
    ),
    pytest.param({}, lambda params: params == ChainParams(codec="int16"), marks=pytest.mark.slow),
    pytest.param(
        {"dp_noise_multiplier": 2, "dp_clip": 0.5, "scoring": "alone", "encryption": False},
        lambda params: (params.privacy.noise, params.trust.policy, params.payloads) == (2e6, "penalty", "open"),
        marks=pytest.mark.slow,
    ),
    pytest.param(
        {"sync": "bap", "majority_ratio": "90%", "server_optimizer": "yogi:tau=0.01", "codec": "sparse:density=0.5"},
        lambda params: (params.optimizer.tau, params.optimizer.learning_rate, params.density_shift) == (1e10, 1e10, 1),
        marks=pytest.mark.slow,
    ),
]


@pytest.mark.parametrize(("request_", "is_applied"), APPLIED)
def test_every_way_in_gives_the_same_settings(ways: WaysIn, tmp_path: Path, request_: Request, is_applied) -> None:
    for way in WAYS:
        getattr(ways, way)(request_, tmp_path / way)
    chains = {way: read_chain(tmp_path / way) for way in WAYS}
    assert chains == dict.fromkeys(WAYS, chains["keywords"])
    assert is_applied(chains["keywords"]["params"])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("request_", "sentence"),
    [
        (
            {"majority_ratio": "60%"},
            "--majority-ratio has no effect with --sync bsp; leave it out, or choose --sync bap",
        ),
        ({"dp_clip": 2}, "--dp-clip has no effect without differential privacy; add --dp-epsilon."),
        ({"dp_epsilon": 1, "batch_size": 8}, "--batch-size has no effect with differential privacy; leave it out."),
        ({"dp_epsilon": 1, "dp_noise_multiplier": 0}, "No privacy budget holds for a chain without noise"),
        ({"dp_epsilon": 0.1, "dp_noise_multiplier": 1}, "The privacy budget --dp-epsilon 0.1 lasts for 0 rounds"),
        ({"aggregator": "median:share=10%"}, "--aggregator median has no argument 'share'. It takes none."),
    ],
)
def test_every_way_in_gives_the_same_refusal(ways: WaysIn, tmp_path: Path, request_: Request, sentence: str) -> None:
    for way in WAYS:
        with pytest.raises((UsageError, Refused)) as caught:
            getattr(ways, way)(request_, tmp_path / way)
        assert sentence in str(caught.value), way
        assert not (tmp_path / way).exists(), way


DELIBERATE = {
    "admission": "a release admits the trainers of a later scaling",
    "rounds": "services train until they are told to end",
    "schedule": "a task's schedule would leave services without an end at a rate of 0",
    "schedule_rounds": "as for schedule",
}
"""The defaults that differ between ``flobc run`` and the chart. docs/operate/kubernetes.md names them."""


@pytest.mark.parametrize(
    "request_",
    [
        {"task": "synthetic"},
        {"task": "synthetic", "partition": "dirichlet:0.5"},
        {"task": "synthetic", "preset": "paper"},
        pytest.param({"task": "digits"}, marks=pytest.mark.slow),
        pytest.param({"task": "digits:sites=4"}, marks=pytest.mark.slow),
    ],
    ids=str,
)
def test_every_default_is_the_same_in_a_run_a_system_and_a_release(request_: Request) -> None:
    options = write_options({name: request_[name] for name in request_.keys() - {"task", "partition"}})
    values = {"chain": {"task": request_["task"], "options": options}, "ratio": "4:4"}
    values["data"] = {"partition": request_.get("partition", "")}
    of_chart = parse_parameters(["ops", "genesis", "--dir", "chain", *list_genesis_arguments(values)])
    given = read_values({**request_, "trainers": 4, "validators": 4})

    run = resolve(given).settings
    system = resolve(given, purpose="system").settings
    release = resolve(of_chart, purpose="system").settings

    assert {name for name, item in PARAMETERS.items() if item.get(system) != item.get(release)} == {"admission"}
    assert {name for name, item in PARAMETERS.items() if item.get(run) != item.get(release)} <= DELIBERATE.keys()


@pytest.mark.parametrize("way", ["command_line", "up"])
def test_invalid_partition_that_leaves_labels_without_a_trainer(ways: WaysIn, tmp_path: Path, way: str) -> None:
    """tests/unit/charts/test_chart_scripts.py has the same request for the chart."""
    with pytest.raises(Refused, match="With label:2, the 3 parties have room for 6 of the 10 labels"):
        getattr(ways, way)({"task": "synthetic:classes=10", "partition": "label:2"}, tmp_path / way)
    assert not (tmp_path / way).exists()


@pytest.mark.parametrize(
    "line",
    [
        "sync=bsp max_staleness=1",
        "sync=bsp max_updates_per_round=2",
        "sync=bap barrier_only_at_timeout=true",
        "monitor=accuracy",
        "schedule_rounds=2",
        "optimizer=adam momentum=0.5",
        "trust=none trust_floor=50%",
        "trust=penalty trust_floor=50%",
        "preset=fedavg trust_cap=200%",
        "preset=fedavg scoring=none:tolerance=5%",
        "dp_epsilon=1 scoring=alone:tolerance=5%",
        "scoring=none max_regression=5%",
        "scoring=none known_to_differ=1",
        "dp_epsilon=1 server_momentum=0.5",
        "dp_epsilon=1 epochs=2",
        "dp_epsilon=1 steps=2",
        "dp_epsilon=1 task_noise=seeded",
        "dp_epsilon=1 sync=bap max_updates_per_round=2",
        "epochs=2 steps=2",
        "max_joins=1",
        "admission=open",
    ],
)
def test_invalid_value_that_nothing_reads(line: str) -> None:
    """The last value of each line is the one."""
    request = dict(word.split("=", 1) for word in line.split())
    with pytest.raises(UsageError, match=PARAMETERS[list(request)[-1]].flag):
        resolve_keywords(task=SMALL["task"], **request)


@pytest.mark.parametrize(
    "request_", [{"dp_epsilon": 1}, {"dp_noise_multiplier": 1}, {"dp_clip": 1}, {"encryption": True}], ids=str
)
def test_privacy_cannot_be_asked_of_a_chain_that_began_without(ways: WaysIn, tmp_path: Path, request_: Request) -> None:
    (flag,) = [PARAMETERS[name].flag for name in request_]
    flobc.run(directory=tmp_path / "run", rounds=1, encryption=False, **SMALL)
    ways.call("ops", "genesis", "--dir", tmp_path / "system", "--no-encryption", *write_options(SMALL))
    before = {path: path.read_bytes() for path in tmp_path.glob("*/settings.json")}
    with pytest.raises(UsageError, match=flag):
        flobc.run(directory=tmp_path / "run", rounds=2, **request_)
    for command, name in (("run", "run"), ("up", "system")):
        with pytest.raises(Refused, match=flag):
            ways.call(command, "--dir", tmp_path / name, "--rounds", 2, *write_options(request_))
    assert load_height(tmp_path / "run") == 1
    assert before == {path: path.read_bytes() for path in before}


def test_a_release_that_does_not_create_its_chain_takes_no_options_for_it() -> None:
    values = {"genesis": {"create": False}, "chain": {"options": ["--dp-noise-multiplier", "2"]}}
    assert "--dp-noise-multiplier has no effect" in refuse(values)


def test_a_resumed_run_keeps_its_privacy_and_its_budget(tmp_path: Path) -> None:
    first = flobc.run(directory=tmp_path, rounds=1, dp_epsilon=1, **SMALL)
    with pytest.raises(UsageError, match="lasts for 1 rounds, not for 2"):
        flobc.run(directory=tmp_path, rounds=2)
    second = flobc.run(directory=tmp_path, rounds=2, dp_epsilon=2)
    assert second.state.params == first.state.params
    assert 1 < second.verify().epsilon <= 2


class Opinionated:
    """The numpy task with suggestions."""

    def __init__(self, **suggestions: Any) -> None:
        self._suggestions = Suggestions(**suggestions)

    def __getattr__(self, name: str) -> Any:
        return getattr(numpy_task, name)

    def suggest_settings(self, trainers: int) -> Suggestions:
        return self._suggestions


def test_each_step_replaces_those_before_it_and_names_itself() -> None:
    task = Opinionated(values={"preset": "flower", "codec": "int16", "participation": "50%"})
    settings = resolve(
        read_values({"participation": "80%", "schedule": "linear", "rounds": 7}), as_workload(task)
    ).settings
    expected = {
        "learning_rate": (numpy_task.default_settings.learning_rate, "the task"),
        "weight_by": ("claims", "preset flower"),
        "codec": ("int16", "the task"),
        "participation": (800_000, "given"),
        "schedule_rounds": (7, "follows from --rounds"),
    }
    assert {name: (PARAMETERS[name].get(settings), settings.sources[name]) for name in expected} == expected
    assert resolve({"preset": "fedavg"}, as_workload(task)).settings.params == resolve_keywords(preset="fedavg").params


def test_invalid_value_that_the_task_ignores() -> None:
    with pytest.raises(UsageError, match=r"--batch-size has no effect on \S+, because it has no batches"):
        flobc.run(task=Opinionated(unread={"batch_size": "it has no batches"}), batch_size=4)


def test_invalid_resume_with_a_task_whose_own_settings_were_edited(tmp_path: Path) -> None:
    task = Opinionated()
    flobc.run(task=task, rounds=1, directory=tmp_path)
    task.default_settings = dataclasses.replace(numpy_task.default_settings, learning_rate=0.123)
    with pytest.raises(UsageError, match=r"--learning-rate 0\.123"):
        flobc.run(task=task, rounds=2, directory=tmp_path)


def test_a_run_prints_each_value_with_its_source_and_does_not_train(ways: WaysIn, tmp_path: Path) -> None:
    line = ("run", "--dir", tmp_path / "run", "--show-settings", "--json", *write_options(SMALL | {"dp_epsilon": 2}))
    rows = json.loads(ways.call(*line))["settings"]
    assert not (tmp_path / "run").exists()
    source = "follows from the model: updates of less than a megabyte need no compression"
    assert {"parameter": "codec", "value": "int16", "source": source} in rows
    assert {"parameter": "dp_epsilon", "value": "2", "source": "given"} in rows
    assert not {"batch_size", "majority_ratio", "max_joins"} & {row["parameter"] for row in rows}
    assert flobc.run(dp_epsilon=2, **SMALL).settings == rows


def test_showing_a_stored_run_imports_none_of_its_code(
    ways: WaysIn, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("shown_task.py").write_text("from examples.numpy_task import task\n")
    Path("shown_rule.py").write_text("def lowest(context):\n    return context.vectors.min(axis=0)\n")
    result = flobc.run(task="shown_task.py", aggregator="shown_rule:lowest", rounds=1, directory="run")
    for name in ("shown_task", "shown_rule"):
        Path(f"{name}.py").write_text("raise RuntimeError('imported')\n")
        monkeypatch.delitem(sys.modules, name)
    monkeypatch.setattr(plugin_rules, "_functions", {})
    assert json.loads(ways.call("run", "--dir", "run", "--show-settings", "--json"))["settings"] == result.settings


def test_a_rule_brings_its_own_values_and_takes_them_away_again() -> None:
    alone = change_params(ChainParams(), {"scoring": "alone"})
    assert (alone.trust.policy, alone.scoring.accept_tolerance) == ("penalty", 20_000)
    assert change_params(alone, {"scoring": "joint"}) == ChainParams()
    assert change_params(ChainParams(), {"scoring": "alone", "trust": "none"}).trust.policy == "none"
    with pytest.raises(UsageError, match="--majority-ratio has no effect"):
        change_params(ChainParams(), parse_parameters(["run", "--majority-ratio", "50%"]))


def test_a_plan_that_scores_alone_keeps_what_suits_the_chain() -> None:
    """CHAIN-13, PRIV-18."""
    private = resolve_keywords(dp_epsilon=2).params
    assert change_params(private, {"scoring": "alone"}) == resolve_keywords(dp_epsilon=2, scoring="alone").params
    assert change_params(private, {"scoring": "alone:step=1%"}).scoring.score_step == 10_000
    joint = change_params(resolve_keywords(scoring="alone:scale=1").params, {"scoring": "joint"})
    assert change_params(joint, {"scoring": "alone"}).scoring.probe_shift == 0


def test_the_declared_defaults_are_the_default_preset() -> None:
    assert resolve_keywords(optimizer="sgd").params == ChainParams()


@pytest.mark.parametrize("preset", PRESETS)
def test_a_preset_is_overridden_by_given_values_alone(preset: str) -> None:
    plain = resolve_keywords(preset=preset, task=SMALL["task"])
    changed = resolve_keywords(preset=preset, task=SMALL["task"], trainers=9, epochs=2)
    training = dataclasses.replace(plain.training, epochs=2, steps=None)
    assert changed == dataclasses.replace(plain, trainers=9, training=training)


def test_only_resolve_makes_or_changes_settings() -> None:
    """The reader of a run's files restores what ``resolve`` made."""
    root = Path(flobc.__file__).parent
    makers = set()
    for path in root.rglob("*.py"):
        text = path.read_text()
        nodes = ast.walk(ast.parse(text)) if "ResolvedSettings" in text else ()
        for call in (node for node in nodes if isinstance(node, ast.Call)):
            name = ast.unparse(call.func)
            is_change = name.endswith("replace") and call.args and ast.unparse(call.args[0]).endswith("settings")
            if name in ("ResolvedSettings", "write_values") or is_change:
                makers.add(path.relative_to(root).as_posix())
    assert makers == {"preparation/resolve.py", "chain/run_directory.py"}


def test_invalid_privacy_for_a_centralised_point_which_has_no_noise() -> None:
    axis = {"name": "a", "points": [{"name": "pooled", "centralised": "kept"}]}
    part = {"name": "part", "title": "t", "axes": [axis], "measures": ["final_accuracy"]}
    file = {"title": "t", "question": "q", "simulation": {"run": {"dp_epsilon": 1}}, "parts": [part]}
    with pytest.raises(UsageError, match="pooled is centralised, so it would train without differential privacy"):
        list_trials("e", read_experiment("e", yaml.safe_dump(file)).experiment, Overrides())


def test_an_experiment_chooses_its_seeds_with_first_seed_and_refuses_a_seed_that_it_would_replace() -> None:
    axis = {"name": "a", "points": [{"name": "only"}]}
    part = {"name": "part", "title": "t", "axes": [axis], "measures": ["final_accuracy"]}

    def list_seeds(**keys: object) -> list[int]:
        text = yaml.safe_dump({"title": "t", "question": "q", "seeds": 2, "parts": [part], **keys})
        return [trial.seed for trial in list_trials("e", read_experiment("e", text).experiment, Overrides())]

    assert list_seeds(first_seed=41) == [41, 42]
    with pytest.raises(UsageError, match=r"run\.seed has no effect in an experiment; use first_seed"):
        list_seeds(simulation={"run": {"seed": 41}})


@pytest.mark.parametrize("preset", ["default", "fedavg"])
@pytest.mark.parametrize("privacy", [{"dp_epsilon": 1}, {"dp_noise_multiplier": 2}], ids=str)
def test_privacy_that_a_task_suggests_applies_under_every_preset(preset: str, privacy: Request) -> None:
    suggested = resolve({"preset": preset}, as_workload(Opinionated(values=privacy))).settings
    assert suggested == resolve(read_values({"preset": preset, **privacy}), as_workload(Opinionated())).settings
    assert suggested.params.privacy.noise


def test_the_learning_rate_of_a_private_system_without_a_last_round_does_not_fall() -> None:
    settings = resolve_keywords("system", task=SMALL["task"], dp_epsilon=8, dp_noise_multiplier=20)
    assert settings.training.at_round(50).learning_rate == settings.training.at_round(0).learning_rate


def test_a_plan_can_raise_the_limit_of_an_allowlist() -> None:
    """CHAIN-4: the limit holds under every admission."""
    assert change_params(ChainParams(), {"max_trainers": 20_000}).admission.max_trainers == 20_000


@pytest.mark.parametrize(
    ("asked", "momentum"),
    [
        ({}, 0.8),
        ({"optimizer": "adamw"}, 0.3),
        ({"optimizer": "adamw", "server_momentum": 0.8}, 0.8),
        ({"optimizer": "adamw", "server_optimizer": "momentum"}, 0.7),
    ],
)
def test_local_adam_gets_less_server_momentum(asked: dict[str, Any], momentum: float) -> None:
    settings = resolve(read_values({"task": "synthetic", **asked})).settings
    assert settings.params.optimizer.momentum / 10**12 == momentum


@pytest.mark.parametrize(
    ("asked", "percent"),
    [
        ({}, 10),
        ({"optimizer": "adamw"}, 10),
        ({"secure_aggregation": True}, 1),
        ({"secure_aggregation": True, "optimizer": "adam"}, 10),
        ({"secure_aggregation": True, "max_regression": "10%"}, 10),
        ({"optimizer": "adamw", "max_regression": "1%"}, 1),
        ({"optimizer": "adamw", "preset": "flower"}, 0),
    ],
)
def test_only_masked_sgd_gets_a_strict_backstop(asked: dict[str, Any], percent: int) -> None:
    """JOINT-8, MASK-14."""
    settings = resolve(read_values({"task": "synthetic", **asked})).settings
    assert settings.params.scoring.max_regression_ppm == percent * 10_000


def test_invalid_attack_of_the_other_role(ways: WaysIn, tmp_path: Path) -> None:
    for way in (ways.command_line, ways.keywords, ways.up, ways.load_plan):
        with pytest.raises((UsageError, Refused), match=r"collusion is an attack by validators.*attacks\.validators"):
            way({"attack": "collusion:size=0.5@0.25"}, tmp_path / "chain")
    with pytest.raises(UsageError, match=r"sign_flip is an attack by trainers.*attacks\.trainers"):
        flobc.run(scenario={"attacks": {"validators": ["sign_flip@0.25"]}})


def test_only_a_run_that_began_with_the_codec_auto_resumes_with_it(tmp_path: Path) -> None:
    for codec in ("auto", "sign"):
        flobc.run(directory=tmp_path / codec, rounds=1, codec=codec, **SMALL)
    assert flobc.run(directory=tmp_path / "auto", rounds=2, codec="auto").state.params.codec == "int16"
    with pytest.raises(UsageError, match="has --codec sign, but you asked for --codec auto"):
        flobc.run(directory=tmp_path / "sign", rounds=2, codec="auto")


def test_invalid_resume_with_fewer_rounds_and_a_budget_that_is_already_exceeded(tmp_path: Path) -> None:
    flobc.run(directory=tmp_path, rounds=2, dp_epsilon=1, **SMALL)
    with pytest.raises(UsageError, match="already has 2 blocks, more than --rounds 1"):
        flobc.run(directory=tmp_path, rounds=1, dp_epsilon=0.8)


@pytest.mark.parametrize(
    ("request_", "words"),
    [
        ({"attack": {"sign_flip": 0.3}}, "as a text or a list of texts"),
        ({"attack": flobc.Attack}, "as a text or a list of texts"),
        ({"task": numpy_task}, "only a task's name"),
    ],
)
def test_invalid_object_in_place_of_a_text(request_: Request, words: str) -> None:
    with pytest.raises(UsageError, match=words):
        RunSettings(**request_)


@pytest.mark.parametrize("given", [{"workers": 2}, {"sizes": "shards"}])
def test_invalid_study_with_a_value_that_services_cannot_use(given: dict[str, Any]) -> None:
    with pytest.raises(UsageError, match=r"each service is configured|Only a site knows"):
        resolve({"task": "synthetic", **given}, purpose="study")
