"""Keep a service within what the sites of its study have consented to (STUDY-12).

A quorum of validators can carry out any plan, and can certify blocks beyond the study's rounds. So a node does not rely
on the chain to protect its data. It compares the chain's state with the consents each time before it starts work.
"""

import logging
from collections.abc import Callable
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from flobc.adapters.filesystem.key_files import load_key_file
from flobc.chain.annotations import Annotations
from flobc.chain.genesis_file import load_genesis_file
from flobc.errors import DataError, FlobcError, UsageError
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.genesis import Genesis
from flobc.protocol.identity import Identity, short_id
from flobc.runtime.settings import ProgramSettings
from flobc.study_proof.chain_study import build_annotations, read_study, validate_trainers
from flobc.study_proof.proof import StartedStudy, validate_configuration

logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class ServiceChain:
    """The chain in which a service takes part.

    Attributes:
        genesis: Its first members and its rules.
        study: What the sites have consented to, or None if the chain is not a study's.
        proof: The content of ``study.json``, which proves ``study``.
    """

    genesis: Genesis
    study: StartedStudy | None = None
    proof: bytes | None = None

    @cached_property
    def annotations(self) -> Annotations:
        """The names in the genesis, and what the study says, if there is one."""
        return Annotations(self.genesis.names) if self.study is None else build_annotations(self.study)

    def name_node(self, key: bytes, asked: str) -> str:
        """Return a node's name at its start, and log it with its key. A name in the genesis wins over ``asked``."""
        name = self.genesis.names.get(key, asked)
        logger.info("this is %s, with the key %s", name, key.hex())
        return name

    def limit_rounds(self, rounds: int) -> int:
        """Return the height at which work ends: ``rounds``, but at most those of the study. 0 means never."""
        if self.study is None:
            return rounds
        consented = self.study.proposed.proposal.rounds
        return min(rounds or consented, consented)

    def load_key(self, role: str, path: Path) -> Identity:
        """Return the key in ``path`` of a node with this role, ``trainer`` or ``validator``.

        Raises:
            UsageError: If the file is no key, or no consent to the study names the key.
        """
        identity = load_key_file(path)
        if self.study is None:
            return identity

        key = identity.public_key
        name = self.study.proposed.proposal.name
        members = self.genesis.trainers if role == "trainer" else self.genesis.validators
        if key not in members:
            raise UsageError(f"No consent to the study {name} names the {role} {short_id(key)}; correct FLOBC_KEY.")

        logger.info("this is %s %s of the study %s", role, self.genesis.names[key], name)
        return identity

    def allows_work(self, state: ChainState, fail: Callable[[FlobcError], None]) -> bool:
        """Return whether a node may train or score in this state. If not, call ``fail`` with the reason."""
        if self.study is None:
            return True

        try:
            _validate_state(self.study, state)
        except DataError as error:
            name = self.study.proposed.proposal.name
            fail(UsageError(f"This node leaves the study {name}, because {error}; tell the other members."))
            return False
        return True


def _validate_state(study: StartedStudy, state: ChainState) -> None:
    validate_configuration(study, state.configuration)
    if state.unseen_trainers:
        raise DataError("it cannot see who else trains")
    validate_trainers(study, state.core.trainers)

    # Trainers encrypt their updates for a plan's new validators before the plan is in force.
    scheduled = state.core.scheduled
    if scheduled is not None:
        validate_configuration(study, scheduled.plan.configuration)
        validate_trainers(study, scheduled.plan.admitted)


def load_chain(settings: ProgramSettings) -> ServiceChain:
    """Return the chain of FLOBC_GENESIS and FLOBC_STUDY.

    Raises:
        DataError: If a file cannot be read, or the study's proof does not lead to the genesis.
    """
    genesis = load_genesis_file(settings.genesis)
    if settings.study is None:
        return ServiceChain(genesis)

    try:
        proof = settings.study.read_bytes()
    except OSError as error:
        raise DataError(f"Cannot read {settings.study} ({error.strerror}); correct FLOBC_STUDY.") from error
    return ServiceChain(genesis, read_study(proof, genesis, str(settings.study)), proof)
