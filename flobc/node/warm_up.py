"""Compile a node's kernels before rounds wait for the node.

numba compiles each kernel at its first call, which takes seconds in a new container. A node that did this in its first
round would delay the whole chain. So it first computes a round of a tiny model, with the chain's codec and rules.
"""

from dataclasses import replace

import numpy as np

from flobc.learning.task_api.model_spec import build_step_coding
from flobc.learning.task_api.task import Vector
from flobc.node.aggregation import Sources, UpdateEngine
from flobc.node.local_update import UpdateCoding, make_update
from flobc.node.round_results import WeightedUpdate
from flobc.numerics.codecs.chunking import EncodedUpdate
from flobc.numerics.directions import Reference, find_direction
from flobc.numerics.sketches import Sketcher
from flobc.protocol.blocks import FACTOR_ONE
from flobc.protocol.genesis import Genesis, ModelSpec, TensorSpec
from flobc.protocol.messages import OptimizerState, UpdateHeader
from flobc.protocol.params import RULES

_MODEL_SIZE = 64
_NUM_UPDATES = 8
"""Enough for a robust rule to run instead of the weighted mean that replaces it (AGG-26)."""
_WEIGHT = (1 << 20) // _NUM_UPDATES


def warm_up_trainer(genesis: Genesis) -> None:
    """Compile the kernels that encode an update and apply a step."""
    tiny_genesis, model = _shrink(genesis)
    _encode(tiny_genesis, model)

    coding = build_step_coding(tiny_genesis)
    coding.apply(model, bytes(coding.size_bytes))  # in every codec, zeros encode a step that changes nothing


def warm_up_validator(genesis: Genesis) -> None:
    """Compile the kernels that check, score and aggregate updates under the params of the genesis."""
    tiny_genesis, model = _shrink(genesis)
    params = tiny_genesis.params
    engine = UpdateEngine(tiny_genesis)

    encoded_update = _encode(tiny_genesis, model)
    chunks = encoded_update.chunks
    header = UpdateHeader(
        chain=bytes(32),
        trainer=bytes(32),
        base_height=0,
        k=0,
        num_examples=1,
        codec=params.codec,
        norm=encoded_update.norm,
        payload_root=bytes(32),
        num_chunks=len(chunks),
        size_bytes=len(chunks[0]),
    )

    if params.scoring.mode == "joint":
        engine.check(header, base=None, read=lambda: chunks)
        direction = find_direction(model, model + 1, adds_signs=True)
        sketcher = Sketcher([_MODEL_SIZE], seed=0)
        reference = Reference([direction], sketcher, sketcher.sketch(model))
        engine.multiply(engine.open_updates([header], lambda *_: chunks), reference)
    else:
        engine.check(header, base=model, read=lambda: chunks)

    if params.aggregation.rule not in RULES:  # a plug-in has no kernels, and need not work with this model
        params = replace(params, aggregation=replace(params.aggregation, rule="weighted_mean"))
    inputs = [WeightedUpdate(bytes([index]), header, _WEIGHT, FACTOR_ONE) for index in range(_NUM_UPDATES)]
    engine.aggregate(params, inputs, model, OptimizerState(), Sources(read=lambda *_: chunks, load=lambda _: model))


def _shrink(genesis: Genesis) -> tuple[Genesis, Vector]:
    """Return the genesis with a tiny model, and such a model."""
    spec = ModelSpec((TensorSpec("weight", (_MODEL_SIZE,), "float32", "train"),), _MODEL_SIZE, genesis.model.chunk_size)
    model = np.zeros(_MODEL_SIZE, np.float32)
    model.flags.writeable = False  # like a stored model; numba compiles separately for such arrays
    # Secure aggregation is switched off: a masked sum uses no kernel, and its step uses the same kernels as any other.
    return replace(genesis, model=spec, params=replace(genesis.params, secure_aggregation=False)), model


def _encode(genesis: Genesis, model: Vector) -> EncodedUpdate:
    trained = np.full(_MODEL_SIZE, 0.01, np.float32)
    return make_update(UpdateCoding(genesis), model, trained, subtracted=model, residual=None, candidate=None)
