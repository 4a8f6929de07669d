"""Port: requests to ledgers. Callers must verify all data that they receive."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, NamedTuple, Protocol

from flobc.errors import DataError
from flobc.ports.pulse import Pulse
from flobc.protocol.best_model import BestModel
from flobc.protocol.blocks import Block, CertifiedHeader, Header
from flobc.protocol.consensus.state_proofs import StateProof
from flobc.protocol.genesis import Genesis
from flobc.protocol.roles.light_client import LightClient
from flobc.protocol.roles.log_checkpoint import Checkpoint

if TYPE_CHECKING:
    from flobc.learning.task_api.task import Vector

MAX_PAGE = 1_000
"""The most blocks that a ledger lists at once."""
MAX_KEYS = 1_500
"""This many keys fit into one request for a proof."""
MAX_STUDY_BYTES = 1 << 24
"""The largest ``study.json`` that is read. Its proposal and its consents have at most 2 MB each."""


OnPiece = Callable[[int, memoryview], None]


class FollowedBlock(NamedTuple):
    """A certified block with an empty body, and its encoded state or state proof if the ledger has attached that."""

    block: Block
    state: bytes = b""

    @property
    def height(self) -> int:
        """The block's height."""
        return self.block.height


class TrainerNotice(NamedTuple):
    """What a ledger has noticed about a trainer; see ``flobc.analysis.problem_notices``. Nothing proves it."""

    trainer: bytes
    kind: str
    cause: str
    message: str


class ModelSource(Protocol):
    """Nodes that have models and steps. Both methods check what they receive against its digest."""

    def get_model(self, digest: bytes) -> Vector | None:
        """Fetch a model.

        Args:
            digest: The model's Merkle root, as a block's header has it (AGG-3).

        Returns:
            The model, of shape (D,), or None if no node has it.

        Raises:
            TransientError: If no node answers.
        """

    def get_step(self, digest: bytes, size_bytes: int, on_piece: OnPiece = ...) -> bytes | None:
        """Fetch the encoded step from one model to the next.

        Args:
            digest: The ``model_step`` of a block's header (AGG-50).
            size_bytes: The size of the chain's steps.
            on_piece: May be called on any thread with the number and the bytes of each piece that a node sends,
                before they can be checked.

        Returns:
            The step, or None if no node has it.

        Raises:
            TransientError: If no node answers.
        """


class LedgerPeer(ModelSource, Protocol):
    """The replicas of a ledger. Every method raises TransientError while all of them are unreachable."""

    def pin_genesis(self, genesis: Genesis) -> None:
        """From now on, skip each replica whose answer this genesis does not prove, if there are others (CHAIN-58)."""

    def get_head(self) -> Block | None:
        """Return the newest certified block with an empty body, or None if the chain has only its genesis."""

    def get_block(self, height: int) -> Block | None:
        """Return the block at this height with its body, or None."""

    def list_blocks(self, height: int, limit: int = 0) -> list[Block]:
        """Return consecutive certified blocks with empty bodies.

        Args:
            height: The height of the first one.
            limit: The most blocks to return, up to ``MAX_PAGE``. With 0, the replica chooses.
        """

    def follow(self, height: int) -> Iterator[Block]:
        """Yield each certified block from ``height`` on, with an empty body.

        After the newest block, wait for the next.
        """

    def follow_as_trainer(
        self, height: int, keys: Sequence[bytes], on_next_step: Callable[[int, bytes], None]
    ) -> Iterator[FollowedBlock]:
        """Yield blocks like ``follow``, with attached states and announced steps, to save round trips (CHAIN-65).

        Args:
            height: The height of the first block.
            keys: A block may come with the state proof for these keys, at most ``MAX_KEYS``. Without keys, it may come
                with its whole state. The caller must check the proof or the state.
            on_next_step: May be called on any thread with the height of a coming block and the digest of its step,
                which ``get_step`` can then fetch. Nothing proves the digest yet.
        """

    def get_state(self, digest: bytes) -> bytes | None:
        """Return the encoded core state with this digest, or None."""

    def get_state_proof(self, header: Header, keys: Sequence[bytes]) -> StateProof | None:
        """Fetch the part of a core state that concerns some trainers (CHAIN-47).

        Args:
            header: The certified header that commits to the state.
            keys: The public keys of trainers and invitations, at most ``MAX_KEYS``.

        Returns:
            The proof, which the caller must check, or None if the replica does not have this state.
        """

    def list_notices(self, trainers: Sequence[bytes]) -> list[TrainerNotice]:
        """Return the replica's notices about these trainers."""

    def get_pulse(self) -> Pulse:
        """Return what the replica says about the chain's pace."""

    def get_best(self) -> BestModel | None:
        """Return the headers that name the best model, or None. The caller must check them."""

    def get_study(self, check: Callable[[bytes], object] = ...) -> bytes | None:
        """Return the content of the chain's ``study.json``, or None. The caller must check it.

        Of several replicas, each one is skipped for whose answer ``check`` raises DataError.
        """

    def get_checkpoint(self) -> Checkpoint | None:
        """Return the checkpoint from which to read the chain, or None if the replica has all blocks.

        The caller must check it.
        """

    def close(self) -> None:
        """Close all connections. This ends a running ``follow``."""


def find_reconfiguration(ledger: LedgerPeer, height: int) -> CertifiedHeader | None:
    """Fetch the header of a block that changed the configuration.

    Args:
        ledger: The replica to ask. If it has deleted the block, its checkpoint has the header.
        height: The block's height.

    Returns:
        The header with its certificate, which the caller must check, or None if the replica does not have it.

    Raises:
        TransientError: If the replica is unreachable.
        DataError: If its checkpoint cannot be read.
    """
    with suppress(DataError):
        blocks = ledger.list_blocks(height, 1)
        if blocks:
            return blocks[0].certified_header

    checkpoint = ledger.get_checkpoint()
    return None if checkpoint is None else checkpoint.find_reconfiguration(height)


def build_light_client(genesis: Genesis, ledger: LedgerPeer) -> LightClient:
    """Pin the genesis at ``ledger``, and return a light client that fetches the reconfigurations from there."""
    ledger.pin_genesis(genesis)
    return LightClient(genesis, partial(find_reconfiguration, ledger))


def read_certified_headers(
    genesis: Genesis, ledger: LedgerPeer, first_height: int, end_height: int
) -> Iterator[Header]:
    """Yield the headers from ``first_height`` to the one before ``end_height``, as far as the ledgers have them.

    Raises:
        VerificationError: A header is not certified.
        TransientError: No ledger answers.
    """
    client = build_light_client(genesis, ledger)
    checkpoint = ledger.get_checkpoint()
    height = first_height if checkpoint is None else max(first_height, checkpoint.height)

    while height < end_height and (page := ledger.list_blocks(height)[: end_height - height]):
        for block in page:
            client.require_certified(block.header, block.certificate)
            yield block.header
        height += len(page)
