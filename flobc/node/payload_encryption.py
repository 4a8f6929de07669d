"""Encrypt the payloads of updates, and decrypt them for validators and verifiers (PRIV)."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from flobc.errors import NotFoundError, PayloadFault
from flobc.numerics.thread_pool import for_each
from flobc.ports.stores import LazyChunks, Payload, ReadingStores
from flobc.protocol.encoding import tagged
from flobc.protocol.encryption import compute_tag, encode_keys, encrypt_chunk, is_right_secret, open_box, unwrap_secret
from flobc.protocol.genesis import Genesis
from flobc.protocol.identity import Identity
from flobc.protocol.messages import compute_update_id


def encrypt_chunks(
    chunks: Sequence[bytes], trainer: Identity, context: bytes, recipients: Sequence[bytes]
) -> tuple[bytes, ...]:
    """Return the payload that a trainer publishes: the keys for the ``recipients``, then the encrypted chunks.

    ``context`` identifies the update (:func:`build_context`). The secret depends on the chunks too. So the same update
    is always encrypted in the same way, and a trainer can repeat it after a crash. But different updates never share a
    secret, even if an operator creates the same chain twice.
    """
    key = trainer.derive_secret(tagged("Content", context))
    places = range(len(chunks))
    content = b"".join(for_each(places, lambda index: compute_tag(key, index, chunks[index])))
    secret = trainer.derive_secret(context + content)
    encrypted = for_each(places, lambda index: encrypt_chunk(secret, context, index, chunks[index]))
    return (encode_keys(secret, context, recipients), *encrypted)


def build_context(chain: bytes, trainer: bytes, base_height: int, k: int) -> bytes:
    """Return the bytes that identify an update before its header exists (PRIV-4)."""
    return chain + trainer + base_height.to_bytes(8, "big") + k.to_bytes(2, "big")


def get_context(payload: Payload) -> bytes:
    """Return the context with which a payload's trainer must have encrypted it."""
    header = payload.header
    return build_context(header.chain, header.trainer, header.base_height, header.k)


class PayloadReader:
    """Reads the payloads of one chain.

    ``keys`` are signing keys of validators, which read updates from before their first reading key. ``secrets`` are the
    secrets of single updates, by update id, that a validator stored or gave to an auditor. ``stores`` are those of a
    validator whose reading key changes.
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

    def read(self, payload: Payload, recipients: Sequence[bytes] = ()) -> Sequence[bytes]:
        """Return the chunks of an update as its trainer encoded them.

        A validator that judges an update gives its ``recipients``: the reading keys of all validators (PRIV-6). Without
        them, the update must have been accepted by a quorum.

        **Raises** PayloadFault (``bad_keys``) if the trainer did not give the same secret to all ``recipients``, and
        NotFoundError if there is no key for this update.
        """
        if self._genesis.params.payloads == "open":
            return payload.chunks
        chunks = _DecryptedChunks(payload.chunks, self.find_secret(payload, recipients), get_context(payload))
        # Updates in memory are decrypted only once, although validators read them twice: to score, and to aggregate.
        return chunks if isinstance(payload.chunks, LazyChunks) else chunks[:]

    def find_secret(self, payload: Payload, recipients: Sequence[bytes] = ()) -> bytes:
        """Return the secret of an encrypted update. **Raises** PayloadFault, NotFoundError; see ``read``."""
        keys = payload.chunks[0] if payload.chunks else b""
        context = get_context(payload)
        if recipients:
            secret = self._unwrap(keys, context, recipients)
        else:
            known = self._secrets.get(compute_update_id(payload.header))
            if known is not None and is_right_secret(keys, context, known):
                return known
            secret = open_box(keys, context, self._list_keys(), self._genesis.validators)
        if secret is None:
            update = compute_update_id(payload.header).hex()[:12]
            raise NotFoundError(
                f"Update {update} is encrypted, and there is no key for it; use the secrets that one of the chain's "
                "validators has stored."
            )
        if self._stores is not None and self._stores.secrets is not None:
            self._stores.secrets.put(payload.header, secret)
        return secret

    def _list_keys(self) -> list[Identity]:
        """Return all keys. They are loaded again for each update, because a deleted key must not stay in memory."""
        return [*([] if self._stores is None else self._stores.keys.load()), *self._keys]

    def _unwrap(self, keys: bytes, context: bytes, recipients: Sequence[bytes]) -> bytes | None:
        """Return the secret in the own box, or None if there is no key for it. **Raises** PayloadFault."""
        reader = next((key for key in self._list_keys() if key.public_key in recipients), None)
        if reader is None:
            return None
        secret = unwrap_secret(keys, context, recipients, reader)
        if secret is None:
            raise PayloadFault("bad_keys", "the trainer did not give the same secret to every validator")
        return secret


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
