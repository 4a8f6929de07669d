"""What a Flower server wants its clients to do: the configuration of each round, and the central evaluation."""

from __future__ import annotations

import copy
from abc import abstractmethod
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import cached_property
from types import MappingProxyType, ModuleType
from typing import Any, NoReturn

import numpy as np
import numpy.typing as npt
from flwr import serverapp
from flwr.app import Array, ArrayRecord, ConfigRecord, Message, MetricRecord, RecordDict
from flwr.compat.common import recorddict_compat as classic
from flwr.compat.common.typing import EvaluateIns, Parameters
from flwr.server import strategy as classic_strategies
from flwr.server.client_manager import ClientManager
from flwr.server.strategy import FedAvg as ClassicFedAvg
from flwr.serverapp import strategy as strategies
from flwr.serverapp.strategy import FedAvg, Strategy
from flwr.supercore.run import Run

from flobc.errors import UsageError
from flobc.learning.integrations.flower.module_globals import ModuleGlobals
from flobc.learning.pytorch.determinism import own_randomness

NodeConfig = dict[str, Any]
Arrays = dict[str, npt.NDArray[Any]]
Metrics = dict[str, float]

TRAIN = "train"
EVALUATE = "evaluate"
RUN = 1
SERVER_NODE = 1
NODES = 1_000
"""Number of clients that a strategy sees. It never reaches any of them."""
_FEW_NODES = 100
"""The same for strategies that say how many clients they need. They prepare a message for each, which takes time."""
_PLACES = 12
"""The chain's hyperparameters have so many decimal places."""
_NEEDS = ("min_available_nodes", "min_train_nodes", "min_evaluate_nodes")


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


def _split(message: Message) -> Instructions:
    """Return the instructions in a message. They are copied, because strategies use the same record in each round."""
    content = message.content
    kind = message.metadata.message_type
    names = list(content.array_records)
    if not names:
        raise UsageError(
            "The ServerApp wants its clients to train, but sends them no model. FLoBC does not support secure "
            "aggregation, because validators score each update; use a strategy that sends the model, such as FedAvg."
        )
    if len(names) > 1:
        raise UsageError(
            f"The ServerApp sends {len(names)} groups of arrays to its clients ({', '.join(names)}), but a chain holds "
            "one model; use a strategy that sends only the model, such as FedAvg."
        )
    return Instructions(kind, names[0], copy.deepcopy({**content.config_records, **content.metric_records}))


def _find_optimizer(strategy: Any, library: ModuleType, method: str) -> dict[str, str | float]:
    """Return the chain's parameters for a FedAvgM, FedAdam or FedYogi of ``library``; nothing for other strategies.

    ``method`` is the name of the method that aggregates. A subclass that overrides it may compute anything.
    """
    aggregate = getattr(type(strategy), method)
    if aggregate is getattr(library.FedAvgM, method):
        numbers = {"server_learning_rate": strategy.server_learning_rate, "server_momentum": strategy.server_momentum}
        chosen = {"server_optimizer": "momentum"}
    elif aggregate in (getattr(library.FedAdam, method), getattr(library.FedYogi, method)):
        numbers = {
            "server_learning_rate": strategy.eta,
            "server_momentum": strategy.beta_1,
            "server_beta2": strategy.beta_2,
            "server_tau": strategy.tau,
        }
        name = "adam" if aggregate is getattr(library.FedAdam, method) else "yogi"
        chosen = {"server_optimizer": name, "server_formula": "flower"}
    else:
        return {}
    return {**chosen, **{name: round(float(value), _PLACES) for name, value in numbers.items()}}


class ServerPlan:
    """What a ServerApp wants its clients to do.

    Strategies may change their configuration from round to round. So this class asks for the rounds in order, and keeps
    the answers. ``variables`` are the ServerApp's.
    """

    replaced: str | None = None
    """The name of a strategy whose aggregation differs from that of FedAvg. The chain's aggregation replaces it."""
    optimizer: Mapping[str, str | float] = MappingProxyType({})
    """The parameters with which the chain's server optimiser computes what the strategy computes, if there are any."""

    def __init__(self, variables: ModuleGlobals, arrays: ArrayRecord) -> None:
        self._variables = variables
        self.record = arrays
        self.arrays: Arrays = {name: array.numpy() for name, array in arrays.items()}
        self._rounds: list[Instructions] = []

    def get_training(self, number: int) -> Instructions:
        """Return the instructions for training in round ``number``, counted from 1."""
        while len(self._rounds) < number:
            message = self._ask(TRAIN, len(self._rounds) + 1)
            if message is None:
                raise UsageError(
                    f"The app's strategy selects no client to train in round {len(self._rounds) + 1}; set its "
                    "fraction of clients above 0."
                )
            self._rounds.append(_split(message))
        return self._rounds[number - 1]

    @cached_property
    def evaluation(self) -> Instructions:
        """The instructions for evaluating. Strategies that evaluate on no client send the model alone."""
        message = self._ask(EVALUATE, 1)
        if message is not None:
            return _split(message)
        return Instructions(EVALUATE, self.get_training(1).arrays_name, {"config": ConfigRecord({"server-round": 1})})

    def evaluate_centrally(self, arrays: Arrays) -> Metrics | None:
        """Return the metrics of the ServerApp's own evaluation, or None if it has none."""
        with self._variables.used():
            return self._evaluate(ArrayRecord({name: Array(array) for name, array in arrays.items()}))

    def _evaluate(self, record: ArrayRecord) -> Metrics | None:
        """Evaluate the model in the ServerApp, if it can."""
        return None

    def _ask(self, kind: str, number: int) -> Message | None:
        """Call ``_configure`` with random numbers of its own.

        Every process gets the same answer then, and the training that needs it first draws the same numbers as later.
        """
        with self._variables.used(), own_randomness(number):
            return self._configure(kind, number)

    @abstractmethod
    def _configure(self, kind: str, number: int) -> Message | None:
        """Return the message of a round to the first client, or None if no client is asked."""


class StrategyPlan(ServerPlan):
    """The plan of a strategy for messages. ``arguments`` are those of its method ``start``."""

    def __init__(self, variables: ModuleGlobals, arguments: Mapping[str, Any]) -> None:
        super().__init__(variables, arguments["initial_arrays"])
        self._strategy: Strategy = arguments["self"]
        self.optimizer = _find_optimizer(self._strategy, strategies, "aggregate_train")
        if not self.optimizer and type(self._strategy).aggregate_train is not FedAvg.aggregate_train:
            self.replaced = type(self._strategy).__name__
        self._evaluate_fn = arguments.get("evaluate_fn")
        self._configs = {
            kind: copy.deepcopy(arguments.get(f"{kind}_config") or ConfigRecord()) for kind in (TRAIN, EVALUATE)
        }

    def _configure(self, kind: str, number: int) -> Message | None:
        grid = _SilentGrid(max(_FEW_NODES, *(getattr(self._strategy, need, NODES) for need in _NEEDS)))
        configure = getattr(self._strategy, f"configure_{kind}")
        return next(iter(configure(number, self.record, self._configs[kind], grid)), None)

    def _evaluate(self, record: ArrayRecord) -> Metrics | None:
        evaluation = None if self._evaluate_fn is None else self._evaluate_fn(1, record)
        return None if evaluation is None else read_metrics([evaluation])


class OwnStartPlan(StrategyPlan):
    """The plan of a strategy with a method ``start`` of its own, which has already prepared the message ``first``."""

    def __init__(self, variables: ModuleGlobals, arguments: Mapping[str, Any], first: Message) -> None:
        instructions = _split(first)
        available = {
            "initial_arrays": first.content[instructions.arrays_name],
            "train_config": next(iter(first.content.config_records.values()), None),
        }
        super().__init__(variables, {**arguments, **available})
        self._rounds.append(instructions)


class ClassicPlan(ServerPlan):
    """The plan of a strategy for ``NumPyClient`` and ``Client``."""

    def __init__(self, variables: ModuleGlobals, strategy: Any, get_parameters: Callable[[], Parameters]) -> None:
        self._strategy = strategy
        self.optimizer = _find_optimizer(strategy, classic_strategies, "aggregate_fit")
        if not self.optimizer and type(strategy).aggregate_fit is not ClassicFedAvg.aggregate_fit:
            self.replaced = type(strategy).__name__
        self._parameters = strategy.initialize_parameters(_Clients()) or get_parameters()
        super().__init__(variables, classic.parameters_to_arrayrecord(self._parameters, keep_input=True))

    def _configure(self, kind: str, number: int) -> Message | None:
        if kind == TRAIN:
            asked = self._strategy.configure_fit(number, self._parameters, _Clients())
            return _build(TRAIN, classic.fitins_to_recorddict(asked[0][1], keep_input=True)) if asked else None
        asked = self._strategy.configure_evaluate(number, self._parameters, _Clients())
        wanted = asked[0][1] if asked else EvaluateIns(self._parameters, {})
        return _build(EVALUATE, classic.evaluateins_to_recorddict(wanted, keep_input=True))

    def _evaluate(self, record: ArrayRecord) -> Metrics | None:
        evaluation = self._strategy.evaluate(1, classic.arrayrecord_to_parameters(record, keep_input=True))
        return None if evaluation is None else read_metrics([{"loss": evaluation[0], **evaluation[1]}])


class MessagePlan(ServerPlan):
    """The plan of a ServerApp without strategy, which sends its messages itself. Every round gets the first message."""

    def __init__(self, variables: ModuleGlobals, first: Message) -> None:
        super().__init__(variables, first.content[_split(first).arrays_name])
        self._first = first

    def _configure(self, kind: str, number: int) -> Message | None:
        if kind != TRAIN:
            return None
        for config in self._first.content.config_records.values():
            if "server-round" in config:
                config["server-round"] = number
        return self._first


def _build(kind: str, content: RecordDict) -> Message:
    return Message(content, dst_node_id=SERVER_NODE + 1, message_type=kind)


def read_metrics(records: Iterable[Mapping[str, Any]]) -> Metrics:
    """Return all single numbers in the records."""
    return {
        name: float(value)
        for record in records
        for name, value in record.items()
        if isinstance(value, (int, float, np.number)) and not isinstance(value, bool)
    }


class TrainingReached(BaseException):  # not an Exception, because a ServerApp may catch those
    """Ends a ServerApp at the moment when it wants to train."""

    def __init__(self, build_plan: Callable[[], ServerPlan]) -> None:
        self.build_plan = build_plan


class _SilentGrid(serverapp.Grid):
    """A grid with clients that cannot be reached."""

    def __init__(self, nodes: int) -> None:
        self._nodes = nodes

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
        return range(SERVER_NODE + 1, SERVER_NODE + 1 + self._nodes)

    def push_messages(self, messages: Iterable[Message]) -> Iterable[str]:
        raise UsageError("The app's strategy sends messages of its own while it configures a round; use another one.")

    def pull_messages(self, message_ids: Iterable[str]) -> Iterable[Message]:
        return ()

    def send_and_receive(self, messages: Iterable[Message], *, timeout: float | None = None) -> Iterable[Message]:
        return self.pull_messages(self.push_messages(messages))


class AnsweringGrid(_SilentGrid):
    """A grid on which the ClientApp answers, until the ServerApp sends the first message to train.

    ``call`` gets the content of the other messages, their types and the clients. ``end`` gets the first one to train.
    """

    def __init__(
        self,
        nodes: int,
        call: Callable[[RecordDict, str, NodeConfig], RecordDict],
        end: Callable[[Message], NoReturn],
    ) -> None:
        super().__init__(nodes)
        self._call = call
        self._end = end
        self._replies: dict[str, Message] = {}

    def push_messages(self, messages: Iterable[Message]) -> Iterable[str]:
        """Let the clients answer, and return the names of their answers."""
        sent = []
        for message in messages:
            kind = message.metadata.message_type
            content = message.content
            if kind.startswith(TRAIN):
                self._end(message)
            node = {"partition-id": message.metadata.dst_node_id - SERVER_NODE - 1, "num-partitions": self._nodes}
            sent.append(str(len(self._replies)))
            self._replies[sent[-1]] = Message(self._call(content, kind, node), reply_to=message)
        return sent

    def pull_messages(self, message_ids: Iterable[str]) -> Iterable[Message]:
        """Return the answers with these names."""
        return [self._replies[name] for name in message_ids]


class _Clients(ClientManager):
    """The clients that a classic strategy chooses from. It never calls them."""

    def num_available(self) -> int:
        return NODES

    def register(self, client: Any) -> bool:
        return True

    def unregister(self, client: Any) -> None:
        pass

    def all(self) -> dict[str, Any]:
        return {}

    def wait_for(self, num_clients: int, timeout: int = 0) -> bool:
        return True

    def sample(self, num_clients: int, min_num_clients: int | None = None, criterion: Any = None) -> list[Any]:
        return [None] * num_clients
