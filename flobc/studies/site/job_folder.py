"""The folder through which a site and one job talk. A study's folder begins with the same input.

::

    input/job.json      what to do               work/check.json   what the job has found
    input/proposal      the proposal
    input/code/         its code and schema
    input/models/       its first vectors
"""

import json
import os
import shutil
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from pydantic import BaseModel, ValidationError

from flobc.adapters.filesystem.atomic_files import read_regular
from flobc.adapters.filesystem.stores import get_model_name
from flobc.chain.genesis_file import load_genesis_file
from flobc.chain.model_folder import GENESIS, MANIFEST, VECTOR
from flobc.errors import DataError
from flobc.host.documents import read_document
from flobc.learning.task_api.model_digest import compute_encoded_digest
from flobc.learning.user_code.importing import REQUIREMENTS
from flobc.old_formats.layouts import decode_stored_genesis
from flobc.ports.stores import MAX_MODEL_BYTES
from flobc.protocol.encoding import encode
from flobc.protocol.versions import is_current_protocol
from flobc.studies.rules.checks import Check, build_failure
from flobc.studies.site.directory import name_given_vector
from flobc.study_proof.proposals import SCHEMA
from flobc.study_proof.records import MAX_RECORD_BYTES, Proposal

JOB_PLAN = "job.json"
PROPOSAL = "proposal"
CODE = "code"
MODELS = "models"
CHECK = "check.json"
MAX_FIGURES_BYTES = MAX_RECORD_BYTES * 9 // 10
"""The rest of a record is for the other fields of a report, and for hidden cells, which may take more room."""
_MAX_CHECK_BYTES = MAX_FIGURES_BYTES + 8_000_000
"""A check also has sketches. Those of the largest table 1 take this much if they cannot be compressed."""


class JobPlan(BaseModel):
    """What a site adds to a proposal.

    Attributes:
        trains: Whether the site trains, and does not only measure.
        is_external: Whether it measures on all rows, and not on the test rows.
        has_validation: Whether the data set has separate data for a validator.
        environment: Variables for the study's code.
        variables: Further ones for the trainer and for the validator, by role.
        accepts_other_model: Whether the steward consented after the warning that the task builds another first model.
    """

    trains: bool
    is_external: bool
    min_patients: int
    has_validation: bool
    environment: dict[str, str]
    variables: dict[str, dict[str, str]] = {}
    accepts_other_model: bool = False

    def choose_hardware(self, role: str) -> dict[str, str]:
        """Return the variables with the device and the launcher of a role."""
        defaults = {"FLOBC_DEVICE": "cpu", "FLOBC_LAUNCHER": ""}
        chosen = defaults | dict(os.environ) | self.environment | self.variables.get(role, {})
        return {name: chosen[name] for name in defaults}


class JobFolder:
    """The site's side of a job's folder. Methods raise OSError if the disk fails."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.input = root / "input"
        self.work = root / "work"

    def create(self, proposal: Proposal, plan: JobPlan, models: Iterable[Path]) -> None:
        """Replace the folder of a job that does not run. See ``write_job_input``."""
        self.remove()
        self.root.parent.mkdir(0o700, exist_ok=True)
        self.work.mkdir(parents=True)
        write_job_input(self.input, proposal, plan, models)

    def read_check(self) -> Check | None:
        """Return what the job has found, or None if it has not finished."""
        try:
            data = read_regular(self.work / CHECK, _MAX_CHECK_BYTES)
            return None if data is None else Check.model_validate_json(data)
        except DataError, OSError, ValidationError:  # the study's code may have put anything there
            return build_failure("The file with the check's findings is damaged or too large.")

    def remove(self) -> None:
        """Delete the folder, with its exact counts."""
        shutil.rmtree(self.root, ignore_errors=True)


def write_job_input(folder: Path, proposal: Proposal, plan: JobPlan, models: Iterable[Path]) -> None:
    """Write a study's task for its job or its supervisor.

    Args:
        folder: The input folder, which the study can only read.
        proposal: The study, with its code and schema.
        plan: What the site adds to it.
        models: The folders of the site's exported models, and the files of vectors that its researchers have given
            it. They may include the study's first vectors.
    """
    code = {**proposal.files, SCHEMA: proposal.schema, REQUIREMENTS: "\n".join(proposal.requirements).encode()}
    contents = {JOB_PLAN: plan.model_dump_json(indent=2).encode(), PROPOSAL: encode(proposal)}
    contents |= {f"{CODE}/{name}": content for name, content in code.items()}
    for name, content in contents.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(content)

    _write_first_vectors(folder / MODELS, proposal, list(models))


def _write_first_vectors(folder: Path, proposal: Proposal, models: list[Path]) -> None:
    """Create a folder with a study's first vectors, taken from its proposal or else from the site's ``models``.

    A vector that is in neither is left out.
    """
    genesis = proposal.genesis
    vectors_in_proposal = {
        genesis.initial_model: proposal.start.vector if proposal.start else proposal.first_model,
        genesis.computed_tensors: proposal.computed_tensors,
    }

    folder.mkdir()
    for digest in genesis.first_vectors:
        target = folder / get_model_name(digest)
        if vectors_in_proposal[digest]:
            target.write_bytes(vectors_in_proposal[digest])
        elif (source := _find_vector(digest, models)) is not None:
            is_exported_model = source.name == VECTOR  # otherwise a researcher has left the file
            if is_exported_model:
                shutil.copyfile(source, target)
            else:
                _copy_regular(source, target)


def _copy_regular(source: Path, target: Path) -> None:
    """Copy a file unless it is a link or a pipe. A researcher may have left it, and a link may lead to a secret."""
    if source.is_symlink() or not source.is_file():
        return

    # The file may be replaced after that check. With these flags, opening it follows no link and waits for no pipe.
    descriptor = os.open(source, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    with open(descriptor, "rb") as file, target.open("wb") as copy:
        shutil.copyfileobj(file, copy)


def _find_vector(digest: bytes, models: Iterable[Path]) -> Path | None:
    """Return the file of the vector with this digest, among given vectors and folders of exported models, or None."""
    for path in models:
        if path.name == name_given_vector(digest):
            return path

        # A path without a readable manifest is skipped. The job checks the vector, and says what to do without one.
        with suppress(OSError, ValueError, KeyError, TypeError, DataError):
            if _read_folder_digest(path) == digest:
                return path / VECTOR
    return None


def _read_folder_digest(folder: Path) -> bytes:
    """Return the digest that an exported model has in a new chain. That in an old chain's manifest may differ."""
    manifest = json.loads(read_document(folder / MANIFEST))
    if is_current_protocol(load_genesis_file(folder / GENESIS, decode=decode_stored_genesis).version):
        return bytes.fromhex(manifest["model_digest"])
    vector = read_regular(folder / VECTOR, MAX_MODEL_BYTES) or b""
    return compute_encoded_digest(memoryview(vector), manifest["chunk_size"])
