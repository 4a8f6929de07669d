"""Creates a chain's genesis and keys, and stores them in Kubernetes.

Two Jobs do this. The first refuses wrong values, and stores the keys and the volume claim of the first
validator. The second mounts that claim, leaves the first model there, and stores the genesis. The other validators
fetch the model. The second Job builds the chain again, because the first has no place where a model could wait.

Every step is idempotent and reuses stored keys. All pods wait for the ConfigMap with the genesis, so it is stored last.
Nothing is stored if the values are refused, for example because the model exceeds the release's CAPACITY.
If OPERATOR_KEY is set, new trainers need an invitation to join, and the Job stores one.

The ConfigMap also says how the data is divided: into one shard for each trainer of the install, by the partition that
``flobc run`` would choose. Pods read these settings there, so a later scaling moves no example and restarts no pod.
"""

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from pathlib import Path

from flobc.adapters.filesystem.key_files import create_key_file, load_key_file
from flobc.adapters.filesystem.stores import FileModels
from flobc.adapters.kubernetes.namespace import RETRY_S, NamespaceClient, StoredObject
from flobc.chain.invitations import create_invitation, load_invitation
from flobc.chain.run_directory import load_genesis, load_settings
from flobc.config.run_parameters import ResolvedSettings
from flobc.config.value_types import SHARD_SIZES
from flobc.errors import DataError, TransientError, UsageError
from flobc.learning.data.partitioning import BY_SITE
from flobc.learning.task_api.common_examples import FILE_NAME
from flobc.learning.user_code.task_code import validate_same_code
from flobc.ops.capacity import parse_capacity
from flobc.ops.k8s_jobs.connection import open_namespace, read_labels
from flobc.ops.k8s_jobs.data_division import divide_data
from flobc.ops.k8s_jobs.release_values import FIXED, ReleaseValues, read_release_values
from flobc.ops.k8s_jobs.upgrade_check import require_supported
from flobc.ops.release_data import DIVISION, Division, read_division
from flobc.preparation.resolve import describe_codec
from flobc.protocol.consensus.state import build_initial_state
from flobc.protocol.genesis import Genesis
from flobc.protocol.identity import Identity

OPTIONS = "flobc/options"
ROUNDS = "flobc/rounds"
FIRST_OPTIONS = "flobc/first-options"
"""Annotations of the chain's ConfigMap: the options that are in force, the height at which training ends, and the
options that this Job added for the trainers of the install."""
CHECKED_ATTACKS = "flobc/checked-attacks"
"""The annotation with the attacks that fit the recorded division, as JSON. Checking one loads the task's data."""
_DIVISION_SETTINGS = ("shards", "partition", "validator-partition")
_MAX_ENTRIES_BYTES = 2**20 - 2**10
"""Kubernetes allows 1 MiB, of which the settings of the division need a little."""


def prepare_genesis(options: Sequence[str]) -> None:
    """Store the keys for a new chain, or check that an existing one can continue. Then create the claim CLAIM, if any.

    Args:
        options: The options of ``flobc ops genesis``, except those for trainers and data.

    Raises:
        FlobcError: If the values are refused, or Kubernetes fails.
    """
    client = open_namespace(read_labels())
    values = read_release_values()
    chain = client.find("configmaps", os.environ["CHAIN"])
    if chain is not None:
        _check_upgrade(client, chain, values)
    elif "GENERATION" in os.environ:
        raise UsageError(
            f"genesis.generation is {os.environ['GENERATION']}, but there is no ConfigMap {os.environ['CHAIN']}; let "
            "flobc ops continue-chain --release store it, or restore the value."
        )
    else:
        _require_provided(client)
        with tempfile.TemporaryDirectory() as folder:
            _create(client, options, values, Path(folder))

    # Tools that only render run the second Job even if the chain exists, and it cannot start without the claim.
    if "CLAIM" in os.environ:
        client.ensure_claim(json.loads(os.environ["CLAIM"]))


def publish_genesis(options: Sequence[str]) -> None:
    """Create a chain unless it exists: write its first model to the folder MODELS, and then store its genesis.

    Args:
        options: As for ``prepare_genesis``.

    Raises:
        FlobcError: If the values are refused, the volume belongs to another chain, or Kubernetes fails.
    """
    client = open_namespace(read_labels())
    if client.find("configmaps", os.environ["CHAIN"]) is not None:
        print("the chain exists already")
        return

    _require_provided(client)
    models = Path(os.environ["MODELS"])
    with tempfile.TemporaryDirectory() as folder:
        chain = _create(client, options, read_release_values(), Path(folder))
        _require_no_other_chain(models.parent, chain.entries["genesis"])
        _copy_first_vectors(chain.genesis, Path(folder, "chain", "initial"), models)
        if chain.operator is not None:
            ensure_invitation(client, chain.genesis, chain.operator, Path(folder))

    # All pods wait for this ConfigMap, so it comes last.
    client.create("configmaps", os.environ["CHAIN"], chain.entries, chain.annotations, texts=chain.division_settings)


def _require_no_other_chain(volume: Path, genesis: bytes) -> None:
    """Raise UsageError if the volume has the genesis of another chain.

    The validator would not start on this volume, and deleting the volume then would delete the only copy of the first
    model.
    """
    stored = volume / "genesis"
    if stored.exists() and stored.read_bytes() != genesis:
        raise UsageError(
            f"The first validator's volume belongs to another chain; restore its ConfigMap {os.environ['CHAIN']}, or "
            "delete this Job and the volume claims of the earlier release, and install again."
        )


def _copy_first_vectors(genesis: Genesis, source: Path, target: Path) -> None:
    """Copy the chain's first vectors piece by piece to a validator's folder of models."""
    try:
        target.mkdir(exist_ok=True)
        for digest in genesis.first_vectors:
            vector = FileModels(source).open(digest)
            assert vector is not None  # this Job has just written it
            FileModels(target).put_pieces(digest, vector)
    except OSError as error:
        raise DataError(
            f"Cannot copy the first model to the first validator's volume ({error.strerror}); check its free space "
            "and its owner."
        ) from error


def _check_upgrade(client: NamespaceClient, chain: StoredObject, values: ReleaseValues) -> None:
    """Refuse values or images that the chain cannot continue with. Helm has not replaced any pod yet."""
    name = os.environ["CHAIN"]
    genesis = require_supported(chain.entries["genesis"], name)
    values.require_same_chain(name, chain.annotations)
    validate_same_code(genesis.task, genesis.code)
    parse_capacity(os.environ["CAPACITY"]).require_room(genesis.model, genesis.params)
    if genesis.params.admission.mode == "allowlist":
        _require_founders(client, values)

    previous_division = read_division(chain.annotations)
    settings = {key: chain.entries[key].decode() for key in _DIVISION_SETTINGS}
    checked_attacks = json.loads(chain.annotations.get(CHECKED_ATTACKS, "[]"))
    division = divide_data(genesis, values, settings, previous_division, checked_attacks)

    if division != previous_division or (values.has_data and values.attacks != checked_attacks):
        client.annotate(name, _build_division_annotations(division, values))

    # ``flobc ops continue-chain`` stores only the genesis, because it does not read the operator's key.
    if "GENERATION" in os.environ and "OPERATOR_KEY" in os.environ:
        with tempfile.TemporaryDirectory() as folder:
            ensure_invitation(client, genesis, load_operator(client, Path(folder)), Path(folder))
    print("the chain exists already")


def _build_division_annotations(division: Division, values: ReleaseValues) -> dict[str, str]:
    checked_attacks = values.attacks if values.has_data else []
    return {DIVISION: division.encode(), CHECKED_ATTACKS: json.dumps(checked_attacks)}


def _require_founders(client: NamespaceClient, values: ReleaseValues) -> None:
    """Check that every trainer of the release has a key in the founders' Secret, as an allowlist requires."""
    keys = client.get("secrets", os.environ["TRAINER_KEYS"]).entries
    for trainer in values.list_trainers(values.trainers):
        if trainer.key_entry not in keys:
            raise UsageError(
                f"genesis.admission is allowlist, and {trainer.name} is not in the genesis, so it could not "
                "join; restore the trainers, or install another release for a new chain."
            )


@dataclass(frozen=True)
class _NewChain:
    """A chain whose keys are stored, with the operator's key and the contents of its ConfigMap."""

    genesis: Genesis
    operator: Identity | None
    entries: dict[str, bytes]
    annotations: dict[str, str]
    division_settings: dict[str, str]


def _create(client: NamespaceClient, options: Sequence[str], values: ReleaseValues, folder: Path) -> _NewChain:
    """Create a new chain below the temporary ``folder``, and store its keys in Kubernetes.

    Keys that are already in a Secret are reused. ``options`` are those of ``flobc ops genesis``.
    """
    root = folder / "chain"
    founders = list(values.list_trainers(values.founders))
    secrets = (
        _KeySecret("trainer", [trainer.key_entry for trainer in founders]),
        _KeySecret("validator", [f"validator-{index}" for index in range(len(values.validators))]),
    )

    missing_secrets = []
    for secret in secrets:
        if not secret.restore(client, root):
            missing_secrets.append(secret)

    has_operator = "OPERATOR_KEY" in os.environ
    operator_secret = client.find("secrets", os.environ["OPERATOR_KEY"]) if has_operator else None
    operator = _prepare_operator(operator_secret, folder) if has_operator else None

    first_options = list_first_options(values)
    operator_option = [] if operator is None else ["--operator", operator.public_key.hex()]
    trainer_names = ",".join(trainer.name for trainer in founders)
    name_options = ["--trainer-names", trainer_names, "--validator-names", ",".join(values.validators)]
    capacity_option = ["--capacity", os.environ["CAPACITY"]]
    create_chain(root, [*options, *first_options, *operator_option, *name_options, *capacity_option])

    genesis = load_genesis(root)
    settings = load_settings(root, genesis.params)
    print(f"the codec is {describe_codec(settings)}")
    division_settings = _choose_division_settings(values, settings)
    division = divide_data(genesis, values, division_settings, None)
    entries = _read_entries(root)

    # Refused values must leave no keys behind, so these are stored only now.
    for secret in missing_secrets:
        secret.store(client, root)
    if operator is not None and operator_secret is None:
        client.create("secrets", os.environ["OPERATOR_KEY"], {"operator": (folder / "operator").read_bytes()})

    annotations = {
        OPTIONS: " ".join(options),
        ROUNDS: os.environ.get("ROUNDS", "0"),
        FIRST_OPTIONS: " ".join(first_options),
        FIXED: json.dumps(values.fixed),
        **_build_division_annotations(division, values),
    }
    return _NewChain(genesis, operator, entries, annotations, division_settings)


def _read_entries(root: Path) -> dict[str, bytes]:
    """Return the files of the new chain in ``root`` that its ConfigMap holds: the genesis and any common examples.

    Raises:
        UsageError: If the common examples do not fit into a ConfigMap.
    """
    entries = {name: (root / name).read_bytes() for name in ("genesis", FILE_NAME) if (root / name).exists()}
    if FILE_NAME in entries and sum(map(len, entries.values())) > _MAX_ENTRIES_BYTES:
        raise UsageError(
            f"The common examples have {len(entries[FILE_NAME]):,} bytes, but a ConfigMap holds only 1 MiB; set "
            "--common-examples none in chain.options."
        )
    return entries


def _count_first_shards(values: ReleaseValues) -> int:
    """Return one shard for each trainer of the install, or for each founder if they all run elsewhere."""
    return values.trainers or values.founders


def list_first_options(values: ReleaseValues) -> list[str]:
    """Return the options with which ``flobc up`` would start these trainers."""
    options = ["--trainers", str(values.founders)]

    # ``flobc ops genesis`` divides the data into one shard per founder. If the release has another number of shards,
    # the command would check, and record the sizes of, shards that no trainer gets. So it gets no partition then.
    has_founders_shards = (values.shards or _count_first_shards(values)) == values.founders
    if values.fixed["data.partition"] and values.has_data and has_founders_shards:
        options += ["--partition", values.fixed["data.partition"]]
    return options


def _choose_division_settings(values: ReleaseValues, resolved: ResolvedSettings) -> dict[str, str]:
    """Return the ConfigMap entries that say how the data is divided: the number of shards and both partitions.

    The partitions come from ``resolved``, the new chain's settings, because a task or a preset may have chosen them.
    """
    num_shards = values.shards or _count_first_shards(values)
    has_sites = resolved.validator_partition == BY_SITE or resolved.sizes == SHARD_SIZES
    if has_sites and num_shards != values.founders:
        raise UsageError(
            f"The task {resolved.task} has one site for each of the {values.founders} founders, but the data would "
            f"have {num_shards} shards; omit data.shards and genesis.founders."
        )

    return {
        "shards": str(_count_first_shards(values)),
        "partition": values.fixed["data.partition"] or resolved.partition,
        "validator-partition": resolved.validator_partition,
    }


@dataclass(frozen=True)
class _KeySecret:
    """The Secret with the keys of a role's members. ``entries`` are their names in it, in the order of the nodes."""

    role: str
    entries: Sequence[str]

    @property
    def name(self) -> str:
        return os.environ[f"{self.role.upper()}_KEYS"]

    def restore(self, client: NamespaceClient, root: Path) -> bool:
        """Write the stored keys to where ``flobc ops genesis`` expects them, and return whether the Secret exists."""
        secret = client.find("secrets", self.name)
        if secret is None:
            return False

        require_keys(self.name, secret.entries, self.entries)
        for entry, path in self._list_files(root).items():
            write_private(path, secret.entries[entry])
        return True

    def store(self, client: NamespaceClient, root: Path) -> None:
        """Create the Secret from the keys that ``flobc ops genesis`` has made."""
        keys = {entry: path.read_bytes() for entry, path in self._list_files(root).items()}
        client.create("secrets", self.name, keys, immutable=self.role != "validator")  # an upgrade may add validators

    def _list_files(self, root: Path) -> dict[str, Path]:
        return {entry: root / "nodes" / f"{self.role}-{index}" / "key" for index, entry in enumerate(self.entries)}


def _require_provided(client: NamespaceClient) -> None:
    """Check that the Secrets that the Helm values name (PROVIDED) exist, instead of creating others with their names.

    Raises:
        TransientError: If one is missing, because a store such as Vault may still deliver it.
        UsageError: If the invitation is missing.
    """
    missing_secrets = [name for name in os.environ.get("PROVIDED", "").split() if client.find("secrets", name) is None]
    if os.environ.get("INVITATION") in missing_secrets:
        raise UsageError(
            f"The Secret {os.environ['INVITATION']} does not exist, and an invitation can be signed only for an "
            "existing chain. Omit genesis.invitation.existingSecret, so that this Job signs one."
        )
    if missing_secrets:
        raise TransientError(
            f"The values name Secrets that do not exist yet: {', '.join(missing_secrets)}; create them.", RETRY_S
        )


def create_chain(root: Path, options: Sequence[str]) -> None:
    """Run ``flobc ops genesis`` as a process; it parses the options and reports errors itself."""
    command = [sys.executable, "-m", "flobc.cli.main", "ops", "genesis", "--quiet", "--dir", str(root), *options]
    process = subprocess.run(command, check=False, stdout=subprocess.DEVNULL)
    if process.returncode:
        raise SystemExit(process.returncode)


def require_keys(secret: str, present: Collection[str], nodes: Sequence[str]) -> None:
    """Check that a Secret has a key for each node.

    Raises:
        UsageError: If ``present``, the Secret's entries, lacks one of ``nodes``.
    """
    missing = [node for node in nodes if node not in present]
    if missing:
        raise UsageError(
            f"The Secret {secret} lacks {', '.join(missing)}; create them with `flobc ops member keygen` and add them."
        )


def write_private(path: Path, content: bytes) -> None:
    """Write a file that only its owner can read."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.touch(0o600)
    path.write_bytes(content)


def load_operator(client: NamespaceClient, folder: Path) -> Identity:
    """Return the operator's stored key, whose file it writes to ``folder``.

    Raises:
        UsageError: If the Secret does not exist.
    """
    write_private(folder / "operator", client.get("secrets", os.environ["OPERATOR_KEY"]).entries["operator"])
    return load_key_file(folder / "operator")


def _prepare_operator(secret: StoredObject | None, folder: Path) -> Identity:
    """Write the operator's stored key to ``folder``, or a new one if there is no Secret yet, and return it."""
    if secret is None:
        return create_key_file(folder / "operator")
    write_private(folder / "operator", secret.entries["operator"])
    return load_key_file(folder / "operator")


def ensure_invitation(client: NamespaceClient, genesis: Genesis, operator: Identity, folder: Path) -> None:
    """Sign and store an invitation to the chain, unless one exists.

    Raises:
        UsageError: If the stored invitation is for another chain. This happens if an earlier Job failed before it
            stored its chain.
    """
    name = os.environ["INVITATION"]
    path = folder / "invitation"
    secret = client.find("secrets", name)

    if secret is None:
        max_joins = int(os.environ["MAX_JOINS"])
        until_height = int(os.environ["UNTIL_HEIGHT"])
        create_invitation(path, build_initial_state(genesis), operator, max_joins, until_height)
        client.create("secrets", name, {"invitation": path.read_bytes()})
        return

    write_private(path, secret.entries["invitation"])
    try:
        load_invitation(path, genesis)
    except UsageError as error:
        raise UsageError(
            f"The Secret {name} holds an invitation to another chain; delete it and try again. {error}"
        ) from error
