"""Flower apps run on a chain without changes. Their small apps are in tests/support/flower_apps."""

import json
import re
import shutil
import uuid
from pathlib import Path
from typing import Any

import numpy as np
import pytest

pytest.importorskip("flwr", reason="flwr is not installed; make test-flower runs these tests")


from flwr.app import ArrayRecord, ConfigRecord, MetricRecord, RecordDict
from flwr.common import Code, FitRes, Status, ndarrays_to_parameters, parameters_to_ndarrays
from flwr.server import strategy as classic_strategies
from flwr.serverapp.strategy import FedAvg

from flobc import run
from flobc.cli.main import main
from flobc.config.shard_assignment import ShardAssignment
from flobc.errors import DataError, UsageError
from flobc.learning.frameworks.flower.record_encoding import decode_records, encode_records
from flobc.learning.learners.port import TrainJob, Workload
from flobc.learning.tasks import get_task
from flobc.learning.tasks.registry import get_workload
from flobc.node.aggregation import build_optimizer
from flobc.numerics.flat_vectors import Layout
from flobc.numerics.server_optimizers import Moments, apply_optimizer
from flobc.ops.local.system import create_system
from flobc.preparation.data_shards import require_rows
from flobc.preparation.genesis_builder import prepare_chain
from flobc.preparation.node_learners import open_learners, open_trainers, open_validator
from flobc.preparation.resolve import resolve
from flobc.runtime.settings import TrainerSettings
from flobc_trainer.task_setup import load_task
from tests.support.learner_contract import LearnerContract
from tests.support.learners import train_on
from tests.support.settings import make_settings, resolve_keywords

APPS = Path(__file__).resolve().parents[3] / "support" / "flower_apps"
MESSAGES, CLASSIC, CENTRAL, NOISY = (f"flower:{APPS / name}" for name in ("messages", "classic", "central", "noisy"))


@pytest.fixture(scope="module")
def messages() -> Workload:
    return get_task(MESSAGES)


@pytest.fixture(scope="module")
def classic() -> Workload:
    return get_task(CLASSIC)


class TestContract(LearnerContract):
    def build_workload(self):
        return get_task(MESSAGES)


def test_a_run_trains_verifies_and_repeats(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    heads = []
    for name, workers in (("one", "1"), ("two", "2")):  # with two workers, the app runs in two processes
        command = ["run", "--task", MESSAGES, "--trainers=3", "--validators=1", "--rounds=2", "--json", "--quiet"]
        assert main([*command, "--task-noise=seeded", "--workers", workers, "--dir", str(tmp_path / name)]) == 0
        actual = json.loads(capsys.readouterr().out)  # although the app prints
        heads.append(actual["head"])
        assert actual["test_accuracy"] > 0.9 > actual["accuracy_by_height"]["0"]
    assert heads[0] == heads[1]
    assert main(["verify", "--full", str(tmp_path / "one")]) == 0


@pytest.mark.parametrize("workers", [1, 2])
def test_a_stranger_who_repeats_a_run_cannot_subtract_a_clients_noise(workers: int) -> None:
    """PRIV-14: the model is only noise. For 4,000 independent numbers, a correlation of 0.1 is six standard errors."""
    own, repeated = (run(task=NOISY, trainers=1, validators=1, rounds=1, workers=workers).vector for _ in range(2))
    assert own.std() > 0.1
    assert abs(np.corrcoef(own, repeated)[0, 1]) < 0.1


def test_an_app_without_accuracy_reports_none(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    command = ["run", "--task", CLASSIC, "--trainers=3", "--validators=1", "--rounds=1", "--dir", str(tmp_path / "run")]
    assert main([*command, "--json"]) == 0
    actual = json.loads(capsys.readouterr().out)
    assert "test_accuracy" not in actual
    assert main(command) == 0
    assert re.search(rf"test loss +{actual['test_loss']:.4f}\n", capsys.readouterr().out)


def test_first_model_and_its_kinds_of_arrays(messages: Workload) -> None:
    kinds = {tensor.name: (tensor.kind, tensor.dtype) for tensor in messages.model_info().tensors}
    assert kinds == {"weights": ("train", "float64"), "calls": ("frozen", "int64"), "bias": ("train", "float32")}
    one, same, other = (messages.initial_vector(seed) for seed in (1, 1, 2))
    assert np.array_equal(one, same)
    assert not np.array_equal(one, other)


def test_the_strategys_configuration_of_each_round_reaches_the_client(classic: Workload) -> None:
    """In round n, the client of partition 1 goes the part 0.5 / n from 9 to 1."""
    second = open_trainers(classic, ShardAssignment(1, 4, "iid", 0, None)).trainers[1]
    start = classic.initial_vector(0)
    assert start.tolist() == [9.0] * 3
    for height, expected in ((1, 7.0), (0, 5.0), (3, 8.0)):
        trained = train_on(second, start, classic.default_settings.at_round(height), 0)
        assert trained.model.tolist() == [expected] * 3
        assert trained.examples == 5


def test_a_training_does_not_depend_on_what_the_strategy_draws(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each process asks the strategy once per round, and in no fixed training."""
    configure = FedAvg.configure_train

    def draw_and_configure(self: FedAvg, *arguments: Any) -> Any:
        np.random.rand()
        return configure(self, *arguments)

    monkeypatch.setattr(FedAvg, "configure_train", draw_and_configure)
    task = get_task(f"{MESSAGES} learning-rate=0.4")
    learner = open_trainers(task, ShardAssignment(0, 2, "iid", 0, None)).trainers[0]
    start = task.initial_vector(0)
    first, second = (train_on(learner, start, task.default_settings, 5).model for _ in range(2))
    assert np.array_equal(first, second)


def list_partitions(learner):
    return [node["partition-id"] for node in learner.node_configs]


def test_services_get_the_partitions_of_a_run_in_one_process(messages: Workload) -> None:
    learners = open_learners(make_settings(trainers=3, validators=4), messages)
    assert [list_partitions(learner) for learner in learners.trainers] == [[0], [1], [2]]
    assert [list_partitions(learners.get_validator(index)) for index in range(4)] == [[0], [1], [2], [0]]
    for index in range(4):
        place = ShardAssignment(index, 4, "iid", 0, None)
        assert open_validator(messages, place, trainers=3).node_configs == learners.get_validator(index).node_configs


def test_the_number_of_partitions_can_be_fixed() -> None:
    """The chart's validators do not know how many trainers there will be."""
    task = get_task(f"{MESSAGES} num-partitions=2 local-epochs=3")
    learners = open_learners(make_settings(trainers=3, validators=1), task)
    assert [list_partitions(learners.get_trainer(index)) for index in range(3)] == [[0], [1], [0]]
    validator = open_validator(task, ShardAssignment(1, 4, "iid", 0, None), trainers=0)
    assert validator.node_configs == [{"partition-id": 1, "num-partitions": 2}]


def test_the_servers_own_evaluation_measures_the_test_accuracy(messages: Workload, classic: Workload) -> None:
    model = messages.initial_vector(0)
    learners = open_learners(make_settings(trainers=3, validators=1), messages)
    assert learners.test.evaluate(model).examples == 1  # the ServerApp does not say how many
    assert learners.validators[0].evaluate(model).examples == 40
    every = open_learners(make_settings(trainers=3, validators=1), classic).test
    assert every.evaluate(np.zeros(3, np.float32)).loss == pytest.approx((0 + 1 + 4) / 3)


def test_the_server_and_its_clients_have_separate_global_variables() -> None:
    """The server evaluates on one partition. The clients that it asked, and those that train, have three."""
    task = get_task(CENTRAL)
    learners = open_learners(make_settings(trainers=3, validators=1), task)
    start = task.initial_vector(0)
    for _ in range(2):
        assert learners.test.evaluate(start).loss == 5.5**2
        trained = [train_on(learner, start, task.default_settings, 0) for learner in learners.trainers]
        assert [(result.model.tolist(), result.examples) for result in trained] == [
            ([1.5] * 2, 4),
            ([5.5] * 2, 4),
            ([9.5] * 2, 4),
        ]


def test_a_strategy_with_its_own_loop_configures_each_round() -> None:
    task = get_task(CENTRAL)
    last = open_learners(make_settings(trainers=3, validators=1), task).trainers[2]
    start = task.initial_vector(0)
    for height, expected in ((0, 9.5), (2, 9.5 / 4), (1, 9.5 / 2)):
        assert train_on(last, start, task.default_settings.at_round(height), 0).model.tolist() == [expected] * 2


def test_a_server_may_name_a_folder_after_the_second_in_which_it_starts(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """FLoBC starts it once for the tensors of the model, and once for the first model of a seed."""
    now = [0]
    monkeypatch.setattr("time.time", lambda: now[0])
    monkeypatch.setattr("time.sleep", lambda _: now.append(now.pop() + 1))
    task = get_task(f'{CENTRAL} results="{tmp_path}"')
    assert task.initial_vector(task.model_info().size).tolist() == [0, 0]
    assert sorted(folder.name for folder in tmp_path.iterdir()) == ["0", "1"]


def test_a_client_that_keeps_a_state_causes_one_warning(caplog: pytest.LogCaptureFixture) -> None:
    task = get_task(CENTRAL)
    learner = open_learners(make_settings(trainers=3, validators=1), task).trainers[0]
    for _ in range(2):
        train_on(learner, task.initial_vector(0), task.default_settings, 0)
    (warning,) = caplog.messages
    assert "tiny-central keeps 'past' in context.state" in warning
    assert "validators score updates with an empty one" in warning


def test_invalid_secure_aggregation(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its first messages contain keys and no model."""
    monkeypatch.setattr("flwr.app.RecordDict.array_records", {})
    with pytest.raises(UsageError, match="does not support secure aggregation"):
        get_task(CENTRAL).model_info()


def test_the_server_evaluates_for_validators_if_the_clients_cannot(
    classic: Workload, monkeypatch: pytest.MonkeyPatch
) -> None:
    task = get_task(CENTRAL)
    learners = open_learners(make_settings(trainers=2, validators=1), task)
    assert learners.validators[0].evaluate(np.full(2, 4.5, np.float32)).loss == 1
    monkeypatch.delattr("tiny_classic.apps.MeanClient.evaluate")
    with pytest.raises(UsageError, match="tiny-classic returns none"):
        open_learners(make_settings(trainers=2, validators=1), classic).validators[0].evaluate(np.zeros(3, np.float32))


def test_the_server_may_measure_the_accuracy_without_a_loss(
    messages: Workload, monkeypatch: pytest.MonkeyPatch
) -> None:
    learners = open_learners(make_settings(trainers=3, validators=1), messages)
    model = messages.initial_vector(0)
    for metrics, examples in (({"accuracy": 0.25}, 1), ({}, 120)):  # without metrics, the clients evaluate
        monkeypatch.setattr(
            "flobc.learning.frameworks.flower.strategy_adapter.ServerPlan.evaluate_centrally",
            lambda *_, _m=metrics: _m,
        )
        actual = learners.test.evaluate(model)
        assert actual.examples == examples
        assert np.isnan(actual.loss) == bool(metrics)


def test_options_name_the_metrics_and_all_others_are_measured(monkeypatch: pytest.MonkeyPatch) -> None:
    task = get_task(f'{MESSAGES} loss-metric=elbo accuracy-metric="top1"')
    test = open_learners(make_settings(trainers=3, validators=1), task).test
    monkeypatch.setattr(
        "flobc.learning.frameworks.flower.strategy_adapter.ServerPlan.evaluate_centrally",
        lambda *_: {"kl_loss": 0.5, "elbo": 2.0, "top1": 0.25},
    )
    assert test.measure(task.initial_vector(0)) == {"loss": 2.0, "accuracy": 0.25, "kl_loss": 0.5}


def test_a_run_says_which_strategy_is_replaced(
    classic: Workload, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    open_learners(make_settings(trainers=2), classic)
    (note,) = classic.list_notes()  # FedAvg
    assert "validators reject updates" in note
    private = f"{MESSAGES} noise=1.0"
    command = ["run", "--task", private, "--trainers=2", "--validators=1", "--rounds=1", "--dir", str(tmp_path / "run")]
    assert main(command) == 0
    assert "DifferentialPrivacyServerSideFixedClipping, so nothing adds its noise" in capsys.readouterr().err


def test_the_run_config_can_be_changed(messages: Workload) -> None:
    longer = get_task(f"{MESSAGES} local-epochs=3 learning-rate=0.1")
    trainers = [open_trainers(each, ShardAssignment(0, 2, "iid", 0, None)).trainers[0] for each in (messages, longer)]
    start = messages.initial_vector(0)
    assert not np.array_equal(*(trainer.fit(start, messages.default_settings, 0) for trainer in trainers))


def test_a_data_directory_reaches_the_app_as_data_path(messages: Workload, tmp_path: Path) -> None:
    learners = open_learners(make_settings(trainers=2, data_directory=tmp_path), messages)
    assert learners.trainers[1].node_configs[0]["data-path"] == str(tmp_path)


@pytest.mark.parametrize(
    ("text", "reason"),
    [("flower:", "pyproject.toml is missing"), ("flower:/nowhere", "'/nowhere'"), ("flower:/nowhere ", "'/nowhere'")],
)
def test_invalid_task(text: str, reason: str) -> None:
    with pytest.raises(UsageError, match=reason):
        get_task(text)


def test_invalid_use_of_what_belongs_to_the_app(messages: Workload) -> None:
    open_learners(make_settings(trainers=2), messages)
    with pytest.raises(UsageError, match="divides its data itself"):
        open_learners(make_settings(trainers=2, partition="label:2"), messages)
    with pytest.raises(UsageError, match="training settings of its own"):
        resolve({"epochs": 2}, messages)
    with pytest.raises(UsageError, match="no examples for this"):
        require_rows(messages, "this")


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ("shiftt=2", "no configuration 'shiftt'"),
        ("kind=plain", "with texts in quotes"),
        ("local-epochs=[", "is not valid"),
    ],
)
def test_invalid_configuration_is_not_blamed_on_the_app(given: str, message: str) -> None:
    with pytest.raises(UsageError, match=message):
        get_task(f"{MESSAGES} {given}")


HYPERPARAMETERS = {
    "FedAvgM": {"server_learning_rate": 0.8, "server_momentum": 0.6},
    "FedAdam": {"eta": 0.05, "beta_1": 0.8, "beta_2": 0.95, "tau": 1e-9},
    "FedYogi": {"eta": 0.05, "beta_1": 0.8, "beta_2": 0.95, "tau": 1e-3},
}


def write_app(folder: Path, strategy: str) -> str:
    """Return the task of the app with messages, with another strategy."""
    package = f"app_{uuid.uuid4().hex}"  # Python imports each name only once
    for path in (APPS / "messages" / "pyproject.toml", *(APPS / "messages" / "tiny").glob("*.py")):
        source = path.read_text().replace("= FedAvg(),", f"= strategies.{strategy},")
        source = source.replace("app = ServerApp", "from flwr.serverapp import strategy as strategies\napp = ServerApp")
        target = folder / str(path.relative_to(APPS / "messages")).replace("tiny", package)
        target.parent.mkdir(exist_ok=True)
        target.write_text(source.replace("tiny.", f"{package}."))
    return f"flower:{folder}"


@pytest.mark.parametrize("name", HYPERPARAMETERS)
def test_the_apps_server_optimiser_computes_what_flower_computes(name: str, tmp_path: Path) -> None:
    """AGG-41, AGG-43."""
    task = write_app(tmp_path, f"{name}(**{HYPERPARAMETERS[name]})")
    optimizer = build_optimizer(resolve_keywords(**{"task": task}).params.optimizer)
    parent, *changes = np.random.default_rng(0).normal(0, 0.1, (6, 20)).astype(np.float32)
    theirs = getattr(classic_strategies, name)(
        initial_parameters=ndarrays_to_parameters([parent]), **HYPERPARAMETERS[name]
    )

    moments = Moments()

    for number, change in enumerate(changes, 1):
        model = parent + change
        answer = FitRes(Status(Code.OK, ""), ndarrays_to_parameters([model]), 1, {})
        expected = parameters_to_ndarrays(theirs.aggregate_fit(number, [(None, answer)], [])[0])[0]
        moments = apply_optimizer(optimizer, parent, model, moments, Layout.uniform(20))
        np.testing.assert_allclose(model, expected, atol=1e-5)
        parent = model


def test_options_and_presets_override_the_apps_server_optimiser(tmp_path: Path) -> None:
    task = write_app(tmp_path, "FedAdam(eta=0.05)")

    def choose(**values: Any) -> tuple[str, float, str]:
        actual = build_optimizer(resolve_keywords(**{"task": task, **values}).params.optimizer)
        return actual.name, actual.learning_rate, actual.formula

    assert choose() == ("adam", 0.05, "flower")
    assert choose(server_learning_rate=0.2) == ("adam", 0.2, "flower")
    assert choose(server_optimizer="yogi") == ("yogi", 0.01, "reddi")
    assert choose(preset="fedavg")[0] == "none"
    assert "--server-optimizer adam" in get_task(task).list_notes()[0]
    assert resolve_keywords(**{"task": CLASSIC}).params.optimizer.name == "none"


def test_invalid_hyperparameter_of_the_apps_strategy(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match=r"do not fit a chain: tau of"):
        resolve_keywords(**{"task": write_app(tmp_path, "FedAdam(tau=0.0)")})


PERSONAL = f"flower:{APPS / 'personal'}"


@pytest.mark.parametrize("kind", ["messages", "classic"])
def test_each_client_gets_its_own_configuration_from_a_strategy_that_sees_the_true_clients(kind: str) -> None:
    task = get_task(f'{PERSONAL} kind="{kind}"')
    learners = open_learners(make_settings(trainers=3, validators=1), task)
    for partition, learner in enumerate(learners.trainers):
        trained = train_on(learner, task.initial_vector(0), task.default_settings, 0).model
        assert trained.tolist() == [partition, 3, 1, 0]  # its place, all clients, whether the id is its own, its memory


@pytest.mark.parametrize("workers", [1, 2])
def test_a_clients_state_lasts_between_rounds_and_restarts_and_reaches_its_test(tmp_path: Path, workers: int) -> None:
    options = {"task": PERSONAL, "trainers": 2, "validators": 1, "preset": "fedavg", "workers": workers}
    assert run(rounds=2, directory=tmp_path / "run", **options).vector[3] == 1
    resumed = run(rounds=4, directory=tmp_path / "run", **options)
    assert resumed.vector[3] == 3
    assert [row["remembered"] for row in resumed.history] == [1, 2, 3, 4]


@pytest.mark.parametrize(
    ("options", "trainers", "note"),
    [
        ('kind="half"', 6, "selects 3 of 6 clients"),
        ('kind="half"', 1, "needs 2 clients and sees as many, but 1 train"),
    ],
)
def test_a_run_says_what_the_strategy_does_not_get(options: str, trainers: int, note: str) -> None:
    task = get_task(f"{PERSONAL} {options}")
    open_learners(make_settings(trainers=trainers), task)
    _, sentence = task.list_notes()
    assert note in sentence


@pytest.mark.parametrize(("given", "drawn"), [({}, 3), ({"participation": "100%"}, 6), ({"preset": "fedavg"}, 6)])
def test_a_chain_draws_as_many_trainers_as_the_strategy_selects(given: dict, drawn: int) -> None:
    """SYNC-17."""
    result = run(task=f'{PERSONAL} kind="half"', trainers=6, validators=1, rounds=2, workers=1, **given)
    assert [len(block.body.decisions) for block in result.blocks] == [drawn, drawn]


def test_invalid_server_that_waits_for_more_clients(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("flobc.learning.frameworks.flower.strategy_adapter._PATIENCE_S", 0)
    with pytest.raises(UsageError, match="waits for more clients than the 3"):
        get_task(f'{PERSONAL} kind="waiting" num-partitions=3').model_info()


ADAPTIVE = f"flower:{APPS / 'adaptive'}"
TWO_CLIENTS = {"trainers": 2, "validators": 1, "preset": "fedavg"}


@pytest.mark.parametrize(
    ("kind", "workers"), [("messages", 1), ("messages", 2), ("callback", 1), ("classic", 1), ("classic callback", 1)]
)
def test_a_strategy_follows_its_clients_evaluations_also_after_a_restart(
    kind: str, workers: int, tmp_path: Path
) -> None:
    """After round r with the model m, the two clients report m + r + 1 and m + r + 2. So m is 1, 8, 31 and 102."""
    options = {"task": f'{ADAPTIVE} kind="{kind}"', "directory": tmp_path / "run", "workers": workers, **TWO_CLIENTS}
    assert run(rounds=2, **options).vector.tolist() == [8, 8]
    resumed = run(rounds=4, **options)
    assert resumed.vector.tolist() == [102, 102]
    resumed.verify(full=True)


def test_a_strategy_does_not_carry_the_results_of_one_run_into_another() -> None:
    """Without a server optimiser, the models are 1 and 8. With the rate 2, they are 2 and 2 + 2 * 9."""
    options = {"task": get_task(ADAPTIVE), "rounds": 2, "workers": 1, **TWO_CLIENTS}
    assert run(**options).vector[0] == 8
    assert run(server_optimizer="momentum", server_learning_rate=2, server_momentum=0, **options).vector[0] == 20


def test_invalid_stored_evaluation(tmp_path: Path) -> None:
    options = {"task": ADAPTIVE, "directory": tmp_path / "run", "workers": 1, **TWO_CLIENTS}
    run(rounds=2, **options)
    (tmp_path / "run" / "local" / "evaluations" / "round-1").write_text("{")
    with pytest.raises(DataError, match=r"stored evaluation .* is damaged"):
        run(rounds=3, **options)


def test_clients_evaluate_after_each_round_only_for_a_strategy_that_uses_the_results(tmp_path: Path) -> None:
    run(task=PERSONAL, rounds=2, directory=tmp_path / "run", workers=1, **TWO_CLIENTS)
    assert sorted(path.name for path in (tmp_path / "run" / "local").iterdir()) == ["trainer-0", "trainer-1"]


def test_the_central_evaluation_gets_the_number_of_its_round_and_must_not_steer() -> None:
    task = get_task(f'{ADAPTIVE} kind="central"')
    result = run(task=task, rounds=3, workers=1, **TWO_CLIENTS)
    assert {height: test.loss for height, test in result.tests.items()} == {0: 0, 1: 1, 2: 2, 3: 3}
    _, note = task.list_notes()
    assert "must not depend on its results" in note


@pytest.mark.parametrize(("task", "warnings"), [(ADAPTIVE, 2), (PERSONAL, 0)])
def test_a_system_and_its_trainers_say_before_they_start_that_a_strategy_gets_no_results(
    task: str, warnings: int, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    settings = make_settings(task=task, trainers=2, validators=1)
    create_system(tmp_path / "chain", settings, get_workload(task), 1)
    places = {"kafka": "kafka:9092", "genesis": "genesis", "data": "data", "ledgers": "ledger:7000", "key": "key"}
    load_task(prepare_chain(settings, get_workload(task)).genesis, TrainerSettings(**places, index=0, shards=2), 1)
    assert caplog.text.count("the app's strategy Follower gets no evaluation results") == warnings


@pytest.mark.parametrize(
    ("given", "codec"), [({}, "float32"), ({"codec": "auto"}, "sign"), ({"preset": "default"}, "sign")]
)
def test_an_app_gets_exact_updates_unless_an_option_asks_for_compression(
    given: dict, codec: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("flobc.preparation.codec_choice.COMPRESS_FROM", 2)
    assert (
        prepare_chain(resolve_keywords(**{"task": ADAPTIVE, **given}), get_workload(ADAPTIVE)).genesis.params.codec
        == codec
    )
    assert ("the preset flower has no backstop" in caplog.text) == ("preset" not in given)


@pytest.mark.parametrize("workers", [1, 2])
def test_a_clients_model_counts_by_the_examples_that_it_reports(workers: int, tmp_path: Path) -> None:
    """The clients have 1, 2 and 3 examples, and go half of the way from 9 to 0, 1 and 2."""
    shutil.copytree(APPS / "classic", tmp_path, dirs_exist_ok=True)
    package = (tmp_path / "tiny_classic").rename(tmp_path / f"unequal_{workers}")
    for path, old, new in (
        (package / "apps.py", "])], 5,", "])], int(self.number) + 1,"),
        (tmp_path / "pyproject.toml", "tiny_classic", package.name),
    ):
        path.write_text(path.read_text().replace(old, new))
    result = run(task=f"flower:{tmp_path}", trainers=3, validators=1, rounds=1, workers=workers)
    assert result.vector == pytest.approx((4.5 + 2 * 5 + 3 * 5.5) / 6, abs=1e-4)


def test_by_default_a_chain_computes_the_model_of_plain_fedavg_in_every_round() -> None:
    """The validator's loss rises in each round, which would lower trust and start the backstop."""
    options = {"task": f'{ADAPTIVE} kind="rows"', "trainers": 3, "validators": 1, "rounds": 4, "workers": 1}
    assert run(**options).vector == pytest.approx(4, abs=1e-4)
    assert run(preset="default", **options).vector[0] < 3


def test_by_default_validators_reject_an_attackers_updates() -> None:
    options = {"task": MESSAGES, "trainers": 5, "validators": 1, "rounds": 3, "workers": 1, "task_noise": "seeded"}
    result = run(attack="sign_flip:factor=8@0.2", **options)
    assert {row["trainer"] for row in result.updates if row["outcome"] != "accepted"} == set(result.attacks)
    assert result.test_accuracy > 0.9


def test_a_strategy_may_weigh_by_another_metric() -> None:
    (block,) = run(task=f'{ADAPTIVE} kind="rows"', rounds=1, workers=1, **TWO_CLIENTS).blocks
    assert sorted(header.num_examples for header in block.body.headers) == [3, 4]


def test_an_app_with_fedavg_and_named_arrays_gets_no_server_optimiser() -> None:
    assert resolve_keywords(**{"task": MESSAGES}).params.optimizer.name == "none"


def test_a_central_evaluation_that_changes_the_configuration_is_announced_and_reported(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """The strategy is plain FedAvg. In Flower, the steps would be 10, 20 and 30."""
    task = get_task(f'{ADAPTIVE} kind="steering"')
    assert run(task=task, rounds=3, workers=1, **TWO_CLIENTS).vector[0] == 3
    assert any("must not depend on its results" in note for note in task.list_notes())
    assert caplog.text.count("central evaluation changed 'step' in the configuration") == 1


def test_stored_records_keep_their_values_types_and_order() -> None:
    array = np.arange(6, dtype=np.float16).reshape(2, 3)
    config = {"z": [b"", b"\xff"], "base64": "text", "flag": True, "none": [], "count": 2**62}
    records = {"b": ConfigRecord(config), "a": MetricRecord({"x": [1.0, np.inf]}), "c": ArrayRecord([array])}
    actual = decode_records(encode_records({9: RecordDict(records), 3: RecordDict()}))
    assert list(actual) == [9, 3]
    assert repr(actual[9]) == repr(RecordDict(records))
    assert list(actual[9]) == ["b", "a", "c"]
    np.testing.assert_array_equal(actual[9]["c"]["0"].numpy(), array, strict=True)


@pytest.mark.parametrize("damaged", [b"{", b"\xff", b"[[1]]", b'[[1, [["a", "other", []]]]]', b"3"])
def test_invalid_stored_state(classic: Workload, damaged: bytes) -> None:
    learner = open_learners(make_settings(trainers=2, validators=1), classic).trainers[0]
    with pytest.raises(DataError, match=r"stored state .* is damaged"):
        learner.train(TrainJob(classic.initial_vector(0), classic.default_settings, 0, damaged))


def test_what_an_app_prints_while_it_is_imported_goes_to_stderr(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    task = write_app(tmp_path, "FedAvg()")
    (first,) = tmp_path.glob("*/__init__.py")
    first.write_text("print('loading')")
    get_task(task)
    assert capsys.readouterr() == ("", "loading\n")


@pytest.mark.parametrize(("rate", "warnings"), [("0.5", 0), ("-0.5", 1)])
def test_an_app_that_learns_nothing_is_compared_with_a_constant_answer(rate: str, warnings: int) -> None:
    result = run(task=f"{MESSAGES} learning-rate={rate}", trainers=2, validators=1, rounds=2, workers=1)
    assert ["no better than a constant answer" in sentence for sentence in result.advice] == [True] * warnings
