"""The light client: verify a chain's headers with only its genesis, without reading the log (CHAIN-6, CHAIN-17).

Theory of operation: a quorum of the validators in force proves a header. Each header names the block that appointed
these validators, and that block names the reconfiguration before it. So the client fetches only these few headers, back
to one that it knows, and then checks them from the oldest on. It needs no other block between them.
"""

from collections.abc import Callable
from dataclasses import replace

from flobc.errors import VerificationError
from flobc.protocol.blocks import (
    BLOCK_VERSION,
    EMPTY_BODY,
    Block,
    CertifiedHeader,
    Header,
    Reconfigurations,
    compute_header_digest,
    find_body_defect,
)
from flobc.protocol.certificates import (
    add_if_reconfiguration,
    find_configuration,
    get_configured_at,
    list_all_validators,
    require_chain,
    verify_certified_headers,
)
from flobc.protocol.configuration import MAX_RECONFIGURATIONS, Configuration
from flobc.protocol.consensus.state import ChainState, CoreState, build_initial_state, is_parent
from flobc.protocol.genesis import Genesis
from flobc.protocol.messages import Seal

Certificate = tuple[Seal, ...]
FindHeader = Callable[[int], CertifiedHeader | None]
"""Returns the reconfiguration at a height, or None. The client checks the answer."""


class LightClient:
    """Follows a chain by its headers and certificates. It trusts only the genesis, and quorums of validators.

    Args:
        genesis: The trusted genesis.
        find: Fetches the reconfigurations that the client has not seen. Without it, the client must see each of them
            before the blocks after it. Any method that checks a header also raises the errors of ``find``.

    Attributes:
        head: The newest accepted header. Before the first one, it is the header of the genesis.
        head_digest: The digest of ``head``.
        reconfigurations: Those that the client has checked, oldest first.
    """

    def __init__(self, genesis: Genesis, find: FindHeader = lambda _: None) -> None:
        self.genesis = genesis
        self._find = find
        self._initial = build_initial_state(genesis)

        self.head = self._initial.head.header
        self.head_digest = compute_header_digest(self.head)
        self.reconfigurations: Reconfigurations = ()

    def accept(self, header: Header, certificate: Certificate) -> None:
        """Accept the header of the next block as the new head.

        Raises:
            VerificationError: The header does not follow the head, or is not certified. The head then stays the same.
        """
        self.require_link(header, certificate, self.head_digest, self.head.height + 1)
        self.follow(header, certificate)

    def follow(self, header: Header, certificate: Certificate) -> None:
        """Accept a header that the caller has verified itself."""
        self.head = header
        self.head_digest = compute_header_digest(header)
        self.reconfigurations = add_if_reconfiguration(self.reconfigurations, CertifiedHeader(header, certificate))

    def require_link(self, header: Header, certificate: Certificate, parent: bytes, height: int) -> None:
        """Check that a header is certified, and has its expected place in the chain.

        Args:
            header: The header to check.
            certificate: Its seals.
            parent: The digest of the header that it must follow.
            height: The height that it must have.

        Raises:
            VerificationError: It has another chain, height or parent, or is not certified.
        """
        require_chain(self._initial.chain, header, height)
        if header.height != height:
            raise VerificationError(
                height, "CHAIN-8", f"the block at height {height} claims to be block {header.height}"
            )
        if not is_parent(self.genesis, parent, header):
            named_parent = header.parent.hex()[:12]
            raise VerificationError(
                height,
                "CHAIN-8",
                f"the block names parent {named_parent}, but block {height - 1} is {parent.hex()[:12]}",
            )

        self.require_certified(header, certificate)

    def jump(self, header: Header, certificate: Certificate) -> None:
        """Accept any later header as the new head, without the headers in between.

        Raises:
            VerificationError: The header is not later than the head, or is not certified. The head then stays the same.
        """
        require_chain(self._initial.chain, header, header.height)
        if header.height <= self.head.height:
            raise VerificationError(
                header.height, "CHAIN-8", f"the block must come after the newest accepted block, {self.head.height}"
            )

        self.require_certified(header, certificate)
        self.follow(header, certificate)

    def require_certified(self, header: Header, certificate: Certificate) -> None:
        """Check that any header belongs to this chain, and that its certificate proves it.

        Raises:
            VerificationError: It belongs to another chain, no quorum of the validators in force has sealed it, or a
                reconfiguration before it is missing.
        """
        require_chain(self._initial.chain, header, header.height)

        known = self.reconfigurations
        missing = self._fetch_missing(known, header)
        self.learn((*missing, CertifiedHeader(header, certificate)), known)

    def learn(self, items: Reconfigurations, known: Reconfigurations | None = None) -> None:
        """Check certified headers, and remember the reconfigurations among them.

        Args:
            items: The headers, oldest first.
            known: The checked reconfigurations before them. The default is all that the client knows now.

        Raises:
            VerificationError: A header belongs to another chain, or is not certified.
        """
        if known is None:
            known = self.reconfigurations
        extended = verify_certified_headers(self.genesis, self._initial.chain, known, items)
        if len(extended) > len(self.reconfigurations):  # another thread may have learnt more meanwhile
            self.reconfigurations = extended

    def _fetch_missing(self, known: Reconfigurations, header: Header) -> list[CertifiedHeader]:
        """Fetch the reconfigurations between the ``known`` ones and ``header``, and return them oldest first.

        Each header names the block that appointed its validators (``configured_at``). This follows these links back to
        a known reconfiguration. The certificates are not checked yet.
        """
        missing_headers: list[CertifiedHeader] = []
        later_header = header
        while get_configured_at(known) < later_header.configured_at < later_header.height:
            reconfiguration = (
                self._find(later_header.configured_at) if len(missing_headers) < MAX_RECONFIGURATIONS else None
            )
            if reconfiguration is None or reconfiguration.header.height != later_header.configured_at:
                raise VerificationError(
                    header.height,
                    "CHAIN-17",
                    f"block {later_header.configured_at}, which appointed validators, is missing",
                )
            missing_headers.append(reconfiguration)
            later_header = reconfiguration.header
        return missing_headers[::-1]

    def get_configuration(self, height: int) -> Configuration:
        """Return the configuration that certifies the block at ``height``. The client must have checked its parent."""
        _, configuration = find_configuration(self.genesis, self.reconfigurations, height)
        return configuration

    def find_configuration(self, header: Header) -> Configuration:
        """Return the configuration that a header names, after checking its proof.

        Raises:
            VerificationError: A reconfiguration before the header is missing or not certified.
        """
        known = self.reconfigurations
        self.learn(tuple(self._fetch_missing(known, header)), known)
        return self.get_configuration(header.height)

    def list_validators(self) -> tuple[bytes, ...]:
        """Return every validator that the client has seen in force, in the order of their first appointment."""
        return list_all_validators(self.genesis, self.reconfigurations)

    def build_state(self, block: Block, core: CoreState) -> ChainState:
        """Return the state right after a block that the client has checked. ``core`` is the one in its header."""
        return replace(
            self._initial,
            head=replace(block, body=EMPTY_BODY),
            core=core,
            configuration=self.get_configuration(block.height + 1),
            reconfigurations=tuple(item for item in self.reconfigurations if item.header.height <= block.height),
        )


def require_certified(client: LightClient, block: Block, height: int) -> Block:
    """Return a block from an untrusted source, after checking all of it.

    Args:
        client: The light client of the block's chain.
        block: What the source gave.
        height: The height that the source was asked for.

    Raises:
        VerificationError: The block has another height, is not certified, or has a body that is not its own.
    """
    if block.height != height:
        raise VerificationError(height, "CHAIN-8", f"the block stored at this height is block {block.height}")
    client.require_certified(block.header, block.certificate)
    require_body(block)
    return block


def require_body(block: Block) -> None:
    """Check that a block's body matches its header, and that its update headers are signed.

    Raises:
        VerificationError: The block has another format version, or a part of its body is not the certified one.
    """
    if block.version != BLOCK_VERSION:
        raise VerificationError(block.height, "CHAIN-8", f"the block has version {block.version}, not {BLOCK_VERSION}")

    defect = find_body_defect(block.header, block.body)
    if defect is not None:
        raise VerificationError(block.height, *defect)

    for decision, header in zip(block.body.decisions, block.body.headers, strict=True):
        if (header.trainer, header.base_height, header.k) != (decision.trainer, decision.base_height, decision.k):
            name = decision.update.hex()[:12]
            raise VerificationError(
                block.height,
                "CHAIN-7",
                f"the decision on update {name} names another trainer, base or k than the update's header",
            )
