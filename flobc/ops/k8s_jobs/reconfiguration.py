"""Makes a running chain follow a release's values: the number of validators, and the rules in ``chain``.

``approve_values`` runs before Helm changes any pod, and ``await_values`` afterwards. Annotations of the chain's
ConfigMap say which options are in force and which change is under way. If the options are the same, neither Job needs a
server, so an upgrade can repair a release that is down. Changes made with ``flobc ops reconfigure`` then stay too.

A tool that ignores hooks starts all Jobs at once, together with its changes of pods. An admission policy then refuses
fewer validators, and ``approve_values`` scales their StatefulSets down instead (SCALE_DOWN: replicas by name, as JSON).
"""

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
from flobc.adapters.grpc import is_serving
from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.adapters.kafka import KafkaSettings, KafkaTopic
from flobc.adapters.kafka.connection import BUNDLED_USER
from flobc.adapters.kubernetes.namespace import NamespaceClient
from flobc.chain.block_checks import read_certified_state
from flobc.chain.reconfiguration import Changes, build_plan, send_approvals, wait_for_plan
from flobc.chain.run_directory import load_genesis
from flobc.errors import FlobcError, TransientError, UsageError
from flobc.learning.task_api.train_settings import decode_budget, decode_train_settings
from flobc.learning.user_code.task_names import is_script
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
    """Compare ``options`` with those in the chain's ConfigMap, and let the validators approve any difference."""
    chain = client.get("configmaps", os.environ["CHAIN"])
    wanted_options = " ".join(options)
    # The options in force, followed by those of an unfinished upgrade if there is one.
    earlier_options = [chain.annotations[name] for name in (OPTIONS, NEXT_OPTIONS) if name in chain.annotations]
    if all(text == wanted_options for text in earlier_options) and NEXT_PLAN not in chain.annotations:
        print("the values change nothing of the chain")
        return

    _validate_change(earlier_options, wanted_options)
    read_release_values().require_same_chain(os.environ["CHAIN"], chain.annotations)

    genesis = decode(Genesis, chain.entries["genesis"])
    with tempfile.TemporaryDirectory() as folder, closing(_open_running_ledger()) as ledger:
        new_rules = None
        changes_rules = any(_omit_validators(text.split(" ")) != _omit_validators(options) for text in earlier_options)
        if changes_rules:
            first_options = chain.annotations[FIRST_OPTIONS].split()
            new_rules = _build_configuration(genesis, [*options, *first_options], Path(folder) / "chain")

        # The earlier options with the most validators delete no pod that the chain may still need.
        safe_options = max(reversed(earlier_options), key=_count_validators)
        try:
            state = _read_state(genesis, ledger)
        except TransientError as error:
            if safe_options == wanted_options:
                print("no ledger answers, so the earlier change stays approved; this upgrade may repair the release")
                return
            raise UsageError(
                "The chain can change only while it runs. Repair the release first, with the validators and "
                f"the rules of '{safe_options}'. {error}"
            ) from error

        deletes_pods = _count_validators(wanted_options) < _count_validators(safe_options)
        upgrade = _Upgrade(client, chain.annotations, options, deletes_pods, ledger)
        upgrade.approve(state, new_rules, Path(folder))


def _validate_change(earlier_options: Sequence[str], wanted_options: str) -> None:
    """Refuse a change from the ``earlier_options`` that this Job may not approve, or cannot."""
    if os.environ["AUTO_APPROVE"] != "true":
        raise UsageError(
            f"The values change the chain from '{earlier_options[0]}' to '{wanted_options}', but "
            "reconfiguration.autoApprove is false; set it to true, or restore the values."
        )

    def is_changed(flag: str) -> bool:
        flag_pattern = re.compile(rf"{flag}[ =](.+?)(?= --|$)")
        return any(flag_pattern.findall(text) != flag_pattern.findall(wanted_options) for text in earlier_options)

    if is_changed("--common-examples"):
        raise UsageError(
            "chain.options change --common-examples, which is fixed for the life of a chain; restore it, or install "
            "another release for a new chain."
        )
    for flag in _AGREEMENTS:
        if is_changed(flag):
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

    def approve(self, state: ChainState, new_rules: Configuration | None, folder: Path) -> None:
        """Build the plan for this upgrade, and send the approvals of the release's validators to the log.

        The plan of an unfinished earlier upgrade is withdrawn first. If the new plan only removes validators, this
        waits until a block has carried it out.

        Args:
            state: The chain's newest certified state.
            new_rules: The configuration with the new params and training settings, or None to keep the chain's.
            folder: A temporary directory for the validators' key files.
        """
        genesis = state.genesis
        options_text = " ".join(self.options)
        keys, new_key_files = _load_keys(self.client, _count_validators(options_text), folder)

        with _open_running_log(genesis) as log:
            if NEXT_PLAN in self.annotations:
                timeout_s = math.inf if self.deletes_pods else SETTLE_S
                state = _withdraw(genesis, self.ledger, log, state, list(keys.values()), timeout_s)

            plan = _build_plan(state, keys, _count_validators(options_text), new_rules or state.configuration)
            if plan is None:
                _record_options_in_force(self.client, self.options)
                return
            self._require_blocks(state)

            # The keys and the plan are stored first, so that a later Job can finish or withdraw what was approved.
            if new_key_files:
                self.client.add_entries(os.environ["VALIDATOR_KEYS"], new_key_files)
            self.client.annotate(os.environ["CHAIN"], {NEXT_OPTIONS: options_text, NEXT_PLAN: encode(plan).hex()})
            send_approvals(log, state, plan, _list_in_force(state, list(keys.values())))
        print(f"approved as of block {state.height}: {len(plan.configuration.validators)} validators")

        # A plan with new validators waits for their pods, which Helm has yet to create.
        if set(plan.configuration.validators) < set(state.validators):
            _wait_until_carried_out(genesis, self.ledger, plan)

    def _require_blocks(self, state: ChainState) -> None:
        """Refuse the upgrade if training has ended, because no further block could carry out a plan."""
        # Validators must leave before Helm changes any pod, and until then the pods run with the earlier ``rounds``.
        rounds = self.annotations.get(ROUNDS, "0") if self.deletes_pods else os.environ["ROUNDS"]
        if 0 < int(rounds) <= state.height:  # 0 means that training never ends
            raise UsageError(
                f"Training has ended at block {state.height}, so no block could change the chain; raise rounds in an "
                "upgrade of its own first."
            )
        # A new trainer can continue a chain whose scripts have finished.
        if not is_script(state.genesis.task) and self.ledger.get_pulse().is_over:
            raise UsageError(
                f"Training has stopped early at block {state.height}, so no block could change the chain; raise "
                "patience in an upgrade of its own first."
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
            _wait_until_carried_out(decode(Genesis, chain.entries["genesis"]), ledger, plan)
        _record_options_in_force(client, options)


def _wait_for_approval(client: NamespaceClient, options: str) -> None:
    """Wait until the chain's ConfigMap shows ``options`` as in force, or as approved by ``approve_values``."""

    def is_approved() -> bool:
        annotations = client.get("configmaps", os.environ["CHAIN"]).annotations
        # A chain that the genesis Job has not created records no options, so no approval will come.
        is_in_force = OPTIONS not in annotations or annotations[OPTIONS] == options
        return is_in_force or annotations.get(NEXT_OPTIONS) == options

    try:
        wait_until(is_approved, "the approval", APPROVAL_S)
    except TransientError as error:
        # Kubernetes would retry a transient error, and this Job would then block the Job for corrected values.
        raise UsageError(f"The validators have not approved '{options}'; see the log of the approve Job.") from error


def _record_options_in_force(client: NamespaceClient, options: Sequence[str]) -> None:
    client.annotate(os.environ["CHAIN"], {OPTIONS: " ".join(options), NEXT_OPTIONS: None, NEXT_PLAN: None})
    print("the chain is as the values say")


def _open_ledger() -> LedgerClient:
    addresses = split_addresses(os.environ["LEDGERS"])
    if not addresses:
        raise UsageError("The chain can change only while a ledger runs; raise ledgers.replicas first.")
    return LedgerClient(addresses, find_tls())


def _open_running_ledger() -> LedgerClient:
    """Like ``_open_ledger``, before an upgrade. The ledgers may get their certificate only with that upgrade."""
    addresses = split_addresses(os.environ["LEDGERS"])
    return LedgerClient(addresses) if any(map(is_serving, addresses)) else _open_ledger()


def _open_running_log(genesis: Genesis) -> KafkaTopic:
    """Return the chain's log before an upgrade. A bundled Kafka may get its password only with that upgrade."""
    settings = find_kafka(os.environ["FLOBC_KAFKA"], "reconfigure")
    name = get_topic_names(genesis).log
    try:
        return KafkaTopic(settings, name)
    except FlobcError:
        if settings.sasl_username == BUNDLED_USER:
            with suppress(FlobcError):
                return KafkaTopic(KafkaSettings(settings.address, settings.client_id), name)
        raise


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
    new_genesis = load_genesis(root)

    fixed_values = _list_fixed(genesis)
    for description, value in _list_fixed(new_genesis).items():
        if value != fixed_values[description]:
            raise UsageError(
                f"chain.options change {description}, which is fixed for the life of a chain; restore them, or install "
                "another release for a new chain."
            )
    return get_first_configuration(new_genesis)


def _list_fixed(genesis: Genesis) -> dict[str, object]:
    return {
        "the local optimizer": decode_train_settings(genesis.training).optimizer,
        "the privacy budget": decode_budget(genesis.training),
        "the model": genesis.model,
        "the task": genesis.task,
    }


def _load_keys(client: NamespaceClient, count: int, folder: Path) -> tuple[dict[str, Identity], dict[str, bytes]]:
    """Return all keys of the release's validators by name, at least ``count``, and the files of those that are new."""
    secret_name = os.environ["VALIDATOR_KEYS"]
    stored_keys = client.get("secrets", secret_name).entries
    wanted_names = [f"validator-{index}" for index in range(count)]
    if os.environ.get("PROVIDED") == secret_name:
        require_keys(secret_name, stored_keys, wanted_names)

    for node, key in stored_keys.items():
        write_private(folder / "keys" / node, key)

    new_key_files = {}
    for node in wanted_names:
        if node not in stored_keys:
            create_key_file(folder / "keys" / node)
            new_key_files[node] = (folder / "keys" / node).read_bytes()

    keys = {path.name: load_key_file(path) for path in (folder / "keys").glob("validator-*")}
    return keys, new_key_files


def _list_in_force(state: ChainState, keys: Sequence[Identity]) -> list[Identity]:
    return [key for key in keys if key.public_key in state.validators]


def _build_plan(
    state: ChainState, keys: Mapping[str, Identity], num_validators: int, rules: Configuration
) -> Plan | None:
    """Return the plan that makes the chain follow the release's values, or None if it already does.

    Validators whose keys the release does not have belong to other parties, and stay.

    Args:
        state: The chain's newest certified state.
        keys: All validator keys of the release, by their names in the Secret.
        num_validators: The number of validators that the release should have. They get the first keys.
        rules: The configuration with the wanted params and training settings.

    Raises:
        UsageError: If the release has the keys of fewer validators than a quorum.
    """
    current_keys = {key.public_key for key in _list_in_force(state, list(keys.values()))}
    wanted_keys = {keys[f"validator-{index}"].public_key for index in range(num_validators)}
    training = decode_train_settings(rules.training)
    has_same_training = training == decode_train_settings(state.configuration.training)
    if (
        wanted_keys == current_keys
        and has_same_training
        and omit_agreements(rules.params) == omit_agreements(state.params)
    ):
        return None

    if len(current_keys) < state.quorum:
        raise UsageError(
            f"This release has the keys of {len(current_keys)} of the chain's {len(state.validators)} validators, but "
            f"{state.quorum} must approve a change; make it with flobc ops reconfigure first."
        )

    pod_names = read_release_values().validators
    names = {keys[f"validator-{index}"].public_key: pod_names[index] for index in range(num_validators)}
    changes = Changes(wanted_keys - current_keys, current_keys - wanted_keys, training=training, names=names)
    return build_plan(state, changes, rules.params)


def _withdraw(
    genesis: Genesis, ledger: LedgerClient, log: Topic, state: ChainState, keys: Sequence[Identity], timeout_s: float
) -> ChainState:
    """Withdraw the plan of an upgrade that did not finish, and return the chain's state afterwards.

    A block that closed just before the withdrawal may still carry out the plan, so this waits up to ``timeout_s`` for
    two more blocks. If they do not come, the returned state may be outdated. That is harmless unless pods are deleted:
    a plan that is built from an outdated state fails, and ``await_values`` reports this.
    """
    send_approvals(log, state, None, _list_in_force(state, keys))  # approving no plan withdraws the earlier approval
    print(f"withdrew the plan of an earlier upgrade; waiting for block {state.height + 2}")

    def is_settled() -> bool:
        newest = read_certified_state(genesis, ledger)
        return newest.height > state.height + 1 and newest.core.scheduled is None

    with suppress(TransientError):
        wait_until(is_settled, "two blocks", timeout_s)
    return _read_state(genesis, ledger)


def _wait_until_carried_out(genesis: Genesis, ledger: LedgerClient, plan: Plan) -> None:
    """Wait without a time limit until a block has changed the chain, and check that it carried out ``plan``."""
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
