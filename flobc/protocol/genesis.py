"""The genesis of a chain: its model, its members and the consensus params on which all nodes agree (CHAIN-1..CHAIN-4).

The genesis is hashed into the chain id, so nodes that begin with different params are on different chains by
construction. Only a certified block can change validators or params later (``configuration.py``).
"""

import dataclasses
import functools
from collections.abc import Collection, Sequence
from math import prod
from typing import Literal, Protocol

from flobc.errors import OldVersionError, RemoteProtocolError, UsageError
from flobc.protocol.chain_metric import ACCURACY, ChainMetric, validate_metric
from flobc.protocol.encoding import U16, U32, U64, Digest, Key, compute_digest, decode
from flobc.protocol.identity import validate_public_key
from flobc.protocol.names import validate_member_names
from flobc.protocol.parameter_fields import divide_up, validate_parameters
from flobc.protocol.params import (
    AUTO,
    COORDINATE_RULES,
    MAX_AGREED_SIZES,
    MAX_JOINT_TRAINERS,
    MAX_KNOWN_TO_DIFFER,
    MAX_VALIDATORS,
    ChainParams,
)
from flobc.protocol.sync_schemes import SyncParams, get_scheme
from flobc.protocol.update_protection import get_protection, validate_protection
from flobc.protocol.versions import describe_protocol, has_other_version, is_readable, require_current_protocol

MAX_RANK = 16
"""Largest number of dimensions of a tensor.

A reader multiplies the sizes of all dimensions, and many dimensions would make this slow.
"""
MAX_CHUNKS = 65_536
"""Largest number of chunks of a model. A reader starts one job per chunk."""
SCORE_ONE = 1_000_000
"""Scores, losses and metrics are integers in units of 1e-6."""

MAX_COMPUTED_BYTES = 1 << 27
"""Largest size of the computed tensors that a chain stores. A table of 32,768 positions and 1,024 sines fits."""
STORED_DTYPES = {
    "bfloat16": "bfloat16",
    "float16": "float16",
    "float32": "float32",
    "float64": "float64",
    "complex64": "float32",
    "complex128": "float64",
}
"""The types of the computed tensors that a chain can store, each with the type of its real numbers."""

TensorKind = Literal["train", "buffer", "variance", "frozen"]
"""How a tensor changes.

- ``train``: by training.
- ``buffer``: as a running statistic.
- ``variance``: as a running statistic that is never negative.
- ``frozen``: never.
"""


@dataclasses.dataclass(frozen=True)
class TensorSpec:
    """One tensor of the model (AGG-1).

    Frozen tensors are neither sent nor aggregated. Their ``digest`` ensures that all nodes use the same values
    (CHAIN-19). For other tensors, ``digest`` is empty.
    """

    name: str
    shape: tuple[U32, ...]
    dtype: str
    kind: TensorKind
    digest: bytes = b""


@dataclasses.dataclass(frozen=True)
class ComputedTensor:
    """A frozen tensor whose last bits depend on the machine, so that nodes compare it by its sketch (CHAIN-19).

    Attributes:
        name: Its name among the model's tensors.
        sketch: A few sums of its elements. It is empty if the sketch of another tensor covers them.
        is_stored: Whether the chain stores its elements, beside the first model.
    """

    name: str
    sketch: bytes
    is_stored: bool


def count_stored_bytes(tensor: TensorSpec) -> int:
    """Return the size in bytes of a tensor whose type is among ``STORED_DTYPES``."""
    bits = int(STORED_DTYPES[tensor.dtype][-2:])  # the name of each real type ends with its width
    return prod(tensor.shape) * bits // 8


class _Tensor(Protocol):
    @property
    def shape(self) -> tuple[int, ...]: ...

    @property
    def kind(self) -> TensorKind: ...


def place_tensors[Tensor: _Tensor](tensors: Sequence[Tensor]) -> tuple[tuple[Tensor, int, int], ...]:
    """Return the position of each tensor in the flat vector, as (tensor, start, stop).

    Trained tensors come first, then running statistics, then variances. Tensors of one kind stay in order (AGG-1).
    """
    places = []
    start = 0
    for kind in ("train", "buffer", "variance"):
        for tensor in tensors:
            if tensor.kind == kind:
                stop = start + prod(tensor.shape)
                places.append((tensor, start, stop))
                start = stop
    return tuple(places)


@dataclasses.dataclass(frozen=True)
class ModelSpec:
    """The model's tensors, its size, and the number of coordinates per chunk of a payload or a stored model."""

    tensors: tuple[TensorSpec, ...]
    size: U64
    chunk_size: U32
    computed: tuple[ComputedTensor, ...] = ()

    @property
    def stored_tensors(self) -> list[TensorSpec]:
        """The computed tensors whose elements the chain stores."""
        names = {tensor.name for tensor in self.computed if tensor.is_stored}
        return [tensor for tensor in self.tensors if tensor.name in names]

    @property
    def stored_size(self) -> int:
        """The number of coordinates, of 4 bytes each, in the vector with these tensors."""
        return sum(divide_up(count_stored_bytes(tensor), 4) for tensor in self.stored_tensors)

    @property
    def longest_size(self) -> int:
        """The number of coordinates in the longest vector that the chain stores."""
        return max(self.size, self.stored_size)

    @property
    def num_chunks(self) -> int:
        """The number of chunks of the flat vector."""
        return divide_up(self.size, self.chunk_size)

    @property
    def has_statistics(self) -> bool:
        """Whether the model has running statistics beside its trained tensors."""
        return self.count("train") < self.size

    def count(self, *kinds: TensorKind) -> int:
        """Return how many coordinates the tensors of these kinds have together."""
        return sum(size for kind, size in self._sizes.items() if kind in kinds)

    @functools.cached_property  # each check of an update's header needs them
    def _sizes(self) -> dict[TensorKind, int]:
        sizes: dict[TensorKind, int] = {}
        for tensor in self.tensors:
            sizes[tensor.kind] = sizes.get(tensor.kind, 0) + prod(tensor.shape)
        return sizes

    def count_head(self) -> int:
        """Return how many coordinates the model's *head* has, which is usually its output layer (AGG-35).

        The head is the last two trained tensors, or else the last one, if they are at most a 16th of all trained
        coordinates. Otherwise the result is 0.
        """
        sizes = [prod(tensor.shape) for tensor in self.tensors if tensor.kind == "train"]
        for head in (sum(sizes[-2:]), sum(sizes[-1:])):
            if 16 * head <= sum(sizes):
                return head
        return 0


@dataclasses.dataclass(frozen=True)
class Genesis:
    """Block 0: the model, the members and the params. Its digest is the chain id (CHAIN-1).

    Attributes:
        version: The protocol version. It comes first, so that every release can read it (CHAIN-31).
        name: The chain's name, for people.
        task: What trainers train. The protocol only hashes it.
        training: The settings with which they train. The protocol only hashes them.
        salt: Distinguishes chains that are otherwise equal.
        model: The model's tensors and chunks.
        initial_model: The digest of the model from which round 1 starts.
        validators: The first validators, in ascending order of key.
        trainers: The first trainers, in ascending order of key.
        params: The first consensus params.
        code: The digest of the task's code and requirements; empty for a task that is part of FLoBC (CHAIN-30).
        metric: What blocks state beside the loss, or None if the task has only a loss (CHAIN-39).
        names: The names of the validators and trainers (CHAIN-50).
        common_examples: The digest of the examples that all validators know; empty if there are none (JOINT-3).
        computed_tensors: The digest of the vector with the model's stored tensors; empty if it has none (CHAIN-19).
    """

    version: U16
    name: str
    task: str
    training: str
    salt: Digest
    model: ModelSpec
    initial_model: Digest
    validators: tuple[Key, ...]
    trainers: tuple[Key, ...]
    params: ChainParams
    code: bytes = b""
    metric: ChainMetric | None = ACCURACY
    names: dict[Key, str] = dataclasses.field(default_factory=dict, hash=False)
    common_examples: bytes = b""
    computed_tensors: bytes = b""

    @property
    def first_vectors(self) -> tuple[bytes, ...]:
        """The digests of the vectors that the chain's maker has computed. They travel together, and always stay."""
        return tuple(digest for digest in (self.initial_model, self.computed_tensors) if digest)

    @property
    def metric_name(self) -> str:
        """The title of the metric's column. In a chain without a metric, this column is empty."""
        return "metric" if self.metric is None else self.metric.name


def decode_genesis(data: bytes, source: str, release: str | None = None) -> Genesis:
    """Return the genesis of a chain whose rules this release has (CHAIN-31).

    Args:
        data: The encoded genesis.
        source: Where the bytes were read, for messages.
        release: The release that the source names as its writer, if any.

    Raises:
        VersionError: The genesis has another protocol version.
        RemoteProtocolError: The bytes are damaged.
    """
    subject = f"The chain in {source}"
    # Another version may have another layout, so it is refused before decoding could call it damaged.
    if has_other_version(data):
        version = int.from_bytes(data[:2], "big")
        if is_readable(version):
            raise OldVersionError(
                f"{subject} has {describe_protocol(version)}. This release reads its files, and continues its last "
                "model as a new chain with --start-from (`flobc docs compatibility`)."
            )
        require_current_protocol(version, subject, release)

    genesis = decode(Genesis, data)
    require_current_protocol(genesis.version, subject, release)
    return genesis


def get_chain_id(genesis: Genesis) -> bytes:
    """Return the chain id: the genesis block's digest (CHAIN-1)."""
    return compute_digest(genesis)


def validate_genesis(genesis: Genesis) -> None:
    """Check that a chain can run with this genesis (CHAIN-2..CHAIN-4).

    Raises:
        UsageError: It cannot. The message names the field, what was expected and what was found.
    """
    require_current_protocol(genesis.version, subject="The genesis")
    validate_model_and_members(genesis)

    params = genesis.params
    validate_protection(params, validators=len(genesis.validators))  # what masking and noise require of the params
    validate_admission(params, num_trainers=len(genesis.trainers))
    validate_parameters(params)  # each param's own type and range
    validate_codec(params)
    validate_agreements(params, where="genesis")  # what members agreed about single trainers, such as their sizes


def validate_model_and_members(genesis: Genesis) -> None:
    """Check the digests of code and common examples, the model, the metric, and the members' keys and names.

    Raises:
        UsageError: One of them is invalid.
    """
    for subject, digest in (("task's code", genesis.code), ("common examples", genesis.common_examples)):
        if len(digest) not in (0, 32):
            raise UsageError(
                f"The digest of the {subject} has {len(digest)} bytes, but needs 32 or none; create a new genesis."
            )
    _validate_model(genesis.model)
    _validate_computed(genesis)
    validate_metric(genesis.metric)

    validate_keys("trainers", genesis.trainers, "genesis")
    validate_validators(genesis.validators, genesis.trainers, "genesis")
    validate_member_names(genesis.names, (genesis.validators, genesis.trainers), "genesis")


def validate_agreements(params: ChainParams, where: str) -> None:
    """Check the agreed sizes and the trainers that are known to differ (AGG-W9, TRUST-25).

    Args:
        params: The params that hold both lists.
        where: "genesis" or "plan", for messages.

    Raises:
        UsageError: A list is too long or has an invalid key, or a size is 0.
    """
    differing_trainers = params.scoring.known_to_differ
    if len(differing_trainers) > MAX_KNOWN_TO_DIFFER:
        raise UsageError(
            f"The {where} names {len(differing_trainers)} trainers as known to differ, but the limit is "
            f"{MAX_KNOWN_TO_DIFFER}; name fewer."
        )
    validate_keys("trainers that are known to differ", differing_trainers, where)

    sizes = params.weights.sizes
    if len(sizes) > MAX_AGREED_SIZES:
        raise UsageError(f"The {where} has {len(sizes)} agreed sizes, but the limit is {MAX_AGREED_SIZES}; name fewer.")
    validate_keys("trainers with sizes", [item.trainer for item in sizes], where)
    if not all(item.examples for item in sizes):
        raise UsageError(f"The {where} has an agreed size of 0; leave that trainer's size out.")


def validate_codec(params: ChainParams) -> None:
    """Check that a chain names its codec, and that its aggregation rule works with it (AGG-19).

    Raises:
        UsageError: The codec is still ``auto``, or it drops what the rule compares.
    """
    if params.codec == AUTO:
        raise UsageError("A chain must name its codec; leave out --codec auto, which only a new chain can choose.")

    rule = params.aggregation.rule
    if params.codec in ("sign", "sparse") and rule == "excess_filter":
        raise UsageError(
            f"The aggregator {rule} does not work with the codec {params.codec}, which does not keep the magnitude of "
            "each coordinate; choose multi_krum, or start the chain with --codec int16."
        )
    if params.codec == "sparse" and rule in COORDINATE_RULES:
        raise UsageError(
            f"The aggregator {rule} does not work with the codec sparse, because most updates are 0 at each "
            "coordinate, and so would be the result; choose geometric_median or multi_krum, or start the chain with "
            "--codec int16."
        )


def _validate_model(model: ModelSpec) -> None:
    """Check that the model's chunks and tensors are within the limits, and that its tensors add up to its size."""
    if model.size < 1 or model.chunk_size < 1:
        raise UsageError("The model's size or its chunk size is 0. Give the model at least one trainable tensor.")
    if model.num_chunks > MAX_CHUNKS:
        raise UsageError(f"The model has {model.num_chunks} chunks, but the limit is {MAX_CHUNKS}; use larger chunks.")

    for tensor in model.tensors:
        if len(tensor.shape) > MAX_RANK:
            raise UsageError(
                f"Tensor {tensor.name!r} has {len(tensor.shape)} dimensions, but at most {MAX_RANK} are allowed; "
                "flatten some of them."
            )
        if len(tensor.digest) != (32 if tensor.kind == "frozen" else 0):
            raise UsageError(
                f"The {tensor.kind} tensor {tensor.name!r} has a digest of {len(tensor.digest)} bytes. A frozen tensor "
                "needs a digest of 32 bytes, and any other tensor an empty digest. Create the genesis again."
            )

    if not model.count("train"):
        raise UsageError("The model has no parameter to learn; give it at least one.")
    total = model.count("train", "buffer", "variance")
    if total != model.size:
        raise UsageError(
            f"The model's tensors have {total} coordinates, but the genesis states {model.size}; create a new genesis."
        )


def _validate_computed(genesis: Genesis) -> None:
    """Check that computed tensors are frozen, and that the stored ones fit into their vector (CHAIN-19)."""
    model = genesis.model
    frozen_names = {tensor.name for tensor in model.tensors if tensor.kind == "frozen"}

    are_frozen = all(tensor.name in frozen_names for tensor in model.computed)
    has_valid_dtypes = all(tensor.dtype in STORED_DTYPES for tensor in model.stored_tensors)
    has_valid_size = has_valid_dtypes and 4 * model.stored_size <= MAX_COMPUTED_BYTES  # the size needs valid types
    has_valid_digest = len(genesis.computed_tensors) == (32 if model.stored_tensors else 0)

    if not (are_frozen and has_valid_size and has_valid_digest):
        raise UsageError(
            f"The model's computed tensors must be frozen, and the stored ones real numbers of at most "
            f"{MAX_COMPUTED_BYTES >> 20} MiB with a digest; create a new genesis."
        )


def validate_validators(validators: Sequence[bytes], trainers: Collection[bytes], where: str) -> None:
    """Check the validators of a genesis or a plan (CHAIN-2).

    Args:
        validators: Their public keys.
        trainers: The keys of the chain's trainers.
        where: "genesis" or "plan", for messages.

    Raises:
        UsageError: There are none or too many, or a key is invalid, out of order or also a trainer's.
    """
    if not validators:
        raise UsageError(f"A chain needs at least one validator; add one to the {where}.")
    if len(validators) > MAX_VALIDATORS:
        raise UsageError(f"The {where} names {len(validators)} validators, but the limit is {MAX_VALIDATORS}.")

    validate_keys("validators", validators, where)
    if not set(validators).isdisjoint(trainers):
        raise UsageError("A key is both validator and trainer; give every node its own key.")


def validate_keys(role: str, keys: Sequence[bytes], where: str) -> None:
    """Check that keys are valid, distinct and in ascending order (CHAIN-2).

    Args:
        role: Whose keys they are, such as "validators", for messages.
        keys: The public keys.
        where: What names them, such as "genesis", for messages.

    Raises:
        UsageError: A key is invalid, repeated or out of order.
    """
    if list(keys) != sorted(set(keys)):
        raise UsageError(
            f"The {where} {role} must be distinct keys in ascending order; sort them and remove duplicates."
        )
    for key in keys:
        _validate_key(role, key, where)


def validate_admission(params: ChainParams, num_trainers: int) -> None:
    """Check that a chain's admission params are consistent, and allow it to run with ``num_trainers`` trainers.

    Raises:
        UsageError: Invitations lack a valid operator, a limit on trainers is exceeded, or no round could close.
    """
    admission = params.admission
    if admission.mode == "invite" and admission.operator is None:
        raise UsageError(
            "Admission by invitation needs the operator's key in the genesis; add the key or choose 'open'."
        )
    if admission.operator is not None:
        _validate_key("operator", admission.operator, "genesis")

    # Joint scoring and plug-in scoring judge all updates of a round together, in a phase of their own (JOINT-1).
    if params.scoring.has_phase and admission.max_trainers > MAX_JOINT_TRAINERS:
        raise UsageError(
            f"Joint scoring works for at most {MAX_JOINT_TRAINERS} trainers, but max_trainers is "
            f"{admission.max_trainers}; lower it, or choose --scoring alone."
        )
    if num_trainers > admission.max_trainers:
        raise UsageError(
            f"The chain would have {num_trainers} trainers, but the limit is {admission.max_trainers}; "
            "raise max_trainers."
        )

    if admission.mode == "allowlist":
        _validate_allowlist(params.sync, num_trainers)


def _validate_allowlist(sync: SyncParams, num_trainers: int) -> None:
    """Check that this many trainers can close a round, because no others can join them."""
    if not num_trainers:
        raise UsageError("An allowlist without trainers would admit nobody; name at least one trainer.")

    max_updates = num_trainers * (1 if get_scheme(sync).is_lockstep else sync.max_updates_per_round)
    if sync.min_updates > max_updates:
        raise UsageError(
            f"No round would ever close: sync.min_updates is {sync.min_updates}, but {num_trainers} trainers publish "
            f"at most {max_updates} updates from one base. Lower sync.min_updates."
        )


def _validate_key(role: str, key: bytes, where: str) -> None:
    try:
        validate_public_key(key)
    except RemoteProtocolError as error:
        raise UsageError(
            f"The {where} names an invalid key under '{role}': expected {error.expected}, found {error.actual}. "
            "Replace it with a key made by this program."
        ) from error


def has_scores(genesis: Genesis) -> bool:
    """Return whether a chain's votes and decisions have real scores. Those of masked updates are placeholders."""
    return get_protection(genesis.params).validators_read_updates
