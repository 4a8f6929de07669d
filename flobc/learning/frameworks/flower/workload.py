"""The task ``flower:PATH``: trains a Flower app without changes to it.

Each trainer calls the ClientApp's ``train`` with its own partition, and each validator its ``evaluate``. The app
loads its data itself, so a learner has only the ``node_config`` that tells the app which partition to load.
"""

import importlib.metadata
import logging
import re
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, redirect_stdout
from dataclasses import dataclass, fields, replace
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any, override

import numpy as np
import numpy.typing as npt
from packaging.specifiers import SpecifierSet

from flobc.errors import DataError, UsageError
from flobc.extras import require_extras
from flobc.learning.frameworks.flower.metric_names import MetricNames, Metrics, count_examples, find_training_loss
from flobc.learning.frameworks.pytorch.determinism import own_randomness
from flobc.learning.learners.port import DataPlan, Learner, Learners, Trained, TrainJob, Workload
from flobc.learning.task_api.capabilities import Suggestions
from flobc.learning.task_api.shuffled_labels import NO_SKILL
from flobc.learning.task_api.task import Evaluation, ModelInfo, TensorInfo, TrainSettings, Vector, compute_tensor_digest
from flobc.learning.user_code.task_names import split_flower_name
from flobc.numerics.handles import Model, read_vector
from flobc.protocol.genesis import TensorKind
from flobc.protocol.parameter_fields import PPM

if TYPE_CHECKING:
    from flobc.learning.frameworks.flower.app import FlowerApp
    from flobc.learning.frameworks.flower.strategy_adapter import Arrays, ServerPlan

logger = logging.getLogger(__name__)

_METRIC_OPTION = re.compile(r"""(?<!\S)(loss|accuracy)-metric=["']?([^\s"']+)["']?(?!\S)""")
_PARTITIONS_OPTION = re.compile(r"(?<!\S)num-partitions=(\d+)(?!\S)")
_STATISTICS: dict[str, TensorKind] = {"running_mean": "buffer", "running_var": "variance"}
_CLEAR_LEAD = 0.02
"""A loss that is lower by a smaller share may be chance. Apps do not report its variance."""

TESTED_VERSIONS = ">=1.42,!=1.43.*,!=1.44.*,!=1.45.*,!=1.46.*,<1.48"
"""FLoBC calls and replaces private parts of flwr. Before you allow a version, run ``make test-flower`` with it."""


def _require_tested_version() -> None:
    require_extras("flower")
    version = importlib.metadata.version("flwr")
    if version not in SpecifierSet(TESTED_VERSIONS):
        raise UsageError(
            f"FLoBC uses private parts of Flower, and was not tested with flwr {version}; install one with which it "
            f"was: pip install 'flwr{TESTED_VERSIONS}'"
        )


def build_workload(text: str) -> FlowerWorkload:
    """Return the workload of a Flower app.

    Args:
        text: The app's folder, and then any changes of its configuration, as ``key=value key=value``. Three keys are
            for FLoBC: ``num-partitions``, by default one per trainer, and ``loss-metric`` and ``accuracy-metric``,
            which name metrics of the app's evaluation.

    Raises:
        UsageError: The folder holds no usable app.
    """
    path, overrides = split_flower_name(text)
    folder = Path(path).expanduser()
    if not path or not (folder / "pyproject.toml").is_file():
        raise UsageError(
            f"There is no Flower app in {path or 'the empty path'!r}: the file pyproject.toml is missing. Give the "
            "folder that flwr new created, as flower:PATH."
        )

    _require_tested_version()
    from flobc.learning.frameworks.flower.app import FlowerApp  # noqa: PLC0415 - flwr is optional

    app_overrides = _METRIC_OPTION.sub("", _PARTITIONS_OPTION.sub("", overrides))
    with redirect_stdout(sys.stderr):  # an app may print while it is imported, and stdout is for results
        app = FlowerApp(folder, app_overrides)

    partitions_match = _PARTITIONS_OPTION.search(overrides)
    metric_names = MetricNames(**dict(_METRIC_OPTION.findall(overrides)))
    return FlowerWorkload(app, int(partitions_match[1]) if partitions_match else 0, metric_names)


class FlowerWorkload(Workload):
    """A Flower app.

    The vector holds the app's arrays of floating-point numbers. Other arrays, such as BatchNorm's counters, keep their
    first value.

    Args:
        app: The loaded app.
        partitions: Into how many parts the app divides its data. 0 means one for each trainer.
        names: Which of its metrics are the loss and the accuracy. The default is the usual names.
    """

    keeps_state = True
    is_serial = True

    def __init__(self, app: FlowerApp, partitions: int = 0, names: MetricNames | None = None) -> None:
        self.name = app.name
        self.app = app
        self.metric_names = names or MetricNames()

        # Both are numbers of partitions. If the first is 0, ``open`` sets the second for each chain.
        self._fixed_partitions = partitions
        self._partitions = partitions

        self._plans: dict[int, ServerPlan] = {}  # by the number of clients
        self._node_configs: list[dict[str, Any]] = []  # Flower's ``node_config`` of each client
        self.has_warned_of_guessed_loss = False

    @property
    def plan(self) -> ServerPlan:
        """The plan of the ServerApp for this chain's partitions."""
        return self.get_plan(self._partitions)

    def get_plan(self, clients: int) -> ServerPlan:
        """Return the plan of a ServerApp that sees this many clients."""
        if clients not in self._plans:
            with _calling_app(0):
                if clients not in self._plans:  # another thread may have been first
                    self._plans[clients] = self.app.start_server(clients)
        return self._plans[clients]

    @cached_property
    def _info(self) -> ModelInfo:
        info = ModelInfo(tuple(_describe(name, array) for name, array in self.plan.arrays.items()))
        if not info.size:
            raise UsageError(
                f"The first model of {self.name} has no floating-point numbers, so it cannot be averaged. A chain "
                "trains networks and linear models, but no trees such as those of XGBoost."
            )
        return info

    @override
    def suggest_settings(self, trainers: int) -> Suggestions:
        """Return the preset that computes Flower's model, with the optimiser and the sample of the app's strategy."""
        plan = self.get_plan(self._fixed_partitions or trainers)
        selected_ppm = min(PPM, plan.count_selected() * PPM // max(1, plan.clients))
        values = {"preset": "flower", "server_optimizer": "none", **plan.optimizer, "participation": selected_ppm / PPM}
        reason = 'a Flower app has training settings of its own, as in --task "flower:PATH local-epochs=2"'
        return Suggestions(values, dict.fromkeys((item.name for item in fields(TrainSettings)), reason))

    @override
    def list_notes(self) -> Sequence[str]:
        """Return sentences about where the chain's computation differs from that of the app's ServerApp."""
        plan = self.plan
        notes = list(self._describe_aggregation())
        notes.append(
            "unlike Flower's server, validators reject updates that they find harmful, unless --scoring is none"
        )

        if plan.evaluates_centrally:
            notes.append(
                "the app's central evaluation runs beside the training, so the configuration of a round must not "
                "depend on its results"
            )
        if plan.own_loop:
            notes.append(f"{plan.own_loop} runs only until the first training; what it does between rounds is left out")

        num_selected = plan.count_selected()
        if plan.needed > plan.clients:
            notes.append(f"the app's strategy needs {plan.needed} clients and sees as many, but {plan.clients} train")
        elif self._partitions and num_selected < plan.clients:
            notes.append(
                f"the app's strategy selects {num_selected} of {plan.clients} clients, and so does the preset flower "
                "unless --participation is given; the chain draws them, and one that the strategy has not selected "
                "gets the configuration of the first selected one"
            )
        return notes

    def _describe_aggregation(self) -> Sequence[str]:
        """Return a note on how the chain's aggregation relates to the app's strategy, or no note for plain FedAvg."""
        if self.plan.optimizer:
            options = " ".join(f"--{key.replace('_', '-')} {value}" for key, value in self.plan.optimizer.items())
            has_statistics = any(tensor.kind in _STATISTICS.values() for tensor in self._info.tensors)
            statistics_caveat = "; unlike Flower, the chain only averages running statistics" if has_statistics else ""
            note = f"the app's strategy corresponds to {options}, which the preset flower uses unless changed"
            return (note + statistics_caveat,)

        name = self.plan.replaced
        if name is None:
            return ()
        privacy_caveat = (
            ", so nothing adds its noise for differential privacy" if name.startswith("DifferentialPrivacy") else ""
        )
        return (f"the chain's aggregation replaces that of the app's strategy {name}{privacy_caveat}",)

    @override
    def model_info(self) -> ModelInfo:
        """Return the arrays that the ServerApp sends."""
        return self._info

    @override
    def initial_vector(self, seed: int) -> Vector:
        """Return the first model of the ServerApp."""
        with _calling_app(seed):
            return self.pack(self.app.start_server(self._partitions).arrays)

    @override
    def open(self, plan: DataPlan) -> Learners:
        self._partitions = self._fixed_partitions or plan.partitions
        shared: dict[str, Any] = {"num-partitions": self._partitions}
        if plan.source.directory is not None:
            shared["data-path"] = str(plan.source.directory)
        self._node_configs = [{"partition-id": partition, **shared} for partition in range(self._partitions)]

        clients = [FlowerLearner(self, [node_config]) for node_config in self._node_configs]
        return Learners(clients, clients, FlowerLearner(self, self._node_configs, is_test=True))

    @override
    def get_feedback_receiver(self) -> str | None:
        """Return the app's strategy, if the app's own code gets the results of the clients' evaluations."""
        listener = self.plan.listener
        return f"the app's strategy {listener}" if listener else None

    @override
    def compute_feedback(self, model: Model, feedback: Sequence[bytes], states: Sequence[bytes]) -> bytes:
        """Return the replies of the clients that the strategy asks to evaluate this model."""
        from flobc.learning.frameworks.flower import record_encoding, strategy_adapter  # noqa: PLC0415 - needs flwr

        arrays = self.unpack(model)
        node_configs = {strategy_adapter.get_node_id(node["partition-id"]): node for node in self._node_configs}

        replies = {}
        with _calling_app(0):
            instructions = self.follow(self._partitions, feedback).select_evaluations(len(feedback) + 1)
            for node_id in instructions:
                if node_id not in node_configs:  # a strategy may see more clients than there are
                    continue
                state = _get_state(states, node_configs[node_id])
                reply = self.app.request_evaluation(arrays, instructions[node_id], node_configs[node_id], state)
                if reply is not None:
                    replies[node_id] = reply
        return record_encoding.encode_records(replies)

    def follow(self, clients: int, feedback: Sequence[bytes]) -> ServerPlan:
        """Return the plan of a ServerApp whose strategy has received the evaluation results in ``feedback``.

        If the cached plan has received other results, those of another run, the ServerApp is started again.
        """
        if not self.get_plan(clients).can_follow(feedback):
            with _calling_app(0):
                self._plans[clients] = self.app.start_server(clients)
        self._plans[clients].follow(feedback)
        return self._plans[clients]

    def pack(self, arrays: Mapping[str, npt.NDArray[Any]]) -> Vector:
        """Return the vector of a model, float32 of shape (D,).

        Raises:
            UsageError: Its arrays have other names or shapes than those of the first model.
        """
        expected_shapes = {tensor.name: tensor.shape for tensor in self._info.tensors}
        actual_shapes = {name: array.shape for name, array in arrays.items()}
        if actual_shapes != expected_shapes:
            mismatch = next(iter({**expected_shapes, **actual_shapes}.items() - expected_shapes.items()), None) or next(
                iter(expected_shapes.items())
            )
            raise UsageError(
                f"{self.name} returned another model than the ServerApp's first one (see the array {mismatch[0]!r}). A "
                "chain averages models, so all of them need the same arrays with the same shapes."
            )

        vector = np.empty(self._info.size, np.float32)
        for tensor, start, stop in self._info.layout:
            vector[start:stop] = arrays[tensor.name].reshape(-1)
        return vector

    def unpack(self, model: Model) -> dict[str, npt.NDArray[Any]]:
        """Return a model as the app's arrays, by name."""
        vector = read_vector(model)
        self._info.require_vector(vector)
        places = {tensor.name: vector[start:stop] for tensor, start, stop in self._info.layout}
        return {
            name: places[name].astype(array.dtype).reshape(array.shape) if name in places else array.copy()
            for name, array in self.plan.arrays.items()
        }


@dataclass(eq=False)
class FlowerLearner(Learner):
    """Calls the app for one client, or for the test.

    Attributes:
        workload: Has the app.
        node_configs: Flower's ``node_config`` of the client, or of all clients for the test.
        is_test: Whether the ServerApp evaluates if it can.
        height: The round that the ServerApp is told when it evaluates.
        states: Each client's encoded ``context.state`` for its evaluation. By default, it is empty.
    """

    workload: FlowerWorkload
    node_configs: Sequence[dict[str, Any]]
    is_test: bool = False
    height: int = 1
    states: Sequence[bytes] = ()

    @override
    def at_round(self, height: int, read_states: Callable[[], Sequence[bytes]]) -> Learner:
        return replace(self, height=height, states=read_states())

    @override
    def train(self, job: TrainJob) -> Trained:
        """Let the ClientApp train with its own settings, as the strategy wants it after the earlier evaluations.

        Raises:
            UsageError: The app returns other arrays than those of the first model.
        """
        workload = self.workload
        (node,) = self.node_configs
        feedback = job.feedback or [b""] * (job.settings.round - 1)  # as if no evaluation had had results
        with _calling_app(job.seed):
            plan = workload.follow(node["num-partitions"], feedback)
            instructions = plan.get_training(job.settings.round or 1, node["partition-id"])
            arrays, metrics, state = workload.app.train(workload.unpack(job.start), instructions, node, job.state)

        num_examples = round(metrics[plan.weighted_by]) if plan.weighted_by in metrics else count_examples(metrics)
        return Trained(workload.pack(arrays), max(1, num_examples), find_training_loss(metrics), state=state)

    @override
    def evaluate(self, model: Model) -> Evaluation:
        metrics, count = self._evaluate(model)
        return Evaluation(metrics["loss"], metrics.get("accuracy", float("nan")), count)

    @override
    def measure(self, model: Model) -> dict[str, float]:
        return self._evaluate(model)[0]

    @override
    def list_advice(self, model: Model, *, is_private: bool) -> Sequence[str]:
        """Return a warning if the model is no better than its biases alone, which answer constantly.

        The app keeps its labels to itself. Only clients evaluate, because a server may store each model that it gets.
        """
        arrays = self.workload.unpack(model)
        matrix_names = [
            tensor.name
            for tensor in self.workload.model_info().tensors
            if tensor.kind == "train" and len(tensor.shape) > 1
        ]
        if not matrix_names:
            return []
        biases_only = self.workload.unpack(model) | {name: np.zeros_like(arrays[name]) for name in matrix_names}

        try:
            with _calling_app(0):
                results = [self._evaluate_at_clients(each) for each in (arrays, biases_only)]
            if not all(results):
                return []
            (model_metrics, num_examples), (constant_metrics, _) = map(self._average, results)
        except (DataError, UsageError) as error:
            logger.warning("The model of %s cannot be compared with a constant answer: %s", self.workload.name, error)
            return []

        evidence = _compare(model_metrics, constant_metrics, num_examples)
        if not evidence:
            return []
        return [f"{NO_SKILL}: {evidence}. Try more --rounds, and check the app's data and settings."]

    def _evaluate(self, model: Model) -> tuple[dict[str, float], int]:
        """Return the mean of each metric over all evaluations, weighted by their examples, and the number of examples.

        For a validator the clients evaluate, and for the test the server does. If that side gives no
        usable result, the other side evaluates.
        """
        arrays = self.workload.unpack(model)
        with _calling_app(0):
            if self.is_test:
                evaluations = self._evaluate_at_server(arrays) or self._evaluate_at_clients(arrays)
            else:
                evaluations = self._evaluate_at_clients(arrays) or self._evaluate_at_server(arrays)

        if not evaluations:
            loss = self.workload.metric_names.loss or "loss"
            raise UsageError(
                f"Validators score updates by their loss, but {self.workload.name} returns none when it evaluates its "
                f"model; return a metric named {loss} from a function with @app.evaluate() in the ClientApp, or from "
                "evaluate_fn. To use another metric, add loss-metric=NAME after the app's folder."
            )

        loss_name = self.workload.metric_names.find_loss(evaluations[0])
        if (
            loss_name is not None
            and self.workload.metric_names.is_guessed(loss_name)
            and not self.workload.has_warned_of_guessed_loss
        ):
            self.workload.has_warned_of_guessed_loss = True
            logger.warning("FLoBC takes the app's metric %s as its loss; loss-metric=NAME chooses another.", loss_name)
        return self._average(evaluations)

    def _average(self, parts: Sequence[Metrics]) -> tuple[dict[str, float], int]:
        weights = [count_examples(part) for part in parts]
        renamed = [self.workload.metric_names.rename(part) for part in parts]
        names = dict.fromkeys(name for part in renamed for name in part)
        values = {name: [part.get(name, np.nan) for part in renamed] for name in names}
        return {name: float(np.average(each, weights=weights)) for name, each in values.items()}, sum(weights)

    def _evaluate_at_clients(self, arrays: Arrays) -> list[Metrics]:
        """Return the metrics of each partition, or nothing if clients return no loss."""
        parts: list[Metrics] = []
        for node in self.node_configs:
            instructions = self.workload.get_plan(node["num-partitions"]).get_evaluation(node["partition-id"])
            metrics = self.workload.app.evaluate(arrays, instructions, node, _get_state(self.states, node))
            if metrics is None or self.workload.metric_names.find_loss(metrics) is None:
                return []
            parts.append(metrics)
        return parts

    def _evaluate_at_server(self, arrays: Arrays) -> list[Metrics]:
        """Return the ServerApp's metrics, if they have a loss or, for the test, an accuracy."""
        metrics = self.workload.plan.evaluate_centrally(arrays, self.height) or {}
        is_useful = self.workload.metric_names.find_loss(metrics) or (
            self.is_test and self.workload.metric_names.find_accuracy(metrics)
        )
        return [metrics] if is_useful else []


@contextmanager
def _calling_app(seed: int) -> Iterator[None]:
    """Context manager: call the app with seeded random generators, one thread at a time.

    Its output goes to stderr, because stdout is for results.
    """
    with own_randomness(seed), redirect_stdout(sys.stderr):
        yield


def _compare(model_metrics: Metrics, constant_metrics: Metrics, num_examples: int) -> str:
    """Return why a model is no better than the constant answer on ``num_examples`` examples, or an empty text."""
    accuracy, baseline = (metrics.get("accuracy", np.nan) for metrics in (model_metrics, constant_metrics))
    if accuracy == baseline:
        return f"its accuracy is {accuracy:.4f} with and without its weights"

    # An overconfident model may have a high loss, and still be ahead by two standard errors.
    standard_error = np.sqrt(max(0, baseline * (1 - baseline)) / num_examples) if num_examples > 1 else 0
    is_ahead = accuracy - baseline > 2 * standard_error
    if not is_ahead and model_metrics["loss"] >= constant_metrics["loss"] - _CLEAR_LEAD * abs(constant_metrics["loss"]):
        return f"its loss is {model_metrics['loss']:.4g}, and {constant_metrics['loss']:.4g} without its weights"
    return ""


def _get_state(states: Sequence[bytes], node: Mapping[str, Any]) -> bytes:
    """Return the encoded ``context.state`` of the client with this ``node_config``."""
    partition: int = node["partition-id"]
    return states[partition] if partition < len(states) else b""


def _describe(name: str, array: npt.NDArray[Any]) -> TensorInfo:
    if array.dtype.kind != "f":
        contents = np.ascontiguousarray(array.astype(array.dtype.newbyteorder("<"))).tobytes()
        digest = compute_tensor_digest(array.dtype.name, array.shape, contents)
        return TensorInfo(name, array.shape, array.dtype.name, "frozen", digest)
    return TensorInfo(name, array.shape, array.dtype.name, _STATISTICS.get(name.rpartition(".")[2], "train"))
