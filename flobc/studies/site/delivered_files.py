"""The model and the chain that a finished study leaves, at a site and in an export."""

from collections.abc import Mapping
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path

from flobc.analysis.delivered_model import choose_height
from flobc.analysis.site_table import SiteTable, read_site_table
from flobc.chain.block_checks import require_blocks
from flobc.chain.early_end import has_ended_early
from flobc.chain.genesis_file import require_chain_id
from flobc.chain.inventory import Inventory
from flobc.chain.model_folder import CHAIN, MODEL
from flobc.chain.readers.export import ExportReader
from flobc.chain.verification import build_chain_inventory, verify_chain
from flobc.errors import DataError, IncompleteError
from flobc.model_export.proof import verify_model
from flobc.protocol.blocks import compute_header_digest
from flobc.protocol.genesis import get_chain_id
from flobc.study_proof.chain_study import build_annotations
from flobc.study_proof.proof import StartedStudy
from flobc.study_proof.records import Status
from flobc.study_proof.stored_study import find_study, list_proven, require_consented


@dataclass(frozen=True)
class VerifiedResult:
    """What a study's verified model and chain prove.

    Attributes:
        model: The model's digest.
        incomplete: Why the model's files could not be compared with that digest, or None.
        headers: The digests of the chain's headers, oldest first.
        statuses: The sites' final statuses in the model's folder, by name.
        files: Which files are proven.
    """

    model: bytes
    incomplete: IncompleteError | None
    headers: tuple[bytes, ...] = ()
    statuses: Mapping[str, Status] = field(default_factory=dict)
    files: Inventory = field(default_factory=Inventory)


def read_result_table(study: StartedStudy, folder: Path) -> SiteTable | None:
    """Return the table of sites for the chain in a verified folder.

    Raises:
        FlobcError: If the chain's file is missing or damaged.
    """
    with closing(ExportReader(folder / CHAIN)) as reader:
        return read_site_table(reader, build_annotations(study).sites, reader.height)


def verify_result(study: StartedStudy, folder: Path) -> VerifiedResult:
    """Verify that a folder has a study's whole chain, and the model that this chain delivers.

    Raises:
        FlobcError: If the model or the chain is invalid, belongs to another study, or is not the delivered one.
    """
    chain_id = get_chain_id(study.genesis)
    incomplete = None
    model_report = None
    try:
        model_report = verify_model(folder / MODEL, chain_id, study.start.federation)
        model_height = model_report.height
    except IncompleteError as error:
        # The proof is valid, but the model's files cannot be compared with it, as a library has converted the tensors.
        incomplete = error
        model_height = error.height

    with closing(ExportReader(folder / CHAIN)) as reader:
        require_chain_id(reader.genesis, chain_id)
        is_replayed = verify_chain(reader, full=False).complete
        require_consented(study, reader)

        expected_height = study.proposed.proposal.rounds
        if reader.height < expected_height and has_ended_early(study.genesis, reader.records(), reader.height):
            expected_height = reader.height
        if reader.first > 1 or reader.height != expected_height:
            raise DataError("The study's chain does not have exactly its rounds.")

        headers = require_blocks(reader)
        best_height = choose_height(reader)
        if model_height != best_height:
            raise DataError(
                f"The study's model is that of round {model_height}, but its best one is that of round {best_height}."
            )

        vector_digests = (*study.genesis.first_vectors, *(digest for header in headers for digest in header.vectors))
        proven_files = list_proven(reader.study_proof) if reader.study_proof and find_study(reader) else ()
        chain_files = build_chain_inventory(reader, vector_digests, proven_files, is_replayed=is_replayed)

    # Height 0 means that the study delivers its first model.
    model_digest = headers[model_height - 1].model if model_height else study.genesis.initial_model
    header_digests = tuple(map(compute_header_digest, headers))
    if model_report is None:
        return VerifiedResult(model_digest, incomplete, header_digests)

    if model_height and model_report.head != header_digests[model_height - 1]:
        raise DataError(f"The study's model and its chain have different blocks at height {model_height}.")
    files = Inventory().join(model_report.files, MODEL).join(chain_files, CHAIN)
    return VerifiedResult(
        model_digest, incomplete=None, headers=header_digests, statuses=model_report.statuses, files=files
    )
