"""The seed that a task gets for a training. Only the trainer can compute it (PRIV-14).

A task's own code may add noise to protect its examples, as Opacus and Flower's ``LocalDpMod`` do. An attacker who can
compute this noise subtracts it from the update. So the seed is secret unless the task asks for its public part.
"""

import hashlib

import numpy as np
import numpy.typing as npt


class SecretSeed(int):
    """A secret integer of 63 bits, which every library accepts as a seed. It follows from a secret of 32 bytes.

    Attributes:
        public: A seed that follows from the run's seed, the trainer's number and the round. It is for random numbers
            that protect nothing, such as the order of batches.
    """

    public: int
    _secret: bytes

    def __new__(cls, public: int, secret: bytes) -> SecretSeed:
        """Return the seed that follows from ``secret``. Its value does not depend on ``public``."""
        seed = super().__new__(cls, int.from_bytes(_expand(secret, "value", 8), "big") >> 1)
        seed.public = public
        seed._secret = secret
        return seed

    def __reduce__(self) -> tuple[type[SecretSeed], tuple[int, bytes]]:
        return SecretSeed, (self.public, self._secret)

    def derive(self, label: str) -> SecretSeed:
        """Return an independent secret seed with the same public part."""
        return SecretSeed(self.public, _expand(self._secret, f"seed/{label}", 32))

    def generate_state(self, words: int) -> npt.NDArray[np.uint32]:
        """Return this many secret 32-bit words, for the whole state of a generator."""
        return np.frombuffer(_expand(self._secret, "state", 4 * words), "<u4").astype(np.uint32)


def _expand(secret: bytes, label: str, size_bytes: int) -> bytes:
    return hashlib.shake_256(secret + label.encode()).digest(size_bytes)


def get_public_seed(seed: int) -> int:
    """Return the part of a training's seed that is the same in every run with the same ``seed``.

    Use it for the order of batches. Never use it for noise that protects data.

    Args:
        seed: What a task's ``train`` got. A plain integer is returned as it is.

    Returns:
        A plain integer that others can compute too.
    """
    return seed.public if isinstance(seed, SecretSeed) else seed
