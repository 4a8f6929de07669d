"""``flobc forget`` and ``flobc audit grant``: ask a running chain's validators to forget updates, or to show them."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

from flobc.adapters.filesystem.key_files import create_private_file, load_key_file
from flobc.adapters.filesystem.reading_keys import StoredSecrets
from flobc.adapters.grpc import LedgerClient
from flobc.adapters.kafka import KafkaTopic
from flobc.chain.audit_keys import encode_grant
from flobc.chain.block_checks import read_certified_block, read_certified_state
from flobc.chain.readers.directory import open_archive
from flobc.chain.readers.remote import LedgerReader
from flobc.chain.run_directory import load_genesis
from flobc.chain.submit_requests import send_requests
from flobc.chain.system_directory import load_plan
from flobc.cli.output import Talk, answer
from flobc.cli.places import read_genesis
from flobc.errors import UsageError
from flobc.node.retention import compute_updates_window_s
from flobc.ports.topics import get_topic_names
from flobc.protocol.consensus.access_grants import count_approvals
from flobc.protocol.consensus.erasure import get_forgotten_before
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.genesis import Genesis, get_chain_id
from flobc.protocol.identity import Identity, short_id
from flobc.protocol.messages import Forget, Grant, Request, sign
from flobc.report.tables import show_count
from flobc.runtime.settings import find_kafka, find_tls, split_addresses

_CLOSE_S = 5.0


@dataclass(frozen=True)
class RunningChain:
    """A running chain to which members send requests. ``root`` is the directory of a local system, or None."""

    genesis: Genesis
    kafka: str
    ledgers: Sequence[str]
    root: Path | None = None

    def read_state(self) -> ChainState:
        """Return the newest certified state. **Raises** TransientError."""
        with closing(LedgerClient(self.ledgers, find_tls())) as ledger:
            return read_certified_state(self.genesis, ledger)

    def send(
        self, requests: Sequence[Request], is_accepted: Callable[[ChainState, Request], bool], timeout_s: float
    ) -> ChainState:
        """Send requests until the chain has all of them; see ``send_requests``."""
        with self._open_updates() as updates, closing(LedgerClient(self.ledgers, find_tls())) as ledger:
            return send_requests(self.genesis, ledger, updates, requests, is_accepted, timeout_s)

    @contextmanager
    def _open_updates(self) -> Iterator[KafkaTopic]:
        topic = KafkaTopic(find_kafka(self.kafka, "request"), get_topic_names(self.genesis)[1])
        try:
            yield topic
        finally:
            topic.close(_CLOSE_S)


def find_running_chain(arguments: Namespace) -> RunningChain:
    """Return the chain that the user means: a local system, or one that is given by its addresses.

    **Raises** UsageError if the user gave neither or both, DataError if there is no system in the directory.
    """
    given = (arguments.genesis, arguments.kafka, arguments.ledger)
    if any(given) == (arguments.dir is not None) or (arguments.dir is None and None in given):
        raise UsageError("Give either --dir, or all of --genesis, --kafka and --ledger, to name the running chain.")
    if arguments.dir is not None:
        plan = load_plan(arguments.dir)
        return RunningChain(load_genesis(arguments.dir), plan.kafka, plan.ledgers, arguments.dir)
    return RunningChain(read_genesis(arguments.genesis), arguments.kafka, split_addresses(arguments.ledger))


def load_members(chain: RunningChain, paths: Sequence[Path] | None, trainer: bytes | None = None) -> list[Identity]:
    """Return the members that sign requests: the key files ``paths``, or else members of a local system.

    These are the trainer with the public key ``trainer``, or all validators. **Raises** UsageError, DataError.
    """
    if paths:
        return [load_key_file(path) for path in paths]
    if chain.root is None:
        raise UsageError("Give the member's secret key with --key; keys are found by themselves only with --dir.")
    role = "validator" if trainer is None else "trainer"
    identities = [load_key_file(path) for path in sorted((chain.root / "nodes").glob(f"{role}-*/key"))]
    members = [key for key in identities if trainer is None or key.public_key == trainer]
    if not members:
        raise UsageError(f"There is no key of this {role} in {chain.root}; give its file with --key.")
    return members


def execute_forget(arguments: Namespace) -> int:
    """Ask the validators to forget updates, and return when the chain has the request."""
    chain = find_running_chain(arguments)
    if arguments.trainer is None and arguments.before is None and not arguments.key:
        raise UsageError("Say what to forget: --trainer KEY for one trainer's updates, or --before HEIGHT for all.")
    if chain.genesis.params.payloads == "open":
        raise UsageError("The updates of this chain are not encrypted, so copies of them can always be read.")
    if compute_updates_window_s(chain.genesis.params.sync) is None:
        raise UsageError(
            "This chain accepts updates of any age, so validators keep the keys of all of them and can forget none; a "
            "successor with another --max-staleness can."
        )
    members = load_members(chain, arguments.key, arguments.trainer)
    height = chain.read_state().core.height
    before = height + 1 if arguments.before is None else arguments.before
    if before > height + 1:
        raise UsageError(f"--before {before} is above the next block, {height + 1}; only existing updates can go.")
    requests = [sign(Forget(get_chain_id(chain.genesis), key.public_key, before), key) for key in members]
    Talk(arguments.quiet).say("Waiting for a block that contains the request ...")
    state = chain.send(requests, is_asked, arguments.timeout)
    effective = min(get_forgotten_before(state, key.public_key) for key in members)
    names = ", ".join(short_id(key.public_key) for key in members)
    shown = f"The validators will forget updates from bases below {before} as soon as no block can use them."
    if effective < before:
        shown = (
            f"Noted for {names}. All updates below {before} will be forgotten when {state.quorum} of "
            f"{show_count(len(state.genesis.validators), 'validator')} have asked for it."
        )
    return answer(arguments, {"before": before, "in_force": effective >= before, "height": state.height}, shown)


def is_asked(state: ChainState, request: Request) -> bool:
    """Return whether the chain has this request to forget updates, or a later one of the same member."""
    request_entry = state.core.forgets.get(request.sender)
    return isinstance(request, Forget) and request_entry is not None and request_entry.before >= request.before


def execute_audit_grant(arguments: Namespace) -> int:
    """Approve that an auditor reads the updates of some blocks, and write their secrets if a quorum approves it."""
    chain = find_running_chain(arguments)
    auditor = arguments.to
    (first, last) = arguments.blocks
    if chain.genesis.params.payloads == "open":
        raise UsageError("The updates of this chain are not encrypted, so every auditor can read them anyway.")
    if arguments.out is not None and chain.root is None and arguments.secrets is None:
        raise UsageError("--out needs the secrets of the updates; give FLOBC_DATA/secrets with --secrets.")
    members = load_members(chain, arguments.key)
    state = chain.read_state()
    if last > state.height:
        raise UsageError(f"The chain has only {state.height} blocks; choose --blocks up to there.")
    requests = [sign(grant, key) for key in members if (grant := build_grant(state, key, auditor, first, last))]
    Talk(arguments.quiet).say("Waiting for a block that contains the approval ...")
    state = chain.send(requests, is_approved, arguments.timeout)
    approvals = count_approvals(state, auditor, first, last)
    data = {"approvals": approvals, "quorum": state.quorum, "in_force": approvals >= state.quorum}
    if approvals < state.quorum:
        shown = f"{approvals} validators approve this, but {state.quorum} must. Run this command again then."
        return answer(arguments, data, shown)
    if arguments.out is None:
        return answer(arguments, data, f"{approvals} validators approve this, so it is in force.")
    known = read_secrets(chain, arguments.secrets, first, last)
    create_private_file(arguments.out, "audit", encode_grant(get_chain_id(chain.genesis), auditor, known))
    shown = f"{arguments.out} opens {show_count(len(known), 'update')} for {short_id(auditor)}, and for nobody else."
    return answer(arguments, data | {"out": str(arguments.out), "updates": len(known)}, shown)


def build_grant(state: ChainState, validator: Identity, auditor: bytes, first: int, last: int) -> Grant | None:
    """Return a validator's unsigned approval, or None if its newest approval already says the same."""
    before = state.core.grants.get(validator.public_key)
    if before is not None and (before.auditor, before.first, before.last) == (auditor, first, last):
        return None
    number = 1 if before is None else before.number + 1
    return Grant(state.chain, validator.public_key, number, auditor, first, last)


def read_secrets(chain: RunningChain, directory: Path | None, first: int, last: int) -> dict[bytes, bytes]:
    """Return the known secrets of the updates in these blocks, by update id.

    **Raises** UsageError if none is known, VerificationError if the ledgers give a false block.
    """
    tls = find_tls()
    archive = open_archive(chain.root) if chain.root is not None else LedgerReader(chain.ledgers, tls, chain.genesis)
    with closing(archive):
        secrets = archive.secrets
        if directory is not None:
            secrets = StoredSecrets([directory], get_chain_id(chain.genesis))
        blocks = [read_certified_block(archive, height) for height in range(first, last + 1)]
        updates = [decision.update for block in blocks for decision in block.body.decisions]
        known = {update: secrets[update] for update in updates if update in secrets}
    if not known:
        raise UsageError("No secrets of these updates are stored; validators store them only with FLOBC_KEEP_UPDATES.")
    return known


def is_approved(state: ChainState, request: Request) -> bool:
    """Return whether the chain has this approval of a validator."""
    grant_entry = state.core.grants.get(request.sender)
    return isinstance(request, Grant) and grant_entry is not None and grant_entry.number >= request.number
