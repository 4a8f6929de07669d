"""A chain with encrypted updates, to which tests talk record by record."""

from flobc.protocol.consensus.erasure import compute_requests_digest
from flobc.protocol.messages import Forget, Forgotten, Grant, ReadingKey, UpdateHeader, sign
from flobc.protocol.roles.reading_key_duties import find_due_number
from tests.support.dialogue import Chain, build_params, identity


class SecretiveChain(Chain):
    """A chain with encrypted updates, whose validators announce reading keys."""

    def __init__(self, scheme: str = "bap", **changes: object) -> None:
        super().__init__(params=build_params(scheme, payloads="encrypted", **changes))

    def update(self, trainer: object, base: int | None = None, k: int = 0, **changes: object) -> UpdateHeader:
        return super().update(trainer, base, k, **{"num_chunks": 2, **changes})  # type: ignore[arg-type]

    def build_key(self, validator: int, number: int, key: bytes | None = None) -> ReadingKey:
        key = identity("reading", validator, number).public_key if key is None else key
        message = ReadingKey(self.state.chain, self.validators[validator].public_key, number, key)
        return sign(message, self.validators[validator])

    def announce(self, validator: int, number: int, key: bytes | None = None) -> bytes:
        return self.send(self.build_key(validator, number, key))

    def due(self, validator: int, newest: bytes) -> int | None:
        return find_due_number(self.state, self.validators[validator].public_key, newest)

    def forget(self, index: int, before: int, *, role: str = "trainer") -> bytes:
        member = self.trainers[index] if role == "trainer" else self.validators[index]
        return self.say(Forget(self.state.chain, member.public_key, before), member)

    def grant(self, validator: int, number: int, first: int = 1, last: int = 1, *, to: str = "auditor") -> bytes:
        signer = self.validators[validator]
        auditor = identity(to).public_key
        return self.say(Grant(self.state.chain, signer.public_key, number, auditor, first, last), signer)

    def confirm(self, validator: int, number: int) -> bytes:
        signer = self.validators[validator]
        requests = compute_requests_digest(self.state.core, number)
        return self.say(Forgotten(self.state.chain, signer.public_key, number, requests), signer)
