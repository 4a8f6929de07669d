"""Keep a script running for each node of one process, and hold all of them to the same model.

Theory of operation: the first request for a node starts its script, which then keeps running, so optimizer, schedule
and the place in the data continue from round to round. If a script fails or hangs, it is started again and the request
is repeated. If it stops again before it has answered, the request fails.
"""

import hashlib
import logging
import math
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from functools import cache, partial
from itertools import zip_longest
from typing import Any

import numpy as np

from flobc.errors import DataError, UsageError
from flobc.learning.frameworks.script.common_values import add_pooled
from flobc.learning.frameworks.script.launching import Launcher, Run, Script
from flobc.learning.frameworks.script.messages import Description, Reply, Request
from flobc.learning.frameworks.script.process import LoopFinishedError, ScriptEndedError, ScriptProcess
from flobc.learning.learners.port import DataPlan
from flobc.learning.task_api.model_constants import describe_disagreement, describe_uncompared, list_mismatch_warnings
from flobc.learning.task_api.small_shards import describe_small_shards
from flobc.learning.task_api.task import ModelInfo, Vector

logger = logging.getLogger(__name__)


class ScriptRuns:
    """The runs of ``script`` for the nodes of ``plan``.

    Attributes:
        launcher: Starts them.
        own_key: The role and the shard of the run that describes and exports the model. That of a service is its own
            node, so that it starts no other.
        agreed_constants: The digests of the constants that each further run must share, by name.
        loop_steps: By shard, the steps after which its loop has ended.
        uncompared_note: Why the outputs of some run could not be compared, or None.
        warn_once: Logs a warning unless it has done so before.
    """

    def __init__(self, script: Script, plan: DataPlan) -> None:
        self.script = script
        self.plan = plan
        self.launcher = Launcher(script, plan)
        self.own_key = (
            ("validator", 0) if plan.node is None else (plan.node.role, plan.node.partition % plan.partitions)
        )
        self.agreed_constants: dict[str, bytes] = {}
        self.loop_steps: dict[int, float] = {}
        self.uncompared_note: str | None = None
        self.warn_once = cache(partial(logger.warning, "%s"))
        self.has_warned_of_rates = False

        self._runs: dict[tuple[str, int], Run] = {}
        self._description: Description | None = None
        self._first_vector: Vector | None = None
        self._reproducible_start: tuple[Description, Vector] | None = None

    def list_problems(self) -> Sequence[str]:
        """Return why scripts have stopped, and which are overdue, as long as they have not answered again."""
        runs = self.list_runs()
        problems = [run.problem for run in runs]
        delays = [run.process.delay for run in runs if run.process is not None]
        return [sentence for sentence in problems + delays if sentence]

    def close(self) -> None:
        """Stop all scripts, and the server that has started them."""
        self.stop_scripts()
        self.launcher.close()

    def stop_scripts(self) -> None:
        """Stop all scripts. A later request starts them again."""
        runs = self._runs
        self._runs = {}  # first, so that a call which still waits for a node does not start it again
        for run in runs.values():
            if run.process is not None:
                run.process.close()

    def read_first_vector(self) -> Vector:
        """Return the weights with which the first script has begun its loop."""
        self.describe()
        assert self._first_vector is not None
        return self._first_vector

    def seed_by_parameter(self) -> tuple[Description, Vector]:
        """Return the description and first weights of a script run in which each parameter is seeded separately.

        These weights do not depend on the site's data. The script runs once for this, after all other scripts were
        stopped.
        """
        if self._reproducible_start is None:
            self.stop_scripts()  # a device may have no room for a second model
            process, description = self.launcher.start(self._build_run(*self.own_key), "by_parameter")
            with closing(process):
                self._reproducible_start = description, process.read_vector()
        return self._reproducible_start

    def start_and_describe(self, run: Run) -> Description:
        """Return a script's description of its model, and start the script if it is not running."""
        with run.lock:
            self._open(run)
        assert run.description is not None
        return run.description

    def train_reference(self, run: Run, vector: Vector, steps: int) -> Vector:
        """Let a validator's script take ``steps`` from ``vector``, and return the trained model.

        A validator needs only the script's batches, so a script whose loop has ended is started again. Raise DataError
        if even a new start cannot take the steps.
        """
        if run.process is not None and run.steps + steps > self.loop_steps.get(run.index, math.inf):
            # The loop would end during these steps. Restart the script now, so that the code after its loop does not
            # run a second time at this site.
            run.process.close()

        while not run.is_finished:
            try:
                return self.take_steps(run, Request(action="reference", steps=steps), vector)[0]
            except LoopFinishedError:
                run.is_finished = run.steps == 0  # another start would end in the same way
                self.loop_steps[run.index] = run.steps
        raise DataError(f"{run.name} ends before it has taken {steps} steps; let it resume from no checkpoint.")

    def take_steps(self, run: Run, request: Request, vector: Vector) -> tuple[Vector, Reply]:
        """Return the model after a request's steps from ``vector``, and the script's reply."""
        with self.requesting(run, request, vector) as (process, reply):
            run.steps += reply.steps
            return process.read_vector(), reply

    def evaluate(self, run: Run, vector: Vector) -> Reply:
        """Return what a script measures of a model on its validation data."""
        digest = hashlib.sha256(np.ascontiguousarray(vector).data).digest()
        with run.lock:
            if run.evaluated is None or run.evaluated[0] != digest:  # a run tests what validators have just scored
                with self.requesting(run, Request(action="evaluate"), vector) as (_, reply):
                    run.evaluated = (digest, reply)
            return run.evaluated[1]

    def describe(self) -> Description:
        """Return the first script's description of its model. If it lacks common values, compute these first."""
        description = self._description or self.start_and_describe(self.get_own_run())
        if description.missing.list_names() and self.plan.node is None:
            self._write_common(description)
            description = self.start_and_describe(self.get_own_run())
        self._require_common(description)
        return description

    def _write_common(self, own_description: Description) -> None:
        """Pool the classes and statistics of this process's sites, and add them to the file of common values.

        ``own_description`` describes the first site's script. All scripts are stopped, because they must start again
        to read the file.
        """
        self.stop_scripts()
        self._description = None

        summaries = [own_description.missing]
        for index in range(1, self.plan.partitions):
            process, description = self.launcher.start(self._build_run("validator", index), "common")
            process.close()
            summaries.append(description.missing)

        add_pooled(self.script.common_file, summaries)
        logger.warning(
            "%s now has %s, computed from the data here. The file is a part of the script's code and of its exports, "
            "so check it before you share them; delete it to compute it again.",
            self.script.common_file,
            ", ".join(own_description.missing.list_names()),
        )

    def _require_common(self, description: Description) -> None:
        names = description.missing.list_names()
        if names:
            raise UsageError(
                f"{self.script.common_file.name} lacks {names[0]}; let {self.script.name} use the same names at all "
                "sites."
            )

    def get_run(self, role: str, index: int) -> Run:
        """Return a node's run, which starts with its first request."""
        return self._runs.setdefault((role, index), self._build_run(role, index))

    def get_own_run(self) -> Run:
        """Return the run that describes and exports the model."""
        return self.get_run(*self.own_key)

    def list_runs(self) -> list[Run]:
        """Return the runs that have begun since the scripts were last stopped."""
        return list(self._runs.values())

    def _build_run(self, role: str, index: int) -> Run:
        part = "training" if role == "trainer" else "validation"
        return Run(role, index, f"{self.script.name} on {part} shard {index}")

    @contextmanager
    def requesting(self, run: Run, request: Request, vector: Vector) -> Iterator[tuple[ScriptProcess, Reply]]:
        """Context manager: send a request to a node's script, and yield the script's process and its reply.

        A script that fails is started again once, and gets the request again. No other thread uses the script until the
        block ends.
        """
        ModelInfo(self.describe().tensors).require_vector(vector)
        with run.lock:
            process = self._open(run)
            try:
                reply = process.ask(request, vector)
            except ScriptEndedError as error:
                run.problem = str(error)
                logger.warning("%s It starts again, with the chain's model.", error)
                process = self._open(run)
                reply = process.ask(request, vector)

            run.problem = ""
            yield process, reply

    def _open(self, run: Run) -> ScriptProcess:
        """Return the process of a node's script, and start the script if it is not running.

        The first script that this task starts defines the model. Each later one must build the same model, or
        UsageError is raised.
        """
        if run.process is not None and run.process.is_open:
            return run.process
        if run not in self.list_runs():  # this call was waiting when the task was closed
            raise DataError(f"{run.name} was stopped.")

        run.steps = 0
        process, description = self.launcher.start(run, "common")
        run.examples = description.examples
        for sentence in description.warnings:
            self.warn_once(sentence)
        kinds = (tensor.kind for tensor in description.tensors)
        if warning := describe_small_shards(kinds, {f"{self.script.name} at site {run.index}": description.examples}):
            self.warn_once(warning)

        if self._description is None:
            self._first_vector = process.read_vector()
            self._description = description
        else:
            try:
                self._validate_same_model(run, description, self._description)
            except UsageError:
                process.close()
                raise
        run.description = description

        note = describe_uncompared(description.shared, self._description.shared, description.uncompared)
        if note and not self.uncompared_note:
            self.uncompared_note = note
            logger.info("%s", note)
        return process

    def _validate_same_model(self, run: Run, description: Description, first_description: Description) -> None:
        """Raise UsageError unless a node's script has built the same model as the first script.

        Differences in the loop's length, in names of categories or in outputs only cause a warning.
        """
        self._require_common(description)

        # Compare with the chain's constants only at a node's first start. After a restart, the script may have loaded
        # other values from its checkpoint.
        agreed_constants = self.agreed_constants if run.description is None else {}
        if sentence := describe_disagreement(run.name, description.shared, agreed_constants, is_script=True):
            raise UsageError(sentence)

        differing_tensor = _find_difference(description.tensors, first_description.tensors)
        if differing_tensor:
            raise UsageError(
                f"The tensor {differing_tensor} in {run.name} has another shape, type or frozen value "
                "than in the chain's model; build it from the same configuration at all sites, and take what depends "
                "on the data from flobc.common_classes or common_statistics."
            )

        differing_files = _list_differences(dict(description.files), dict(first_description.files))
        if differing_files:
            raise UsageError(
                f"The file {differing_files[0]} of {run.name} differs from that of the chain's model; "
                "use the same tokenizer, chat template and adapter configuration for all data."
            )

        # This comes last, because each of the differences above also changes the outputs.
        for sentence in list_mismatch_warnings(self.script.name, description.shared, agreed_constants):
            self.warn_once(sentence)


def _find_difference(ours: Sequence[Any], theirs: Sequence[Any]) -> str | None:
    """Return the name of the first tensor in which two models differ."""
    for one, other in zip_longest(ours, theirs):
        if one != other:
            return str((one or other).name)
    return None


def _list_differences(ours: Mapping[str, object], theirs: Mapping[str, object]) -> list[str]:
    return [name for name in {**ours, **theirs} if ours.get(name) != theirs.get(name)]
