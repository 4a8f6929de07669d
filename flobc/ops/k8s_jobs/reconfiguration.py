"""Makes a running chain follow a release's values: the number of validators, and the rules in ``chain``.

``approve_values`` runs before Helm changes any pod, and ``await_values`` afterwards. Annotations of the chain's
ConfigMap say which options are in force and which change is under way. If the options are the same, neither Job needs a
server, so an upgrade can repair a release that is down. Changes made with ``flobc ops reconfigure`` then stay too.

A tool that ignores hooks starts all Jobs at once, together with its changes of pods. An admission policy then refuses
fewer validators, and ``approve_values`` scales their StatefulSets down instead (SCALE_DOWN: replicas by name, as JSON).
"""

from __future__ import annotations

import json
import math
import os
import re
import tempfile
import time
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path

from flobc.adapters.filesystem.key_files import create_key_file, load_key_file
from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.adapters.kafka import KafkaTopic
from flobc.adapters.kubernetes.namespace import NamespaceClient
from flobc.chain.block_checks import read_certified_state
from flobc.chain.reconfiguration import Changes, build_plan, send_approvals, wait_for_plan
from flobc.chain.run_directory import load_genesis
from flobc.errors import TransientError, UsageError
from flobc.learning.task_api.train_settings import decode_budget, decode_train_settings
from flobc.ops.k8s_jobs.connection import open_namespace
from flobc.ops.k8s_jobs.genesis import FIRST_OPTIONS, OPTIONS, ROUNDS, create_chain, require_keys, write_private
from flobc.ops.k8s_jobs.release_values import read_release_values
from flobc.ops.polling import wait_until
from flobc.ports.topics import Topic, get_topic_names
from flobc.protocol.configuration import Configuration, Plan, get_first_configuration
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.encoding import decode, encode
from flobc.protocol.genesis import Genesis
from flobc.protocol.identity import Identity
from flobc.protocol.params import omit_agreements
from flobc.runtime.settings import find_kafka, find_tls, split_addresses

NEXT_OPTIONS = "flobc/next-options"
NEXT_PLAN = "flobc/next-plan"
"""The annotations of a change that is under way: the options, and the plan in hexadecimal."""

ANSWER_S = 60.0
SETTLE_S = 30.0
APPROVAL_S = 180.0
_AGREEMENTS = ("--sizes", "--known-to-differ")
"""The Job has no trainer's key, so it cannot change what these options say about single trainers."""


def approve_values(options: Sequence[str]) -> None:
    """Let the release's validators approve what ``options`` change. These are the options of ``flobc ops genesis``.

    If validators leave, return only when they have left, because their pods are deleted next.

    Raises:
        UsageError: If the change is not possible. The chain is then as before.
        TransientError: If Kubernetes or Kafka fails.
    """
    client = open_namespace()
    _approve(client, options)

    for name, count in json.loads(os.environ.get("SCALE_DOWN", "{}")).items():
        if client.get_replicas(name) > count:
            client.set_replicas(f"statefulsets/{name}", count)


def _approve(client: NamespaceClient, options: Sequence[str]) -> None:
    chain = client.get("configmaps", os.environ["CHAIN"])
    wanted = " ".join(options)
    earlier = [chain.annotations[name] for name in (OPTIONS, NEXT_OPTIONS) if name in chain.annotations]
    if all(text == wanted for text in earlier) and NEXT_PLAN not in chain.annotations:
        print("the values change nothing of the chain")
        return

    _validate_change(earlier, wanted)
    read_release_values().require_same_chain(os.environ["CHAIN"], chain.annotations)

    genesis = decode(Genesis, chain.entries["genesis"])
    with tempfile.TemporaryDirectory() as folder, closing(_open_ledger()) as ledger:
        asked = None
        changes_rules = any(_omit_validators(text.split(" ")) != _omit_validators(options) for text in earlier)
        if changes_rules:
            first_options = chain.annotations[FIRST_OPTIONS].split()
            asked = _build_configuration(genesis, [*options, *first_options], Path(folder) / "chain")

        safe = max(reversed(earlier), key=_count_validators)  # these values delete no pod that may be needed
        try:
            state = _read_state(genesis, ledger)
        except TransientError as error:
            if safe == wanted:
                print("no ledger answers, so the earlier change stays approved; this upgrade may repair the release")
                return
            raise UsageError(
                "The chain can change only while it runs. Repair the release first, with the validators and "
                f"the rules of '{safe}'. {error}"
            ) from error

        deletes_pods = _count_validators(wanted) < _count_validators(safe)
        upgrade = _Upgrade(client, chain.annotations, options, deletes_pods, ledger)
        upgrade.approve(state, asked, Path(folder))


def _validate_change(earlier: Sequence[str], wanted: str) -> None:
    """Refuse a change from the ``earlier`` options that this Job may not approve, or cannot."""
    if os.environ["AUTO_APPROVE"] != "true":
        raise UsageError(
            f"The values change the chain from '{earlier[0]}' to '{wanted}', but "
            "reconfiguration.autoApprove is false; set it to true, or restore the values."
        )

    for flag in _AGREEMENTS:
        flag_values = re.compile(rf"{flag}[ =](.+?)(?= --|$)")
        if any(flag_values.findall(text) != flag_values.findall(wanted) for text in earlier):
            raise UsageError(
                f"chain.options change {flag}, which applies only to a new chain; restore it, and make the change "
                f"with flobc ops reconfigure propose {flag}."
            )


@dataclass(frozen=True)
class _Upgrade:
    """An upgrade or rollback.

    Attributes:
        client: Reaches the chain's ConfigMap and the validators' Secret.
        annotations: Those of the chain's ConfigMap before the upgrade.
        options: The options of ``flobc ops genesis`` that the new values stand for.
        deletes_pods: Whether Helm will delete validators' pods afterwards.
        ledger: Reads the chain's certified state.
    """

    client: NamespaceClient
    annotations: Mapping[str, str]
    options: Sequence[str]
    deletes_pods: bool
    ledger: LedgerClient

    def approve(self, state: ChainState, asked: Configuration | None, folder: Path) -> None:
        """Approve the validators of the options, and the params and training of ``asked``; None keeps the chain's.

        Keys go to ``folder``.
        """
        genesis = state.genesis
        text = " ".join(self.options)
        keys, created = _load_keys(self.client, _count_validators(text), folder)

        with KafkaTopic(find_kafka(os.environ["FLOBC_KAFKA"], "reconfigure"), get_topic_names(genesis)[0]) as log:
            if NEXT_PLAN in self.annotations:
                timeout_s = math.inf if self.deletes_pods else SETTLE_S
                state = _withdraw(genesis, self.ledger, log, state, list(keys.values()), timeout_s)

            plan = _build_plan(state, keys, _count_validators(text), asked or state.configuration)
            if plan is None:
                _record(self.client, self.options)
                return
            self._require_blocks(state)

            # The keys and the plan are stored first, so that a later Job can finish or withdraw what was approved.
            if created:
                self.client.add_entries(os.environ["VALIDATOR_KEYS"], created)
            self.client.annotate(os.environ["CHAIN"], {NEXT_OPTIONS: text, NEXT_PLAN: encode(plan).hex()})
            send_approvals(log, state, plan, _list_in_force(state, list(keys.values())))
        print(f"approved as of block {state.height}: {len(plan.configuration.validators)} validators")

        # A plan with new validators waits for their pods, which Helm has yet to create.
        if set(plan.configuration.validators) < set(state.validators):
            _wait(genesis, self.ledger, plan)

    def _require_blocks(self, state: ChainState) -> None:
        # Until Helm changes the pods, they run with the earlier value.
        rounds = self.annotations.get(ROUNDS, "0") if self.deletes_pods else os.environ["ROUNDS"]
        if 0 < int(rounds) <= state.height:
            raise UsageError(
                f"Training has ended at block {state.height}, so no block could change the chain; raise rounds in an "
                "upgrade of its own first."
            )


def await_values(options: Sequence[str]) -> None:
    """Wait until a block has carried out what ``approve_values`` approved. Helm's ``--timeout`` limits the wait.

    Raises:
        UsageError: If the validators approved another plan meanwhile, or do not approve this one.
    """
    client = open_namespace()
    _wait_for_approval(client, " ".join(options))
    client.annotate(os.environ["CHAIN"], {ROUNDS: os.environ["ROUNDS"]})

    chain = client.get("configmaps", os.environ["CHAIN"])
    if chain.annotations.get(NEXT_OPTIONS) == " ".join(options):
        plan = decode(Plan, bytes.fromhex(chain.annotations[NEXT_PLAN]))
        with closing(_open_ledger()) as ledger:
            _wait(decode(Genesis, chain.entries["genesis"]), ledger, plan)
        _record(client, options)


def _wait_for_approval(client: NamespaceClient, options: str) -> None:
    def is_approved() -> bool:
        annotations = client.get("configmaps", os.environ["CHAIN"]).annotations
        return options in (annotations.get(OPTIONS, options), annotations.get(NEXT_OPTIONS))

    try:
        wait_until(is_approved, "the approval", APPROVAL_S)
    except TransientError as error:  # retries would keep this Job, and so block the one for corrected values
        raise UsageError(f"The validators have not approved '{options}'; see the log of the approve Job.") from error


def _record(client: NamespaceClient, options: Sequence[str]) -> None:
    client.annotate(os.environ["CHAIN"], {OPTIONS: " ".join(options), NEXT_OPTIONS: None, NEXT_PLAN: None})
    print("the chain is as the values say")


def _open_ledger() -> LedgerClient:
    addresses = split_addresses(os.environ["LEDGERS"])
    if not addresses:
        raise UsageError("The chain can change only while a ledger runs; raise ledgers.replicas first.")
    return LedgerClient(addresses, find_tls())


def _read_state(genesis: Genesis, ledger: LedgerClient) -> ChainState:
    """Return the newest certified state, or raise TransientError if no ledger answers for a while."""
    return wait_until(lambda: read_certified_state(genesis, ledger), "a ledger", ANSWER_S)


def _count_validators(options: str) -> int:
    return int(options.partition("--validators ")[2].split()[0])


def _omit_validators(options: Sequence[str]) -> str:
    index = options.index("--validators")
    return " ".join([*options[:index], *options[index + 2 :]])


def _build_configuration(genesis: Genesis, options: Sequence[str], root: Path) -> Configuration:
    """Return the configuration of a new chain with these options.

    Raises:
        UsageError: If that chain differs in something that no plan can change.
    """
    operator = genesis.params.admission.operator
    if operator:
        options = [*options, "--operator", operator.hex()]
    create_chain(root, options)
    other = load_genesis(root)

    fixed = _list_fixed(genesis)
    for what, value in _list_fixed(other).items():
        if value != fixed[what]:
            raise UsageError(
                f"chain.options change {what}, which is fixed for the life of a chain; restore them, or install "
                "another release for a new chain."
            )
    return get_first_configuration(other)


def _list_fixed(genesis: Genesis) -> dict[str, object]:
    return {
        "the local optimizer": decode_train_settings(genesis.training).optimizer,
        "the privacy budget": decode_budget(genesis.training),
        "the model": genesis.model,
        "the task": genesis.task,
    }


def _load_keys(client: NamespaceClient, count: int, folder: Path) -> tuple[dict[str, Identity], dict[str, bytes]]:
    """Return all keys of the release's validators by name, at least ``count``, and the files of those that are new."""
    name = os.environ["VALIDATOR_KEYS"]
    stored = client.get("secrets", name).entries
    wanted = [f"validator-{index}" for index in range(count)]
    if os.environ.get("PROVIDED") == name:
        require_keys(name, stored, wanted)

    for node, key in stored.items():
        write_private(folder / "keys" / node, key)

    created = {}
    for node in wanted:
        if node not in stored:
            create_key_file(folder / "keys" / node)
            created[node] = (folder / "keys" / node).read_bytes()

    keys = {path.name: load_key_file(path) for path in (folder / "keys").glob("validator-*")}
    return keys, created


def _list_in_force(state: ChainState, keys: Sequence[Identity]) -> list[Identity]:
    return [key for key in keys if key.public_key in state.validators]


def _build_plan(state: ChainState, keys: Mapping[str, Identity], count: int, asked: Configuration) -> Plan | None:
    """Return the plan for the first ``count`` keys and the params and training of ``asked``; None if in force.

    Validators of other parties stay.

    Raises:
        UsageError: If the release has the keys of fewer validators than a quorum.
    """
    present = {key.public_key for key in _list_in_force(state, list(keys.values()))}
    wanted = {keys[f"validator-{index}"].public_key for index in range(count)}
    training = decode_train_settings(asked.training)
    has_training = training == decode_train_settings(state.configuration.training)
    if wanted == present and has_training and omit_agreements(asked.params) == omit_agreements(state.params):
        return None

    if len(present) < state.quorum:
        raise UsageError(
            f"This release has the keys of {len(present)} of the chain's {len(state.validators)} validators, but "
            f"{state.quorum} must approve a change; make it with flobc ops reconfigure first."
        )

    pods = read_release_values().validators
    names = {keys[f"validator-{index}"].public_key: pods[index] for index in range(count)}
    changes = Changes(wanted - present, present - wanted, training=training, names=names)
    return build_plan(state, changes, asked.params)


def _withdraw(
    genesis: Genesis, ledger: LedgerClient, log: Topic, state: ChainState, keys: Sequence[Identity], timeout_s: float
) -> ChainState:
    """Withdraw the plan of an upgrade that did not finish, and return a state that shows whether that came in time.

    A block may have closed just before the withdrawal, so only the one after it shows this. Without it, the state may
    be outdated. That is harmless unless pods are deleted: a plan from an outdated state fails, and ``await_values``
    says so.
    """
    send_approvals(log, state, None, _list_in_force(state, keys))
    print(f"withdrew the plan of an earlier upgrade; waiting for block {state.height + 2}")

    def is_settled() -> bool:
        newest = read_certified_state(genesis, ledger)
        return newest.height > state.height + 1 and newest.core.scheduled is None

    with suppress(TransientError):
        wait_until(is_settled, "two blocks", timeout_s)
    return _read_state(genesis, ledger)


def _wait(genesis: Genesis, ledger: LedgerClient, plan: Plan) -> None:
    while True:
        try:
            state = wait_for_plan(genesis, ledger, plan, math.inf, print)
            break
        except TransientError as error:  # the same upgrade may replace the ledgers
            print(error)
            time.sleep(1)

    if state.configuration != plan.configuration:
        raise UsageError(
            f"Block {state.configured_at} carried out another plan than that of the values; upgrade again."
        )
    print(f"block {state.configured_at} has changed the chain")
