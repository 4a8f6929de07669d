"""The options with which a member names a running chain and its own key, and the connections to that chain."""

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, closing
from dataclasses import dataclass
from pathlib import Path

from flobc.adapters.filesystem.key_files import load_key_file
from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.adapters.kafka import KafkaTopic
from flobc.chain.block_checks import read_certified_state
from flobc.chain.local_system_directory import load_plan
from flobc.chain.member_requests import send_requests
from flobc.chain.run_directory import load_genesis
from flobc.cli.chain_location import read_genesis
from flobc.cli.click_extensions import bundle, option, stack
from flobc.cli.shared_options import (
    FILE,
    genesis_option,
    kafka_option,
    ledger_option,
    system_option,
    timeout_option,
)
from flobc.errors import UsageError
from flobc.ports.topics import get_topic_names
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.genesis import Genesis
from flobc.protocol.identity import Identity
from flobc.protocol.messages import Request
from flobc.runtime.settings import find_kafka, find_tls, split_addresses


@dataclass(frozen=True)
class RunningChain:
    """A running chain to which members send requests.

    Attributes:
        genesis: The genesis against which the ledgers' answers are checked.
        kafka: The address of its Kafka.
        ledgers: The addresses of its ledgers.
        root: The directory of a local system, which has its members' keys, or None.
    """

    genesis: Genesis
    kafka: str
    ledgers: Sequence[str]
    root: Path | None = None

    def read_state(self) -> ChainState:
        """Return the newest certified state.

        Raises:
            TransientError: If no ledger answers with that state.
        """
        with self.open_ledger() as ledger:
            return read_certified_state(self.genesis, ledger)

    def send(
        self, requests: Sequence[Request], is_accepted: Callable[[ChainState, Request], bool], timeout_s: float
    ) -> ChainState:
        """Send requests until the chain has all of them, and return its state then.

        Args:
            requests: The signed requests.
            is_accepted: Says whether a state contains a request.
            timeout_s: The longest time to wait.

        Raises:
            TransientError: If the chain does not have them in time.
        """
        updates_name = get_topic_names(self.genesis).updates
        with self._open_topic(updates_name) as updates, self.open_ledger() as ledger:
            return send_requests(self.genesis, ledger, updates, requests, is_accepted, timeout_s)

    def open_ledger(self) -> AbstractContextManager[LedgerClient]:
        """Context manager: a client of the chain's ledgers."""
        return closing(LedgerClient(self.ledgers, find_tls()))

    def open_log(self) -> AbstractContextManager[KafkaTopic]:
        """Context manager: the chain's log. Only validators' operators may write to it.

        Raises:
            TransientError: If Kafka does not answer.
        """
        log_name = get_topic_names(self.genesis).log
        return self._open_topic(log_name)

    def _open_topic(self, name: str) -> KafkaTopic:
        return KafkaTopic(find_kafka(self.kafka, "request"), name)


def find_running_chain(
    root: Path | None, genesis_path: Path | None, kafka: str | None, ledger: str | None
) -> RunningChain:
    """Return the chain that the user means: a local system, or one that is given by its addresses.

    Raises:
        UsageError: If the user gave neither or both.
        DataError: If there is no system in the directory.
    """
    if root is not None and not (genesis_path or kafka or ledger):
        plan = load_plan(root)
        return RunningChain(load_genesis(root), plan.kafka, plan.ledgers, root)
    if root is None and genesis_path and kafka and ledger:
        return RunningChain(read_genesis(genesis_path), kafka, split_addresses(ledger))
    raise UsageError("Give either --dir, or all of --genesis, --kafka and --ledger, to name the running chain.")


_CHAIN = "the running chain"
member_options = stack(
    bundle(
        "chain",
        find_running_chain,
        ("root", "genesis_path", "kafka", "ledger"),
        system_option(section=_CHAIN),
        genesis_option(section=_CHAIN),
        kafka_option(section=_CHAIN),
        ledger_option(section=_CHAIN),
    ),
    option("--key", FILE, "secret key of the member that asks; repeatable", "key_files", multiple=True, section=_CHAIN),
)
"""Gives a command ``chain: RunningChain`` and ``key_files``."""
request_options = stack(member_options, timeout_option(default=600.0, section=_CHAIN))
"""Gives a command ``timeout_s`` too."""


def load_members(
    chain: RunningChain, paths: Sequence[Path] | None, trainer: bytes | None, state: ChainState
) -> list[Identity]:
    """Return the members that sign requests.

    Args:
        chain: The running chain. Without ``paths``, it must be a local system, whose directory has the keys.
        paths: The key files that the user gave. They are taken as they are.
        trainer: The public key of the trainer to look for, or None for all validators in force.
        state: The newest state, which lists the validators in force.

    Raises:
        UsageError: If there is no such key.
        DataError: If a key file cannot be read.
    """
    if paths:
        return [load_key_file(path) for path in paths]
    if chain.root is None:
        raise UsageError("Give the member's secret key with --key; keys are found by themselves only with --dir.")

    role = "validator" if trainer is None else "trainer"
    identities = [load_key_file(path) for path in sorted((chain.root / "nodes").glob(f"{role}-*/key"))]
    wanted_keys = state.validators if trainer is None else (trainer,)
    members = [identity for identity in identities if identity.public_key in wanted_keys]
    if not members:
        raise UsageError(f"There is no key of this {role} in {chain.root}; give its file with --key.")
    return members
