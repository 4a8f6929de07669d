"""Split a secret so that any ``threshold`` of its shares determine it, and fewer say nothing about it (MASK-6).

Secrets and shares are *scalars*: numbers modulo the prime order of Ed25519's group, in 32 little-endian bytes. All
arithmetic on them is libsodium's, whose time does not depend on the values.

The scheme is Shamir's ("How to share a secret", Communications of the ACM 22, 1979).
"""

import functools
import hashlib
from collections.abc import Mapping, Sequence

from nacl.bindings import crypto_core_ed25519_scalar_add as add
from nacl.bindings import crypto_core_ed25519_scalar_invert as invert
from nacl.bindings import crypto_core_ed25519_scalar_mul as multiply
from nacl.bindings import crypto_core_ed25519_scalar_reduce as reduce_bytes
from nacl.bindings import crypto_core_ed25519_scalar_sub as subtract

from flobc.protocol.encoding import tagged

SCALAR_BYTES = 32


def derive_scalar(tag: str, body: bytes) -> bytes:
    """Return a scalar that looks random to an attacker who does not know all of ``body``."""
    return reduce_bytes(hashlib.sha512(tagged(tag, body)).digest())


def split_secret(secret: bytes, coefficients: Sequence[bytes], holders: int) -> list[bytes]:
    """Return the shares of the holders 1, 2 and so on. The threshold is one more than the number of ``coefficients``.

    The coefficients must be random scalars that serve no other secret.

    >>> secret = derive_scalar("Example", b"secret")
    >>> shares = split_secret(secret, [derive_scalar("Example", b"coefficient")], 3)
    >>> combine_shares({1: shares[0], 3: shares[2]}) == secret
    True
    """

    def evaluate(point: bytes) -> bytes:
        # Horner's rule. The secret is the constant term, and so the polynomial's value at 0.
        value, *terms = [*coefficients, secret]
        for term in terms:
            value = add(multiply(value, point), term)
        return value

    return [evaluate(_to_scalar(holder)) for holder in range(1, holders + 1)]


def combine_shares(shares: Mapping[int, bytes]) -> bytes:
    """Return the secret of these shares, by holder. With fewer than the threshold, the result is a random scalar."""
    factors = _compute_factors(tuple(shares))
    # A dishonest dealer's share can be any 32 bytes, and all nodes must get the same result from it.
    reduced = (reduce_bytes(share + bytes(SCALAR_BYTES)) for share in shares.values())
    return functools.reduce(add, map(multiply, factors, reduced, strict=True))


@functools.lru_cache(maxsize=64)  # all secrets of a round usually have the same holders
def _compute_factors(holders: tuple[int, ...]) -> tuple[bytes, ...]:
    """Return the factor of each holder's share in the secret: the value at 0 of its Lagrange polynomial.

    For the holder x, this is the product of ``other / (other - x)`` over all other holders.
    """
    points = [_to_scalar(holder) for holder in holders]

    factors = []
    for holder_point in points:
        factor = _to_scalar(1)
        for other_point in points:
            if other_point != holder_point:
                factor = multiply(factor, multiply(other_point, invert(subtract(other_point, holder_point))))
        factors.append(factor)
    return tuple(factors)


def _to_scalar(number: int) -> bytes:
    return number.to_bytes(SCALAR_BYTES, "little")
