"""The task ``script:FILE ARGUMENT...``. Each trainer and each validator has its own run of the script.

Theory of operation: an example of this task stands for a node. The first call for a node starts its script, which
then keeps running, so optimizer, schedule and the place in the data continue from round to round. If a script fails
or hangs, it is started again and the call is repeated. If it stops again before it has answered, the call fails.
A trainer's script that reaches its regular end is finished, and never starts again.
"""

import hashlib
import logging
import math
import os
import re
import shlex
import shutil
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from functools import cache, partial
from itertools import zip_longest
from pathlib import Path
from typing import Any

import numpy as np

from flobc.errors import DataError, NotFoundError, UsageError
from flobc.learning.frameworks.hub_kernels import disable_hub_kernels
from flobc.learning.frameworks.pytorch.device import list_device_variables
from flobc.learning.frameworks.script.common_values import add_pooled
from flobc.learning.frameworks.script.entry import Seeding
from flobc.learning.frameworks.script.fork_server import ForkServer
from flobc.learning.frameworks.script.messages import EXPORT, MODEL_FILE, Description, Reply, Request
from flobc.learning.frameworks.script.process import LoopFinishedError, ScriptEndedError, ScriptProcess
from flobc.learning.frameworks.script.rehearsal import (
    describe_overlap,
    move_weights,
    validate_evaluation,
    validate_split,
)
from flobc.learning.task_api.capabilities import Suggestions
from flobc.learning.task_api.model_constants import (
    SAME_CLOCK,
    describe_differing_outputs,
    describe_disagreement,
    describe_uncompared,
    has_outputs,
    list_differing_layers,
    list_mismatch_warnings,
    list_model_constants,
)
from flobc.learning.task_api.model_files import describe_other_file, find_other_file
from flobc.learning.task_api.model_spec import build_model_spec, find_difference
from flobc.learning.task_api.small_shards import describe_small_shards
from flobc.learning.task_api.stopping import get_max_steps, should_stop
from flobc.learning.task_api.task import DataSource, Evaluation, Examples, ModelInfo, Splits, TrainResult, Vector
from flobc.learning.task_api.train_settings import OWN_OPTIMIZER, TrainSettings, list_train_settings
from flobc.learning.user_code.importing import collect, read_source
from flobc.learning.user_code.task_code import COMMON_SUFFIX
from flobc.numerics.thread_pool import available_cores
from flobc.protocol.chain_metric import ACCURACY, ChainMetric
from flobc.protocol.genesis import ModelSpec

logger = logging.getLogger(__name__)

_ROLES = ("trainer", "validator")
_DEFAULT_STEPS = 20
"""Few enough for a short script to last several rounds, and enough that an update is not a plain gradient."""
_RATE_FACTOR = 1.5
"""Sites whose learning rates differ by more follow other schedules. Epochs of nearly equal length stay below it."""
_NO_AVERAGE = "The export and its metrics are those of the trained weights, not of any moving average (EMA) of them."
_NO_FORMAT = (
    "The export is only a state dict. For a library's own format, such as a Lightning checkpoint, build the model as "
    f'the script does, call load_state_dict(safetensors.torch.load_file("{MODEL_FILE}")), and save it.'
)
_FAILED_FORMAT = (
    "The model of {script} cannot be written in its library's format: {problem}. So the export has only the weights, "
    f"in {MODEL_FILE}; build the model as the script does, and load them (`flobc docs scripts the-export`)."
)
_PLACEHOLDER = re.compile(r"\{(data|index|count|role|seed)\}")
_NEEDS_RANKS = re.compile(r"\b(RANK|LOCAL_RANK|WORLD_SIZE|MASTER_ADDR|MASTER_PORT)\b|process group has not been init")
_ONE_RANK = {"RANK": "0", "LOCAL_RANK": "0", "WORLD_SIZE": "1", "MASTER_ADDR": "localhost", "MASTER_PORT": "0"}
"""With these, a script that has failed for lack of torchrun runs without it, for example to export a model."""


@dataclass(eq=False)
class _Node:
    """A trainer or validator, and its run of the script.

    Attributes:
        role: ``trainer`` or ``validator``.
        index: The number of its shard, which the script gets as ``{index}``.
        lock: Held while a thread uses the script.
        process: Its newest process, which may have ended.
        description: The first message of that process, once it was accepted.
        examples: The number of training examples that the script states.
        newest_round: The newest round in which it was asked to train.
        steps: How many steps its newest process has taken.
        rate: Its last trained round, and the learning rate in it.
        is_finished: Whether the script has no steps left, and must not start again.
        problem: Why the script stopped, until it answers again.
        evaluated: The digest of the last evaluated model, and the reply.
    """

    role: str
    index: int
    lock: threading.RLock = field(default_factory=threading.RLock)
    process: ScriptProcess | None = None
    description: Description | None = None
    examples: int = 0
    newest_round: int = 0
    steps: int = 0
    rate: tuple[int, float] | None = None
    is_finished: bool = False
    problem: str = ""
    evaluated: tuple[bytes, Reply] | None = None


class ScriptTask:
    """A script that calls ``flobc.federate`` (`flobc docs scripts`).

    Args:
        script: The script's file.
        arguments: Its command line, which may contain ``{data}``, ``{index}``, ``{count}``, ``{role}`` and ``{seed}``.

    Raises:
        UsageError: The file is missing, or its code does not call ``federate``.
    """

    default_settings = TrainSettings(OWN_OPTIMIZER, steps=_DEFAULT_STEPS)
    has_own_loop = True

    def __init__(self, script: Path, arguments: Sequence[str]) -> None:
        if not script.is_file():
            raise UsageError(f"There is no script {script.absolute()}; check the path.")
        self.name = script.name
        self._script = script.absolute()
        self._common_file = self._script.with_suffix(COMMON_SUFFIX)
        self._arguments = arguments
        self._code = b"\n".join(collect(self._script.parent, [self._script]).read_files().values())
        if not re.search(rb"\bfederate\b", self._code):  # it would train to its end before FLoBC noticed
            raise UsageError(f"{script} does not call flobc.federate; add this before its loop (`flobc docs scripts`).")

        # How scripts are started.
        self._launcher = os.environ.get("FLOBC_LAUNCHER", "")
        self._source = DataSource()
        self._server: ForkServer | None = None
        self._server_lock = threading.Lock()
        self._needs_ranks = False

        # Which nodes this process runs. The script of its own node describes and exports the model.
        self._num_sites = 1
        self._has_all_nodes = False
        self._is_one_node = False
        self._own_node_key = ("validator", 0)
        self._nodes: dict[tuple[str, int], _Node] = {}

        # What the scripts have shown.
        self._description: Description | None = None
        self._first_vector: Vector | None = None
        self._reproducible_start: tuple[Description, Vector] | None = None
        self._info: ModelInfo | None = None
        self._loop_steps: dict[int, float] = {}  # by shard: the steps after which its loop has ended

        self._warn_once = cache(partial(logger.warning, "%s"))
        self._has_warned_of_rates = False
        self._uncompared_note: str | None = None

    def suggest_settings(self, trainers: int) -> Suggestions:
        """Return few nodes, because each is a process with its own model. Of the training, only ``steps`` applies."""
        unread = dict.fromkeys(list_train_settings(self.default_settings).keys() - {"steps"}, "the script decides that")
        del unread["validation_examples"]
        unread["epochs"] = "a script's round is measured in --steps of its optimizer"
        unread["device"] = "the script and FLOBC_LAUNCHER choose the devices"
        for name in ("dp_epsilon", "dp_noise_multiplier"):
            unread[name] = "FLoBC cannot add differential privacy to a script's own loop"
        return Suggestions({"trainers": 2, "validators": 2, "server_optimizer": "none"}, unread)

    @property
    def notes(self) -> Sequence[str]:
        """What the metrics mean, and a warning if the trainers cannot have different data."""
        notes = [
            "a script has no separate test set, so the test metrics come from all sites' validation data",
            "a validator takes only a few of the script's steps for each model (--validation-examples)",
            "an export has the trained weights, and lacks any moving average (EMA) that the script keeps",
        ]

        knows_index = "{index}" in f"{self._launcher} {self._arguments}" or b"FLOBC_SCRIPT_INDEX" in self._code
        if self._num_sites > 1 and not knows_index:
            notes.append(
                "all trainers read the same data; to give each its own, put {index} into the script's arguments"
            )
        if self._uncompared_note:
            notes.append(self._uncompared_note)
        return notes

    def describe_with(self, source: DataSource) -> None:
        """Store the data source, without which the script cannot start and so cannot describe its model."""
        self._source = source

    def load(self, source: DataSource) -> Splits:
        """Return the nodes of a single site."""
        return self.load_partitions(source, 1)

    def load_partitions(self, source: DataSource, partitions: int) -> Splits:
        """Return an example for each trainer and validator. Scripts that ran on other data are stopped."""
        self.stop_processes()
        self._source = source
        self._num_sites = partitions
        self._description = None
        self._reproducible_start = None
        self._info = None

        validation = _build_examples("validator", partitions)
        return Splits(_build_examples("trainer", partitions), validation, validation)

    def assign_node(self, role: str, index: int, launcher: str) -> None:
        """Let the script of this node describe the model too, so that the process starts no other."""
        self._own_node_key = (role, index % self._num_sites)
        self._is_one_node = True
        self._launcher = launcher

    def assign_all_nodes(self) -> None:
        """Let the chain begin with the script's own first weights, because no other site has to compute them."""
        self._has_all_nodes = True

    def list_stopped(self) -> Sequence[str]:
        """Return why scripts have stopped, and which are overdue, as long as they have not answered again."""
        nodes = list(self._nodes.values())
        problems = [node.problem for node in nodes]
        delays = [node.process.delay for node in nodes if node.process is not None]
        return [sentence for sentence in problems + delays if sentence]

    def stop_processes(self) -> None:
        """Stop all scripts, and the server that has started them."""
        self._stop_scripts()
        if self._server is not None:
            self._server.close()
            self._server = None

    def _stop_scripts(self) -> None:
        nodes = self._nodes
        self._nodes = {}  # first, so that a call which still waits for a node does not start it again
        for node in nodes.values():
            if node.process is not None:
                node.process.close()

    def model_info(self) -> ModelInfo:
        """Return the tensors that the script has when its loop begins.

        Raises:
            DataError: The script stops before that.
        """
        if self._info is not None:
            return self._info

        description = self._describe()
        files = description.files
        if self._common_file.exists():
            files += ((self._common_file.name, hashlib.sha256(read_source(self._common_file)).digest()),)

        # When a chain is created, buffers that training changes are left out of its constants. A single node needs no
        # such trial step, because it compares only the constants that the chain lists.
        moving_buffers = [] if self._is_one_node else self._find_moving(description)
        constants = tuple((name, digest) for name, digest in description.shared.items() if name not in moving_buffers)
        self._info = ModelInfo(description.tensors, description.embeddings, files=files, constants=constants)
        return self._info

    def _find_moving(self, description: Description) -> list[str]:
        """Return the names of the shared buffers that one training step changes, such as a codebook.

        These are no constants, so the chain's values may replace a site's own.
        """
        layout = ModelInfo(description.tensors).layout
        buffer_ranges = {
            tensor.name: slice(start, stop) for tensor, start, stop in layout if tensor.name in description.shared
        }
        if not buffer_ranges:
            return []

        first_vector = self._read_first_vector()
        trained_vector = self._train_reference(self._get_own_node(), first_vector, steps=1)
        return [
            name
            for name, buffer_range in buffer_ranges.items()
            if not np.array_equal(first_vector[buffer_range], trained_vector[buffer_range])
        ]

    def initial_vector(self, seed: int) -> Vector:
        """Return the weights with which the script begins its loop, float32 of shape (D,).

        Unless this process has all nodes, sites with other data must be able to compute the same weights.
        """
        self.model_info()  # first, because it may add common values
        if self._has_all_nodes:
            return self._read_first_vector().copy()
        return self._seed_by_parameter()[1].copy()

    def _read_first_vector(self) -> Vector:
        self._describe()
        assert self._first_vector is not None
        return self._first_vector

    def _seed_by_parameter(self) -> tuple[Description, Vector]:
        """Return the description and first weights of a script run in which each parameter is seeded separately.

        These weights do not depend on the site's data. The script runs once for this, after all other scripts were
        stopped.
        """
        if self._reproducible_start is None:
            self._stop_scripts()  # a device may have no room for a second model
            process, description = self._start(_Node(*self._own_node_key), "by_parameter")
            with closing(process):
                self._reproducible_start = description, process.read_vector()
        return self._reproducible_start

    def rehearse_export(self, model: ModelSpec, build_task: Callable[[], Any] | None) -> None:
        """Try the export, the validation and the split of the data. Warn of random constants.

        Raises:
            UsageError: The validation or the split would give wrong results.
        """
        first_vector = self._read_first_vector()
        with tempfile.TemporaryDirectory() as folder:
            self.save_folder(move_weights(first_vector, self._describe()), model, Path(folder))

        validate_evaluation(self.name, self._describe(), first_vector, partial(self._evaluate, self._get_own_node()))
        self._warn_of_random_constants()
        self._compare_roles()

    def _warn_of_random_constants(self) -> None:
        """Warn if the same weights give other outputs when the script runs with another seed."""
        description = self._describe()
        if description.has_own_format or not has_outputs(description.shared):
            return

        reseeded_description, _ = self._seed_by_parameter()
        has_same_weights = reseeded_description.tensors == description.tensors  # frozen ones may be random too
        layers = list_differing_layers(description.shared, reseeded_description.shared)
        if layers and has_same_weights:
            logger.warning(
                "An export of %s will be incomplete: with another seed, the same weights give other outputs, first in "
                "%s. Keep random constants in the state dict with register_buffer.",
                self.name,
                layers[0],
            )

    def _compare_roles(self) -> None:
        """Start the trainer and the validator of each site that this process has, and compare their splits."""
        if self._has_all_nodes:
            nodes = [self._get_node(role, index) for index in range(self._num_sites) for role in _ROLES]
            with ThreadPoolExecutor(available_cores()) as pool:
                descriptions = list(pool.map(self._start_and_describe, nodes))
        else:
            self._stop_scripts()  # a device may have no room for a second model
            own_role, index = self._own_node_key
            nodes = [self._get_node(role, index) for role in _ROLES]
            descriptions = [
                self._describe() if node.role == own_role else self._start_and_describe(node) for node in nodes
            ]
            self._stop_scripts()

        # Both lists alternate between a site's trainer and its validator.
        for node, trainer, validator in zip(nodes[::2], descriptions[::2], descriptions[1::2], strict=True):
            name = f"{self.name} at site {node.index}"
            validate_split(name, trainer, validator)
            if sentence := describe_overlap(name, trainer):
                self._warn_once(sentence)

    def _start_and_describe(self, node: _Node) -> Description:
        with node.lock:
            self._open(node)
        assert node.description is not None
        return node.description

    def get_chain_metric(self) -> ChainMetric | None:
        """Return the metric that the script names, or else the accuracy if it has one.

        Raises:
            UsageError: The script does not measure the metric that it names.
        """
        metric = self._describe().metric
        metrics = self._evaluate(self._get_own_node(), self._read_first_vector()).figures
        if metric is not None and metric.name not in metrics:
            raise UsageError(f"{self.name} names the metric {metric.name}, but measures only {', '.join(metrics)}.")
        return metric or (ACCURACY if ACCURACY.name in metrics else None)

    def train(self, vector: Vector, examples: Examples, settings: TrainSettings, seed: int) -> TrainResult:
        """Let a node's script take its next steps.

        Args:
            vector: The model to start from, float32 of shape (D,).
            examples: The example from ``load_partitions`` that stands for the node.
            settings: The number of ``steps``, and the round. The script decides everything else.
            seed: Not used, because the script draws its own random numbers.

        Returns:
            The trained model. Its loss is unknown, and so NaN.

        Raises:
            NotFoundError: A trainer has no update, because its loop has ended or a newer round has begun.
            DataError: The script has stopped twice in a row, or a validator's has no steps.
            UsageError: The settings have no ``steps``, or the script does not fit the chain.
        """
        if settings.steps is None:
            raise UsageError(f"FLoBC does not know the epochs of {self.name}; give the length of a round as --steps.")

        node = self._find_node(examples)
        if node.role == "validator":
            with node.lock:
                return TrainResult(self._train_reference(node, vector, settings.steps), node.examples, math.nan)

        if node.newest_round == 0 and settings.round > settings.first_round:
            logger.warning(
                "%s begins in round %d, with a new optimizer and schedule unless it resumes from its own checkpoint.",
                self._name_node(node),
                settings.round,
            )

        node.newest_round = settings.round  # before the lock, so that a call which still waits for it sees this round
        with node.lock:
            # Skip a round that ended while this call waited for the lock. Training for it would only use up steps of
            # the script's schedule.
            if not node.is_finished and settings.round >= node.newest_round:
                try:
                    return self._train_round(node, vector, settings.steps)
                except LoopFinishedError:
                    self._note_finish(node, settings)
        raise NotFoundError(f"{self._name_node(node)} has no update for round {settings.round}.")

    def _train_round(self, node: _Node, vector: Vector, steps: int) -> TrainResult:
        """Let a trainer's script take a round's steps from ``vector``, or fewer if the training is stopped.

        If the weights are then not finite, the script repeats the round once with a reset optimizer.
        """
        round_number = node.newest_round
        steps = min(steps, max(1, get_max_steps()))
        trained_vector, reply = self._take_steps(node, Request(action="train", steps=steps), vector)
        if not should_stop(reply.steps):
            node.rate = (round_number, reply.learning_rate)
            self._compare_rates(round_number)
        if np.isfinite(trained_vector).all():
            return TrainResult(trained_vector, node.examples, math.nan, reply.steps)

        logger.warning(
            "In round %d, a step of %s gave weights that are not finite (NaN or infinity). It repeats the round with "
            "its next batches and a reset optimizer; check its data for missing values, and its learning rate.",
            round_number,
            self._name_node(node),
        )
        trained_vector, reply = self._take_steps(node, Request(action="recover", steps=steps), vector)
        return TrainResult(trained_vector, node.examples, math.nan, reply.steps)

    def _train_reference(self, node: _Node, vector: Vector, steps: int) -> Vector:
        """Let a validator's script take ``steps`` from ``vector``, and return the trained model.

        A validator needs only the script's batches, so a script whose loop has ended is started again. Raise DataError
        if even a new start cannot take the steps.
        """
        if node.process is not None and node.steps + steps > self._loop_steps.get(node.index, math.inf):
            # The loop would end during these steps. Restart the script now, so that the code after its loop does not
            # run a second time at this site.
            node.process.close()

        while not node.is_finished:
            try:
                return self._take_steps(node, Request(action="reference", steps=steps), vector)[0]
            except LoopFinishedError:
                node.is_finished = node.steps == 0  # another start would end in the same way
                self._loop_steps[node.index] = node.steps
        raise DataError(
            f"{self._name_node(node)} ends before it has taken {steps} steps; let it resume from no checkpoint."
        )

    def _take_steps(self, node: _Node, request: Request, vector: Vector) -> tuple[Vector, Reply]:
        with self._requesting(node, request, vector) as (process, reply):
            node.steps += reply.steps
            return process.read_vector(), reply

    def _note_finish(self, node: _Node, settings: TrainSettings) -> None:
        """Mark a trainer whose loop has ended as finished, and warn that it sends no more updates.

        Raise UsageError instead if the loop was too short for even the first round.
        """
        if node.rate is None and settings.round <= settings.first_round:
            raise UsageError(
                f"The loop of {self._name_node(node)} ended before the federated optimizer had taken the round's "
                f"{settings.steps} steps; give it more epochs, remove its old checkpoint, or lower --steps."
            )

        node.is_finished = True
        # A script that took no steps has resumed from a checkpoint at its end, so the length of its loop is unknown.
        self._loop_steps[node.index] = node.steps or math.inf
        node.problem = ""
        logger.warning(
            "%s has finished its loop, so it sends no update from round %d on, and its site only validates. If other "
            "sites continue, the model may forget its data; %s.",
            self._name_node(node),
            settings.round,
            SAME_CLOCK,
        )

    def _compare_rates(self, round_number: int) -> None:
        """Log the learning rates in a round, and warn once if the sites' schedules have drifted apart."""
        rates = {}
        for node in list(self._nodes.values()):
            if node.rate is not None and node.rate[0] == round_number:
                rates[node.index] = node.rate[1]
        rate_list = ", ".join(f"{rate:.3g} on shard {index}" for index, rate in sorted(rates.items()))
        logger.info("learning rate in round %d: %s", round_number, rate_list)

        if max(rates.values()) > _RATE_FACTOR * min(rates.values()) and not self._has_warned_of_rates:
            self._has_warned_of_rates = True
            logger.warning(
                "The sites' learning rates differ in round %d (%s); %s.", round_number, rate_list, SAME_CLOCK
            )

    def has_finished(self, shard: Examples) -> bool:
        """Return whether a trainer's script has reached its regular end."""
        return self._find_node(shard).is_finished

    def finish(self, vector: Vector) -> None:
        """Give the last model, of shape (D,), to the trainers. A script without further steps runs to its end."""
        for node in list(self._nodes.values()):
            with node.lock:
                if node.role != "trainer" or node.process is None or not node.process.is_open:
                    continue

                try:
                    node.process.ask(Request(action="finish"), vector)
                except LoopFinishedError:
                    node.is_finished = True
                except DataError as error:
                    logger.warning("%s The chain had its last block by then.", error)
                node.process.close()

    def evaluate(self, vector: Vector, examples: Examples) -> Evaluation:
        """Score ``vector``, of shape (D,), on the validation data of the scripts for which ``examples`` stand.

        Raises:
            DataError: A script has stopped twice in a row.
        """
        return self.evaluate_with_metric(vector, examples, ACCURACY.name)[0]

    def evaluate_with_metric(self, vector: Vector, examples: Examples, name: str) -> tuple[Evaluation, float]:
        """Return the result of ``evaluate``, and the metric ``name``. Sites count by their examples."""
        # Always evaluate in the site's validator script. In a trainer's script, callbacks would notice the evaluation.
        site_indices = (self._find_node(examples[row : row + 1]).index for row in range(len(examples)))
        replies = [self._evaluate(self._get_node("validator", index), vector) for index in site_indices]

        example_counts = [reply.examples for reply in replies]
        values_by_site = [
            [reply.figures.get(key, math.nan) for key in ("loss", ACCURACY.name, name)] for reply in replies
        ]
        loss, accuracy, metric = np.average(values_by_site, axis=0, weights=example_counts).tolist()
        return Evaluation(loss, accuracy, sum(example_counts)), metric

    def measure(self, vector: Vector, examples: Examples) -> dict[str, float]:
        """Return the loss of ``vector``, of shape (D,), and the chain's metric if the script measures it."""
        name = (self._describe().metric or ACCURACY).name
        evaluation, metric = self.evaluate_with_metric(vector, examples, name)

        results = {"loss": evaluation.loss}
        if not math.isnan(metric):
            results[name] = metric
        return results

    def count_training(self) -> int:
        """Return the number of training examples that the script of this process's own site states."""
        return self._describe().examples

    def restore_model(self, vector: Vector, model: ModelSpec) -> Any:
        """Return the model's state dict. The module itself exists only in the script's process."""
        from safetensors.torch import load  # noqa: PLC0415 - loads torch

        return load(self.encode_model(vector, model))

    def encode_model(self, vector: Vector, model: ModelSpec) -> bytes:
        """Return the model's state dict as a safetensors file."""
        with self._saving(Request(action="save_file"), vector, model) as (folder, _):
            return (folder / MODEL_FILE).read_bytes()

    def save_folder(self, vector: Vector, model: ModelSpec, directory: Path) -> None:
        """Write the model in the format of its library, with the script's common values.

        Raises:
            UsageError: The script's model has other tensors or files than the chain's.
        """
        limitations = [_NO_AVERAGE]
        with self._saving(Request(action="save_folder"), vector, model) as (folder, reply):
            shutil.copytree(folder, directory, dirs_exist_ok=True)
            if reply.format_problem:
                limitations.append(_FAILED_FORMAT.format(script=self.name, problem=reply.format_problem))
                self._warn_once(limitations[-1])
            elif list(folder.iterdir()) == [folder / MODEL_FILE]:
                limitations.append(_NO_FORMAT)

        description = self._describe()
        agreed_constants = list_model_constants(model)
        subjects = f"the model that {self.name} builds for this export and the chain's model"
        if sentence := describe_differing_outputs(subjects, description.shared, agreed_constants):
            limitations.append(sentence)
            self._warn_once(sentence)
        if note := self._uncompared_note or describe_uncompared(description.shared, agreed_constants):
            limitations.append(f"{note}.")

        with (directory / "README.md").open("a", encoding="utf-8") as card:  # the model card continues this file
            print("\n## What this export lacks", *limitations, sep="\n\n", file=card)
        if self._common_file.exists():
            (directory / self._common_file.name).write_bytes(read_source(self._common_file))

        differing_file = find_other_file(directory, model)
        if differing_file is not None:
            raise UsageError(describe_other_file(differing_file))

    @contextmanager
    def _saving(self, request: Request, vector: Vector, model: ModelSpec) -> Iterator[tuple[Path, Reply]]:
        """Context manager: let the script export ``vector``, yield its folder and its reply, and delete the folder.

        Raise UsageError if the script's tensors differ from those of ``model``.
        """
        difference = find_difference(build_model_spec(self.model_info(), model.chunk_size), model)
        if difference:
            differing_tensor = next(filter(None, difference)).name
            raise UsageError(
                f"The tensor {differing_tensor} of {self.name} differs from the chain's; use the chain's model."
            )

        with self._requesting(self._get_own_node(), request, vector) as (process, reply):
            try:
                yield process.folder / EXPORT, reply
            finally:
                shutil.rmtree(process.folder / EXPORT)

    def _evaluate(self, node: _Node, vector: Vector) -> Reply:
        digest = hashlib.sha256(np.ascontiguousarray(vector).data).digest()
        with node.lock:
            if node.evaluated is None or node.evaluated[0] != digest:  # a run tests what validators have just scored
                with self._requesting(node, Request(action="evaluate"), vector) as (_, reply):
                    node.evaluated = (digest, reply)
            return node.evaluated[1]

    def _describe(self) -> Description:
        """Return the first script's description of its model. If it lacks common values, compute these first."""
        description = self._description or self._start_and_describe(self._get_own_node())
        if description.missing.list_names() and not self._is_one_node:
            self._write_common(description)
            description = self._start_and_describe(self._get_own_node())
        self._require_common(description)
        return description

    def _write_common(self, own_description: Description) -> None:
        """Pool the classes and statistics of this process's sites, and add them to the file of common values.

        ``own_description`` describes the first site's script. All scripts are stopped, because they must start again
        to read the file.
        """
        self._stop_scripts()
        self._description = None

        summaries = [own_description.missing]
        for index in range(1, self._num_sites):
            process, description = self._start(_Node("validator", index), "common")
            process.close()
            summaries.append(description.missing)

        add_pooled(self._common_file, summaries)
        logger.warning(
            "%s now has %s, computed from the data here. The file is a part of the script's code and of its exports, "
            "so check it before you share them; delete it to compute it again.",
            self._common_file,
            ", ".join(own_description.missing.list_names()),
        )

    def _require_common(self, description: Description) -> None:
        names = description.missing.list_names()
        if names:
            raise UsageError(
                f"{self._common_file.name} lacks {names[0]}; let {self.name} use the same names at all sites."
            )

    def _find_node(self, examples: Examples) -> _Node:
        """Return the node for which an example of :func:`_build_examples` stands."""
        row = np.asarray(examples.features).ravel().tolist()
        if len(row) != 2 or row[0] not in (0, 1) or examples.labels.tolist() != row[1:]:
            raise UsageError(
                f"{self.name} reads its data itself, so FLoBC cannot change it; attack its updates instead."
            )
        return self._get_node(_ROLES[int(row[0])], int(row[1]))

    def _get_node(self, role: str, index: int) -> _Node:
        return self._nodes.setdefault((role, index), _Node(role, index))

    def _get_own_node(self) -> _Node:
        return self._get_node(*self._own_node_key)

    def _name_node(self, node: _Node) -> str:
        """Return what messages call a node's script. A task knows only the node's shard, not its name on the chain."""
        part = "training" if node.role == "trainer" else "validation"
        return f"{self.name} on {part} shard {node.index}"

    @contextmanager
    def _requesting(self, node: _Node, request: Request, vector: Vector) -> Iterator[tuple[ScriptProcess, Reply]]:
        """Context manager: send a request to a node's script, and yield the script's process and its reply.

        A script that fails is started again once, and gets the request again. No other thread uses the script until the
        block ends.
        """
        ModelInfo(self._describe().tensors).require_vector(vector)
        with node.lock:
            process = self._open(node)
            try:
                reply = process.ask(request, vector)
            except ScriptEndedError as error:
                node.problem = str(error)
                logger.warning("%s It starts again, with the chain's model.", error)
                process = self._open(node)
                reply = process.ask(request, vector)

            node.problem = ""
            yield process, reply

    def _open(self, node: _Node) -> ScriptProcess:
        """Return the process of a node's script, and start the script if it is not running.

        The first script that this task starts defines the model. Each later one must build the same model, or
        UsageError is raised.
        """
        if node.process is not None and node.process.is_open:
            return node.process
        if node not in list(self._nodes.values()):  # this call was waiting when the task was closed
            raise DataError(f"{self._name_node(node)} was stopped.")

        node.steps = 0
        process, description = self._start(node, "common")
        node.examples = description.examples
        for sentence in description.warnings:
            self._warn_once(sentence)
        kinds = (tensor.kind for tensor in description.tensors)
        if warning := describe_small_shards(kinds, {f"{self.name} at site {node.index}": description.examples}):
            self._warn_once(warning)

        if self._description is None:
            self._first_vector = process.read_vector()
            self._description = description
        else:
            try:
                self._validate_same_model(node, description, self._description)
            except UsageError:
                process.close()
                raise
        node.description = description

        note = describe_uncompared(description.shared, self._description.shared, description.uncompared)
        if note and not self._uncompared_note:
            self._uncompared_note = note
            logger.info("%s", note)
        return process

    def _validate_same_model(self, node: _Node, description: Description, first_description: Description) -> None:
        """Raise UsageError unless a node's script has built the same model as the first script.

        Differences in the loop's length, in names of categories or in outputs only cause a warning.
        """
        self._require_common(description)

        # Compare with the chain's constants only at a node's first start. After a restart, the script may have loaded
        # other values from its checkpoint.
        agreed_constants = dict(self._info.constants) if self._info and node.description is None else {}
        if sentence := describe_disagreement(
            self._name_node(node), description.shared, agreed_constants, is_script=True
        ):
            raise UsageError(sentence)

        differing_tensor = _find_difference(description.tensors, first_description.tensors)
        if differing_tensor:
            raise UsageError(
                f"The tensor {differing_tensor} in {self._name_node(node)} has another shape, type or frozen value "
                "than in the chain's model; build it from the same configuration at all sites, and take what depends "
                "on the data from flobc.common_classes or common_statistics."
            )

        differing_files = _list_differences(dict(description.files), dict(first_description.files))
        if differing_files:
            raise UsageError(
                f"The file {differing_files[0]} of {self._name_node(node)} differs from that of the chain's model; "
                "use the same tokenizer, chat template and adapter configuration for all data."
            )

        # This comes last, because each of the differences above also changes the outputs.
        for sentence in list_mismatch_warnings(self.name, description.shared, agreed_constants):
            self._warn_once(sentence)

    def _start(self, node: _Node, seeding: Seeding) -> tuple[ScriptProcess, Description]:
        """Launch a node's script, wait until its loop begins, and return its process and its description.

        A script that fails because it expects torchrun is launched once more, with the variables of a single rank.
        """
        process = self._launch(node, seeding)
        node.process = process
        try:
            return process, process.wait_for(Description)
        except ScriptEndedError as error:
            if self._launcher or self._needs_ranks or not _NEEDS_RANKS.search(str(error)):
                raise
            logger.warning("%s It starts again with RANK=0 and WORLD_SIZE=1; for more, set FLOBC_LAUNCHER.", error)

        self._needs_ranks = True
        return self._start(node, seeding)

    def _launch(self, node: _Node, seeding: Seeding) -> ScriptProcess:
        """Start a process for a node's script, with the placeholders in its arguments filled in. Do not wait for it."""
        placeholders = {
            "data": str((self._source.directory or Path()).absolute()),
            "index": str(node.index),
            "count": str(self._num_sites),
            "role": node.role,
            "seed": str(self._source.seed % 2**31),  # every library accepts this many bits
        }
        try:
            launcher = _fill_placeholders(shlex.split(self._launcher), placeholders)
        except ValueError as error:
            raise UsageError(f"The launcher {self._launcher!r} is not a command ({error}); correct it.") from error
        environment = _build_environment(placeholders, needs_ranks=self._needs_ranks)

        # A fork server pays off only if this process runs all nodes; a service has a single script. It is limited to
        # Linux, because the system libraries of macOS do not survive a fork.
        with self._server_lock:
            if self._server is None and self._has_all_nodes and not launcher and sys.platform == "linux":
                self._server = ForkServer(environment)

        return ScriptProcess(
            self._name_node(node),
            launcher=launcher or [sys.executable],
            script=[str(self._script), *_fill_placeholders(self._arguments, placeholders)],
            environment=environment,
            seeding=seeding,
            server=self._server,
        )


def _build_examples(role: str, partitions: int) -> Examples:
    """Return an example for each node of a role. Its features are the role's number and the node's index."""
    indices = range(partitions)
    return Examples(np.array([(_ROLES.index(role), index) for index in indices]), np.array(indices))


def _fill_placeholders(words: Sequence[str], placeholders: Mapping[str, str]) -> list[str]:
    return [_PLACEHOLDER.sub(lambda match: placeholders[match[1]], word) for word in words]


def _build_environment(placeholders: Mapping[str, str], *, needs_ranks: bool) -> dict[str, str]:
    """Return a script's variables. Those of the user replace the defaults."""
    disable_hub_kernels()  # a command that only describes or exports the model has chosen no device

    defaults = {
        "OMP_NUM_THREADS": "1",  # as under torchrun, because nodes share the cores
        "PYTHONHASHSEED": "0",  # or a split of set(ids) would differ between a site's trainer and validator
    }
    if needs_ranks:
        defaults |= _ONE_RANK

    # A node's own variables hold passwords, and trackers of experiments upload all variables.
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("FLOBC_")}
    return {
        **defaults,
        **inherited,
        **{f"FLOBC_SCRIPT_{name.upper()}": value for name, value in placeholders.items()},
        **list_device_variables(),
        "PATH": os.pathsep.join([str(Path(sys.executable).parent), *os.get_exec_path()]),
        "PYTHONUNBUFFERED": "1",
    }


def _find_difference(ours: Sequence[Any], theirs: Sequence[Any]) -> str | None:
    """Return the name of the first tensor in which two models differ."""
    for one, other in zip_longest(ours, theirs):
        if one != other:
            return str((one or other).name)
    return None


def _list_differences(ours: Mapping[str, object], theirs: Mapping[str, object]) -> list[str]:
    return [name for name in {**ours, **theirs} if ours.get(name) != theirs.get(name)]
