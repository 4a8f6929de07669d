"""The task ``flower:PATH``: trains a Flower app without changes to it.

Each trainer calls the ClientApp's ``train`` with its own partition, and each validator its ``evaluate``. The app
loads its data itself. So the ``Examples`` of this task only say which partition the app must load.
"""

import importlib.metadata
import logging
import re
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, redirect_stdout
from dataclasses import fields
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np
import numpy.typing as npt
from packaging.specifiers import SpecifierSet

from flobc.errors import DataError, UsageError
from flobc.extras import require_extras
from flobc.learning.frameworks.flower.metric_names import MetricNames, Metrics, count_examples, find_training_loss
from flobc.learning.frameworks.pytorch.determinism import own_randomness
from flobc.learning.task_api.capabilities import Suggestions
from flobc.learning.task_api.shuffled_labels import NO_SKILL
from flobc.learning.task_api.task import (
    DataSource,
    Evaluation,
    Examples,
    ModelInfo,
    Splits,
    TensorInfo,
    TrainResult,
    TrainSettings,
    Vector,
    compute_tensor_digest,
)
from flobc.protocol.genesis import TensorKind
from flobc.protocol.parameter_fields import PPM

if TYPE_CHECKING:
    from flobc.learning.frameworks.flower.app import FlowerApp
    from flobc.learning.frameworks.flower.strategy_adapter import Arrays, ServerPlan

logger = logging.getLogger(__name__)

_METRIC_OPTION = re.compile(r"""(?<!\S)(loss|accuracy)-metric=["']?([^\s"']+)["']?(?!\S)""")
_PARTITIONS_OPTION = re.compile(r"(?<!\S)num-partitions=(\d+)(?!\S)")
_AT_CLIENT = 0
_AT_SERVER = 1
"""Labels of the examples: whether the ClientApp evaluates the partition, or the ServerApp if it can."""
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


def build_flower_task(path: str, overrides: str) -> FlowerTask:
    """Return the task for a Flower app.

    Args:
        path: The app's folder.
        overrides: Changes of the app's configuration, as ``key=value key=value``, or an empty text. Three keys are for
            FLoBC: ``num-partitions``, by default one per trainer, and ``loss-metric`` and ``accuracy-metric``, which
            name metrics of the app's evaluation.

    Raises:
        UsageError: The folder holds no usable app.
    """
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
    return FlowerTask(app, int(partitions_match[1]) if partitions_match else 0, metric_names)


class FlowerTask:
    """A Flower app as a task.

    The vector holds the app's arrays of floating-point numbers. Other arrays, such as BatchNorm's counters, keep their
    first value.

    Args:
        app: The loaded app.
        partitions: Into how many parts the app divides its data. 0 means one for each trainer.
        names: Which of its metrics are the loss and the accuracy. The default is the usual names.
    """

    default_settings = TrainSettings()
    has_own_loop = True
    is_serial = True

    def __init__(self, app: FlowerApp, partitions: int = 0, names: MetricNames | None = None) -> None:
        self.name = app.name
        self._app = app
        self._metric_names = names or MetricNames()

        # Both are numbers of partitions. If the first is 0, ``load_partitions`` sets the second for each chain.
        self._fixed_partitions = partitions
        self._partitions = partitions

        self._plans: dict[int, ServerPlan] = {}  # by the number of clients
        self._node_configs: list[dict[str, Any]] = []  # Flower's ``node_config`` of each client
        self._has_warned_of_guessed_loss = False

    @property
    def _plan(self) -> ServerPlan:
        return self._get_plan(self._partitions)

    def _get_plan(self, clients: int) -> ServerPlan:
        """Return the plan of a ServerApp that sees this many clients."""
        if clients not in self._plans:
            with _calling_app(0):
                if clients not in self._plans:  # another thread may have been first
                    self._plans[clients] = self._app.start_server(clients)
        return self._plans[clients]

    @cached_property
    def _info(self) -> ModelInfo:
        info = ModelInfo(tuple(_describe(name, array) for name, array in self._plan.arrays.items()))
        if not info.size:
            raise UsageError(
                f"The first model of {self.name} has no floating-point numbers, so it cannot be averaged. A chain "
                "trains networks and linear models, but no trees such as those of XGBoost."
            )
        return info

    def suggest_settings(self, trainers: int) -> Suggestions:
        """Return the preset that computes Flower's model, with the optimiser and the sample of the app's strategy."""
        plan = self._get_plan(self._fixed_partitions or trainers)
        selected_ppm = min(PPM, plan.count_selected() * PPM // max(1, plan.clients))
        values = {"preset": "flower", "server_optimizer": "none", **plan.optimizer, "participation": selected_ppm / PPM}
        reason = 'a Flower app has training settings of its own, as in --task "flower:PATH local-epochs=2"'
        return Suggestions(values, dict.fromkeys((item.name for item in fields(TrainSettings)), reason))

    @property
    def notes(self) -> Sequence[str]:
        """Sentences about where the chain's computation differs from that of the app's ServerApp."""
        plan = self._plan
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
        if self._plan.optimizer:
            options = " ".join(f"--{key.replace('_', '-')} {value}" for key, value in self._plan.optimizer.items())
            has_statistics = any(tensor.kind in _STATISTICS.values() for tensor in self._info.tensors)
            statistics_caveat = "; unlike Flower, the chain only averages running statistics" if has_statistics else ""
            note = f"the app's strategy corresponds to {options}, which the preset flower uses unless changed"
            return (note + statistics_caveat,)

        name = self._plan.replaced
        if name is None:
            return ()
        privacy_caveat = (
            ", so nothing adds its noise for differential privacy" if name.startswith("DifferentialPrivacy") else ""
        )
        return (f"the chain's aggregation replaces that of the app's strategy {name}{privacy_caveat}",)

    def model_info(self) -> ModelInfo:
        """Return the arrays that the ServerApp sends."""
        return self._info

    def initial_vector(self, seed: int) -> Vector:
        """Return the first model of the ServerApp."""
        with _calling_app(seed):
            return self.pack(self._app.start_server(self._partitions).arrays)

    def load(self, source: DataSource) -> Splits:
        """Refuse, because only the app can load its data.

        Raises:
            UsageError: Always.
        """
        raise UsageError(f"{self.name} is a Flower app, which loads its data itself; there is nothing to split.")

    def load_partitions(self, source: DataSource, partitions: int) -> Splits:
        """Return an example for each partition. The app gets these values as its ``node_config``."""
        partitions = self._fixed_partitions or partitions
        self._partitions = partitions

        node_configs: dict[str, npt.NDArray[Any]] = {
            "partition-id": np.arange(partitions),
            "num-partitions": np.full(partitions, partitions),
        }
        if source.directory is not None:
            node_configs["data-path"] = np.full(partitions, str(source.directory))

        client_examples = Examples(node_configs, np.full(partitions, _AT_CLIENT))
        self._node_configs = _list_nodes(client_examples)
        return Splits(client_examples, client_examples, Examples(node_configs, np.full(partitions, _AT_SERVER)))

    def train(self, vector: Vector, examples: Examples, settings: TrainSettings, seed: int) -> TrainResult:
        """Let the ClientApp train on its partition, with an empty ``context.state``."""
        return self.train_with_state(vector, examples, settings, seed, b"")[0]

    def get_feedback_receiver(self) -> str | None:
        """Return the app's strategy, if the app's own code gets the results of the clients' evaluations."""
        listener = self._plan.listener
        return f"the app's strategy {listener}" if listener else None

    def compute_feedback(self, vector: Vector, feedback: Sequence[bytes], states: Sequence[bytes]) -> bytes:
        """Return the replies of the clients that the strategy asks to evaluate this model."""
        from flobc.learning.frameworks.flower import record_encoding, strategy_adapter  # noqa: PLC0415 - needs flwr

        arrays = self._unpack(vector)
        node_configs = {strategy_adapter.get_node_id(node["partition-id"]): node for node in self._node_configs}

        replies = {}
        with _calling_app(0):
            instructions = self._follow(self._partitions, feedback).select_evaluations(len(feedback) + 1)
            for node_id in instructions:
                if node_id not in node_configs:  # a strategy may see more clients than there are
                    continue
                state = _get_state(states, node_configs[node_id])
                reply = self._app.request_evaluation(arrays, instructions[node_id], node_configs[node_id], state)
                if reply is not None:
                    replies[node_id] = reply
        return record_encoding.encode_records(replies)

    def _follow(self, clients: int, feedback: Sequence[bytes]) -> ServerPlan:
        """Return the plan of a ServerApp whose strategy has received the evaluation results in ``feedback``.

        If the cached plan has received other results, those of another run, the ServerApp is started again.
        """
        if not self._get_plan(clients).can_follow(feedback):
            with _calling_app(0):
                self._plans[clients] = self._app.start_server(clients)
        self._plans[clients].follow(feedback)
        return self._plans[clients]

    def train_with_state(
        self, vector: Vector, examples: Examples, settings: TrainSettings, seed: int, state: bytes
    ) -> tuple[TrainResult, bytes]:
        """Let the ClientApp train with this ``context.state``, as if no evaluation had had results."""
        return self.train_with_feedback(vector, examples, settings, seed, state, feedback=[b""] * (settings.round - 1))

    def train_with_feedback(
        self,
        vector: Vector,
        examples: Examples,
        settings: TrainSettings,
        seed: int,
        state: bytes,
        *,
        feedback: Sequence[bytes],
    ) -> tuple[TrainResult, bytes]:
        """Let the ClientApp train, as the strategy wants it after the earlier evaluations.

        Args:
            vector: The model to start from, float32 of shape (D,).
            examples: The one example that names the trainer's partition.
            settings: Only their round is used, because the app has its own settings.
            seed: The seed of the default generators while the app runs.
            state: The client's encoded ``context.state``, which is empty at first.
            feedback: The clients' encoded replies to the evaluations of the rounds 1, 2 and so on.

        Returns:
            The result of the training, and the client's new state.

        Raises:
            UsageError: The app returns other arrays than those of the first model.
        """
        (node,) = _list_nodes(examples)
        with _calling_app(seed):
            plan = self._follow(node["num-partitions"], feedback)
            instructions = plan.get_training(settings.round or 1, node["partition-id"])
            arrays, metrics, state = self._app.train(self._unpack(vector), instructions, node, state)

        num_examples = round(metrics[plan.weighted_by]) if plan.weighted_by in metrics else count_examples(metrics)
        return TrainResult(self.pack(arrays), num_examples, find_training_loss(metrics)), state

    def evaluate(self, vector: Vector, examples: Examples) -> Evaluation:
        """Let the app evaluate the model. Without accuracy among the app's metrics, the accuracy is NaN.

        Clients evaluate for validators, and the server measures the test accuracy. If one of them does not evaluate,
        the other does it.

        Raises:
            UsageError: Neither returns a loss, or it is unclear which metric is the loss.
        """
        metrics, count = self._evaluate(vector, examples)
        return Evaluation(metrics["loss"], metrics.get("accuracy", float("nan")), count)

    def measure(self, vector: Vector, examples: Examples) -> dict[str, float]:
        """Return ``loss``, ``accuracy`` if the app has one, and all its other metrics. See :meth:`evaluate`."""
        return self._evaluate(vector, examples)[0]

    def measure_round(
        self, vector: Vector, examples: Examples, height: int, states: Sequence[bytes]
    ) -> dict[str, float]:
        """Return the same as :meth:`measure`. The server gets the round, and each client its trainer's state."""
        return self._evaluate(vector, examples, height, states)[0]

    def list_advice(self, vector: Vector, test: Examples, *, is_private: bool = False) -> Sequence[str]:
        """Return a warning if the model, of shape (D,), is no better than its biases alone, which answer constantly.

        The app keeps its labels to itself. Only clients evaluate, because a server may store each model that it gets.
        """
        arrays = self._unpack(vector)
        matrix_names = [
            tensor.name for tensor in self._info.tensors if tensor.kind == "train" and len(tensor.shape) > 1
        ]
        if not matrix_names:
            return []
        biases_only = self._unpack(vector) | {name: np.zeros_like(arrays[name]) for name in matrix_names}

        try:
            with _calling_app(0):
                results = [self._evaluate_at_clients(model, _list_nodes(test)) for model in (arrays, biases_only)]
            if not all(results):
                return []
            (model_metrics, num_examples), (constant_metrics, _) = map(self._average, results)
        except (DataError, UsageError) as error:
            logger.warning("The model of %s cannot be compared with a constant answer: %s", self.name, error)
            return []

        evidence = _compare(model_metrics, constant_metrics, num_examples)
        if not evidence:
            return []
        return [f"{NO_SKILL}: {evidence}. Try more --rounds, and check the app's data and settings."]

    def _evaluate(
        self, vector: Vector, examples: Examples, number: int = 1, states: Sequence[bytes] = ()
    ) -> tuple[dict[str, float], int]:
        """Return the mean of each metric over all evaluations, weighted by their examples, and the number of examples.

        For validation examples the clients evaluate, and for test examples the server does. If that side gives no
        usable result, the other side evaluates. ``number`` is the round that the server is told, and ``states`` has
        each client's encoded ``context.state``.
        """
        arrays = self._unpack(vector)
        nodes = _list_nodes(examples)
        with _calling_app(0):
            if examples.labels[0] == _AT_CLIENT:
                evaluations = self._evaluate_at_clients(arrays, nodes) or self._evaluate_at_server(
                    arrays, 1, needs_loss=True
                )
            else:
                evaluations = self._evaluate_at_server(arrays, number, needs_loss=False)
                evaluations = evaluations or self._evaluate_at_clients(arrays, nodes, states)

        if not evaluations:
            raise UsageError(
                f"Validators score updates by their loss, but {self.name} returns none when it evaluates its model; "
                f"return a metric named {self._metric_names.loss or 'loss'} from a function with @app.evaluate() in "
                "the ClientApp, or from evaluate_fn. To use another metric, add loss-metric=NAME after the app's "
                "folder."
            )

        loss_name = self._metric_names.find_loss(evaluations[0])
        if loss_name is not None and self._metric_names.is_guessed(loss_name) and not self._has_warned_of_guessed_loss:
            self._has_warned_of_guessed_loss = True
            logger.warning("FLoBC takes the app's metric %s as its loss; loss-metric=NAME chooses another.", loss_name)
        return self._average(evaluations)

    def _average(self, parts: Sequence[Metrics]) -> tuple[dict[str, float], int]:
        weights = [count_examples(part) for part in parts]
        renamed = [self._metric_names.rename(part) for part in parts]
        names = dict.fromkeys(name for part in renamed for name in part)
        values = {name: [part.get(name, np.nan) for part in renamed] for name in names}
        return {name: float(np.average(each, weights=weights)) for name, each in values.items()}, sum(weights)

    def _evaluate_at_clients(
        self, arrays: Arrays, nodes: Iterable[dict[str, Any]], states: Sequence[bytes] = ()
    ) -> list[Metrics]:
        """Return the metrics of each partition, or nothing if clients return no loss."""
        parts: list[Metrics] = []
        for node in nodes:
            instructions = self._get_plan(node["num-partitions"]).get_evaluation(node["partition-id"])
            metrics = self._app.evaluate(arrays, instructions, node, _get_state(states, node))
            if metrics is None or self._metric_names.find_loss(metrics) is None:
                return []
            parts.append(metrics)
        return parts

    def _evaluate_at_server(self, arrays: Arrays, number: int, *, needs_loss: bool) -> list[Metrics]:
        """Return the ServerApp's metrics, if they have a loss or, without ``needs_loss``, an accuracy."""
        metrics = self._plan.evaluate_centrally(arrays, number) or {}
        is_useful = self._metric_names.find_loss(metrics) or (
            not needs_loss and self._metric_names.find_accuracy(metrics)
        )
        return [metrics] if is_useful else []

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

    def _unpack(self, vector: Vector) -> dict[str, npt.NDArray[Any]]:
        self._info.require_vector(vector)
        places = {tensor.name: vector[start:stop] for tensor, start, stop in self._info.layout}
        return {
            name: places[name].astype(array.dtype).reshape(array.shape) if name in places else array.copy()
            for name, array in self._plan.arrays.items()
        }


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
    partition: int = node["partition-id"]
    return states[partition] if partition < len(states) else b""


def _describe(name: str, array: npt.NDArray[Any]) -> TensorInfo:
    if array.dtype.kind != "f":
        contents = np.ascontiguousarray(array.astype(array.dtype.newbyteorder("<"))).tobytes()
        digest = compute_tensor_digest(array.dtype.name, array.shape, contents)
        return TensorInfo(name, array.shape, array.dtype.name, "frozen", digest)
    return TensorInfo(name, array.shape, array.dtype.name, _STATISTICS.get(name.rpartition(".")[2], "train"))


def _list_nodes(examples: Examples) -> list[dict[str, Any]]:
    """Return the ``node_config`` for each partition. Examples that an attack has changed are refused."""
    if not isinstance(examples.features, Mapping) or not np.isin(examples.labels, (_AT_CLIENT, _AT_SERVER)).all():
        raise UsageError("A Flower app loads its data itself, so attacks that change examples do not work with it.")
    columns = {name: np.asarray(array).tolist() for name, array in examples.features.items()}
    return [dict(zip(columns, row, strict=True)) for row in zip(*columns.values(), strict=True)]
