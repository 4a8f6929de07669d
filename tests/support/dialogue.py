"""A chain of real keys without a network or a tensor: tests talk to it record by record.

Validators and trainers go by their index in ascending order of keys. Every method that names a sender
signs, appends and applies one record, and raises what the chain raises; ``log`` keeps the valid ones.
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from hashlib import sha256
from typing import Any, Self

import pytest

from flobc.errors import RemoteProtocolError
from flobc.protocol.blocks import FACTOR_ONE, Block, Header, compute_header_digest
from flobc.protocol.consensus.ballots import pack_votes, unpack_votes
from flobc.protocol.consensus.joins_and_equivocation import build_evidence
from flobc.protocol.consensus.state import ChainState, ClosedRound, CoreState, build_initial_state
from flobc.protocol.consensus.state_machine import apply_record
from flobc.protocol.consensus.trainer_entry import TrainerEntry
from flobc.protocol.encoding import decode, encode
from flobc.protocol.genesis import SCORE_ONE, Genesis, ModelSpec, TensorSpec
from flobc.protocol.identity import Identity
from flobc.protocol.joint_scoring import encode_loss
from flobc.protocol.messages import (
    Assessment,
    BaseReport,
    Evidence,
    Fault,
    Invitation,
    Join,
    Measurement,
    Presence,
    Ready,
    Record,
    RoundResult,
    ScoringTimeout,
    Seal,
    Signed,
    Status,
    Timeout,
    Treatment,
    UpdateHeader,
    Vote,
    VoteBatch,
    compute_update_id,
    countersigning_bytes,
    encode_record,
    sign,
)
from flobc.protocol.params import AdmissionParams, ChainParams
from flobc.protocol.sync_schemes import SyncParams
from flobc.protocol.versions import PROTOCOL_VERSION
from tests.support.settings import SIMPLE

MODEL = ModelSpec((TensorSpec("w", (4,), "float32", "train"),), size=4, chunk_size=4)
HEIGHT = 301
"""A height for ``Chain.skip_to``. At 0 and 1, and with Python's shared integers up to 256, many mistakes are hidden."""
WRONG_DIGESTS = (bytes(32), b"\xff" * 32)
"""One lies below every true digest or key, and the other above."""
_HEX_NAME = re.compile(r"\b(?=\d*[a-f])[0-9a-f]{9,}\b")


def digest(*parts: object) -> bytes:
    return sha256(repr(parts).encode()).digest()


def identity(*label: object) -> Identity:
    return Identity.from_seed(digest("identity", *label))


def identities(role: str, count: int) -> tuple[Identity, ...]:
    return tuple(sorted((identity(role, i) for i in range(count)), key=lambda one: one.public_key))


USEFUL = 0.1
"""The joint score of an update, unless a test gives another."""
OPERATOR = identity("operator")


def build_params(scheme: str = "bap", *, scoring: Any = "alone", **changes: Any) -> ChainParams:
    """Params of a chain; a keyword goes to whichever group of params has a field of that name.

    ``scoring`` is the mode of scoring, and ``mode`` that of admission.
    """
    params = replace(SIMPLE, sync=SyncParams(scheme=scheme), scoring=replace(SIMPLE.scoring, mode=scoring))
    for name, value in changes.items():
        groups = ("sync", "trust", "weights", "admission", "scoring", "aggregation")
        group = next((item for item in groups if hasattr(getattr(params, item), name)), None)
        if group is None:
            params = replace(params, **{name: value})
        else:
            params = replace(params, **{group: replace(getattr(params, group), **{name: value})})
    return params


def build_joint_params(scheme: str = "bsp", **changes: Any) -> ChainParams:
    """Params with joint scoring and the policy ``penalty``, unless ``scoring`` asks for another mode."""
    if changes.get("scoring", "joint") == "joint":
        changes = {"scoring": "joint", "policy": "penalty", **changes}
    return build_params(scheme, **changes)


def build_genesis(
    validators: int = 4, trainers: int = 3, params: ChainParams | None = None, salt: str = "a", task: str = "none"
) -> Genesis:
    params = params or build_params()
    if params.admission.mode == "invite":
        admission: AdmissionParams = replace(params.admission, operator=OPERATOR.public_key)
        params = replace(params, admission=admission)

    members = {"validator": identities("validator", validators), "trainer": identities("trainer", trainers)}
    return Genesis(
        version=PROTOCOL_VERSION,
        name="dialogue",
        task=task,
        training="",
        salt=digest("salt", salt),
        model=MODEL,
        initial_model=digest("model", 0),
        validators=tuple(one.public_key for one in members["validator"]),
        trainers=tuple(one.public_key for one in members["trainer"]),
        params=params,
        names={one.public_key: f"{role}-{at}" for role, nodes in members.items() for at, one in enumerate(nodes)},
    )


def build_result(closed: ClosedRound, model: bytes) -> RoundResult:
    """The result of ``weighted_mean`` without a server optimiser, if it gives this model."""
    used = [item for item in closed.body.decisions if item.is_aggregated]
    shares = tuple(item.weight * (item.discount * item.clip >> 16) >> 16 for item in used)
    treatments = tuple(Treatment.USED if item.clip == FACTOR_ONE else Treatment.SHORTENED for item in used)
    rule = "weighted_mean" if shares else ""
    step = digest("step", model) if shares else None
    return RoundResult(model, rule=rule, shares=shares, treatments=treatments, model_step=step)


def build_header(closed: ClosedRound, model: bytes) -> Header:
    return closed.build_proposal(build_result(closed, model)).header


def build_batch(state: ChainState, key: bytes, headers: tuple[UpdateHeader, ...], votes: Iterable[Vote]) -> VoteBatch:
    """An unsigned batch that lists these headers, without a report."""
    return VoteBatch(state.chain, key, None, headers, pack_votes(state.core.pending, headers, votes))


def read_votes(state: ChainState, batch: VoteBatch) -> list[Vote]:
    """The votes that a batch has in this state."""
    verdicts = unpack_votes(state.core.pending, batch)
    return [Vote(update, verdict.score, verdict.fault, verdict.elapsed_ms) for update, verdict in verdicts]


def fingerprint(state: ChainState) -> tuple[bytes, bytes, str]:
    """All that a state holds, by value."""
    return encode(state.core), encode(state.head), repr((state.closed, state.scoring))


class Chain:
    """One log and the state it makes."""

    def __init__(
        self,
        validators: int = 4,
        trainers: int = 3,
        params: ChainParams | None = None,
        salt: str = "a",
        task: str = "none",
    ) -> None:
        # Like a node's genesis, it comes from bytes, and so shares no object with the code's constants.
        self.genesis = decode(Genesis, encode(build_genesis(validators, trainers, params, salt, task)))
        self.validators = identities("validator", validators)
        self.trainers = identities("trainer", trainers)
        self.state = build_initial_state(self.genesis)
        self.log: list[bytes] = []
        self.blocks: list[Block] = []

    def skip_to(self, height: int = HEIGHT) -> Self:
        """Let a chain without records begin at this height, as if its trainers had just been admitted."""
        core = self.state.core
        head = self.state.head
        self.state = replace(self.state, head=replace(head, header=replace(head.header, height=height)))
        return self.change_core(
            height=height,
            position=10 * height,
            trainers={key: replace(entry, admitted_height=height) for key, entry in core.trainers.items()},
            norm_bounds={height: core.norm_bounds[0]},
            samples={height: core.samples[0]} if core.samples else {},
        )

    def change_core(self, **changes: Any) -> Self:
        """Set fields of the core state that would take many rounds to reach. ``log`` then no longer leads to it."""
        # It comes from bytes, like the state in a checkpoint.
        self.state = replace(self.state, core=decode(CoreState, encode(replace(self.state.core, **changes))))
        return self

    def change_trainer(self, trainer: int, **changes: Any) -> Self:
        """Set fields of a trainer's entry, like ``change_core``."""
        changed = {self.trainers[trainer].public_key: replace(self.entry(trainer), **changes)}
        return self.change_core(trainers=self.state.core.trainers | changed)

    def entry(self, trainer: int) -> TrainerEntry:
        return self.state.core.trainers[self.trainers[trainer].public_key]

    def send(self, record: bytes | Record) -> bytes:
        """Apply a record as it is and return its bytes."""
        data = record if isinstance(record, bytes) else encode_record(record)
        height = self.state.height
        self.state = apply_record(self.state, data)
        self.log.append(data)
        if self.state.height > height:
            self.blocks.append(self.state.head)
        return data

    def say(self, message: Signed, signer: Identity) -> bytes:
        return self.send(sign(message, signer))  # type: ignore[type-var,arg-type]

    def update(self, trainer: int | Identity, base: int | None = None, k: int = 0, **changes: Any) -> UpdateHeader:
        """A trainer's signed header from ``base`` (default: the head); no record of the log."""
        signer = self.trainers[trainer] if isinstance(trainer, int) else trainer
        base = self.state.height if base is None else base

        header = UpdateHeader(
            chain=self.state.chain,
            trainer=signer.public_key,
            base_height=base,
            k=k,
            num_examples=100,
            codec=self.state.params.codec,
            norm=1000,
            payload_root=digest("payload", signer.public_key, base, k),
            num_chunks=1,
            size_bytes=9,
        )
        return sign(replace(header, **changes), signer)

    def build_vote(
        self, validator: int, update: UpdateHeader, score: int = 0, fault: Fault = Fault.NONE, headers: bool = True
    ) -> VoteBatch:
        """A batch of one vote, unsigned, with the header."""
        value = score if fault is Fault.NONE else -SCORE_ONE
        vote = Vote(compute_update_id(update), value, fault, elapsed_ms=1)
        batch = build_batch(self.state, self.validators[validator].public_key, (update,), (vote,))
        return batch if headers else replace(batch, headers=())

    def vote(self, validator: int, update: UpdateHeader, score: int = 0, fault: Fault = Fault.NONE) -> bytes:
        return self.say(self.build_vote(validator, update, score, fault), self.validators[validator])

    def votes(self, update: UpdateHeader, *scores: int) -> None:
        """The first validators vote these scores, in their order."""
        for validator, score in enumerate(scores):
            self.vote(validator, update, score)

    def faults(self, update: UpdateHeader, *faults: Fault) -> None:
        for validator, fault in enumerate(faults):
            self.vote(validator, update, fault=fault)

    def report(self, validator: int, loss: int, metric: int = 0, height: int | None = None) -> bytes:
        report = BaseReport(self.state.core.height if height is None else height, loss, metric)
        signer = self.validators[validator]
        return self.say(VoteBatch(self.state.chain, signer.public_key, report, (), ()), signer)

    def timeout(self, validator: int | Identity, height: int | None = None, step: int | None = None) -> bytes:
        signer = self.validators[validator] if isinstance(validator, int) else validator
        core = self.state.core
        height = core.height + 1 if height is None else height
        scoring = self.state.scoring
        if step is None and scoring is not None:
            return self.say(ScoringTimeout(self.state.chain, signer.public_key, height, scoring.subject), signer)
        return self.say(
            Timeout(self.state.chain, signer.public_key, height, core.step if step is None else step), signer
        )

    def build_assessment(
        self,
        validator: int,
        scores: Mapping[int, float] | None = None,
        *,
        filled_losses: tuple[float, ...] = (),
        **losses: float,
    ) -> Assessment:
        """An unsigned assessment of the current pass. ``scores`` go by the trainer's index, or -1 for newcomers.

        ``losses`` may name ``parent`` and ``constant`` (default 1), and ``model`` (0.875). Novelties equal the scores.
        """
        scoring = self.state.scoring
        assert scoring is not None, "no round is being scored"

        indices = {one.public_key: at for at, one in enumerate(self.trainers)}
        trainers = [indices.get(scoring.body.decisions[at].trainer, -1) for at in scoring.body.scored]
        cosines = tuple(round((scores or {}).get(at, USEFUL) * SCORE_ONE) for at in trainers)

        measured = Measurement(
            parent=encode_loss(losses.get("parent", 1.0)),
            model=encode_loss(losses.get("model", 0.875)),
            scores=cosines,
            novelties=cosines,
            constant=encode_loss(losses.get("constant", 1.0)),
            filled_losses=tuple(map(encode_loss, filled_losses)),
        )
        key = self.validators[validator].public_key
        return Assessment(self.state.chain, key, scoring.height, scoring.subject, measured)

    def assess(
        self,
        scores: Mapping[int, float] | None = None,
        by: Iterable[int] | None = None,
        **losses: Any,
    ) -> None:
        """These validators (default: all that the pass waits for) assess it alike; see ``build_assessment``."""
        if by is None:
            core = self.state.core
            scoring = self.state.scoring
            assert scoring is not None, "no round is being scored"
            done = (*core.muted, *core.absent, *scoring.current.measurements)
            by = [at for at, one in enumerate(self.validators) if one.public_key not in done]
        for validator in by:
            self.say(self.build_assessment(validator, scores, **losses), self.validators[validator])

    def expire(self) -> None:
        """A quorum's timers for the current step run out."""
        for validator in range(self.state.quorum):
            self.timeout(validator)

    def ready(self, validator: int, model: bytes, **changes: Any) -> bytes:
        assert self.state.closed is not None, "no round is closed"
        result = replace(build_result(self.state.closed, model), **changes)
        header = compute_header_digest(self.state.closed.build_proposal(result).header)
        signer = self.validators[validator]
        return self.say(Ready(self.state.chain, signer.public_key, self.state.closed.height, header, result), signer)

    def build_seal(self, validator: int, model: bytes, **changes: Any) -> Seal:
        assert self.state.closed is not None, "no round is closed"
        result = replace(build_result(self.state.closed, model), **changes)
        header = compute_header_digest(self.state.closed.build_proposal(result).header)
        signer = self.validators[validator]
        return sign(Seal(self.state.chain, signer.public_key, self.state.closed.height, header), signer)

    def seal(self, validator: int, model: bytes, **changes: Any) -> bytes:
        return self.send(self.build_seal(validator, model, **changes))

    def invite(
        self, secret: Identity, max_joins: int = 1, expires_height: int = 100, operator: Identity = OPERATOR
    ) -> Invitation:
        invitation = Invitation(self.state.chain, operator.public_key, secret.public_key, max_joins, expires_height)
        return sign(invitation, operator)

    def join(
        self,
        signer: Identity,
        invitation: Invitation | None = None,
        secret: Identity | None = None,
        name: str = "joiner",
    ) -> bytes:
        """``signer`` asks for admission; ``secret`` countersigns."""
        join = Join(self.state.chain, signer.public_key, name, invitation)
        if invitation is not None and secret is not None:
            message = countersigning_bytes(self.state.chain, signer.public_key, invitation.invite_key, name)
            join = replace(join, countersignature=secret.sign(message))
        return self.say(join, signer)

    def build_presence(self, trainer: int, status: Status, **changes: Any) -> Presence:
        """A trainer's next signed Presence; no record of the log."""
        signer = self.trainers[trainer]
        number = self.state.core.trainers[signer.public_key].presence_number + 1
        presence = Presence(self.state.chain, signer.public_key, self.state.height, number, status)
        return sign(replace(presence, **changes), signer)

    def announce(self, trainer: int, status: Status) -> bytes:
        return self.send(self.build_presence(trainer, status))

    def evidence(self, first: UpdateHeader | Seal, second: UpdateHeader | Seal) -> Evidence:
        return build_evidence(encode_record(first), encode_record(second))

    def close_round(self, *trainers: int, score: int = 100_000) -> None:
        """These trainers' updates (default: all) get a quorum of votes, then deadlines close the round.

        With joint scoring, all validators find every update useful.
        """
        self.fix_updates(*map(self.update, trainers or range(len(self.trainers))), score=score)
        while self.state.scoring is not None:
            self.assess()

    def fix_updates(self, *updates: UpdateHeader, score: int = 0) -> None:
        """These updates (default: one of each trainer) get a quorum of votes, then deadlines end the open round."""
        for update in updates or [self.update(trainer) for trainer in self.trainers]:
            if self.state.is_open:
                self.votes(update, *[score] * self.state.quorum)
        while self.state.is_open:
            assert self.state.core.step < 3, "the round has too few updates to close"
            self.expire()

    def commit(self, model: bytes | None = None, **changes: Any) -> Block:
        """A quorum gets ready with the closed round's model and seals it. ``changes`` alter the result."""
        assert self.state.closed is not None, "no round is closed"
        model = model or digest("model", self.state.closed.height)
        for validator in range(self.state.quorum):
            self.ready(validator, model, **changes)
        for validator in range(self.state.quorum):
            self.seal(validator, model, **changes)
        return self.blocks[-1]

    def play_round(self, *trainers: int, score: int = 100_000) -> Block:
        self.close_round(*trainers, score=score)
        return self.commit()

    @contextmanager
    def refuses(self, rule: str, words: str = "") -> Iterator[None]:
        """Expect that the record which is sent inside breaks ``rule``, and changes nothing (CHAIN-11).

        The message must have these ``words``, and name keys and digests alike, so that a search of logs finds them.
        """
        before = self.state
        contents = fingerprint(self.state)

        with pytest.raises(RemoteProtocolError) as caught:
            yield

        assert caught.value.rule == rule, str(caught.value)
        assert words in str(caught.value)
        assert {len(name) for name in _HEX_NAME.findall(str(caught.value))} <= {12, 64}
        assert self.state is before
        assert fingerprint(self.state) == contents

    def trust(self, trainer: int | Identity) -> int:
        signer = self.trainers[trainer] if isinstance(trainer, int) else trainer
        return self.state.core.trust.entries[signer.public_key].trust

    def outcomes(self, block: Block | None = None) -> list[tuple[int, str]]:
        """(trainer's index, reason) per decision of a block (default: the last), in log order."""
        keys = [one.public_key for one in self.trainers]
        body = (block or self.blocks[-1]).body
        return [(keys.index(item.trainer), item.reason.name) for item in body.decisions]
