"""Write and verify the proof in an exported model's folder. This needs no network, task or torch (CHAIN-37).

Theory of operation: the chain id fixes the genesis. Its validators certify the reconfigurations, and the validators
in force certify the model's header. The header fixes the vector, and through its parents all earlier blocks. Vector
and genesis fix the tensors. The manifest is not certified, so what it says about the chain is computed again.
"""

import hashlib
import json
import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, NamedTuple

from flobc.adapters.filesystem.stores import MAX_BLOCK_BYTES
from flobc.analysis.site_table import SiteTable, SiteTotals
from flobc.chain.annotations import SiteNodes
from flobc.chain.block_checks import damage_breaks
from flobc.chain.genesis_file import load_genesis_file
from flobc.chain.inventory import Inventory, build_inventory, list_files, require_regular_files
from flobc.chain.model_folder import BLOCKS, FORMAT, GENESIS, MANIFEST, PAGE, RESULTS_MANIFEST, VECTOR, is_model_folder
from flobc.chain.model_manifest import certify_headers, read_manifest, read_vector
from flobc.chain.readers import ChainReader
from flobc.chain.readers.base import STUDY
from flobc.chain.run_directory import require_usable
from flobc.chain.trainer_rounds import list_block_trainers
from flobc.chain.verdict import Verdict, judge_success
from flobc.chain.verification import require_chain_id
from flobc.errors import DataError, IncompleteError, ProtocolError, UsageError, VerificationError, VersionError
from flobc.host.documents import read_document, require_size
from flobc.learning.data.task_uri import ENCODING, format_encoding
from flobc.learning.frameworks.tensor_files import WEIGHTS, TensorReport, compare_tensors, has_plain_header
from flobc.learning.privacy.accountant import get_epsilon
from flobc.learning.task_api.model_files import find_other_file, list_model_files
from flobc.learning.task_api.task import compute_tensor_digest
from flobc.learning.user_code.importing import REQUIREMENTS
from flobc.model_export.signature import SIGNATURE
from flobc.old_formats.layouts import decode_stored, decode_stored_genesis
from flobc.protocol.blocks import Block, CertifiedHeader, Header, Reconfigurations, compute_header_digest
from flobc.protocol.certificates import find_configuration, require_quorum
from flobc.protocol.encoding import encode, tagged
from flobc.protocol.genesis import Genesis, get_chain_id, place_tensors
from flobc.protocol.identity import short_id
from flobc.protocol.quorum import get_quorum
from flobc.protocol.roles.light_client import require_body, require_certified
from flobc.protocol.versions import find_release, read_format
from flobc.study_proof.chain_study import build_annotations, read_study, validate_height, validate_trainers
from flobc.study_proof.proof import StartedStudy, validate_configuration
from flobc.study_proof.record_files import (
    get_record_path,
    list_missing,
    load_records,
    read_statuses,
)
from flobc.study_proof.records import Status
from flobc.study_proof.stored_study import list_proven
from flobc.text.formatting import show_count

ABSENT = "absent_tensors"
CONVERTED = "has_converted_tensors"
"""The manifest's key that says that the model's library wrote other tensors than those of the chain."""
_RULE = "CHAIN-37"
_LENGTH_BYTES = 4
_OVERRIDING = re.compile(
    r"(?i)(base/)?((added_tokens|special_tokens_map|adapter_config|(pre)?processor_config)\.json|tokenizer.*)"
)
"""Files with which libraries would change a certified tokenizer or model."""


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
    with damage_breaks(0, _RULE):
        require_regular_files(folder)
    genesis, release = _read_genesis(folder, chain_id)

    with _breaking(0):
        _require_no_results(folder)
    manifest, head, reconfigurations, tensors = _check_weights(folder, genesis)
    height = 0 if head is None else head.header.height

    with _breaking(height):
        history = _read_history(folder, genesis, head, reconfigurations)

        study = _read_study(folder, genesis, federation_id)
        statuses: Mapping[str, Status] = {}
        if study is not None:
            _validate_consented(study, height, reconfigurations, history)
            statuses = read_statuses(study, load_records(Status, study, folder))

        _validate_files(manifest["files"], hash_files(folder))

    if tensors is None:
        raise _build_unproven(height)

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
    )
    return replace(report, files=_build_inventory(folder, report))


def require_unchanged(export: Path) -> str | None:
    """Check that an export has the weights that its header certifies, without reading the blocks that led to it.

    A single file has no proof, so it is only compared with the manifest beside it, if there is one.

    Returns:
        A warning if there was nothing to compare the weights with.

    Raises:
        VerificationError: A weight or the encoding was changed, or nothing proves them.
        VersionError: This release cannot read the folder.
    """
    folder = export if export.is_dir() else export.parent
    if is_model_folder(folder):
        genesis, _ = _read_genesis(folder, None)
        checked = _check_weights(folder, genesis)
        if checked.tensors is None:
            raise _build_unproven(checked.manifest["height"])
        return None

    with suppress(OSError, ValueError, RecursionError, LookupError, TypeError, DataError):  # it is no manifest of this
        manifest_file = export.with_suffix(".json")
        manifest = json.loads(read_document(manifest_file))
        digest = manifest["files"][export.name]
        with export.open("rb") as file:
            if hashlib.file_digest(file, "sha256").hexdigest() != digest:
                raise VerificationError(
                    manifest["height"], _RULE, f"{export.name} was changed after the export, by {manifest_file.name}."
                )
        return None
    return f"The weights of {export.name} are not checked, because no manifest lies beside it; use the whole export."


class _Weights(NamedTuple):
    """A checked manifest, its header, the reconfigurations before that, and its tensors, or None if converted."""

    manifest: Mapping[str, Any]
    head: CertifiedHeader | None
    reconfigurations: Reconfigurations
    tensors: TensorReport | None


def _check_weights(folder: Path, genesis: Genesis) -> _Weights:
    """Check the header's certificate, and against that header all that decides the model's outputs."""
    with _breaking(0):
        manifest, head, claimed_reconfigurations = read_manifest(folder, genesis.version)
    height = 0 if head is None else head.header.height

    with _breaking(height):
        # The model's own block may be a reconfiguration too, but only earlier ones apply to it.
        certified_reconfigurations = certify_headers(genesis, claimed_reconfigurations, head)
        reconfigurations = tuple(item for item in certified_reconfigurations if item.header.height < height)

        _validate_claims(manifest, describe_model(genesis, head, reconfigurations))
        _validate_encoding(manifest, genesis)
        tensors = _check_tensors(folder, genesis, manifest)
        _validate_model_files(folder, genesis, manifest)
    return _Weights(manifest, head, reconfigurations, tensors)


@contextmanager
def _breaking(height: int) -> Iterator[None]:
    """Context manager: a file that is wrong or unreadable breaks the rule of a model's folder at this height."""
    try:
        yield
    except VersionError:
        raise
    except (UsageError, OSError) as error:
        problem = str(error).partition(";")[0]  # without the advice that follows the semicolon
        if isinstance(error, OSError) and error.filename:
            problem = f"{Path(error.filename).name} cannot be read ({error.strerror})"
        raise VerificationError(height, _RULE, f"{problem}.") from error


def _build_unproven(height: int) -> IncompleteError:
    return IncompleteError(
        height,
        "complete verification",
        f"{VECTOR} is certified, but the manifest says that the model's library converted the other files, so they "
        "cannot be compared with it; ask for the chain, and export the model as one .safetensors file.",
    )


def _read_genesis(folder: Path, chain_id: bytes | None) -> tuple[Genesis, str | None]:
    """Return the folder's genesis, which must have the id ``chain_id`` if given, and the release that wrote it."""
    try:
        release = _read_release(folder)
        genesis = require_usable(load_genesis_file(folder / GENESIS, release, decode_stored_genesis), str(folder))
    except VersionError as error:
        _require_genesis_digest(folder, chain_id)
        raise type(error)(f"{error} Nothing was checked, so it may also be forged.") from error

    require_chain_id(genesis, chain_id)
    return genesis, release


def _build_inventory(folder: Path, report: ModelReport) -> Inventory:
    """Return what the checks have proven of a valid folder's files (CHAIN-41)."""
    present_files = set(list_files(folder))
    weight_files = set(filter(WEIGHTS.fullmatch, present_files))
    certified_files = present_files.intersection(list_model_files(report.genesis.model))
    proven_files = {GENESIS, VECTOR, BLOCKS, *weight_files, *certified_files}

    # Some files are proven only in part. Say for each what is not proven.
    unproven_parts = {MANIFEST: "its fields that are not in the chain"}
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


def _read_release(folder: Path) -> str | None:
    """Return the release that the manifest names. A later format raises VersionError."""
    try:
        manifest = json.loads(read_document(folder / MANIFEST))
        read_format(FORMAT, manifest, str(folder / MANIFEST))
    except VersionError:
        raise
    except OSError, ValueError, RecursionError, DataError:  # ``_read_manifest`` reports it as damage
        return None
    return find_release(manifest)


def _require_genesis_digest(folder: Path, chain_id: bytes | None) -> None:
    """Check the chain id without decoding the genesis. This exposes a forger who claims another version."""
    path = folder / GENESIS
    if (
        chain_id
        and path.is_file()
        and hashlib.sha256(tagged(Genesis.__name__, read_document(path))).digest() != chain_id
    ):
        raise VerificationError(0, "CHAIN-1", f"this is not the expected chain {chain_id.hex()}; get another copy.")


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


def _validate_claims(manifest: Mapping[str, Any], proved: Mapping[str, Any]) -> None:
    for name, value in proved.items():
        if manifest.get(name) != value:
            raise DataError(f"the field {name} of {MANIFEST} differs from the chain")


def _validate_encoding(manifest: Mapping[str, Any], genesis: Genesis) -> None:
    """Check the manifest's encoding, from which predictions take the columns and the names of the classes."""
    agreed = next((tensor.digest for tensor in genesis.model.tensors if tensor.name == ENCODING), None)
    if agreed and ENCODING in manifest:
        data = format_encoding(manifest[ENCODING])
        if compute_tensor_digest("uint8", (len(data),), data) != agreed:
            raise DataError(f"the field {ENCODING} of {MANIFEST} differs from the chain")


def _validate_files(manifest_digests: Mapping[str, str], actual_digests: Mapping[str, str]) -> None:
    """Check that the folder's files and their digests are exactly those that the manifest lists."""
    for name in sorted(manifest_digests.keys() | actual_digests.keys()):
        if name not in actual_digests:
            raise DataError(f"the file {name!r} was removed after the export")
        if name not in manifest_digests:
            raise DataError(f"the file {name!r} was added after the export")
        if manifest_digests[name] != actual_digests[name]:
            raise DataError(f"the file {name!r} was changed after the export")


def _validate_model_files(folder: Path, genesis: Genesis, manifest: Mapping[str, Any]) -> None:
    """Check tokenizer, chat template and adapter configuration (CHAIN-38). An export without the task has none."""
    certified_files = list_model_files(genesis.model)
    present_files = [name for name in list_files(folder) if name in certified_files or _OVERRIDING.fullmatch(name)]
    if not certified_files or not (present_files or any(folder.glob("*config.json"))):
        return

    differing_file = find_other_file(folder, genesis.model)
    if differing_file is not None:
        raise DataError(f"the file {differing_file!r} is missing, or is not the one that the chain certifies")
    for name in present_files:
        if name not in certified_files and not manifest.get(CONVERTED):
            raise DataError(f"the chain's model has no file {name!r}")


def _check_tensors(folder: Path, genesis: Genesis, manifest: Mapping[str, Any]) -> TensorReport | None:
    """Check the vector, and the tensors in the files. Return None if the manifest says that these are converted."""
    vector = read_vector(folder, genesis, manifest["model_digest"])
    if manifest.get(CONVERTED):
        return None

    report = compare_tensors(folder, genesis.model, vector)
    if report.absent and list(report.absent) != manifest.get(ABSENT):
        raise DataError(f"the frozen tensor {report.absent[0]!r} is missing in the files")
    return report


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


def describe_model(genesis: Genesis, block: CertifiedHeader | None, known: Reconfigurations) -> dict[str, Any]:
    """Return the fields of a manifest that follow from the chain.

    Args:
        genesis: The chain's genesis.
        block: The model's header with its certificate, or None for the first model.
        known: The chain's reconfigurations. Only those before the block are listed.
    """
    header = None if block is None else block.header
    seals = () if block is None else block.certificate
    height = 0 if header is None else header.height
    validators = genesis.validators if header is None else header.validators

    return {
        "task": genesis.task,
        "chain": get_chain_id(genesis).hex(),
        "height": height,
        "model_digest": (genesis.initial_model if header is None else header.model).hex(),
        "header_digest": None if header is None else compute_header_digest(header).hex(),
        "header": None if header is None else encode(header).hex(),
        "header_fields": None if header is None else _describe_header(header),
        "quorum": get_quorum(len(validators)),
        "validators": [key.hex() for key in validators],
        "configured_at": 0 if header is None else header.configured_at,
        "reconfigurations": [encode(item).hex() for item in known if item.header.height < height],
        "trainers": [key.hex() for key in genesis.trainers],
        "certificate": [{"validator": seal.validator.hex(), "signature": seal.signature.hex()} for seal in seals],
        "chunk_size": genesis.model.chunk_size,
        **_describe_tensors(genesis),
    }


def _describe_tensors(genesis: Genesis) -> dict[str, Any]:
    """Return the manifest's lists of tensors: those in the vector with their coordinates, and the frozen ones."""
    in_vector = [
        {
            "name": tensor.name,
            "shape": list(tensor.shape),
            "dtype": tensor.dtype,
            "kind": tensor.kind,
            "coordinates": [start, stop],
        }
        for tensor, start, stop in place_tensors(genesis.model.tensors)
    ]

    frozen = [
        {"name": tensor.name, "shape": list(tensor.shape), "dtype": tensor.dtype, "sha256": tensor.digest.hex()}
        for tensor in genesis.model.tensors
        if tensor.kind == "frozen"
    ]
    return {"tensors": in_vector, "frozen_tensors": frozen}


def _describe_header(header: Header) -> dict[str, Any]:
    return {
        "parent": header.parent.hex(),
        "closing_position": header.closing_position,
        "log_digest": header.log_digest.hex(),
        "decisions_root": header.decisions_root.hex(),
        "passes_root": header.passes_root.hex(),
        "backstop": header.backstop.name.lower(),
        "state": header.state.hex(),
        "model": header.model.hex(),
    }
