"""The task ``script:FILE ARGUMENT...``. Each trainer and each validator has its own run of the script."""

import hashlib
import logging
import tempfile
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, override

import numpy as np

from flobc.errors import DataError, UsageError
from flobc.extras import require_extras
from flobc.learning.frameworks.script.exporter import ScriptExporter
from flobc.learning.frameworks.script.launching import Script
from flobc.learning.frameworks.script.learners import ScriptTrainer, ScriptValidator
from flobc.learning.frameworks.script.messages import Description, Request
from flobc.learning.frameworks.script.process import LoopFinishedError
from flobc.learning.frameworks.script.rehearsal import (
    describe_overlap,
    move_weights,
    validate_evaluation,
    validate_split,
)
from flobc.learning.frameworks.script.runs import ScriptRuns
from flobc.learning.learners.port import DataPlan, Learners, OwnNode, Workload
from flobc.learning.task_api.capabilities import Suggestions
from flobc.learning.task_api.model_constants import has_outputs, list_differing_layers
from flobc.learning.task_api.task import DataSource, ModelInfo, Vector
from flobc.learning.task_api.train_settings import OWN_OPTIMIZER, TrainSettings, list_train_settings
from flobc.learning.task_api.validation_budget import count_reference_steps
from flobc.learning.user_code.importing import read_source
from flobc.learning.user_code.task_names import split_script_name
from flobc.numerics.handles import Model, read_vector
from flobc.numerics.thread_pool import available_cores
from flobc.protocol.chain_metric import ACCURACY, ChainMetric
from flobc.protocol.genesis import ModelSpec

logger = logging.getLogger(__name__)

_ROLES = ("trainer", "validator")
_DEFAULT_STEPS = 20
"""Few enough for a short script to last several rounds, and enough that an update is not a plain gradient."""


def build_workload(text: str) -> Workload:
    """Return the workload of ``FILE ARGUMENT...``, or raise UsageError."""
    require_extras("torch")
    file, arguments = split_script_name(text)
    return ScriptWorkload(Script(Path(file), arguments))


class ScriptWorkload(Workload):
    """A script that calls ``flobc.federate`` (`flobc docs scripts`).

    Attributes:
        runs: Its runs on the data that was named last.
    """

    default_settings = TrainSettings(OWN_OPTIMIZER, steps=_DEFAULT_STEPS)
    is_repeatable = False

    def __init__(self, script: Script) -> None:
        self.name = script.name
        self._script = script
        self._follow(DataPlan(DataSource()))

    def _follow(self, plan: DataPlan) -> None:
        self.runs = ScriptRuns(self._script, plan)
        self.exporter = ScriptExporter(self, self.runs)
        self._info: ModelInfo | None = None

    @override
    def describe_with(self, source: DataSource, node: OwnNode | None = None) -> None:
        if node is not None or source != self.runs.plan.source:
            self.open(DataPlan(source, node=node))  # this starts no script

    @override
    def open(self, plan: DataPlan) -> Learners:
        if plan != self.runs.plan or not self.runs.list_runs():  # scripts that run for this plan keep their place
            self.close()
            self._follow(plan)

        sites = range(plan.partitions)
        validators = [ScriptValidator(self, self.runs, [site]) for site in sites]
        return Learners(
            trainers=[ScriptTrainer(self, self.runs, [site]) for site in sites],
            validators=validators,
            test=ScriptValidator(self, self.runs, sites),
            site_tests={f"trainer-{site}": validators[site] for site in sites},
        )

    @override
    def close(self) -> None:
        self.runs.close()

    @override
    def list_problems(self) -> Sequence[str]:
        return self.runs.list_problems()

    @override
    def shorten_reference(self, settings: TrainSettings) -> TrainSettings:
        if not settings.steps:
            return settings
        return replace(settings, steps=count_reference_steps(settings.steps, settings.validation_examples))

    @override
    def finish(self, load_model: Callable[[], Model]) -> None:
        """Give the last model to the trainers. A script without further steps runs to its end."""
        vector = read_vector(load_model())
        for run in self.runs.list_runs():
            with run.lock:
                if run.role != "trainer" or run.process is None or not run.process.is_open:
                    continue

                try:
                    run.process.ask(Request(action="finish"), vector)
                except LoopFinishedError:
                    run.is_finished = True
                except DataError as error:
                    logger.warning("%s The chain had its last block by then.", error)
                run.process.close()

    @override
    def suggest_settings(self, trainers: int) -> Suggestions:
        """Return few nodes, because each is a process with its own model. Of the training, only ``steps`` applies."""
        unread = dict.fromkeys(list_train_settings(self.default_settings).keys() - {"steps"}, "the script decides that")
        del unread["validation_examples"]
        unread["epochs"] = "a script's round is measured in --steps of its optimizer"
        unread["device"] = "the script and FLOBC_LAUNCHER choose the devices"
        for name in ("dp_epsilon", "dp_noise_multiplier"):
            unread[name] = "FLoBC cannot add differential privacy to a script's own loop"
        return Suggestions({"trainers": 2, "validators": 2, "server_optimizer": "none"}, unread)

    @override
    def list_notes(self) -> Sequence[str]:
        """Return what the metrics mean, and a warning if the trainers cannot have different data."""
        notes = [
            "a script has no separate test set, so the test metrics come from all sites' validation data",
            "a validator takes only a few of the script's steps for each model (--validation-examples)",
            "an export has the trained weights, and lacks any moving average (EMA) that the script keeps",
        ]

        knows_index = (
            "{index}" in f"{self.runs.launcher.command} {self._script.arguments}"
            or b"FLOBC_SCRIPT_INDEX" in self._script.code
        )
        if self.runs.plan.partitions > 1 and not knows_index:
            notes.append(
                "all trainers read the same data; to give each its own, put {index} into the script's arguments"
            )
        if self.runs.uncompared_note:
            notes.append(self.runs.uncompared_note)
        return notes

    @override
    def model_info(self) -> ModelInfo:
        """Return the tensors that the script has when its loop begins.

        Raises:
            DataError: The script stops before that.
        """
        if self._info is not None:
            return self._info

        description = self.runs.describe()
        files = description.files
        if self._script.common_file.exists():
            files += ((self._script.common_file.name, hashlib.sha256(read_source(self._script.common_file)).digest()),)

        # When a chain is created, buffers that training changes are left out of its constants. A single node needs no
        # such trial step, because it compares only the constants that the chain lists.
        moving_buffers = [] if self.runs.plan.node else self._find_moving(description)
        constants = tuple((name, digest) for name, digest in description.shared.items() if name not in moving_buffers)
        self._info = ModelInfo(description.tensors, description.embeddings, files=files, constants=constants)
        self.runs.agreed_constants = dict(constants)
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

        first_vector = self.runs.read_first_vector()
        trained_vector = self.runs.train_reference(self.runs.get_own_run(), first_vector, steps=1)
        return [
            name
            for name, buffer_range in buffer_ranges.items()
            if not np.array_equal(first_vector[buffer_range], trained_vector[buffer_range])
        ]

    @override
    def initial_vector(self, seed: int) -> Vector:
        """Return the weights with which the script begins its loop, float32 of shape (D,).

        Unless this process has all nodes, sites with other data must be able to compute the same weights.
        """
        self.model_info()  # first, because it may add common values
        if self.runs.plan.runs_all_nodes:
            return self.runs.read_first_vector().copy()
        return self.runs.seed_by_parameter()[1].copy()

    @override
    def rehearse_export(self, model: ModelSpec, build_task: Callable[[], Any] | None) -> None:
        """Try the export, the validation and the split of the data. Warn of random constants.

        Raises:
            UsageError: The validation or the split would give wrong results.
        """
        first_vector = self.runs.read_first_vector()
        with tempfile.TemporaryDirectory() as folder:
            ScriptExporter(self, self.runs).save_folder(
                move_weights(first_vector, self.runs.describe()), model, Path(folder)
            )

        validate_evaluation(
            self.name, self.runs.describe(), first_vector, partial(self.runs.evaluate, self.runs.get_own_run())
        )
        self._warn_of_random_constants()
        self._compare_roles()

    def _warn_of_random_constants(self) -> None:
        """Warn if the same weights give other outputs when the script runs with another seed."""
        description = self.runs.describe()
        if description.has_own_format or not has_outputs(description.shared):
            return

        reseeded_description, _ = self.runs.seed_by_parameter()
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
        if self.runs.plan.runs_all_nodes:
            runs = [self.runs.get_run(role, index) for index in range(self.runs.plan.partitions) for role in _ROLES]
            with ThreadPoolExecutor(available_cores()) as pool:
                descriptions = list(pool.map(self.runs.start_and_describe, runs))
        else:
            self.runs.stop_scripts()  # a device may have no room for a second model
            own_role, index = self.runs.own_key
            runs = [self.runs.get_run(role, index) for role in _ROLES]
            descriptions = [
                self.runs.describe() if run.role == own_role else self.runs.start_and_describe(run) for run in runs
            ]
            self.runs.stop_scripts()

        # Both lists alternate between a site's trainer and its validator.
        for run, trainer, validator in zip(runs[::2], descriptions[::2], descriptions[1::2], strict=True):
            name = f"{self.name} at site {run.index}"
            validate_split(name, trainer, validator)
            if sentence := describe_overlap(name, trainer):
                self.runs.warn_once(sentence)

    @override
    def get_chain_metric(self) -> ChainMetric | None:
        """Return the metric that the script names, or else the accuracy if it has one.

        Raises:
            UsageError: The script does not measure the metric that it names.
        """
        metric = self.runs.describe().metric
        metrics = self.runs.evaluate(self.runs.get_own_run(), self.runs.read_first_vector()).figures
        if metric is not None and metric.name not in metrics:
            raise UsageError(f"{self.name} names the metric {metric.name}, but measures only {', '.join(metrics)}.")
        return metric or (ACCURACY if ACCURACY.name in metrics else None)
