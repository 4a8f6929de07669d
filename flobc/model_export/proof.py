"""Write and verify the proof in an exported model's folder. This needs no network, task or torch (CHAIN-37).

Theory of operation: the chain id fixes the genesis. Its validators certify the reconfigurations, and the validators
in force certify the model's header. The header fixes the vector, and through its parents all earlier blocks. Vector
and genesis fix the tensors. The manifest is not certified, so what it says about the chain is computed again.
"""

import hashlib
import shutil
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from flobc.adapters.filesystem.stores import MAX_BLOCK_BYTES
from flobc.analysis.site_table import SiteTable, SiteTotals
from flobc.chain.annotations import SiteNodes
from flobc.chain.block_checks import damage_breaks
from flobc.chain.genesis_file import load_genesis_file
from flobc.chain.inventory import Inventory, build_inventory, list_files, require_regular_files
from flobc.chain.model_folder import BLOCKS, GENESIS, MANIFEST, PAGE, RESULTS_MANIFEST, VECTOR
from flobc.chain.readers import ChainReader
from flobc.chain.readers.base import STUDY
from flobc.chain.trainer_rounds import list_block_trainers
from flobc.chain.verdict import Verdict, judge_success
from flobc.errors import DataError, ProtocolError
from flobc.host.documents import read_document, require_size
from flobc.learning.frameworks.tensor_files import WEIGHTS, TensorReport, has_plain_header
from flobc.learning.privacy.accountant import get_epsilon
from flobc.learning.task_api.model_files import list_model_files
from flobc.learning.tasks.thresholds import Threshold
from flobc.learning.user_code.importing import REQUIREMENTS
from flobc.model_export.signature import SIGNATURE
from flobc.model_export.weights import RULE, breaking, build_unproven, check_weights, find_threshold, read_genesis
from flobc.old_formats.layouts import decode_stored, decode_stored_genesis
from flobc.protocol.blocks import Block, CertifiedHeader, Reconfigurations, compute_header_digest
from flobc.protocol.certificates import find_configuration, require_quorum
from flobc.protocol.encoding import encode
from flobc.protocol.genesis import Genesis
from flobc.protocol.identity import short_id
from flobc.protocol.roles.light_client import require_body, require_certified
from flobc.study_proof.chain_study import build_annotations, read_study, validate_height, validate_trainers
from flobc.study_proof.proof import StartedStudy, validate_configuration
from flobc.study_proof.record_files import get_record_path, list_missing, load_records, read_statuses
from flobc.study_proof.records import Status
from flobc.study_proof.stored_study import list_proven
from flobc.text.formatting import show_count

_LENGTH_BYTES = 4


@dataclass(frozen=True)
class History:
    """What the folder's blocks say.

    Attributes:
        heights: The heights of the blocks. They end with the model's.
        headers: The digests of their headers.
        trained: For each trainer, the number of these blocks with an update of it.
        totals: Their sums for the table of sites.
        epsilon: The greatest epsilon of a trainer's updates up to the model. None without noise, or if it is unknown.
    """

    heights: range
    headers: tuple[bytes, ...]
    trained: Mapping[bytes, int]
    totals: SiteTotals
    epsilon: float | None


@dataclass(frozen=True)
class ModelReport:
    """What a valid folder proves.

    Attributes:
        genesis: The genesis of the model's chain.
        height: The height of the model's block.
        reconfigurations: The certified blocks before it that changed members or params.
        tensors: How the tensors in the files were compared with the certified ones.
        history: What the folder's blocks say.
        head: The digest of the model's header, or None at height 0.
        statuses: The final status of each site of a study, by name.
        files: Which files are proven, and which are not.
        study: The study to which the sites consented, if the chain has one.
        release: The release that the manifest names. The chain says nothing about it.
        threshold: The owner's choice of when the model predicts the event. The chain does not certify it.
    """

    genesis: Genesis
    height: int
    reconfigurations: Reconfigurations
    tensors: TensorReport
    history: History
    head: bytes | None
    statuses: Mapping[str, Status]
    files: Inventory
    study: StartedStudy | None
    release: str | None
    threshold: Threshold | None

    @property
    def verdict(self) -> Verdict:
        """The one result."""
        num_missing = self.height - len(self.history.heights)
        return judge_success(self.files, [f"it lacks {show_count(num_missing, 'block')}"] if num_missing else ())

    @property
    def uncertified(self) -> tuple[str, ...]:
        """The files of which no part is proven."""
        return tuple(name for name, part in self.files.unchecked.items() if not part)

    @property
    def site_table(self) -> SiteTable | None:
        """The table of the study's sites, or else of the trainers. It is None if the folder has no blocks."""
        sites: Sequence[SiteNodes]
        if self.study is None:
            names = self.genesis.names  # a folder has no state, which would prove the names of later trainers
            sites = [SiteNodes(names.get(key, f"trainer {short_id(key)}"), key, None) for key in self.history.trained]
        else:
            sites = build_annotations(self.study).sites

        newest_configuration = self.reconfigurations[-1].header.next_configuration if self.reconfigurations else None
        params = self.genesis.params if newest_configuration is None else newest_configuration.params
        table = self.history.totals.build_table(params, sites, self.genesis.metric_name)

        # Without a study, the folder does not say whether the trainers are sites, so it gives no notices about sites.
        return replace(table, lost_weights=()) if table is not None and self.study is None else table


def write_blocks(reader: ChainReader, height: int, path: Path) -> None:
    """Write the stored blocks that lead up to a height without a gap, each after its length.

    Args:
        reader: The model's chain.
        height: The last block to write.
        path: The file to write.

    Raises:
        VerificationError: A block is not certified.
    """
    with path.open("wb") as file:
        for number in range(reader.first, height + 1):
            block = reader.block(number)
            if block is None:  # the blocks must be consecutive, so discard those before the gap
                file.seek(0)
                file.truncate()
                continue

            data = encode(require_certified(reader.light_client, block, number))
            file.write(len(data).to_bytes(_LENGTH_BYTES, "big") + data)


def write_study(study: StartedStudy, proof: bytes, folder: Path) -> None:
    """Write the proof of a study, and readable copies of its code and schema."""
    for name, content in {STUDY: proof, **_list_study_files(study)}.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(content)


def _list_study_files(study: StartedStudy) -> dict[str, bytes]:
    proposal = study.proposed.proposal
    files = dict(proposal.files)
    if proposal.requirements:
        files[REQUIREMENTS] = "".join(f"{line}\n" for line in proposal.requirements).encode()
    if proposal.schema:
        files["schema.json"] = proposal.schema
    return {f"study/{name}": content for name, content in files.items()}


def hash_files(folder: Path) -> dict[str, str]:
    """Return the SHA-256 of each file that a manifest lists."""
    digests = {}
    for path in sorted(folder.rglob("*")):
        name = path.relative_to(folder).as_posix()
        if path.is_file() and name not in (MANIFEST, SIGNATURE) and not _is_metadata(name):
            with path.open("rb") as file:
                digests[name] = hashlib.file_digest(file, "sha256").hexdigest()
    return digests


def copy_model_files(source: Path, target: Path) -> None:
    """Copy a model's folder without the files of other tools, such as Git's, which may hold anything."""
    for name in list_files(source):
        if not _is_metadata(name):
            (target / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(source / name, target / name)


def _is_metadata(name: str) -> bool:
    """Return whether a file is a tool's: Git and model hubs add hidden ones at the root, and macOS in any folder."""
    last = name.rpartition("/")[2]
    return name.startswith(".") or last == ".DS_Store" or last.startswith("._")


def verify_model(folder: Path, chain_id: bytes | None = None, federation_id: bytes | None = None) -> ModelReport:
    """Verify an exported model's folder. Without either id, the folder's own genesis is trusted.

    Args:
        folder: What ``export_folder`` wrote.
        chain_id: The id that the model's chain must have.
        federation_id: The id of the federation whose study must have trained the model.

    Returns:
        What the folder proves, and which of its files are not proven.

    Raises:
        VerificationError: Something is wrong or missing, which the error names.
        VersionError: This release cannot read the folder.
        DataError: The genesis cannot be used.
    """
    with damage_breaks(0, RULE):
        require_regular_files(folder)
    genesis, release = read_genesis(folder, chain_id)

    with breaking(0):
        _require_no_results(folder)
    manifest, head, reconfigurations, tensors = check_weights(folder, genesis)
    height = 0 if head is None else head.header.height

    with breaking(height):
        history = _read_history(folder, genesis, head, reconfigurations)

        study = _read_study(folder, genesis, federation_id)
        statuses: Mapping[str, Status] = {}
        if study is not None:
            _validate_consented(study, height, reconfigurations, history)
            statuses = read_statuses(study, load_records(Status, study, folder))

        _validate_files(manifest["files"], hash_files(folder))

    if tensors is None:
        raise build_unproven(height)

    report = ModelReport(
        genesis=genesis,
        height=height,
        reconfigurations=reconfigurations,
        tensors=tensors,
        history=history,
        head=None if head is None else compute_header_digest(head.header),
        statuses=statuses,
        files=Inventory(),
        study=study,
        release=release,
        threshold=find_threshold(manifest),
    )
    return replace(report, files=_build_inventory(folder, report))


def _build_inventory(folder: Path, report: ModelReport) -> Inventory:
    """Return what the checks have proven of a valid folder's files (CHAIN-41)."""
    present_files = set(list_files(folder))
    weight_files = set(filter(WEIGHTS.fullmatch, present_files))
    certified_files = present_files.intersection(list_model_files(report.genesis.model))
    proven_files = {GENESIS, VECTOR, BLOCKS, *weight_files, *certified_files}

    # Some files are proven only in part. Say for each what is not proven.
    unproven_parts = {MANIFEST: "its fields that are not in the chain"}
    if report.threshold is not None:
        unproven_parts[MANIFEST] += ", such as the owner's threshold"
    unproven_parts |= {
        name: "its layout, versions and local paths" for name in certified_files if name.endswith("config.json")
    }
    unproven_parts |= {name: "its metadata" for name in weight_files if not has_plain_header(folder / name)}
    if report.tensors.absent:
        unproven_parts |= dict.fromkeys(weight_files, "its metadata, and the frozen tensors that it lacks")
    if report.tensors.by_value:
        unproven_parts |= dict.fromkeys(weight_files, "its metadata, and the names of some tensors")
    if len(report.history.heights) < report.height:
        unproven_parts[BLOCKS] = "its first blocks are missing"

    if report.study is not None:
        proven_files.update(_list_study_files(report.study), list_proven(read_document(folder / STUDY)))
        proven_files.update(get_record_path(Status, name) for name in report.statuses)
        unproven_parts |= list_missing(Status, report.study, report.statuses)
    return build_inventory(present_files, proven_files, unproven_parts)


def _require_no_results(folder: Path) -> None:
    """Refuse a results page, which would pass as verified in a study's folder that is made to look like a model's."""
    for name in (PAGE, RESULTS_MANIFEST):
        if (folder / name).exists():
            raise DataError(f"{name} belongs to a study's folder, but this is a model's, which cannot prove it")


def _read_study(folder: Path, genesis: Genesis, federation_id: bytes | None) -> StartedStudy | None:
    """Return the folder's study after checking its proof and its copies of code and schema, or None if it has none."""
    if not (folder / STUDY).is_file():
        if federation_id is not None:
            raise DataError(f"the folder has no {STUDY}, so nothing ties this model to a federation")
        return None

    study = read_study(read_document(folder / STUDY), genesis, STUDY, federation_id)

    agreed_files = _list_study_files(study)
    present_names = {path.relative_to(folder).as_posix() for path in folder.glob("study/**/*") if path.is_file()}
    names_to_compare = agreed_files.keys() | {name for name in present_names if not _is_metadata(name)}
    for name in sorted(names_to_compare):
        if name not in present_names or read_document(folder / name) != agreed_files.get(name):
            raise DataError(f"{name!r} is not the code or schema to which the sites consented")
    return study


def _validate_consented(study: StartedStudy, height: int, reconfigurations: Reconfigurations, history: History) -> None:
    """Check that the chain did no more than the sites consented to (STUDY-11)."""
    validate_height(study, height)
    for configuration in filter(None, (item.header.next_configuration for item in reconfigurations)):
        validate_configuration(study, configuration)

    if reconfigurations and reconfigurations[0].header.height + 1 not in history.heights:
        raise DataError(f"a plan may have added trainers, and {BLOCKS} lacks the blocks that would show it")
    validate_trainers(study, history.trained)


def _validate_files(manifest_digests: Mapping[str, str], actual_digests: Mapping[str, str]) -> None:
    """Check that the folder's files and their digests are exactly those that the manifest lists."""
    for name in sorted(manifest_digests.keys() | actual_digests.keys()):
        if name not in actual_digests:
            raise DataError(f"the file {name!r} was removed after the export")
        if name not in manifest_digests:
            raise DataError(f"the file {name!r} was added after the export")
        if manifest_digests[name] != actual_digests[name]:
            raise DataError(f"the file {name!r} was changed after the export")


def read_folder_blocks(folder: Path) -> Iterator[Block]:
    """Yield the unchecked blocks of a model's folder.

    Raises:
        DataError: The file of the blocks is damaged.
        OSError: It is missing or unreadable.
    """
    version = load_genesis_file(folder / GENESIS, decode=decode_stored_genesis).version
    size_bytes = (folder / BLOCKS).stat().st_size
    with (folder / BLOCKS).open("rb") as file:
        while length := file.read(_LENGTH_BYTES):
            length_bytes = int.from_bytes(length, "big")
            if length_bytes > size_bytes - file.tell():
                raise DataError(f"{BLOCKS} is damaged (it ends within a block)")
            require_size(f"A block in {BLOCKS}", length_bytes, MAX_BLOCK_BYTES)
            try:
                yield decode_stored(Block, file.read(length_bytes), version)
            except ProtocolError as error:
                raise DataError(f"{BLOCKS} is damaged ({error})") from error


def _read_history(
    folder: Path, genesis: Genesis, head: CertifiedHeader | None, reconfigurations: Reconfigurations
) -> History:
    """Check that the folder's blocks are certified, are linked and end with the model's, and sum up what they say."""
    blocks_by_trainer = Counter(dict.fromkeys(genesis.trainers, 0))
    totals = SiteTotals()
    most_updates = 0
    heights = range(0)
    header_digests = []
    last_header = None

    for block in read_folder_blocks(folder):
        if last_header is not None and block.header.parent != compute_header_digest(last_header):
            raise DataError(f"block {block.height} in {BLOCKS} does not follow block {last_header.height}")
        require_quorum(genesis, reconfigurations, block.header, block.certificate)
        require_body(block)

        last_header = block.header
        header_digests.append(compute_header_digest(last_header))
        first_height = heights.start or block.height  # the start is 0 only before the first block
        heights = range(first_height, block.height + 1)
        blocks_by_trainer.update(list_block_trainers(block))
        _, configuration = find_configuration(genesis, reconfigurations, block.height)
        totals.add_block(configuration.params, block)
        for header in block.body.headers:
            most_updates = max(most_updates, header.updates)

    if last_header is not None and (head is None or last_header != head.header):
        raise DataError(f"{BLOCKS} does not end with the model's block")

    # Each update states how many its trainer has published. So epsilon is known even if older blocks were deleted,
    # provided that the trainers never changed and each of them has an update in these blocks.
    has_everyone = (
        genesis.params.admission.mode == "allowlist" and not reconfigurations and all(blocks_by_trainer.values())
    )
    is_epsilon_known = head is None or 1 in heights or has_everyone
    epsilon = get_epsilon(genesis.params.privacy, most_updates) if is_epsilon_known else None
    return History(heights, tuple(header_digests), blocks_by_trainer, totals, epsilon)
