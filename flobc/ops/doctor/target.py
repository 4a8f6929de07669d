"""What the doctor examines, and what it must learn from the ledgers first."""

from contextlib import closing, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.chain.block_checks import read_certified_state
from flobc.chain.local_system_directory import is_system_directory, load_plan
from flobc.chain.run_directory import load_genesis
from flobc.errors import FlobcError
from flobc.ops.doctor.findings import TIMEOUTS
from flobc.ports.ledger_client import LedgerPeer
from flobc.protocol.genesis import Genesis
from flobc.protocol.roles.light_client import LightClient
from flobc.runtime.settings import find_tls
from flobc.study_proof.chain_study import read_study
from flobc.study_proof.proof import StartedStudy


def fetch_study(ledger: LedgerPeer, genesis: Genesis) -> StartedStudy | None:
    """Return the chain's study, or None. Of several ledgers, one that makes up a study is skipped (CHAIN-58).

    Raises:
        DataError: If all ledgers have an invalid proof.
        TransientError: If none answers.
    """
    read = partial(read_study, genesis=genesis, source="the ledgers")
    ledger.pin_genesis(genesis)
    proof = ledger.get_study(read)
    return None if proof is None else read(proof)


def learn_reconfigurations(addresses: tuple[str, ...], genesis: Genesis) -> LightClient:
    """Return a light client that knows the ledgers' reconfigurations. Other checks report ledgers that fail."""
    client = LightClient(genesis)
    if addresses:
        with closing(LedgerClient(addresses, find_tls(), TIMEOUTS)) as ledger, suppress(FlobcError):
            client.learn(read_certified_state(genesis, ledger).reconfigurations)
    return client


@dataclass(frozen=True)
class DoctorTarget:
    """What ``examine`` checks. Checks of a field that is not set are skipped.

    Attributes:
        root: The directory of a run or of a local system.
        genesis: The chain's genesis, against which topics and blocks are checked.
        kafka: Kafka's address.
        redis: Redis's address.
        ledgers: The gRPC addresses of the ledgers.
        validators: Those of the validators.
        rounds: The height at which training ends. A chain that has reached it may stand still.
    """

    root: Path | None = None
    genesis: Genesis | None = None
    kafka: str | None = None
    redis: str | None = None
    ledgers: tuple[str, ...] = ()
    validators: tuple[str, ...] = ()
    rounds: int | None = None


def find_target(root: Path) -> DoctorTarget:
    """Return what to examine for a chain's directory.

    Raises:
        DataError: If the directory holds no chain.
    """
    genesis = load_genesis(root)
    if not is_system_directory(root):
        return DoctorTarget(root, genesis)
    plan = load_plan(root)
    return DoctorTarget(
        root=root,
        genesis=genesis,
        kafka=plan.kafka,
        redis=plan.redis,
        ledgers=plan.ledgers,
        validators=plan.validators,
        rounds=plan.rounds,
    )


def find_rounds(target: DoctorTarget) -> int | None:
    """Return the rounds of the study that the ledgers serve, or None. Other checks report ledgers that fail."""
    if target.ledgers and target.genesis is not None:
        with closing(LedgerClient(target.ledgers, find_tls(), TIMEOUTS)) as ledger, suppress(FlobcError):
            if (study := fetch_study(ledger, target.genesis)) is not None:
                return study.proposed.proposal.rounds
    return None
