"""Encrypt the payloads of updates, and decrypt them for validators and verifiers (PRIV)."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import lru_cache
from typing import NamedTuple

from flobc.errors import NotFoundError, PayloadFault
from flobc.numerics.thread_pool import for_each
from flobc.ports.stores import LazyChunks, Payload, ReadingStores
from flobc.protocol.encoding import tagged
from flobc.protocol.encryption import (
    UpdateKeys,
    compute_check,
    compute_tag,
    derive_update_secret,
    encode_keys,
    encrypt_chunk,
    open_box,
    split_keys,
    unwrap_secret,
)
from flobc.protocol.genesis import Genesis
from flobc.protocol.identity import Identity
from flobc.protocol.messages import compute_update_id
from flobc.protocol.params import MAX_TRAINERS

_SESSION_CONTEXT_BYTES = 64
"""The context of a session is the beginning of that of its updates: the chain and the trainer."""


@lru_cache(maxsize=MAX_TRAINERS)
def _get_box_encoder(owner: bytes) -> Callable[[bytes, tuple[bytes, ...]], bytes]:
    """Return ``encode_keys`` for one trainer. It keeps the newest session's boxes, which are costly to make."""
    return lru_cache(maxsize=1)(lambda session, recipients: encode_keys(session, owner, recipients))


def encrypt_chunks(
    chunks: Sequence[bytes], trainer: Identity, context: bytes, recipients: Sequence[bytes]
) -> tuple[bytes, ...]:
    """Encrypt an update for the validators (PRIV-4, PRIV-5).

    The secret depends on the chunks too. So the same update is always encrypted in the same way, and a trainer can
    repeat it after a crash. But different updates never share a secret, even if an operator creates the same chain
    twice.

    Args:
        chunks: The encoded update.
        trainer: The key from which all secrets are derived.
        context: The bytes of ``build_context``, which identify the update.
        recipients: The reading keys of all validators.

    Returns:
        The payload to publish: a chunk with the keys for the recipients, then the encrypted chunks.
    """
    # The nonce is derived from the update's content.
    indices = range(len(chunks))
    content_key = trainer.derive_secret(tagged("Content", context))
    content_tags = b"".join(for_each(indices, lambda index: compute_tag(content_key, index, chunks[index])))
    nonce = trainer.derive_secret(tagged("Nonce", context + content_tags))

    # All updates of a trainer for the same recipients share a session secret. Each recipient gets it in its own *box*.
    session_context = context[:_SESSION_CONTEXT_BYTES]
    session_secret = trainer.derive_secret(tagged("Session", session_context + b"".join(recipients)))
    boxes = _get_box_encoder(session_context)(session_secret, tuple(recipients))

    update_secret = derive_update_secret(session_secret, context, nonce)
    keys = UpdateKeys(nonce, compute_check(update_secret, context), boxes)
    encrypted_chunks = for_each(indices, lambda index: encrypt_chunk(update_secret, context, index, chunks[index]))
    return (b"".join(keys), *encrypted_chunks)


def build_context(chain: bytes, trainer: bytes, base_height: int, k: int) -> bytes:
    """Return the bytes that identify an update before its header exists (PRIV-4).

    Args:
        chain: The chain's id.
        trainer: The trainer's public key.
        base_height: The height of the block from whose model the update starts.
        k: The update's number among those of this trainer from that base.
    """
    return chain + trainer + base_height.to_bytes(8, "big") + k.to_bytes(2, "big")


def get_context(payload: Payload) -> bytes:
    """Return the context with which a payload's trainer must have encrypted it."""
    header = payload.header
    return build_context(header.chain, header.trainer, header.base_height, header.k)


class _Session(NamedTuple):
    """A trainer's session secret, with the ``boxes`` from which the key ``reader`` took it for these ``recipients``."""

    secret: bytes
    boxes: bytes
    recipients: tuple[bytes, ...]
    reader: bytes


class PayloadReader:
    """Reads the payloads of one chain.

    Args:
        genesis: The chain, which says whether payloads are encrypted.
        keys: Signing keys of validators, which read updates from before their first reading key.
        secrets: The secrets of single updates, by update id, that a validator stored or gave to an auditor.
        stores: Those of a validator whose reading key changes. They also receive each secret that a key opens.
    """

    def __init__(
        self,
        genesis: Genesis,
        keys: Iterable[Identity] = (),
        secrets: Mapping[bytes, bytes] | None = None,
        stores: ReadingStores | None = None,
    ) -> None:
        self._genesis = genesis
        self._keys = list(keys)
        self._secrets = {} if secrets is None else secrets
        self._stores = stores
        self._sessions: dict[bytes, _Session] = {}

    def read(self, payload: Payload, recipients: Sequence[bytes] = ()) -> Sequence[bytes]:
        """Return the chunks of an update as its trainer encoded them.

        Args:
            payload: The update as it was published.
            recipients: The reading keys of all validators, which a validator gives when it judges the update (PRIV-6).
                Without them, the update must have been accepted by a quorum.

        Raises:
            PayloadFault: ``bad_keys`` if the trainer did not give the same secret to all ``recipients``.
            NotFoundError: If there is no key for this update.
        """
        if self._genesis.params.payloads == "open":
            return payload.chunks

        chunks = _DecryptedChunks(payload.chunks, self.find_secret(payload, recipients), get_context(payload))
        # Updates in memory are decrypted only once, although validators read them twice: to score, and to aggregate.
        return chunks if isinstance(payload.chunks, LazyChunks) else chunks[:]

    def find_secret(self, payload: Payload, recipients: Sequence[bytes] = ()) -> bytes:
        """Return the secret of an encrypted update. The arguments are those of ``read``.

        Raises:
            PayloadFault: ``bad_keys`` if the trainer did not give the same secret to all ``recipients``.
            NotFoundError: If there is no key for this update.
        """
        keys = split_keys(payload.chunks[0] if payload.chunks else b"")
        context = get_context(payload)

        # A validator that judges the update must open the boxes, because it has to check them too.
        stored_secret = None if recipients else self._secrets.get(compute_update_id(payload.header))
        if stored_secret is not None and compute_check(stored_secret, context) == keys.check:
            return stored_secret

        session_secret = self._find_session(keys.boxes, context[:_SESSION_CONTEXT_BYTES], tuple(recipients))
        secret = None if session_secret is None else derive_update_secret(session_secret, context, keys.nonce)
        if secret is None or compute_check(secret, context) != keys.check:
            if secret is not None and recipients:
                raise PayloadFault("bad_keys", "the update names another secret than the validators got")
            short_id = compute_update_id(payload.header).hex()[:12]
            raise NotFoundError(
                f"Update {short_id} is encrypted, and there is no key for it; use the secrets that one of the "
                "chain's validators has stored."
            )

        if self._stores is not None and self._stores.secrets is not None:
            self._stores.secrets.put(payload.header, secret)
        return secret

    def drop_old_sessions(self) -> None:
        """Forget the session secrets whose reading key was deleted (PRIV-7)."""
        sessions = self._sessions
        self._sessions = {}  # cleared first, so that all are forgotten if loading the keys fails
        remaining_keys = {key.public_key for key in self._list_keys()}
        self._sessions = {owner: session for owner, session in sessions.items() if session.reader in remaining_keys}

    def _list_keys(self) -> list[Identity]:
        """Return all keys. They are loaded again each time, because a deleted key must not stay in memory."""
        reading_keys = [] if self._stores is None else self._stores.keys.load()
        return [*reading_keys, *self._keys]

    def _find_session(self, boxes: bytes, session_context: bytes, recipients: tuple[bytes, ...]) -> bytes | None:
        """Return a trainer's session secret, from the cache or by opening the box that is meant for one of our keys.

        Args:
            boxes: The session secret, encrypted once for each validator.
            session_context: The chain's id and the trainer's key.
            recipients: The reading keys of all validators, if their boxes must be checked too. Otherwise it is empty.

        Returns:
            The secret, or None if this reader has no key for any box.

        Raises:
            PayloadFault: If the boxes do not give the same secret to all ``recipients``.
        """
        cached_session = self._sessions.get(session_context)
        if (
            cached_session is not None
            and cached_session.boxes == boxes
            and (not recipients or recipients == cached_session.recipients)
        ):
            return cached_session.secret

        for reading_key in self._list_keys():
            if not recipients:
                secret = open_box(boxes, session_context, reading_key, self._genesis.validators)
            elif reading_key.public_key in recipients:
                secret = unwrap_secret(boxes, session_context, recipients, reading_key)
                if not secret:
                    raise PayloadFault("bad_keys", "the trainer did not give the same secret to every validator")
            else:
                continue

            if secret is not None:
                self._sessions[session_context] = _Session(secret, boxes, recipients, reading_key.public_key)
                return secret
        return None


class _DecryptedChunks(LazyChunks):
    """The readable chunks of an encrypted payload."""

    def __init__(self, chunks: Sequence[bytes], secret: bytes, context: bytes) -> None:
        self._chunks = chunks
        self._secret = secret
        self._context = context

    def __len__(self) -> int:
        return len(self._chunks) - 1  # the first one contains the keys

    def load(self, index: int) -> bytes:
        """Return the chunk with this index."""
        return encrypt_chunk(self._secret, self._context, index, self._chunks[index + 1])
