"""Tries a study on the site's data, and measures its model. This runs inside a sandbox or pod, without a network.

As a program, it is the check before a consent (STUDY-18). For a study without training, the check already has all
statistics. After a training, the supervisor measures with the same class. All that is found here is exact, and may
quote the data; the site decides what of it leaves.
"""

import hashlib
import logging
import os
import shutil
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from functools import cached_property
from pathlib import Path

import numpy as np
from pydantic import TypeAdapter

from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.adapters.filesystem.stores import FileModels
from flobc.config import value_types
from flobc.errors import DataError, FlobcError, describe_origin
from flobc.host.process_memory import collecting_rarely, skip_last_collection
from flobc.learning.data.origin import read_origin
from flobc.learning.data.task_uri import TaskUri
from flobc.learning.frameworks.pytorch.device import set_device
from flobc.learning.learners.port import DataPlan, Learner, Learners, OwnNode, TrainJob, Workload
from flobc.learning.learners.shards import Shards
from flobc.learning.learners.site_fit import Fit, choose_examples, measure_fit
from flobc.learning.task_api.computed_tensors import (
    are_sketches_close,
    compute_sketch,
    find_invalid_tensor,
    pack_computed,
)
from flobc.learning.task_api.model_constants import list_mismatch_warnings, list_model_constants
from flobc.learning.task_api.model_digest import compute_model_digest
from flobc.learning.task_api.model_spec import build_layout, list_unconfirmed
from flobc.learning.task_api.split_overlap import describe_overlap
from flobc.learning.task_api.task import Vector
from flobc.learning.task_api.train_settings import decode_train_settings
from flobc.learning.task_api.validation_budget import choose_sample, describe_sample, get_sample_size
from flobc.learning.tasks.registry import get_agreed_workload
from flobc.learning.user_code.importing import list_unmet
from flobc.numerics.handles import read_vector
from flobc.preparation.data_shards import describe_own_small_shards, find_source
from flobc.preparation.genesis_builder import (
    compute_first_model,
    is_same_first_model,
    rehearse_export,
    validate_same_model,
)
from flobc.preparation.held_out import hold_out
from flobc.preparation.stored_encoding import differs_from_single_rows
from flobc.protocol.encoding import decode
from flobc.studies.results.figures import SiteFigures
from flobc.studies.results.measuring import Alone, SiteData, describe_site, measure_script, measure_site
from flobc.studies.rules.checks import MAX_SENTENCE, Check, Finding, Topic
from flobc.studies.rules.recomputing import count_update_bytes
from flobc.studies.site.job_folder import CHECK, CODE, JOB_PLAN, MODELS, PROPOSAL, JobPlan
from flobc.study_proof.proposals import SCHEMA, find_options
from flobc.study_proof.records import Proposal
from flobc.text.formatting import show_size

TRAIN = "train"
VALIDATION = "validation"
"""The folders of the trainer's and of the validator's data set."""

logger = logging.getLogger("flobc.job")


class _CheckAbortedError(Exception):
    """The check cannot continue."""


class Job:
    """One study on one site's data. Building it sets this process's variables and its working directory.

    Args:
        inputs: The folder that ``write_job_input`` has written.
        data: The folder with the data sets, below ``TRAIN`` and ``VALIDATION``.

    Attributes:
        plan: What the site has added to the proposal.
    """

    def __init__(self, inputs: Path, data: Path) -> None:
        self.plan = JobPlan.model_validate_json((inputs / JOB_PLAN).read_bytes())
        self._proposal = decode(Proposal, (inputs / PROPOSAL).read_bytes())
        self._genesis = self._proposal.genesis
        self._options = find_options(self._proposal)
        self._inputs = inputs
        self._data = data

        self._findings: list[Finding] = []
        self._hashed_stamps: list[tuple[Path, int, int]] | None = None
        self._data_digest = ""

        os.environ.update(self.plan.environment)
        os.chdir(inputs / CODE)

    def find_data(self, part: str) -> Path:
        """Return a data directory. A no-code task names the data set, and any other gets its folder."""
        return self._data / part if self._options else self._data / part / self._proposal.dataset

    def hash_data(self) -> str:
        """Return the digest of the data set's files. They are read again only if one seems changed.

        Raises:
            OSError: If a file cannot be read.
        """
        parts = (TRAIN, VALIDATION) if self.plan.has_validation else (TRAIN,)
        files = sorted(path for part in parts for path in _list_files(self._data / part / self._proposal.dataset))

        file_stamps = []
        for path in files:
            status = path.stat()
            file_stamps.append((path, status.st_size, status.st_ctime_ns))
        if file_stamps == self._hashed_stamps:
            return self._data_digest

        dataset_hash = hashlib.sha256()
        for path in files:
            with path.open("rb") as file:
                file_digest = hashlib.file_digest(file, "sha256").digest()
            dataset_hash.update(bytes(path.relative_to(self._data)) + b"\0" + file_digest)

        self._hashed_stamps = file_stamps
        self._data_digest = dataset_hash.hexdigest()
        return self._data_digest

    @cached_property
    def workload(self) -> Workload:
        """The study's task, with the trainer's data as its source. Its own code may raise anything."""
        return self._load_workload(self._plan_data(TRAIN, "trainer"), "trainer")

    def measure(self, vector: Vector | None) -> SiteFigures | None:
        """Return the site's exact statistics of a model, or of its data alone; None if the task shows no examples.

        Args:
            vector: The model, of shape (D,), or None to describe only the data.
        """
        shards = self._learners.shards
        if shards is None:
            return self._measure_without_rows(vector) if vector is not None and self.plan.trains else None

        tests_all = self.plan.is_external or not self.plan.trains
        splits = shards.splits if tests_all else hold_out(None, shards.task, shards.splits).splits
        compares_with_local_training = vector is not None and self.plan.trains and self._proposal.compare_alone
        return measure_site(
            shards.task,
            splits,
            vector,
            rows="all" if self.plan.is_external else "test",
            min_patients=self.plan.min_patients,
            alone=self._plan_training_alone() if compares_with_local_training else None,
        )

    def groups_rows(self) -> bool:
        """Return whether the site's data may be divided otherwise than by FLoBC 3.0."""
        shards = self._learners.shards
        return shards is not None and differs_from_single_rows(shards.task, shards.splits)

    def _measure_without_rows(self, vector: Vector) -> SiteFigures | None:
        """Return what the site's validator measures, or None if only a training would tell the number of patients."""
        trainers = self._learners.trainers
        num_trained = trainers[0].count_examples() if trainers else None
        if num_trained is None:
            return None
        self.workload.close()  # a device may have no room for a second model

        validator = self._open_validator().validators[0]
        with closing(validator.workload):
            return measure_script(
                validator, vector, metric=self._genesis.metric, trained=num_trained, min_patients=self.plan.min_patients
            )

    def check(self) -> Check:
        """Try the study on the site's data, and return the findings, the patient counts and the data's digests.

        The first error ends the check, and becomes its last finding.
        """
        data_digest = ""
        rows_digest = ""
        counts = Check()

        with suppress(_CheckAbortedError), self._examining("data"):
            data_digest = self.hash_data()
            if self._options and self._proposal.schema:
                rows_digest = self._check_table(self._options)
            if self._options and self._proposal.kind == "description":  # this needs no model, and so no torch
                counts = _build_check(describe_site(self._options, self.find_data(TRAIN), self.plan.min_patients))
            else:
                counts = self._check_task()

        return counts.model_copy(update={"findings": tuple(self._findings), "data": data_digest, "rows": rows_digest})

    @contextmanager
    def _examining(self, topic: Topic) -> Iterator[None]:
        """Context manager: any error becomes a finding about this topic, and ends the check."""
        try:
            yield
        except _CheckAbortedError:
            raise
        except (Exception, SystemExit) as error:  # the study's own code runs here
            logger.error("the check of the %s has failed", topic, exc_info=error)
            is_import_error = any(isinstance(cause, ImportError) for cause in (error, error.__cause__))
            sentence = describe_failure(error)
            self._findings.append(
                Finding(topic="packages" if is_import_error else topic, level="error", sentence=sentence)
            )
            raise _CheckAbortedError from error

    def _warn(self, topic: Topic, sentence: str) -> None:
        self._findings.append(Finding(topic=topic, level="warning", sentence=sentence[:MAX_SENTENCE]))

    def _check_table(self, options: TaskUri) -> str:
        """Compare the table with the schema, and return the digest of the study's rows."""
        from flobc.studies.site.table_check import TableCheck  # noqa: PLC0415 - a study with code may lack the extra data

        # Refuse deeply nested JSON here, because the site's own process later parses a schema that has passed the
        # check. Python's limit on nesting depends on the depth of the call stack, but pydantic's limit is fixed.
        TypeAdapter(object).validate_json(self._proposal.schema)

        table = TableCheck(self.find_data(TRAIN) / options.path, Path(SCHEMA), options)
        with self._examining("columns"):
            table.require_columns()
        with self._examining("codes"):
            self._findings += table.list_findings(self.plan.min_patients)
        return table.hash_rows()

    def _check_task(self) -> Check:
        """Try the task as the nodes would use it, and return the numbers of patients."""
        self._check_machine()

        with self._examining("packages"):
            workload = self.workload
        shards = self._learners.shards
        trainers = self._learners.trainers
        if self.plan.trains and shards is not None:
            for sentence in describe_overlap(shards.splits):
                self._warn("data", sentence)
            if warning := describe_own_small_shards(self._genesis, {"the training data": trainers[0]}):
                self._warn("data", warning)

        with self._examining("training"):
            self._rehearse(workload)
        with self._examining("model"):
            self._check_computed()
            first_model = self._first_model
            if self.plan.trains and not self._builds_same_first_model():
                self._warn(
                    "model",
                    "The task builds another first model here than the proposer's. Chosen weights can ask about single "
                    "patients, but another version of torch may also draw other ones; ask the proposer.",
                )

        with self._examining("training"), closing(workload):
            has_examples = len(trainers) > 0 and trainers[0].size > 0
            num_trained = self._try_training_step(trainers[0], first_model) if self.plan.trains and has_examples else 0
        return self._count_patients(num_trained)

    def _check_machine(self) -> None:
        """Check the packages, the devices and the disk space that the study needs."""
        for unmet in list_unmet(self._proposal.requirements):
            self._warn("packages", f"The study requires {unmet}; install this version.")

        with self._examining("device"):
            for role in ("validator", "trainer"):
                _use_device(self.plan.choose_hardware(role))

        if self._proposal.keep_updates and self.plan.trains:
            needed_bytes = 2 * count_update_bytes(self._proposal)  # the validator's files, and the auditor's copy
            if needed_bytes > shutil.disk_usage(self._inputs).free:
                self._warn("device", f"A validator needs {show_size(needed_bytes)} for the updates; free disk space.")

    def _count_patients(self, num_trained: int) -> Check:
        """Return a check with the numbers of patients whom the site would describe, train on and validate on.

        For a training, it also has the first model's fit.

        Args:
            num_trained: The number of examples that the trial training step has reported. It is used only for a task
                that does not expose its examples.
        """
        figures = self.measure(self._first_model if self._proposal.kind == "validation" else None)
        if not self.plan.trains:
            if figures is None:
                raise DataError("The task keeps its examples to itself, so a site can only train with it.")
            return _build_check(figures)

        shards = self._learners.shards
        if figures is None or shards is None:
            return self._count_validated(Check(patients=num_trained, trained=num_trained))

        splits = shards.splits
        # With other data to validate on, the site has not counted the patients among its own validation examples.
        examples = choose_examples(splits.train, splits.train if self.plan.has_validation else splits.validation)
        fit = self._measure_fit(self._learners.test.with_examples(examples))
        counts = _build_check(figures).model_copy(update={"fit": fit})
        if self.plan.has_validation:
            return self._count_validated(counts)
        return self._limit_to_sample(counts, shards)

    def _measure_fit(self, learner: Learner) -> Fit | None:
        return measure_fit(learner, self._first_model, build_layout(self._genesis.model).trained)

    def _rehearse(self, workload: Workload) -> None:
        """Check that the task builds the proposal's model, and try to export that model before any training."""
        validate_same_model(workload, self._genesis)
        constants = dict(workload.model_info().constants)
        for warning in list_mismatch_warnings(workload.name, constants, list_model_constants(self._genesis.model)):
            self._warn("training", warning)
        source = find_source(self.find_data(TRAIN), self._proposal.seed)
        rehearse_export(workload, self._genesis.task, self._genesis.model, source)

    def _check_computed(self) -> None:
        """Check the computed tensors that came with the proposal, and add a note if some digests are unconfirmed."""
        if self._proposal.computed_tensors:
            vector = self._read_given(self._genesis.computed_tensors)
            if vector is None:
                raise DataError("The proposal's frozen tensors are not those that its genesis names; ask the proposer.")
            self.require_computed(vector)

        if names := list_unconfirmed(self.workload.model_info(), self._genesis.model):
            sentence = (
                f"The digests of some frozen tensors, such as {names[0]}, are unconfirmed: this site computes other "
                "bytes, and the chain stores none. Do not take these tensors from another party's folder."
            )
            self._findings.append(Finding(topic="model", level="note", sentence=sentence[:MAX_SENTENCE]))

    def _try_training_step(self, trainer: Learner, first_model: Vector) -> int:
        """Train on one batch, and return the number of examples that the task reports for this step."""
        if self._genesis.params.privacy.noise:
            self.workload.require_gradients()
        settings = replace(decode_train_settings(self._genesis.training), epochs=None, steps=1).at_round(0)
        if trainer.rows is not None:
            trainer = trainer.with_examples(trainer.rows[: settings.batch_size])

        result = trainer.train(TrainJob(first_model, settings, seed=0))
        if not np.isfinite(read_vector(result.model)).all():
            raise DataError("One training step gives weights that are not finite; check the data for missing values.")
        return result.examples

    def _open_validator(self) -> Learners:
        plan = self._plan_data(VALIDATION if self.plan.has_validation else TRAIN, "validator")
        return self._load_workload(plan, "validator").open(plan)

    def _count_validated(self, counts: Check) -> Check:
        """Return ``counts`` with the number of patients on which the site's validator would measure."""
        learners = self._open_validator()
        shards = learners.shards
        if shards is None:
            validator = learners.validators[0]
            examples = validator.evaluate(self._first_model).examples
            fit = None if self.plan.has_validation else self._measure_fit(validator)
            return counts.model_copy(update={"validated": examples, "fit": fit})

        figures = measure_site(shards.task, shards.splits, None, rows="test", min_patients=self.plan.min_patients)
        counts = counts.model_copy(update={"validated": _build_check(figures).validated})
        return self._limit_to_sample(counts, shards)

    def _limit_to_sample(self, counts: Check, shards: Shards) -> Check:
        """Return ``counts`` with only the sampled patients as validated, if the validator scores on a sample.

        The validator's losses are public, so a patient is hidden only among the patients of the sample.
        """
        splits = shards.splits
        sample_size = get_sample_size(self._genesis)
        if sample_size is None or sample_size >= len(splits.validation):
            return counts

        self._findings.append(
            Finding(topic="size", level="note", sentence=f"In this study, {describe_sample(sample_size)}.")
        )
        rows = choose_sample(splits.validation, sample_size)
        data = SiteData(splits, *read_origin(shards.task))
        patients, classes = data.count_sample(shards.task, self._first_model, rows)
        return counts.model_copy(update={"validated": patients, "sampled_classes": classes})

    def _plan_data(self, part: str, role: str) -> DataPlan:
        """Return the plan of a node with this ``role`` that reads ``part``: TRAIN or VALIDATION."""
        node = OwnNode(role, 0, self.plan.choose_hardware(role)["FLOBC_LAUNCHER"])
        return DataPlan(find_source(self.find_data(part), self._proposal.seed), node=node)

    def _load_workload(self, plan: DataPlan, role: str) -> Workload:
        _use_device(self.plan.choose_hardware(role))
        workload = get_agreed_workload(self._genesis.task, self._genesis.code)
        workload.describe_with(plan.source, plan.node)
        return workload

    @cached_property
    def _learners(self) -> Learners:
        return self.workload.open(self._plan_data(TRAIN, "trainer"))

    @cached_property
    def _first_model(self) -> Vector:
        """The study's first model, or else the task's own, which stands in for one that has not arrived yet."""
        digest = self._genesis.initial_model
        vector = self._read_given(digest)
        if vector is None and self._proposal.start is not None:
            raise DataError(
                f"The site lacks the study's first model, {digest.hex()[:12]}; get its folder from the proposer, and "
                "put it into the folder models of the site's directory."
            )
        return self._built_model if vector is None else vector

    @cached_property
    def _built_model(self) -> Vector:
        return compute_first_model(self.workload, self._genesis.model, self._proposal.seed)

    def _read_given(self, digest: bytes) -> Vector | None:
        """Return a first vector that came with the proposal or from the site, if it has this digest."""
        model = self._genesis.model
        size = model.size if digest == self._genesis.initial_model else model.stored_size

        vector = FileModels(self._inputs / MODELS).get(digest)
        if vector is None or len(vector) != size:
            return None
        return vector if self._has_digest(vector, digest) else None

    def _has_digest(self, vector: Vector, digest: bytes) -> bool:
        return compute_model_digest(vector, self._genesis.model.chunk_size) == digest

    def _builds_same_first_model(self) -> bool:
        """Return whether the study starts from the task's own first model, as far as the proposal shows it."""
        proposal = self._proposal
        if proposal.start is not None:  # the steward's review names an earlier model
            return True

        if proposal.first_model:  # the whole model came with the proposal
            given_model = self._read_given(self._genesis.initial_model)
            return given_model is not None and is_same_first_model(given_model, self._built_model, self._genesis.model)

        # Otherwise the proposal has only the model's digest and its sketch.
        if self._has_digest(self._built_model, self._genesis.initial_model):
            return True
        return are_sketches_close(proposal.first_model_sketch, compute_sketch(self._built_model))

    def find_first_vector(self, digest: bytes) -> Vector | None:
        """Return the study's first model or its computed tensors, whichever has this digest, as a float32 vector.

        Return None if the site lacks the vector, and the task does not build exactly the same bytes.
        """
        given = self._read_given(digest)
        if given is not None:
            return given

        is_model = digest == self._genesis.initial_model
        built = self._built_model if is_model else pack_computed(self.workload.model_info())
        return built if built is not None and self._has_digest(built, digest) else None

    def require_announced(self, first_model: Vector) -> None:
        """Check that a first model of shape (D,) is the one that the task builds (STUDY-34).

        Before its consent, the site could compare only the model's sketch.

        Raises:
            DataError: If the model is not the task's own, and no steward has accepted that.
        """
        if not self.plan.trains or self._proposal.start is not None:
            return
        # Use the recorded consent. The earlier check may have run on another processor, so its result may not repeat.
        if self.plan.accepts_other_model:
            return

        if not is_same_first_model(first_model, self._built_model, self._genesis.model):
            raise DataError(
                "The study's first model is not the one that its task builds, although the proposal said so. Chosen "
                "weights can ask about single patients, so this site does not take part; ask the proposer."
            )

    def require_computed(self, vector: Vector) -> None:
        """Check the study's computed tensors, because the chain will certify their digests (STUDY-34).

        Args:
            vector: The tensors as the chain stores them, float32 of shape (stored_size,).

        Raises:
            DataError: If a tensor does not match its digest, or differs from the task's own by more than rounding.
        """
        if name := find_invalid_tensor(self._genesis.model, vector, self.workload.model_info()):
            raise DataError(
                f"The study's frozen tensor {name} is not the one that its task computes. The chain would certify it, "
                "so this site does not take part; ask the proposer."
            )

    def _plan_training_alone(self) -> Alone:
        """Return the start and the settings with which the site trains on its own data alone, for comparison."""
        is_private = self._genesis.params.privacy.noise  # a site alone needs no noise
        settings = self.workload.default_settings if is_private else decode_train_settings(self._genesis.training)
        return Alone(self._first_model, [settings.at_round(height) for height in range(self._proposal.rounds)])


def _use_device(hardware: dict[str, str]) -> None:
    set_device(value_types.device().read("The device", hardware["FLOBC_DEVICE"]))


def describe_failure(error: BaseException) -> str:
    """Return an error as a sentence for the site's own people."""
    return (str(error) if isinstance(error, FlobcError) else describe_origin(error))[:MAX_SENTENCE]


def _build_check(figures: SiteFigures) -> Check:
    flow = figures.flow
    return Check(patients=flow.patients or 0, trained=flow.train or 0, validated=flow.validation or 0, figures=figures)


def _list_files(folder: Path) -> Iterator[Path]:
    """Yield the readable files below a folder. Hidden ones belong to editors and file managers."""
    for parent, folders, names in os.walk(folder):
        folders[:] = [name for name in folders if not name.startswith(".")]
        paths = (Path(parent, name) for name in names if not name.startswith("."))
        yield from (path for path in paths if path.is_file() and os.access(path, os.R_OK))


@collecting_rarely()
def main() -> None:
    """Check the study in the folders that the command line names."""
    inputs, work, data = map(Path, sys.argv[1:])
    del sys.argv[1:]
    logging.basicConfig(format="%(message)s")
    logging.getLogger("flobc.script").setLevel(logging.INFO)  # the sandbox keeps no other file with a script's output

    check = Job(inputs, data).check()
    write_atomically(work / CHECK, [check.model_dump_json().encode()], fsync=False)
    skip_last_collection()


if __name__ == "__main__":
    main()
