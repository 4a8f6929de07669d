"""Describe a task's model for the protocol, by a model spec, a vector layout and a coding of steps."""

from dataclasses import replace
from itertools import zip_longest

from flobc.learning.task_api.computed_tensors import are_sketches_close
from flobc.learning.task_api.model_constants import have_same_constants
from flobc.learning.task_api.model_files import CONSTANT_PREFIX, FILE_PREFIX
from flobc.learning.task_api.task import ModelInfo, TensorInfo
from flobc.numerics.codecs.registry import Codec, get_codec, get_step_codec
from flobc.numerics.codecs.signs import SignCodec
from flobc.numerics.codecs.steps import StepCoding
from flobc.numerics.flat_vectors import Layout
from flobc.protocol.genesis import ComputedTensor, Genesis, ModelSpec, TensorSpec


def _build_tensor(tensor: TensorInfo) -> TensorSpec:
    return TensorSpec(tensor.name, tensor.shape, tensor.dtype, tensor.kind, tensor.digest)


def _build_digest_entry(name: str, digest: bytes) -> TensorSpec:
    """Return the frozen tensor without elements that stands for a file or a constant (CHAIN-19)."""
    return TensorSpec(name, (0,), "uint8", "frozen", digest)


def build_model_spec(info: ModelInfo, chunk_size: int) -> ModelSpec:
    """Return the model spec for the genesis; ``chunk_size`` is the number of coordinates in a chunk."""
    tensors = [_build_tensor(tensor) for tensor in info.tensors]
    tensors += [_build_digest_entry(FILE_PREFIX + name, digest) for name, digest in info.files]
    tensors += [_build_digest_entry(CONSTANT_PREFIX + name, digest) for name, digest in info.constants]
    computed = (
        ComputedTensor(each.name, each.sketch, bool(each.values)) for each in info.tensors if each.sketch is not None
    )
    return ModelSpec(tuple(tensors), info.size, chunk_size, tuple(computed))


def find_difference(local: ModelSpec, agreed: ModelSpec) -> tuple[TensorSpec | None, TensorSpec | None] | None:
    """Compare a party's model with the chain's (CHAIN-19).

    Constants are not compared, and computed tensors may differ by rounding.

    Returns:
        The first pair of entries that differ, the local one first, or None if the models match. An entry is None if
        its model has fewer entries.
    """
    local_computed = {tensor.name: tensor for tensor in local.computed}
    agreed_computed = {tensor.name: tensor for tensor in agreed.computed}

    for local_tensor, agreed_tensor in zip_longest(list_without_constants(local), list_without_constants(agreed)):
        if local_tensor is None or agreed_tensor is None or local_tensor.name != agreed_tensor.name:
            return local_tensor, agreed_tensor

        name = local_tensor.name
        if name in local_computed and name in agreed_computed:
            is_same = _is_same_computed(local_tensor, agreed_tensor, local_computed[name], agreed_computed[name])
        else:
            is_same = local_tensor == agreed_tensor
        if not is_same:
            return local_tensor, agreed_tensor
    return None


def _is_same_computed(
    local: TensorSpec, agreed: TensorSpec, local_computed: ComputedTensor, agreed_computed: ComputedTensor
) -> bool:
    """Return whether two descriptions of a computed tensor differ only by rounding."""
    if local_computed.is_stored != agreed_computed.is_stored:  # only the stored values tie a digest to its sketch
        return False

    # All but the digest must be equal. The scales of a quantised weight, which have no sketch, are exempt, because one
    # of them is a text whose length may differ.
    if local_computed.sketch and replace(local, digest=agreed.digest) != agreed:
        return False

    # The sketch of a quantised weight covers its scales, so it counts even if the digests are equal.
    return are_sketches_close(agreed_computed.sketch, local_computed.sketch, local.dtype)


def list_unconfirmed(info: ModelInfo, agreed: ModelSpec) -> list[str]:
    """Return the names of the computed tensors whose digests a party cannot confirm.

    The party computes different bytes for these tensors, and the chain does not store their values.
    """
    own_digests = {tensor.name: tensor.digest for tensor in info.tensors}
    unstored_names = {tensor.name for tensor in agreed.computed if not tensor.is_stored}
    return [
        tensor.name
        for tensor in agreed.tensors
        if tensor.name in unstored_names and own_digests.get(tensor.name) != tensor.digest
    ]


def is_same_model(local: ModelSpec, earlier: ModelSpec) -> bool:
    """Return whether two chains have the same model, although other machines may have described it."""
    has_same_layout = local.chunk_size == earlier.chunk_size and find_difference(local, earlier) is None
    return has_same_layout and have_same_constants(local, earlier)


def list_without_constants(model: ModelSpec) -> list[TensorSpec]:
    """Return the entries that must be equal at all parties. A party may lack a constant, or have further ones."""
    return [tensor for tensor in model.tensors if not tensor.name.startswith(CONSTANT_PREFIX)]


def build_layout(spec: ModelSpec) -> Layout:
    """Return which coordinates of the flat vector are learnt, and which are running statistics."""
    trained = spec.count("train")
    return Layout(trained, trained + spec.count("buffer"), spec.size)


def get_update_codec(genesis: Genesis) -> Codec:
    """Return the codec of a chain's updates. Their layout and their chunks are those of its steps."""
    return get_codec(genesis.params.codec, genesis.params.density_shift)


def build_step_coding(genesis: Genesis) -> StepCoding:
    """Return the layout, the codec and the chunk size with which a chain's steps are encoded."""
    codec = get_step_codec(get_update_codec(genesis))
    head = genesis.model.count_head() if isinstance(codec, SignCodec) else 0  # AGG-35
    layout = replace(build_layout(genesis.model), head=head)
    return StepCoding(layout, codec, genesis.model.chunk_size)


def count_encoded_bytes(genesis: Genesis) -> int:
    """Return the size of every update of a chain, before its encryption."""
    return replace(build_step_coding(genesis), codec=get_update_codec(genesis)).size_bytes
