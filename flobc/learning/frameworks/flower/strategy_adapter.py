"""What a Flower server wants its clients to do: the configuration of each round, and the central evaluation."""

import copy
import logging
import time
from abc import abstractmethod
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from types import MappingProxyType, ModuleType
from typing import Any, NoReturn

import numpy as np
import numpy.typing as npt
from flwr import serverapp
from flwr.app import Array, ArrayRecord, ConfigRecord, Message, MetricRecord, RecordDict
from flwr.common import EvaluateIns, Parameters
from flwr.compat.common import recorddict_compat as classic
from flwr.server import strategy as classic_strategies
from flwr.server.client_manager import SimpleClientManager
from flwr.server.client_proxy import ClientProxy
from flwr.server.strategy import FedAvg as ClassicFedAvg
from flwr.serverapp import strategy as strategies
from flwr.serverapp.strategy import FedAvg, Strategy
from flwr.supercore.run import Run

from flobc.errors import DataError, UsageError
from flobc.learning.frameworks.flower.module_globals import ModuleGlobals
from flobc.learning.frameworks.flower.record_encoding import decode_records
from flobc.learning.frameworks.pytorch.determinism import own_randomness

logger = logging.getLogger(__name__)

NodeConfig = dict[str, Any]
Arrays = dict[str, npt.NDArray[Any]]
Metrics = dict[str, float]
Replies = Mapping[int, RecordDict]
"""What clients have answered, by their ids."""

TRAIN = "train"
EVALUATE = "evaluate"
RUN = 1
SERVER_NODE = 1
NODES = 1_000
"""Number of clients that a ServerApp sees before the number of trainers is known, to get its first model."""
_PATIENCE_S = 5
"""A ServerApp that asks for its clients again and again for this long waits for more of them."""
_MAX_HARMLESS_QUERIES = 4
_DECIMAL_PLACES = 12
"""The chain's hyperparameters have this many decimal places."""
_MINIMUM_ATTRIBUTES = ("min_available_nodes", "min_train_nodes", "min_evaluate_nodes")
_CLASSIC_MINIMUM_ATTRIBUTES = ("min_available_clients", "min_fit_clients", "min_evaluate_clients")


def get_node_id(partition: int) -> int:
    """Return the id of the client with this partition. The strategy and the client's context have the same one."""
    return SERVER_NODE + 1 + partition


def _list_wrapped(strategy: Any) -> list[Any]:
    """Return a strategy and those that it wraps, as the strategies for differential privacy do."""
    inner = getattr(strategy, "strategy", None)
    return [strategy] if inner is None else [strategy, *_list_wrapped(inner)]


def _count_needed(strategy: Any, needs: Sequence[str]) -> int:
    return max(int(getattr(each, need, 0)) for each in _list_wrapped(strategy) for need in needs)


def _find_custom_strategy(strategy: Any, *names: str) -> str | None:
    """Return the class name of a strategy in which one of these methods or callbacks is the app's own code.

    The strategies that ``strategy`` wraps are searched too. Return None if all of this code is Flower's.
    """
    for each in _list_wrapped(strategy):
        functions = (getattr(each, name, None) for name in names)
        if any(function and not getattr(function, "__module__", "").startswith("flwr.") for function in functions):
            return type(each).__name__
    return None


@dataclass(frozen=True)
class Instructions:
    """A message to a ClientApp, without the model.

    ``kind`` is its type, such as ``train`` or ``train.NAME``. ``arrays_name`` is the name of the model's record.
    """

    kind: str
    arrays_name: str
    others: Mapping[str, ConfigRecord | MetricRecord]

    def build(self, arrays: Arrays) -> RecordDict:
        """Return the message's content with this model. The app may change it."""
        record = ArrayRecord({name: Array(array) for name, array in arrays.items()})
        return RecordDict({self.arrays_name: record, **copy.deepcopy(dict(self.others))})


def _read_instructions(message: Message) -> Instructions:
    """Return the instructions in a message. They are copied, because strategies use the same record in each round."""
    content = message.content
    kind = message.metadata.message_type
    array_record_names = list(content.array_records)

    if not array_record_names:
        raise UsageError(
            "The ServerApp wants its clients to train, but sends them no model. FLoBC does not support secure "
            "aggregation, because validators score each update; use a strategy that sends the model, such as FedAvg."
        )
    if len(array_record_names) > 1:
        raise UsageError(
            f"The ServerApp sends {len(array_record_names)} groups of arrays to its clients "
            f"({', '.join(array_record_names)}), but a chain holds one model; "
            "use a strategy that sends only the model, such as FedAvg."
        )

    return Instructions(
        kind, array_record_names[0], copy.deepcopy({**content.config_records, **content.metric_records})
    )


def _find_optimizer(strategy: Any, library: ModuleType, method: str) -> dict[str, str | float]:
    """Return the chain's parameters for a FedAvgM, FedAdam or FedYogi of ``library``; nothing for other strategies.

    ``method`` is the name of the method that aggregates. A subclass that overrides it may compute anything.
    """
    aggregate = getattr(type(strategy), method)
    if aggregate is getattr(library.FedAvgM, method):
        optimizer_spec = "momentum"
        hyperparameters = {
            "server_learning_rate": strategy.server_learning_rate,
            "server_momentum": strategy.server_momentum,
        }
    elif aggregate in (getattr(library.FedAdam, method), getattr(library.FedYogi, method)):
        name = "adam" if aggregate is getattr(library.FedAdam, method) else "yogi"
        beta2 = round(float(strategy.beta_2), _DECIMAL_PLACES)
        tau = round(float(strategy.tau), _DECIMAL_PLACES)
        optimizer_spec = f"{name}:formula=flower,beta2={beta2},tau={tau}"
        hyperparameters = {"server_learning_rate": strategy.eta, "server_momentum": strategy.beta_1}
    else:
        return {}
    return {
        "server_optimizer": optimizer_spec,
        **{name: round(float(value), _DECIMAL_PLACES) for name, value in hyperparameters.items()},
    }


class ServerPlan:
    """What a ServerApp wants each of its ``clients`` to do.

    Strategies may change their configuration from round to round. So this class asks for the rounds in order, and keeps
    the answers. Between two rounds, a ``listener`` configures the evaluation and gets its results, as in Flower's loop.
    ``variables`` are the ServerApp's.
    """

    replaced: str | None = None
    """The name of a strategy whose aggregation differs from that of FedAvg. The chain's aggregation replaces it."""
    listener: str | None = None
    """The name of a strategy in which the app's own code gets the results of the clients' evaluations."""
    evaluates_centrally = False
    """Whether the ServerApp has its own evaluation. It runs beside the training, so it cannot steer it."""
    own_loop: str | None = None
    """What the app uses instead of Flower's loop over the rounds. A chain runs it only until the first training."""
    weighted_by = ""
    """The metric by which a strategy for messages weighs the clients' models."""
    needed = 0
    """How many clients the strategy waits for. It sees at least this many."""
    optimizer: Mapping[str, str | float] = MappingProxyType({})
    """The parameters with which the chain's server optimiser computes what the strategy computes, if there are any."""

    def __init__(self, variables: ModuleGlobals, arrays: ArrayRecord, clients: int) -> None:
        self._variables = variables
        self.record = arrays
        self.arrays: Arrays = {name: array.numpy() for name, array in arrays.items()}
        self.clients = clients

        self._rounds: list[dict[int, Instructions]] = []
        self._evaluations: list[dict[int, Instructions]] = []
        self._feedback: list[bytes] = []
        self._has_warned = False

    def can_follow(self, feedback: Sequence[bytes]) -> bool:
        """Return whether the strategy has received no other results than these, of the rounds 1, 2 and so on."""
        return all(received == given for received, given in zip(self._feedback, feedback, strict=False))

    def follow(self, feedback: Sequence[bytes]) -> None:
        """Give a ``listener`` the encoded replies of each round that it has not received yet.

        Raises:
            DataError: The replies of a round are damaged.
        """
        while self.listener and len(self._feedback) < len(feedback):
            round_number = len(self._feedback) + 1
            encoded_replies = feedback[round_number - 1]
            self.select_evaluations(round_number)
            if encoded_replies:
                with self._variables.used(), own_randomness(round_number):
                    self._aggregate(round_number, _decode_replies(encoded_replies))
            self._feedback.append(encoded_replies)

    def _aggregate(self, number: int, replies: Replies) -> None:
        """Give the strategy the results of a round's evaluation."""

    def get_training(self, number: int, partition: int) -> Instructions:
        """Return a client's instructions for training in round ``number``, counted from 1.

        The chain draws the trainers, so the strategy may not have selected this client. It then gets the
        instructions of the first selected client.
        """
        return _choose(self._get_round(number), partition)

    def count_selected(self) -> int:
        """Return how many clients the strategy selects to train in the first round."""
        return len(self._get_round(1))

    def _get_round(self, number: int) -> dict[int, Instructions]:
        """Return the instructions for training in round ``number``, by the ids of the selected clients.

        The strategy is asked once for each round, in order. Raise UsageError if it selects no client.
        """
        while len(self._rounds) < number:
            selected = self._ask(TRAIN, len(self._rounds) + 1)
            if not selected:
                raise UsageError(
                    f"The app's strategy selects no client to train in round {len(self._rounds) + 1}; set its "
                    "fraction of clients above 0."
                )
            self._rounds.append(selected)
        return self._rounds[number - 1]

    def get_evaluation(self, partition: int) -> Instructions:
        """Return a client's instructions for evaluating. Strategies that evaluate on no client send the model alone."""
        selected = self.select_evaluations(1)
        return _choose(selected, partition) if selected else self._build_evaluation(partition)

    def _build_evaluation(self, partition: int) -> Instructions:
        config = ConfigRecord({"server-round": 1})
        return Instructions(EVALUATE, self.get_training(1, partition).arrays_name, {"config": config})

    def select_evaluations(self, number: int) -> dict[int, Instructions]:
        """Return the instructions of the clients that the strategy asks to evaluate after a round, by their ids."""
        while len(self._evaluations) < number:
            following = len(self._evaluations) + 1
            self._get_round(following)
            self._evaluations.append(self._ask(EVALUATE, following))
        return self._evaluations[number - 1]

    def evaluate_centrally(self, arrays: Arrays, number: int) -> Metrics | None:
        """Return the metrics of the ServerApp's own evaluation after round ``number``, or None if it has none."""
        with self._variables.used():
            return self._evaluate(number, ArrayRecord({name: Array(array) for name, array in arrays.items()}))

    def _evaluate(self, number: int, record: ArrayRecord) -> Metrics | None:
        """Evaluate the model in the ServerApp, if it can."""
        return None

    def _ask(self, kind: str, number: int) -> dict[int, Instructions]:
        """Ask the strategy for the messages of a round, and return their instructions by the clients' ids.

        The default generators are seeded with the round's number meanwhile. So every process gets the same answer, and
        the strategy uses up no random numbers of the training that happens to ask first.
        """
        with self._variables.used(), own_randomness(number):
            return self._read(self._configure(kind, number))

    def _read(self, messages: Iterable[Message]) -> dict[int, Instructions]:
        """Return the instructions in these messages by the clients' ids. Warn once if the messages' models differ."""
        instructions = {}
        first_model = None
        for message in messages:
            client_instructions = _read_instructions(message)
            instructions[message.metadata.dst_node_id] = client_instructions

            model = [array.data for array in message.content[client_instructions.arrays_name].values()]
            first_model = first_model or model
            if model != first_model and not self._has_warned:
                self._has_warned = True
                logger.warning("The app's strategy sends different models to its clients; a chain sends all the same.")
        return instructions

    @abstractmethod
    def _configure(self, kind: str, number: int) -> Iterable[Message]:
        """Return the messages of a round to the selected clients."""


def _decode_replies(results: bytes) -> Replies:
    try:
        return decode_records(results)
    except ValueError as error:
        raise DataError("A stored evaluation in the run's folder local/evaluations is damaged; restore it.") from error


def _choose(instructions: Mapping[int, Instructions], partition: int) -> Instructions:
    return instructions.get(get_node_id(partition)) or next(iter(instructions.values()))


class StrategyPlan(ServerPlan):
    """The plan of a strategy for messages. ``arguments`` are those of its method ``start``."""

    def __init__(self, variables: ModuleGlobals, arguments: Mapping[str, Any], clients: int) -> None:
        super().__init__(variables, arguments["initial_arrays"], clients)
        self._strategy: Strategy = arguments["self"]

        self.optimizer = _find_optimizer(self._strategy, strategies, "aggregate_train")
        if not self.optimizer and type(self._strategy).aggregate_train is not FedAvg.aggregate_train:
            self.replaced = type(self._strategy).__name__
        self.listener = _find_custom_strategy(self._strategy, "aggregate_evaluate", "evaluate_metrics_aggr_fn")
        self.needed = _count_needed(self._strategy, _MINIMUM_ATTRIBUTES)
        self.weighted_by = getattr(_list_wrapped(self._strategy)[-1], "weighted_by_key", "")

        self._evaluate_fn = arguments.get("evaluate_fn")
        self.evaluates_centrally = self._evaluate_fn is not None

        config_arguments = {kind: arguments.get(f"{kind}_config") for kind in (TRAIN, EVALUATE)}
        configs = {kind: ConfigRecord() if config is None else config for kind, config in config_arguments.items()}
        self._app_configs = configs
        self._has_reported_change = False
        # Copy the configurations, because several plans may get the same records. Only a listener needs the originals:
        # the app's code may change them to steer the next round.
        self._configs = configs if self.listener else copy.deepcopy(configs)

    def _aggregate(self, number: int, replies: Replies) -> None:
        instructions = self.select_evaluations(number)
        messages = [
            Message(content, reply_to=Message(RecordDict(), node, instructions[node].kind))
            for node, content in replies.items()
        ]
        self._strategy.aggregate_evaluate(number, messages)

    def _configure(self, kind: str, number: int) -> Iterable[Message]:
        configure: Callable[..., Iterable[Message]] = getattr(self._strategy, f"configure_{kind}")
        return configure(number, self.record, self._configs[kind], _SilentGrid(max(self.clients, self.needed)))

    def _evaluate(self, number: int, record: ArrayRecord) -> Metrics | None:
        """Return the metrics of the app's ``evaluate_fn``, or None. Undo its changes of the clients' configuration."""
        configs_before = copy.deepcopy(self._app_configs)
        evaluation = None if self._evaluate_fn is None else self._evaluate_fn(number, record)

        # Flower would use a changed configuration. Here it would arrive late, and only in this process.
        for kind, config in self._app_configs.items():
            changed_names = sorted(
                name for name in {*config, *configs_before[kind]} if config.get(name) != configs_before[kind].get(name)
            )
            if changed_names:
                config.clear()
                config.update(configs_before[kind])
                self._report_change(changed_names)
        return None if evaluation is None else read_metrics([evaluation])

    def _report_change(self, names: Sequence[str]) -> None:
        if not self._has_reported_change:
            self._has_reported_change = True
            logger.warning(
                "The app's central evaluation changed %s in the configuration, but the clients keep the old value; to "
                "steer the training, change it in the strategy's aggregate_evaluate.",
                ", ".join(map(repr, names)),
            )


class OwnStartPlan(StrategyPlan):
    """The plan of a strategy with a method ``start`` of its own, which has already prepared the messages ``first``."""

    def __init__(
        self, variables: ModuleGlobals, arguments: Mapping[str, Any], first: Sequence[Message], clients: int
    ) -> None:
        content = first[0].content
        recovered_arguments = {
            "initial_arrays": content[_read_instructions(first[0]).arrays_name],
            "train_config": next(iter(content.config_records.values()), None),
        }
        super().__init__(variables, {**arguments, **recovered_arguments}, clients)
        self.own_loop = f"the method start of {type(self._strategy).__name__}"
        self.listener = None  # it is unknown when and how this loop evaluates
        self._rounds.append(self._read(first))


class ClassicPlan(ServerPlan):
    """The plan of a strategy for ``NumPyClient`` and ``Client``."""

    def __init__(
        self, variables: ModuleGlobals, strategy: Any, get_parameters: Callable[[], Parameters], clients: int
    ) -> None:
        self._strategy = strategy
        self.optimizer = _find_optimizer(strategy, classic_strategies, "aggregate_fit")
        if not self.optimizer and type(strategy).aggregate_fit is not ClassicFedAvg.aggregate_fit:
            self.replaced = type(strategy).__name__

        self.listener = _find_custom_strategy(strategy, "aggregate_evaluate")
        # In most apps, evaluate_metrics_aggregation_fn only averages metrics. It can steer the training only if the
        # app's own code also configures the rounds.
        if _find_custom_strategy(strategy, "configure_fit", "on_fit_config_fn"):
            self.listener = self.listener or _find_custom_strategy(strategy, "evaluate_metrics_aggregation_fn")
        self.evaluates_centrally = bool(_find_custom_strategy(strategy, "evaluate", "evaluate_fn"))

        self.needed = _count_needed(strategy, _CLASSIC_MINIMUM_ATTRIBUTES)
        self._manager = _Clients(max(clients, self.needed))
        self._parameters = strategy.initialize_parameters(self._manager) or get_parameters()
        super().__init__(variables, classic.parameters_to_arrayrecord(self._parameters, keep_input=True), clients)

    def _configure(self, kind: str, number: int) -> Iterable[Message]:
        if kind == TRAIN:
            selections = self._strategy.configure_fit(number, self._parameters, self._manager)
            convert = classic.fitins_to_recorddict
        else:
            selections = self._strategy.configure_evaluate(number, self._parameters, self._manager)
            convert = classic.evaluateins_to_recorddict
        return (
            Message(convert(instructions, keep_input=True), client.node_id, kind) for client, instructions in selections
        )

    def _build_evaluation(self, partition: int) -> Instructions:
        content = classic.evaluateins_to_recorddict(EvaluateIns(self._parameters, {}), keep_input=True)
        return _read_instructions(Message(content, get_node_id(partition), EVALUATE))

    def _aggregate(self, number: int, replies: Replies) -> None:
        clients = self._manager.all()
        results = [(clients[str(node)], classic.recorddict_to_evaluateres(reply)) for node, reply in replies.items()]
        if self.select_evaluations(number):  # Flower's classic loop skips a round in which no client evaluates
            self._strategy.aggregate_evaluate(number, results, [])

    def _evaluate(self, number: int, record: ArrayRecord) -> Metrics | None:
        evaluation = self._strategy.evaluate(number, classic.arrayrecord_to_parameters(record, keep_input=True))
        return None if evaluation is None else read_metrics([{"loss": evaluation[0], **evaluation[1]}])


class MessagePlan(ServerPlan):
    """The plan of a ServerApp without strategy, which sends its messages itself. Every round gets the first ones."""

    own_loop = "the ServerApp's own loop"

    def __init__(self, variables: ModuleGlobals, first: Sequence[Message], clients: int) -> None:
        super().__init__(variables, first[0].content[_read_instructions(first[0]).arrays_name], clients)
        self._first = first

    def _configure(self, kind: str, number: int) -> Iterable[Message]:
        if kind != TRAIN:
            return ()
        for message in self._first:
            for config in message.content.config_records.values():
                if "server-round" in config:
                    config["server-round"] = number
        return self._first


def read_metrics(records: Iterable[Mapping[str, Any]]) -> Metrics:
    """Return all single numbers in the records."""
    metrics = {}
    for record in records:
        for name, value in record.items():
            if isinstance(value, (int, float, np.number)) and not isinstance(value, bool):
                metrics[name] = float(value)
    return metrics


class TrainingReached(BaseException):  # not an Exception, because a ServerApp may catch those
    """Ends a ServerApp at the moment when it wants to train."""

    def __init__(self, build_plan: Callable[[], ServerPlan]) -> None:
        self.build_plan = build_plan


def _build_waiting_error(clients: int) -> UsageError:
    return UsageError(
        f"The ServerApp waits for more clients than the {clients} that this chain has; use more --trainers, or lower "
        "the number that the app requires."
    )


class _SilentGrid(serverapp.Grid):
    """A grid with clients that cannot be reached."""

    def __init__(self, nodes: int) -> None:
        self._nodes = nodes
        self._query_times_s: list[float] = []

    def set_run(self, run: Run) -> None:
        pass

    @property
    def run(self) -> Run:
        return Run.create_empty(RUN)

    def create_message(
        self, content: RecordDict, message_type: str, dst_node_id: int, group_id: str, ttl: float | None = None
    ) -> Message:
        return Message(content, dst_node_id, message_type, ttl=ttl, group_id=group_id)

    def get_node_ids(self) -> Iterable[int]:
        self._query_times_s.append(time.monotonic())
        if (
            len(self._query_times_s) > _MAX_HARMLESS_QUERIES
            and self._query_times_s[-1] - self._query_times_s[0] > _PATIENCE_S
        ):
            raise _build_waiting_error(self._nodes)
        return [get_node_id(partition) for partition in range(self._nodes)]

    def push_messages(self, messages: Iterable[Message]) -> Iterable[str]:
        raise UsageError("The app's strategy sends messages of its own while it configures a round; use another one.")

    def pull_messages(self, message_ids: Iterable[str]) -> Iterable[Message]:
        return ()

    def send_and_receive(self, messages: Iterable[Message], *, timeout: float | None = None) -> Iterable[Message]:
        return self.pull_messages(self.push_messages(messages))


class AnsweringGrid(_SilentGrid):
    """A grid on which the ClientApp answers, until the ServerApp sends the first message to train.

    ``call`` gets the content of the other messages, their types and the clients. ``end`` gets the first ones to train.
    """

    def __init__(
        self,
        nodes: int,
        call: Callable[[RecordDict, str, NodeConfig], RecordDict],
        end: Callable[[Sequence[Message]], NoReturn],
    ) -> None:
        super().__init__(nodes)
        self._call = call
        self._end = end
        self._replies: dict[str, Message] = {}

    def push_messages(self, messages: Iterable[Message]) -> Iterable[str]:
        """Let the ClientApp answer each message, and return the ids of the replies.

        If a message asks for training, ``end`` is called instead, which stops the ServerApp.
        """
        self._query_times_s.clear()
        messages = list(messages)
        training_messages = [message for message in messages if message.metadata.message_type.startswith(TRAIN)]
        if training_messages:
            self._end(training_messages)

        reply_ids = []
        for message in messages:
            node_config = {"partition-id": message.metadata.dst_node_id - get_node_id(0), "num-partitions": self._nodes}
            content = self._call(message.content, message.metadata.message_type, node_config)
            reply_id = str(len(self._replies))
            self._replies[reply_id] = Message(content, reply_to=message)
            reply_ids.append(reply_id)
        return reply_ids

    def pull_messages(self, message_ids: Iterable[str]) -> Iterable[Message]:
        """Return the answers with these names."""
        return [self._replies[name] for name in message_ids]


class _Client(ClientProxy):
    """A client that a classic strategy can select, but cannot call."""

    def __init__(self, partition: int) -> None:
        self.node_id = get_node_id(partition)
        super().__init__(str(self.node_id))

    def _refuse(self, *_arguments: Any, **_named: Any) -> NoReturn:
        raise UsageError("The app's strategy calls a client while it configures a round; use another one.")

    get_properties = get_parameters = fit = evaluate = reconnect = _refuse


class _Clients(SimpleClientManager):
    """The clients that a classic strategy chooses from. No further ones will come."""

    def __init__(self, count: int) -> None:
        super().__init__()
        for partition in range(count):
            self.register(_Client(partition))

    def wait_for(self, num_clients: int, timeout: int = 0) -> bool:
        if num_clients > self.num_available():
            raise _build_waiting_error(self.num_available())
        return True
