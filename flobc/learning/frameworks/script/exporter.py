"""Let a script export the chain's model, and say in the export what it lacks."""

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from flobc.errors import UsageError
from flobc.learning.frameworks.script.messages import EXPORT, MODEL_FILE, Reply, Request
from flobc.learning.frameworks.script.runs import ScriptRuns
from flobc.learning.learners.port import Workload
from flobc.learning.task_api.model_constants import (
    describe_differing_outputs,
    describe_uncompared,
    list_model_constants,
)
from flobc.learning.task_api.model_files import describe_other_file, find_other_file
from flobc.learning.task_api.model_spec import build_model_spec, find_difference
from flobc.learning.task_api.task import Vector
from flobc.learning.user_code.importing import read_source
from flobc.protocol.genesis import ModelSpec

_NO_AVERAGE = "The export and its metrics are those of the trained weights, not of any moving average (EMA) of them."
_NO_FORMAT = (
    "The export is only a state dict. For a library's own format, such as a Lightning checkpoint, build the model as "
    f'the script does, call load_state_dict(safetensors.torch.load_file("{MODEL_FILE}")), and save it.'
)
_FAILED_FORMAT = (
    "The model of {script} cannot be written in its library's format: {problem}. So the export has only the weights, "
    f"in {MODEL_FILE}; build the model as the script does, and load them (`flobc docs scripts the-export`)."
)


class ScriptExporter:
    """Exports the model of ``workload`` with the own run among ``runs``. It is an ``ExportableTask``."""

    def __init__(self, workload: Workload, runs: ScriptRuns) -> None:
        self._workload = workload
        self._name = workload.name
        self._runs = runs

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
                limitations.append(_FAILED_FORMAT.format(script=self._name, problem=reply.format_problem))
                self._runs.warn_once(limitations[-1])
            elif list(folder.iterdir()) == [folder / MODEL_FILE]:
                limitations.append(_NO_FORMAT)

        description = self._runs.describe()
        agreed_constants = list_model_constants(model)
        subjects = f"the model that {self._name} builds for this export and the chain's model"
        if sentence := describe_differing_outputs(subjects, description.shared, agreed_constants):
            limitations.append(sentence)
            self._runs.warn_once(sentence)
        if note := self._runs.uncompared_note or describe_uncompared(description.shared, agreed_constants):
            limitations.append(f"{note}.")

        with (directory / "README.md").open("a", encoding="utf-8") as card:  # the model card continues this file
            print("\n## What this export lacks", *limitations, sep="\n\n", file=card)
        if self._runs.script.common_file.exists():
            (directory / self._runs.script.common_file.name).write_bytes(read_source(self._runs.script.common_file))

        differing_file = find_other_file(directory, model)
        if differing_file is not None:
            raise UsageError(describe_other_file(differing_file))

    @contextmanager
    def _saving(self, request: Request, vector: Vector, model: ModelSpec) -> Iterator[tuple[Path, Reply]]:
        """Context manager: let the script export ``vector``, yield its folder and its reply, and delete the folder.

        Raise UsageError if the script's tensors differ from those of ``model``.
        """
        difference = find_difference(build_model_spec(self._workload.model_info(), model.chunk_size), model)
        if difference:
            differing_tensor = next(filter(None, difference)).name
            raise UsageError(
                f"The tensor {differing_tensor} of {self._name} differs from the chain's; use the chain's model."
            )

        with self._runs.requesting(self._runs.get_own_run(), request, vector) as (process, reply):
            try:
                yield process.folder / EXPORT, reply
            finally:
                shutil.rmtree(process.folder / EXPORT)
