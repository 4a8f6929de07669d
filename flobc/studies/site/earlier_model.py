"""The model from which a proposal starts, with the task that goes with it (STUDY-19)."""

import json
import logging
import os
from contextlib import closing
from dataclasses import dataclass, fields, replace
from pathlib import Path

from flobc.chain.genesis_file import load_genesis_file
from flobc.chain.model_folder import MANIFEST, VECTOR, is_model_folder
from flobc.errors import UsageError
from flobc.learning.data.table_encoding import FORMAT, TableEncoding, read_encoding
from flobc.learning.data.task_uri import ENCODING, PREFIX, TaskUri, parse_data_name
from flobc.learning.task_api.model_digest import compute_encoded_digest
from flobc.learning.task_api.model_spec import is_same_model
from flobc.model_export.export import export_folder
from flobc.model_export.proof import verify_model
from flobc.protocol.encoding import encode
from flobc.protocol.genesis import Genesis
from flobc.protocol.versions import is_current_protocol
from flobc.studies.site.directory import SiteDirectory
from flobc.studies.site.overview import StudyView
from flobc.studies.site.study_folder import StudyFolder
from flobc.study_proof.proposals import ProposedStudy
from flobc.study_proof.records import MAX_RECORD_BYTES, EarlierModel, Proposal

_CHANGEABLE_OPTIONS = ("path", "where", "class_weight")
"""The options of a task that do not change its model."""
_RECORD_OVERHEAD_BYTES = 1000
"""Room for a record's key and signature, and for the names in a series."""

logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class Origin:
    """A verified model, with the ``genesis`` of its chain.

    Attributes:
        vector: Its coordinates, or no bytes if no record could hold them.
        encoding: How it reads a table, if it does.
        study: The study of this federation that trained it, if one did.
        trainers: The sites that trained in that study.
        is_delivered: False if that study has not delivered this model, but only certified it, or if the study has an
            earlier protocol version, whose reports the board does not read. Sites then treat the model like one from
            outside the federation.
    """

    genesis: Genesis
    digest: bytes
    vector: bytes
    encoding: TableEncoding | None
    study: ProposedStudy | None
    trainers: tuple[str, ...]
    is_delivered: bool = True


def load_origin(folder: Path, federation_id: bytes) -> Origin:
    """Return the verified model in an exported folder.

    Raises:
        UsageError: If the folder holds no exported model.
        VerificationError: If the model does not match its proof.
    """
    if not is_model_folder(folder):
        raise UsageError(
            f"{folder.name} is neither a study nor a model's folder; write one with: flobc model export --out FOLDER"
        )

    report = verify_model(folder)
    manifest = json.loads((folder / MANIFEST).read_bytes())
    study = report.study if report.study and report.study.start.federation == federation_id else None
    # Only an export with the task has the encoding, but a study's is also in its proposal.
    schema = b"" if study is None else study.proposed.proposal.schema
    encoding = manifest.get(ENCODING) or json.loads(schema or b"{}")
    vector = (folder / VECTOR).read_bytes()

    return Origin(
        genesis=report.genesis,
        digest=compute_encoded_digest(memoryview(vector), report.genesis.model.chunk_size),  # an old chain's differs
        vector=vector if len(vector) < MAX_RECORD_BYTES else b"",
        encoding=read_encoding(encoding, folder.name) if encoding.get("format") == FORMAT else None,
        study=None if study is None else study.proposed,
        trainers=() if study is None else study.trainers,
        is_delivered=is_current_protocol(report.genesis.version),
    )


def export_last_model(root: Path, view: StudyView) -> Path:
    """Export the newest certified model of a study that still runs at the site in ``root``, and return its folder.

    The folder is where the site looks for earlier models.

    Raises:
        UsageError: If this user may not read the study's files, or write the folder.
        TransientError: If the study's ledger does not answer.
    """
    from flobc.adapters.grpc import TlsSettings  # noqa: PLC0415 - most proposals need no client
    from flobc.chain.readers.remote_ledgers import LedgerReader  # noqa: PLC0415

    assert view.progress is not None
    files = StudyFolder(SiteDirectory(root).studies / view.name).input / "files"
    if not os.access(files, os.X_OK):
        raise UsageError(f"Only the site's own user can read the last model of {view.name}; propose as that user.")

    tls = TlsSettings(files / "grpc_ca", files / "grpc_certificate", files / "grpc_key")
    with closing(LedgerReader([str(view.progress.ledger)], tls, load_genesis_file(files / "genesis"))) as reader:
        folder = root / "models" / f"{view.name}-{reader.height}"
        if not folder.exists():
            export_folder(reader, folder)
    return folder


def continue_task(origin: Origin, asked: TaskUri) -> TaskUri:
    """Return the earlier model's own task, with those of the ``asked`` options that do not change the model.

    Raises:
        UsageError: If the model has no no-code task, or ``asked`` differs from it in another option.
    """
    kind, _, rest = origin.genesis.task.partition(":")
    if kind != PREFIX:
        raise UsageError(f"The earlier model has the task {origin.genesis.task}; name it after the study's name.")

    earlier_task = replace(parse_data_name(rest), partition_by="", start_from="")
    outcome_options = {}
    if (schema := origin.encoding) is not None:
        outcome_options = {
            "label": schema.label.name,
            "event": schema.label.event,
            "time": schema.time and schema.time.name,
        }

    requested_options = {
        option.name: getattr(asked, option.name) for option in fields(asked) if getattr(asked, option.name)
    }
    for name, value in requested_options.items():
        earlier_value = outcome_options.get(name, getattr(earlier_task, name))
        if name not in _CHANGEABLE_OPTIONS and value != earlier_value:
            raise UsageError(f"The earlier model decides --{name.replace('_', '-')}; leave it out.")
    return replace(
        earlier_task, **{name: requested_options[name] for name in _CHANGEABLE_OPTIONS if name in requested_options}
    )


def has_room(proposal: Proposal, size_bytes: int) -> bool:
    """Return whether a proposal's record can hold this many more bytes."""
    return len(encode(proposal)) + size_bytes + _RECORD_OVERHEAD_BYTES <= MAX_RECORD_BYTES


def start_from(proposal: Proposal, origin: Origin) -> Proposal:
    """Return the proposal with the earlier model as its first model. The weights are included if they fit the record.

    Raises:
        UsageError: If the proposal's task has another model.
    """
    if not is_same_model(proposal.genesis.model, origin.genesis.model):
        raise UsageError(
            "The earlier model has other tensors, or reads its data otherwise, than the study's; use the task and the "
            "FLoBC version with which it was trained."
        )

    fits_in_record = origin.vector and has_room(proposal, len(origin.vector))
    if fits_in_record:
        logger.warning("All members, and Kafka's operator, can read the earlier model in the proposal.")
    else:
        logger.warning(
            "The earlier model is too large for a proposal. A site that has not finished its study with this model "
            "needs a copy of its folder in DIR/models."
        )

    study_name = origin.study.proposal.name if origin.study and origin.is_delivered else ""
    start = EarlierModel(study_name, origin.vector if fits_in_record else b"")
    return replace(proposal, genesis=replace(proposal.genesis, initial_model=origin.digest), start=start)
