"""Calls a Flower app.

Theory of operation: a Flower app consists of a ClientApp, which trains and evaluates, and a ServerApp, which holds
the first model, the configuration and a strategy. On a chain, the validators replace the strategy's aggregation. So the
ServerApp runs only until it wants to train for the first time. At this moment, :class:`ServerPlan` keeps the model, the
strategy's configuration of each round, and the central evaluation. Afterwards, the ClientApp is called, and the
strategy gets the results of its evaluations.

The calls use the process's default random generators and the app's global variables. Therefore, only one thread at a
time may call an app.
"""

import logging
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, NoReturn

from flwr.app import Context, Message, RecordDict
from flwr.common import Code, GetParametersIns, Parameters
from flwr.common.config import get_fused_config_from_dir, get_project_config, parse_config_args
from flwr.compat.common import recorddict_compat as classic
from flwr.server.strategy import FedAvg as ClassicFedAvg
from flwr.serverapp import server_app as server_module
from flwr.serverapp.strategy import Strategy
from flwr.supercore.object_ref import load_app
from flwr.supercore.task_identity import TaskIdentity

from flobc.errors import DataError, UsageError
from flobc.learning.frameworks.flower.module_globals import ModuleGlobals, find_modules
from flobc.learning.frameworks.flower.record_encoding import decode_records, encode_records
from flobc.learning.frameworks.flower.strategy_adapter import (
    EVALUATE,
    NODES,
    RUN,
    SERVER_NODE,
    AnsweringGrid,
    Arrays,
    ClassicPlan,
    Instructions,
    MessagePlan,
    Metrics,
    OwnStartPlan,
    ServerPlan,
    StrategyPlan,
    TrainingReached,
    get_node_id,
    read_metrics,
)
from flobc.learning.user_code.signatures import read_signature
from flobc.text.did_you_mean import suggest

NodeConfig = dict[str, Any]

logger = logging.getLogger(__name__)

_START_SIGNATURE = read_signature(Strategy.start)
_MAX_RETRIES = 10


class FlowerApp:
    """A Flower app. Only one thread at a time may use it.

    Args:
        folder: The app's folder, with its ``pyproject.toml``.
        overrides: Changes of its configuration, as for ``--run-config`` of ``flwr run``: ``"key=1 other='text'"``.

    Raises:
        UsageError: The folder holds no complete app, or the configuration has no such key.
    """

    def __init__(self, folder: Path, overrides: str = "") -> None:
        logging.getLogger("flwr").setLevel(logging.ERROR)  # otherwise it reports each of our calls
        TaskIdentity.task_id = 1
        TaskIdentity.run_id = RUN
        TaskIdentity.node_id = SERVER_NODE

        # flwr raises ValueError, FileNotFoundError and exceptions of the library click
        try:
            project = get_project_config(folder)
            default_config = get_fused_config_from_dir(folder, {})
        except Exception as error:
            raise UsageError(f"The folder {folder} holds no Flower app that can run: {error}") from error
        self._run_config = _override_config(folder, default_config, overrides)

        components = project["tool"]["flwr"]["app"]["components"]
        self.name: str = project["project"]["name"]
        self._client = load_app(components["clientapp"], UsageError, folder)
        self._server = load_app(components["serverapp"], UsageError, folder)
        self._has_warned_of_state = False

        modules = find_modules(folder)
        self._server_globals = ModuleGlobals(modules)
        self._client_globals = ModuleGlobals(modules)
        # These globals are for clients that the ServerApp calls before its first training.
        self._early_client_globals = ModuleGlobals(modules)

    def start_server(self, partitions: int = 0) -> ServerPlan:
        """Run the ServerApp until it wants to train, and return its plan.

        Some apps create a folder for their results, and name it after the current second. If this folder exists,
        because the same app has just started elsewhere too, this method waits and tries again.

        Args:
            partitions: The number of clients that the server sees, or 0 if it is not known yet.

        Raises:
            UsageError: The ServerApp ends without training.
        """
        for _ in range(_MAX_RETRIES):
            with suppress(FileExistsError):
                return self._start_server(partitions)
            time.sleep(1)
        return self._start_server(partitions)

    def _start_server(self, partitions: int) -> ServerPlan:
        """Run the ServerApp once, and stop it at its first attempt to train. Return the plan for its kind of server.

        A ServerApp can begin to train in three ways: with ``Strategy.start``, with a classic strategy, or by sending
        messages itself. Each is intercepted by a function that raises ``TrainingReached``.
        """
        custom_start_calls: list[Mapping[str, Any]] = []
        num_clients = partitions or NODES

        def catch_strategy(*arguments: Any, **keywords: Any) -> NoReturn:
            start_arguments = _START_SIGNATURE.bind(*arguments, **keywords).arguments
            raise TrainingReached(lambda: StrategyPlan(self._server_globals, start_arguments, num_clients))

        def catch_classic(*, server: Any = None, strategy: Any = None, **_: Any) -> NoReturn:
            chosen_strategy = strategy or getattr(server, "strategy", None) or ClassicFedAvg()
            raise TrainingReached(
                lambda: ClassicPlan(self._server_globals, chosen_strategy, self._get_parameters, num_clients)
            )

        def catch_message(first_messages: Sequence[Message]) -> NoReturn:
            if custom_start_calls:
                raise TrainingReached(
                    lambda: OwnStartPlan(self._server_globals, custom_start_calls[-1], first_messages, num_clients)
                )
            raise TrainingReached(lambda: MessagePlan(self._server_globals, first_messages, num_clients))

        context = Context(RUN, SERVER_NODE, {}, RecordDict(), dict(self._run_config))
        grid = AnsweringGrid(num_clients, partial(self._call, self._early_client_globals), catch_message)
        with (
            self._server_globals.used(),
            _recording_own_starts(custom_start_calls),
            _replaced(Strategy, "start", catch_strategy),
            _replaced(server_module, "start_grid", catch_classic),
        ):
            try:
                self._server(grid, context)
            except TrainingReached as reached:
                return reached.build_plan()
        raise UsageError(f"The ServerApp of {self.name} ended without training; FLoBC needs its first model.")

    def train(
        self, arrays: Arrays, instructions: Instructions, node: NodeConfig, state: bytes
    ) -> tuple[Arrays, Metrics, bytes]:
        """Let the ClientApp train.

        Args:
            arrays: The model to start from, by the app's names.
            instructions: What else the strategy sends to this client.
            node: The client's ``node_config``, which names its partition.
            state: Its encoded ``context.state``, which is empty at first.

        Returns:
            The trained model, the app's metrics, and the new encoded state.

        Raises:
            DataError: The app reports an error, or the state is damaged.
            UsageError: The app returns no model, or several.
        """
        context = self._build_context(node, state)
        reply = self._send(self._client_globals, instructions.build(arrays), instructions.kind, context)

        if context.state and not self._has_warned_of_state:
            self._has_warned_of_state = True
            logger.warning(
                "The ClientApp of %s keeps %s in context.state. Each trainer keeps its state, but validators score "
                "updates with an empty one. If they reject good updates for that reason, use --scoring none.",
                self.name,
                ", ".join(map(repr, context.state)),
            )

        records = list(reply.array_records.values())
        if len(records) != 1:
            raise UsageError(f"The ClientApp of {self.name} returned {len(records)} groups of arrays, not one model.")

        new_state = encode_records({context.node_id: context.state}) if context.state else b""
        trained_arrays = {name: array.numpy() for name, array in records[0].items()}
        return trained_arrays, _read_reply(reply), new_state

    def evaluate(self, arrays: Arrays, instructions: Instructions, node: NodeConfig, state: bytes) -> Metrics | None:
        """Return the metrics of the ClientApp's evaluation, or None if it has none. Its new state is dropped."""
        reply = self.request_evaluation(arrays, instructions, node, state)
        return None if reply is None else _read_reply(reply)

    def request_evaluation(
        self, arrays: Arrays, instructions: Instructions, node: NodeConfig, state: bytes
    ) -> RecordDict | None:
        """Return the ClientApp's whole reply to an evaluation, or None if it does not evaluate."""
        context = self._build_context(node, state)
        try:
            reply = self._send(self._client_globals, instructions.build(arrays), instructions.kind, context)
        except ValueError as error:
            if str(error).startswith(f"No {EVALUATE} function registered"):
                return None
            raise

        status = reply.config_records.get("evaluateres.status", {})
        return None if status.get("code") == Code.EVALUATE_NOT_IMPLEMENTED.value else reply

    def _get_parameters(self) -> Parameters:
        """Return the first model from a classic client, for a strategy that has none. Raise UsageError if it fails."""
        request = classic.getparametersins_to_recorddict(GetParametersIns({}))
        reply = self._call(
            self._early_client_globals, request, "get_parameters", {"partition-id": 0, "num-partitions": 1}
        )
        response = classic.recorddict_to_getparametersres(reply, keep_input=True)
        if response.status.code is not Code.OK:
            raise UsageError(
                f"Neither the strategy nor the client of {self.name} has a first model; pass initial_parameters to the "
                "strategy, or implement get_parameters in the client."
            )
        return response.parameters

    def _call(self, variables: ModuleGlobals, content: RecordDict, kind: str, node: NodeConfig) -> RecordDict:
        """Call the ClientApp with an empty state."""
        return self._send(variables, content, kind, self._build_context(node, b""))

    def _build_context(self, node: NodeConfig, state: bytes) -> Context:
        try:
            (records,) = decode_records(state).values() if state else [RecordDict()]
        except ValueError as error:
            raise DataError(f"The stored state of a client of {self.name} is damaged; restore or delete it.") from error
        return Context(RUN, get_node_id(int(node["partition-id"])), dict(node), records, dict(self._run_config))

    def _send(self, variables: ModuleGlobals, content: RecordDict, kind: str, context: Context) -> RecordDict:
        with variables.used():
            reply = self._client(Message(content, dst_node_id=context.node_id, message_type=kind), context)
        if reply.has_error():
            raise DataError(f"The ClientApp of {self.name} could not {kind}: {reply.error.reason}")
        return reply.content


def _override_config(folder: Path, default_config: Mapping[str, Any], overrides: str) -> dict[str, Any]:
    """Return the default configuration of the app in ``folder``, with the user's changes."""
    try:
        changes = parse_config_args([overrides])
    except Exception as error:  # flwr raises ValueError and exceptions of the library click
        raise UsageError(
            f"The configuration {overrides!r} is not valid: {error} Write it as for --run-config, with texts in "
            'quotes: penalty="l1".'
        ) from error

    for name in changes:
        if name not in default_config:
            raise UsageError(f"The app in {folder} has no configuration {name!r}{suggest(name, default_config)}")
    return {**default_config, **changes}


def _read_reply(content: RecordDict) -> Metrics:
    # The reply of a NumPyClient has a record with its status code, which is not a metric.
    configs = [record for name, record in content.config_records.items() if not name.endswith(".status")]
    return read_metrics([*configs, *content.metric_records.values()])


@contextmanager
def _recording_own_starts(calls: list[Mapping[str, Any]]) -> Iterator[None]:
    """Context manager: append to ``calls`` the arguments of each call of an overridden ``Strategy.start``."""

    def record(start: Callable[..., Any]) -> Callable[..., Any]:
        signature = read_signature(start)

        def replacement(*arguments: Any, **keywords: Any) -> Any:
            calls.append(signature.bind(*arguments, **keywords).arguments)
            return start(*arguments, **keywords)

        return replacement

    with ExitStack() as stack:
        for strategy_class in _list_subclasses(Strategy):
            if "start" in vars(strategy_class):
                stack.enter_context(_replaced(strategy_class, "start", record(strategy_class.start)))
        yield


def _list_subclasses(kind: Any) -> set[Any]:
    return {subclass for child in kind.__subclasses__() for subclass in (child, *_list_subclasses(child))}


@contextmanager
def _replaced(holder: Any, name: str, value: Any) -> Iterator[None]:
    """Context manager: replace an attribute of flwr."""
    original = getattr(holder, name)
    setattr(holder, name, value)
    try:
        yield
    finally:
        setattr(holder, name, original)
