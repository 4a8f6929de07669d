"""Describe a task's model for the protocol, by a model spec, a vector layout and a coding of steps."""

from __future__ import annotations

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
    """Return the first entries in which a party's model is not the chain's, or None if it is (CHAIN-19).

    An entry is None if that model has fewer. Constants are left out, and computed tensors need only be close.
    """
    local_computed = {tensor.name: tensor for tensor in local.computed}
    agreed_computed = {tensor.name: tensor for tensor in agreed.computed}

    def is_alike(own: TensorSpec, other: TensorSpec) -> bool:
        if own.name != other.name or own.name not in local_computed or own.name not in agreed_computed:
            return own == other

        built, listed = local_computed[own.name], agreed_computed[own.name]
        if built.is_stored != listed.is_stored:  # only the stored values tie a digest to its sketch
            return False

        # The sketch of a quantised weight covers its scales, so it counts even if the digests are equal. One of the
        # scales is a text, whose length varies.
        has_same_form = replace(own, digest=other.digest) == other or not built.sketch
        return has_same_form and are_sketches_close(listed.sketch, built.sketch, own.dtype)

    for own, other in zip_longest(list_without_constants(local), list_without_constants(agreed)):
        if not (own and other and is_alike(own, other)):
            return own, other
    return None


def list_unconfirmed(info: ModelInfo, agreed: ModelSpec) -> list[str]:
    """Return the computed tensors whose digests a party cannot confirm: it has other bytes, and the chain has none."""
    own_digests = {tensor.name: tensor.digest for tensor in info.tensors}
    unstored_names = {tensor.name for tensor in agreed.computed if not tensor.is_stored}
    return [
        tensor.name
        for tensor in agreed.tensors
        if tensor.name in unstored_names and own_digests.get(tensor.name) != tensor.digest
    ]


def is_same_model(local: ModelSpec, earlier: ModelSpec) -> bool:
    """Return whether two chains have the same model, although other machines may have described it."""
    is_laid_out_alike = local.chunk_size == earlier.chunk_size and find_difference(local, earlier) is None
    return is_laid_out_alike and have_same_constants(local, earlier)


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
