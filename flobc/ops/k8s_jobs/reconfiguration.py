"""The Jobs that change a release's number of validators. ``helm upgrade`` runs them before it updates the pods.

The Job ``begin`` stores the plan and stops all validators. The Job ``approve`` runs once for each validator, on the
validator's volume, and stores its approval. The Job ``complete`` assembles the successor chain. Every step is
idempotent. All pods wait for the successor's ConfigMap, so it is stored last. If the chain has an operator,
OPERATOR_KEY is set. The operator's key then signs the plan, because validators approve no other plan automatically.
"""

from __future__ import annotations

import hashlib
import os
import tempfile
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

from flobc.adapters.filesystem.key_files import create_key_file, load_key_file
from flobc.chain.readers.remote_ledgers import LedgerReader, RemoteReader
from flobc.chain.reconfiguration import assemble_successor
from flobc.chain.verification import verify_chain
from flobc.errors import DataError, TransientError, UsageError
from flobc.ops.k8s_jobs.api_client import RETRY_S, NamespaceClient, StoredObject, require_room
from flobc.ops.k8s_jobs.genesis import VALIDATORS, keep_invitation, load_operator, require_keys, write_private
from flobc.ops.local.reconfiguration import approve_or_explain, build_automatic_plan, sign_plan, validate_automatic
from flobc.ops.polling import wait_until
from flobc.protocol.encoding import decode, encode
from flobc.protocol.genesis import Genesis, Plan, get_chain_id
from flobc.protocol.messages import Approve
from flobc.runtime.settings import LedgerSettings, load_settings, split_addresses

PODS_END_S = 240
GROWTH_BYTES = 60_000
"""How much larger a successor's genesis can be than the old one. It adds trainers, a certificate and approvals."""
MODELS = 3
"""How many models each validator stores with its approval. Ledgers may lack the newest ones when validators stop."""
MODELS_BYTES = 680_000
"""Limit for the total size of the models that are stored with an approval. One ConfigMap contains both."""


def begin_reconfiguration(_: Sequence[str]) -> None:
    """Store the new validators' keys and the plan, then stop all validators so that they can approve it.

    **Raises** FlobcError.
    """
    client = NamespaceClient()
    if _is_complete(client):
        return
    _require_blocks()
    _store_plan(client, int(os.environ["VALIDATORS"]))
    # Delete the StatefulSet instead of scaling it to 0: Helm creates it again for the successor. After scaling, this
    # Job would own the field `replicas`, and Helm 4 would refuse to set it.
    print("stopping validators")
    client.delete_stateful_set(os.environ["STATEFUL_SET"])
    try:
        wait_until(lambda: not client.count_pods(os.environ["SELECTOR"]), "the validators' pods to end", PODS_END_S)
    except TransientError as error:  # another try would only wait as long again
        raise UsageError(f"{error} See with kubectl describe what keeps the pods.") from error


def _is_complete(client: NamespaceClient) -> bool:
    if client.find("configmaps", os.environ["NEXT"]) is None:
        return False
    print("the successor exists already")
    return True


def _require_blocks() -> None:
    """Check that the chain has a block. Only validators that have sealed a block can approve a successor."""
    tls = load_settings(LedgerSettings).build_tls()
    with closing(LedgerReader(split_addresses(os.environ["LEDGERS"]), tls)) as reader:
        if not reader.height:
            raise UsageError("The chain has no block yet, so no validator can approve a successor; wait for one.")


def _store_plan(client: NamespaceClient, count: int) -> None:
    """Store keys and plan unless they exist.

    **Raises** UsageError if another plan exists, because approvals are final.
    """
    name = os.environ["PLAN"]
    stored = client.find("configmaps", name)
    if stored is not None:
        before = stored.annotations.get(VALIDATORS)
        if before != str(count):
            raise UsageError(
                f"A reconfiguration to {before} validators was started (ConfigMap {name}) and cannot be undone; set "
                f"validators.replicas to {before} and upgrade, then set it to {count}."
            )
        return
    chain = client.get("configmaps", os.environ["CHAIN"]).entries
    by_hand = "create the successor by hand (docs/reconfiguration.md)"
    if not any(entry.endswith(".model") for entry in chain):
        raise UsageError(f"This chain's models do not fit into a ConfigMap, so the chart cannot replace it; {by_hand}.")
    require_room(sum(map(len, chain.values())) + GROWTH_BYTES, by_hand)
    with tempfile.TemporaryDirectory() as folder:
        plan = build_automatic_plan(decode(Genesis, chain["genesis"]), _ensure_keys(client, Path(folder), count))
        entries = {"plan": encode(plan)}
        if "OPERATOR_KEY" in os.environ:
            entries["signature"] = sign_plan(plan, load_operator(client, Path(folder)))
    client.create("configmaps", name, entries, {VALIDATORS: str(count)})


def _ensure_keys(client: NamespaceClient, folder: Path, count: int) -> list[bytes]:
    """Return the public keys of the successor's validators; create and store missing keys.

    **Raises** UsageError when a Secret of your own (``existingKeysSecret``) lacks a key.
    """
    name = os.environ["NEXT_KEYS"]
    nodes = [f"validator-{index}" for index in range(count)]
    stored = client.find("secrets", name)
    if stored is not None:
        require_keys(name, stored.entries, nodes)
    keys = (stored or client.get("secrets", os.environ["KEYS"])).entries
    for node in nodes:
        if node in keys:
            write_private(folder / node, keys[node])
        else:
            create_key_file(folder / node)
    if stored is None:
        client.create("secrets", name, {node: (folder / node).read_bytes() for node in nodes})
    return [load_key_file(folder / node).public_key for node in nodes]


def approve_reconfiguration(_: Sequence[str]) -> None:
    """Let this volume's validator approve the plan. Then store its approval and its newest models in a ConfigMap.

    A validator that cannot approve prints the reason and exits with 0, because a quorum of the others is enough.

    **Raises** UsageError when the plan must not be approved automatically.
    """
    client = NamespaceClient()
    name = os.environ["APPROVAL"]
    if client.find("configmaps", name) is not None:
        print("this validator has approved already")
        return
    data = Path(os.environ.get("DATA", "/data"))
    chain = Path(os.environ.get("CHAIN", "/chain"))
    folder = Path(os.environ.get("PLAN", "/plan"))
    genesis = (chain / "genesis").read_bytes()
    signature = folder / "signature"
    parent = decode(Genesis, genesis)
    plan = decode(Plan, (folder / "plan").read_bytes())
    validate_automatic(parent, plan, signature.read_bytes() if signature.exists() else b"")
    own = data / "genesis"
    if not own.exists() or own.read_bytes() != genesis:
        print("This validator does not approve: its volume belongs to another chain, so its last seal is unknown.")
        return
    approval = approve_or_explain(parent, plan, data / "keys" / f"validator-{os.environ['INDEX']}", data, print)
    if approval is not None:
        client.create("configmaps", name, {"approval": encode(approval), **_read_models(data / "models")})


def _read_models(folder: Path) -> dict[str, bytes]:
    """Return a validator's newest models that fit into the ConfigMap."""
    models = {}
    room_bytes = MODELS_BYTES
    for path in sorted(folder.glob("*.model"), key=lambda path: path.stat().st_mtime, reverse=True)[:MODELS]:
        room_bytes -= path.stat().st_size
        if room_bytes >= 0:
            models[path.name] = path.read_bytes()
    return models


def complete_reconfiguration(_: Sequence[str]) -> None:
    """Verify the old chain, assemble its successor from the approvals, and store it. **Raises** FlobcError."""
    client = NamespaceClient()
    if _is_complete(client):
        return
    chain, plan = (client.get("configmaps", os.environ[name]) for name in ("CHAIN", "PLAN"))
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        approvals = _collect_approvals(client, folder / "models")
        try:
            genesis = _assemble(decode(Genesis, chain.entries["genesis"]), plan, approvals, folder)
        except DataError as error:  # ledgers may still be catching up
            raise TransientError(str(error), RETRY_S) from error
        if "OPERATOR_KEY" in os.environ:  # invitations are valid for one chain only
            keep_invitation(client, genesis, load_operator(client, folder), folder)
        entries = _collect_entries(chain.entries["genesis"], chain.entries.get("ancestors", b""), folder / "next")
    client.create("configmaps", os.environ["NEXT"], entries, {VALIDATORS: str(len(genesis.validators))})


def _assemble(parent: Genesis, plan: StoredObject, approvals: Sequence[Approve], folder: Path) -> Genesis:
    """Write the successor into ``folder/next``. Reads the log from Kafka with a ledger's access rights."""
    settings = load_settings(LedgerSettings)
    ledgers = split_addresses(os.environ["LEDGERS"])
    kafka = settings.build_kafka("reconfiguration")
    with closing(RemoteReader(ledgers, settings.build_tls(), kafka, [folder / "models"])) as reader:
        if get_chain_id(reader.genesis) != get_chain_id(parent):
            raise DataError(f"The ledgers at {reader.name} serve another chain; wait until they serve this one.")
        report = verify_chain(reader, full=False)
        print(f"verified the old chain up to block {report.height}")
        genesis = assemble_successor(reader, decode(Plan, plan.entries["plan"]), approvals, folder / "next")
    start = genesis.parent.header.height if genesis.parent else 0
    print(f"the successor {get_chain_id(genesis).hex()} starts from block {start}")
    return genesis


def _collect_approvals(client: NamespaceClient, models: Path) -> list[Approve]:
    """Return the stored approvals, and write the models that are stored with them into the folder ``models``."""
    models.mkdir()
    approvals = []
    for name in os.environ["APPROVALS"].split(","):
        stored = client.find("configmaps", name)
        if stored is None:
            print(f"no approval in {name}")
            continue
        approvals.append(decode(Approve, stored.entries["approval"]))
        for entry, content in stored.entries.items():
            if entry.endswith(".model"):
                (models / entry).write_bytes(content)
    return approvals


def _collect_entries(parent: bytes, ancestors: bytes, successor: Path) -> dict[str, bytes]:
    """Return the contents of the successor's ConfigMap: genesis, first model, parent and ancestors.

    ``ancestors`` lists the digests of all earlier geneses. These digests identify volumes of earlier chains, so that
    the successor can use these volumes.

    **Raises** UsageError when the contents do not fit.
    """
    paths = [successor / "genesis", *sorted((successor / "initial").glob("*.model"))]
    entries = {path.name: path.read_bytes() for path in paths}
    entries |= {"parent": parent, "ancestors": ancestors + hashlib.sha256(parent).hexdigest().encode() + b"\n"}
    require_room(sum(map(len, entries.values())), "the chart cannot create this successor")
    return entries
