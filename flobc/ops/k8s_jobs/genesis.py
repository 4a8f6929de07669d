"""Creates a chain's genesis and keys, and stores them in Kubernetes.

Every step is idempotent and reuses stored keys. All pods wait for the ConfigMap with the genesis, so it is stored last.
If OPERATOR_KEY is set, new trainers need an invitation to join, and the Job stores one.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Collection, Sequence
from pathlib import Path

from flobc.adapters.filesystem.key_files import create_key_file, load_key_file
from flobc.adapters.filesystem.stores import FileModels
from flobc.chain.genesis_file import load_genesis_file
from flobc.chain.invitations import create_invitation, load_invitation
from flobc.chain.run_directory import load_genesis
from flobc.config.directories import get_data_directory
from flobc.errors import TransientError, UsageError
from flobc.learning.task_api.capabilities import DataDependentTask, has_capability
from flobc.learning.task_api.model_digest import compute_model_digest
from flobc.learning.tasks.registry import get_agreed_task
from flobc.learning.user_code.task_code import validate_same_code
from flobc.ops.k8s_jobs.api_client import RETRY_S, NamespaceClient
from flobc.ops.k8s_jobs.upgrade_check import require_supported
from flobc.preparation.data_shards import find_source
from flobc.preparation.genesis_builder import compute_first_model
from flobc.protocol.consensus.state import build_initial_state
from flobc.protocol.genesis import Genesis
from flobc.protocol.identity import Identity

ROLES = ("trainer", "validator")
OPTIONS = "flobc/options"
ROUNDS = "flobc/rounds"
"""Annotations of the chain's ConfigMap: the options that are in force, and the height at which training ends."""
_CHANGEABLE = re.compile(r"--validators \d+ (--admission \S+).*")


def publish_genesis(options: Sequence[str]) -> None:
    """Create and store the chain unless it exists. ``options`` are passed to ``flobc ops genesis``.

    **Raises** FlobcError.
    """
    client = NamespaceClient()
    chain = os.environ["CHAIN"]
    config_map = client.find("configmaps", chain)
    if config_map is not None:
        require_same_chain(chain, config_map.annotations.get(OPTIONS), options)
        stored = require_supported(config_map.entries["genesis"], chain)
        validate_same_code(stored.task, stored.code)  # before any pod is replaced
        print("the chain exists already")
        return
    _require_provided(client)
    with tempfile.TemporaryDirectory() as folder:
        root = Path(folder) / "chain"
        missing = [role for role in ROLES if not _lay_out_keys(client, root, role, options)]
        operator = _ensure_operator(client, Path(folder)) if "OPERATOR_KEY" in os.environ else None
        create_chain(root, [*options, *([] if operator is None else ["--operator", operator.public_key.hex()])])
        for role in missing:  # an upgrade may add validators
            keys = _read_keys(root, role)
            client.create("secrets", os.environ[f"{role.upper()}_KEYS"], keys, immutable=role != "validator")
        if operator is not None:
            keep_invitation(client, load_genesis(root), operator, Path(folder))
        annotations = {OPTIONS: " ".join(options), ROUNDS: os.environ.get("ROUNDS", "0")}
        client.create("configmaps", chain, {"genesis": (root / "genesis").read_bytes()}, annotations)


def _require_provided(client: NamespaceClient) -> None:
    """Check that the Secrets exist that the Helm values name (PROVIDED), instead of creating others with their names.

    **Raises** TransientError, because a store such as Vault may still deliver them. **Raises** UsageError for a missing
    invitation.
    """
    missing = [name for name in os.environ.get("PROVIDED", "").split() if client.find("secrets", name) is None]
    if os.environ.get("INVITATION") in missing:
        raise UsageError(
            f"The Secret {os.environ['INVITATION']} does not exist, and an invitation can be signed only for an "
            "existing chain. Omit genesis.invitation.existingSecret, so that this Job signs one."
        )
    if missing:
        raise TransientError(
            f"The values name Secrets that do not exist yet: {', '.join(missing)}; create them.", RETRY_S
        )


def build_first_model(arguments: Sequence[str]) -> None:
    """Compute a chain's first model again, as its creator did. The arguments are GENESIS, FOLDER and SEED.

    Every validator does this, because a model is too large for a ConfigMap. **Raises** UsageError if this machine
    computes another model.
    """
    genesis = load_genesis_file(Path(arguments[0]))
    models = FileModels(Path(arguments[1]))
    if models.get(genesis.initial_model) is not None:
        return
    task = get_agreed_task(genesis.task, genesis.code)
    if has_capability(task, DataDependentTask):
        task.describe_with(find_source(get_data_directory(), int(arguments[2])))
    first = compute_first_model(task, genesis.model, int(arguments[2]))
    if compute_model_digest(first, genesis.model.chunk_size) != genesis.initial_model:
        raise UsageError(
            f"With the seed {arguments[2]}, this machine computes another first model than the chain's; correct "
            "chain.seed, or run validators on machines with the processor type on which the chain was created."
        )
    models.put(genesis.initial_model, first)


def create_chain(root: Path, options: Sequence[str]) -> None:
    """Run ``flobc ops genesis`` as a process; it parses the options and reports errors itself."""
    command = [sys.executable, "-m", "flobc.cli.main", "ops", "genesis", "--quiet", "--dir", str(root), *options]
    done = subprocess.run(command, check=False, stdout=subprocess.DEVNULL)
    if done.returncode:
        raise SystemExit(done.returncode)


def require_same_chain(chain: str, before: str | None, options: Sequence[str]) -> None:
    """Check that the Helm values still have the chain's task, seed, founders and admission. **Raises** UsageError."""
    now = " ".join(options)
    if before and _CHANGEABLE.sub(r"\1", before) != _CHANGEABLE.sub(r"\1", now):
        raise UsageError(
            f"The values say '{now}', but the chain in ConfigMap {chain} has '{before}', and its task, seed, founders "
            "and admission cannot change; restore the values, or install another release for a new chain."
        )


def _lay_out_keys(client: NamespaceClient, root: Path, role: str, options: Sequence[str]) -> bool:
    """Write a role's stored keys into the folders in which ``flobc ops genesis`` expects them.

    Return whether there is a Secret with keys. **Raises** UsageError when the Secret lacks a key.
    """
    name = os.environ[f"{role.upper()}_KEYS"]
    secret = client.find("secrets", name)
    if secret is None:
        return False
    count = int(options[options.index(f"--{role}s") + 1])
    require_keys(name, secret.entries, [f"{role}-{index}" for index in range(count)])
    for node, key in secret.entries.items():
        write_private(root / "nodes" / node / "key", key)
    return True


def _read_keys(root: Path, role: str) -> dict[str, bytes]:
    return {path.parent.name: path.read_bytes() for path in sorted((root / "nodes").glob(f"{role}-*/key"))}


def require_keys(secret: str, present: Collection[str], nodes: Sequence[str]) -> None:
    """Check that a Secret has a key for each node. **Raises** UsageError."""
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
    """Return the operator's stored key. **Raises** UsageError when there is none."""
    write_private(folder / "operator", client.get("secrets", os.environ["OPERATOR_KEY"]).entries["operator"])
    return load_key_file(folder / "operator")


def _ensure_operator(client: NamespaceClient, folder: Path) -> Identity:
    if client.find("secrets", os.environ["OPERATOR_KEY"]) is None:
        create_key_file(folder / "new-operator")
        entries = {"operator": (folder / "new-operator").read_bytes()}
        client.create("secrets", os.environ["OPERATOR_KEY"], entries)
    return load_operator(client, folder)


def keep_invitation(client: NamespaceClient, genesis: Genesis, operator: Identity, folder: Path) -> None:
    """Sign and store an invitation to the chain, unless one exists.

    **Raises** UsageError when the stored invitation is for another chain. This happens if an earlier Job failed before
    it stored its chain.
    """
    name = os.environ["INVITATION"]
    path = folder / "invitation"
    stored = client.find("secrets", name)
    if stored is None:
        create_invitation(
            path, build_initial_state(genesis), operator, int(os.environ["MAX_JOINS"]), int(os.environ["UNTIL_HEIGHT"])
        )
        client.create("secrets", name, {"invitation": path.read_bytes()})
        return
    write_private(path, stored.entries["invitation"])
    try:
        load_invitation(path, genesis)
    except UsageError as error:
        raise UsageError(
            f"The Secret {name} holds an invitation to another chain; delete it and try again. {error}"
        ) from error
