"""The folder through which a site and the supervisor of one study talk.

The site writes ``input``, which the study can only read. The study writes ``work``. Its code may have put anything
there, so the site follows no link out of that folder, and verifies the model that it takes from it.

::

    input/plan.json         what the nodes need to know     work/progress.json   what the supervisor sees
    input/files/SETTING     the file of FLOBC_SETTING       work/result.zip      the model's folder and the chain
    input/...               the same as a job's             work/measurement.json
                                                            work/updates.zip     the chain with readable updates
                                                            work/NODE/           a node's data
    input/ROLE.key          the key of a node               work/NODE.log        its log
"""

import os
import shutil
import zipfile
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from pydantic import BaseModel, SecretStr, ValidationError

from flobc.adapters.detached_processes import DetachedProcess
from flobc.adapters.filesystem.atomic_files import open_regular, read_regular, sync_directory
from flobc.adapters.filesystem.key_files import encode_key
from flobc.adapters.filesystem.record_log import FileLastHeader
from flobc.analysis.site_table import SiteTable
from flobc.errors import DataError, FlobcError, describe_origin
from flobc.learning.data.party_files import new_directory
from flobc.learning.task_api import common_examples
from flobc.protocol.encoding import encode
from flobc.protocol.genesis import get_chain_id
from flobc.studies.rules.checks import SiteMeasurement
from flobc.studies.rules.privacy_account import compute_trainer_budget
from flobc.studies.rules.site_state import derive_node_seed
from flobc.studies.site.delivered_files import verify_result
from flobc.studies.site.directory import SiteSecrets
from flobc.studies.site.job_folder import MAX_FIGURES_BYTES
from flobc.study_proof.documents import encode_document
from flobc.study_proof.federation import FederationFile
from flobc.study_proof.proof import StartedStudy, build_proof

if TYPE_CHECKING:  # it imports Kafka's and gRPC's libraries, which the commands of a site do not need
    from flobc.runtime.credentials import KafkaAccess

PLAN = "plan.json"
PROGRESS = "progress.json"
RESULT = "result.zip"
MEASUREMENT = "measurement.json"
KEPT_UPDATES = "updates.zip"
NODES = ("explorer", "trainer", "validator", "ledger", "redis")
"""The processes of a study, in the order in which they are stopped."""
_MAX_PROGRESS_BYTES = 1 << 18
"""Enough for the table of the largest federation."""


class NodePlan(BaseModel):
    """What a study's nodes need to know beside its genesis.

    Attributes:
        listen: Where the site's validator listens, or None if the site has none.
        validators: The addresses of all validators, as this site reaches them. The site's own validator comes first.
        dp_epsilon: The trainer's privacy budget, or None without noise.
        environment: Variables for all nodes.
        data: The digest of the data set to which the site has consented.
    """

    dataset: str
    rounds: int
    seed: int
    listen: str | None
    validators: tuple[str, ...]
    dp_epsilon: float | None
    environment: dict[str, str]
    data: str

    @property
    def other_validators(self) -> tuple[str, ...]:
        """The addresses of the other sites' validators."""
        return self.validators[1:] if self.listen else self.validators


class Progress(BaseModel):
    """What a study's supervisor sees. The texts may quote the site's data, so they stay at the site.

    Attributes:
        height: The newest block of the site's ledger, or None if the ledger does not answer yet.
        ledger: The ledger's address.
        explorer: The link to the explorer, with its password and without its scheme.
        problems: Sentences about nodes that do not take part, here or at other sites.
        warnings: Sentences about what the site's nodes do otherwise than the study says.
        failure: Why the supervisor ends.
        site_table: The table of sites, at a recent block.
        has_other_data: Whether the supervisor ends because the data set is not the one in its plan.
        is_stalled: Whether the next block is overdue.
        has_invalid_chain: Whether it ends because the full verification has failed.
    """

    height: int | None = None
    ledger: str | None = None
    explorer: str | None = None
    problems: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    failure: str | None = None
    site_table: SiteTable | None = None
    has_other_data: bool = False
    is_stalled: bool = False
    has_invalid_chain: bool = False

    def list_problems(self) -> list[str]:
        """Return the failure, if there is one, and then the other problems."""
        return [self.failure, *self.problems] if self.failure else list(self.problems)


def get_node(work: Path, name: str) -> DetachedProcess:
    """Return one of ``NODES``."""
    return DetachedProcess(name, work / name / "pid", work / f"{name}.log")


class StudyFolder:
    """The site's side of a study's folder. Methods raise OSError if the disk fails."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.input = root / "input"
        self.work = root / "work"

    def create(self) -> None:
        """Create the folder durably. If it is missing later, the trainer's count of its updates is lost."""
        self.root.parent.mkdir(0o700, exist_ok=True)
        self.work.mkdir(parents=True, exist_ok=True)
        for folder in (self.root, self.root.parent):
            sync_directory(folder)

    def write_input(
        self,
        study: StartedStudy,
        federation: FederationFile,
        keys: SiteSecrets,
        kafka: KafkaAccess,
        environment: Mapping[str, str],
        data: str,
    ) -> None:
        """Replace the input of a stopped study. ``write_job_input`` then adds the task.

        Args:
            study: The study, with its genesis and its sites.
            federation: The members, for the proof that nodes get of the study.
            keys: The site's keys. The nodes get keys derived from them, and never the site's signing key.
            kafka: How the site reaches Kafka. The nodes get copies of its files.
            environment: The policy's variables for all nodes.
            data: The digest of the data set to which the site has consented.
        """
        proposed = study.proposed
        own_card = proposed.version.get_card(keys.identity.public_key)
        participant_cards = [card for card in proposed.version.cards if card.name in study.consents]
        kafka_variables, kafka_files = _split_access(kafka)
        plan = _build_plan(study, own_card.name, environment={**environment, **kafka_variables}, data_digest=data)

        setting_files = {
            "genesis": encode(study.genesis),
            "study": encode_document(build_proof(federation, study)),
            "grpc_ca": "".join(card.certificate for card in participant_cards).encode(),
            "grpc_certificate": own_card.certificate.encode(),
            "grpc_key": keys.tls_key.encode(),
            **kafka_files,
        }
        contents = {
            PLAN: plan.model_dump_json(indent=2).encode(),
            "trainer.key": encode_key(derive_node_seed(keys.identity, proposed.id, "trainer")).encode(),
            "validator.key": encode_key(derive_node_seed(keys.identity, proposed.id, "validator")).encode(),
            **{f"files/{name}": content for name, content in setting_files.items()},
        }
        if proposed.proposal.common_examples:  # a validator finds them beside the genesis
            contents[f"files/{common_examples.FILE_NAME}"] = proposed.proposal.common_examples

        shutil.rmtree(self.input, ignore_errors=True)
        for name, content in contents.items():
            (self.input / name).parent.mkdir(parents=True, exist_ok=True)
            (self.input / name).write_bytes(content)
        with suppress(OSError):  # the study's code may have put anything there
            (self.work / PROGRESS).unlink()

    def renew_kafka_files(self, kafka: KafkaAccess) -> None:
        """Give a running study the site's present token and certificates for Kafka."""
        _, kafka_files = _split_access(kafka)
        for name, content in kafka_files.items():
            path = self.input / "files" / name
            if path.exists() and path.read_bytes() != content:
                # The temporary file lies outside ``files``, because the supervisor reads each file there as a setting.
                renewed = self.input / name
                renewed.write_bytes(content)
                renewed.replace(path)

    def read_plan(self) -> NodePlan:
        """Return the plan that ``write_input`` has written."""
        return NodePlan.model_validate_json((self.input / PLAN).read_bytes())

    def read_progress(self) -> Progress:
        """Return what the supervisor has reported since its start."""
        try:
            return Progress.model_validate_json(read_regular(self.work / PROGRESS, _MAX_PROGRESS_BYTES) or b"{}")
        except DataError, OSError, ValidationError:
            return Progress(problems=("The supervisor's report is damaged.",))

    def count_published(self, study: StartedStudy, trainer: bytes) -> int | None:
        """Return how many updates the stopped trainer has signed, or None if that is unknown."""
        if not self.work.is_dir() or study.genesis.code:  # a study's own code could have changed the file
            return None
        try:
            header = FileLastHeader(self.work / "trainer" / "signed", get_chain_id(study.genesis), trainer).load()
        except DataError, OSError:
            return None
        return 0 if header is None else header.updates

    def has_result(self) -> bool:
        """Return whether the supervisor has stopped the trainer for good, and exported the model."""
        return (self.work / RESULT).exists()

    def read_measurement(self) -> SiteMeasurement:
        """Return what the supervisor has measured before it wrote the result."""
        try:
            return SiteMeasurement.model_validate_json(read_regular(self.work / MEASUREMENT, MAX_FIGURES_BYTES) or b"")
        except DataError, OSError, ValidationError:
            return SiteMeasurement(failure="The file with the site's statistics is missing, damaged or too large.")

    def take_result(self, study: StartedStudy, out: Path) -> bytes:
        """Copy the model and the chain to ``out``, and return the model's digest.

        Raises:
            FlobcError: If the supervisor's archive is damaged, or ``verify_result`` refuses its content.
        """
        try:
            if out.exists():
                return verify_result(study, out).model

            with (
                new_directory(out) as folder,
                open_regular(self.work / RESULT) as file,
                zipfile.ZipFile(file) as archive,
            ):
                # The supervisor compresses nothing, so a small file cannot fill the disk.
                if sum(entry.file_size for entry in archive.infolist()) > os.fstat(file.fileno()).st_size:
                    raise DataError("The study's result is compressed.")
                archive.extractall(folder)  # it creates no links, and nothing outside the folder
                return verify_result(study, folder).model
        except FlobcError:
            raise
        except Exception as error:  # the errors of zipfile for a damaged file have no common class
            raise DataError(f"The study's result is damaged ({describe_origin(error)}).") from error

    def take_updates(self, out: Path) -> bool:
        """Move the archive of updates that were kept for an audit to ``out``, and return whether it is there now.

        The archive moves in two steps: from ``work`` to the study's root folder, and from there to ``out``, whose
        folder is created as a private one. Only a regular file takes the second step.
        """
        # The archive leaves ``work`` first, so that the study's code cannot replace it with a link after the check.
        staged_path = self.root / KEPT_UPDATES
        with suppress(FileNotFoundError):
            (self.work / KEPT_UPDATES).rename(staged_path)

        if staged_path.is_file() and not staged_path.is_symlink():
            out.parent.mkdir(0o700, exist_ok=True)
            staged_path.rename(out)
            sync_directory(out.parent)
        return out.exists()

    def remove(self, logs: Path) -> None:
        """Delete the keys and data of a stopped study, and keep its logs in ``logs``."""
        logs.parent.mkdir(0o700, exist_ok=True)
        logs.mkdir(exist_ok=True)
        for path in self.work.glob("*.log"):
            with suppress(DataError, OSError), open_regular(path) as source, (logs / path.name).open("wb") as copy:
                shutil.copyfileobj(source, copy)

        # Rename the folder before deleting it. After a crash, a half-deleted folder would otherwise look like that
        # of a trainer that has published nothing.
        removed = self.root.with_name(f".{self.root.name}")
        self.root.rename(removed)
        shutil.rmtree(removed, ignore_errors=True)


def _build_plan(study: StartedStudy, site_name: str, environment: dict[str, str], data_digest: str) -> NodePlan:
    """Return the plan for one site's nodes, with the validators' addresses as that site reaches them.

    Args:
        study: The study, with the public addresses of its validators.
        site_name: The name of the site that runs the nodes.
        environment: The variables for all nodes.
        data_digest: The digest of the data set to which the site has consented.
    """
    public_addresses = study.validator_addresses
    validators = [address for name, address in public_addresses.items() if name != site_name]

    listen_address = None
    if site_name in public_addresses:
        host, _, port = public_addresses[site_name].rpartition(":")
        is_local = host in ("localhost", "127.0.0.1")
        listen_address = f"{'127.0.0.1' if is_local else '[::]'}:{port}"

        # The nodes reach the site's own validator at the loopback address, because a firewall may not route the
        # public address back into the site. This validator is the nearest, so it comes first in the list.
        # ``NodePlan.other_validators`` relies on that order.
        validators.insert(0, f"127.0.0.1:{port}")

    proposal = study.proposed.proposal
    return NodePlan(
        dataset=proposal.dataset,
        rounds=proposal.rounds,
        seed=proposal.seed,
        listen=listen_address,
        validators=tuple(validators),
        dp_epsilon=compute_trainer_budget(study.proposed),
        environment=environment,
        data=data_digest,
    )


def _split_access(kafka: KafkaAccess) -> tuple[dict[str, str], dict[str, bytes]]:
    """Return the settings for Kafka as variables, and the contents of those that name files."""
    variables = {}
    files = {}
    for name, value in kafka:
        if isinstance(value, Path):
            files[name] = value.read_bytes()
        elif value is not None and name != "http_proxy":  # nodes use the site's own proxy
            variables[f"FLOBC_{name.upper()}"] = value.get_secret_value() if isinstance(value, SecretStr) else value
    return variables, files
