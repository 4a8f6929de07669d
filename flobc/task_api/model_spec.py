"""Describe a task's model for the protocol, by a model spec, a vector layout and a coding of steps.

It also reads the training settings of a genesis.
"""

from __future__ import annotations

import json
from dataclasses import replace

from flobc.numerics.codecs.registry import get_codec
from flobc.numerics.codecs.signs import SignCodec
from flobc.numerics.codecs.steps import StepCoding
from flobc.numerics.flat_vectors import Layout
from flobc.protocol.genesis import Genesis, ModelSpec, TensorSpec
from flobc.task_api.task import ModelInfo, TensorInfo, TrainSettings

BUDGET_NAME = "dp_epsilon"
"""The name of the trainers' privacy budget among the training settings in a genesis."""


def _build_tensor(tensor: TensorInfo) -> TensorSpec:
    return TensorSpec(tensor.name, tensor.shape, tensor.dtype, tensor.kind, tensor.digest)


def build_model_spec(info: ModelInfo, chunk_size: int) -> ModelSpec:
    """Return the model spec for the genesis; ``chunk_size`` is the number of coordinates in a chunk."""
    return ModelSpec(tuple(_build_tensor(tensor) for tensor in info.tensors), info.size, chunk_size)


def build_layout(spec: ModelSpec) -> Layout:
    """Return which coordinates of the flat vector are learnt, and which are running statistics."""
    trained = spec.count("train")
    return Layout(trained, trained + spec.count("buffer"), spec.size)


def build_step_coding(genesis: Genesis) -> StepCoding:
    """Return the layout, the codec and the chunk size with which a chain's steps and updates are encoded."""
    codec = get_codec(genesis.params.codec, genesis.params.density_shift)
    head = genesis.model.count_head() if isinstance(codec, SignCodec) else 0  # AGG-35
    layout = replace(build_layout(genesis.model), head=head)
    return StepCoding(layout, codec, genesis.model.chunk_size)


def read_training(genesis: Genesis) -> tuple[TrainSettings, float]:
    """Return how the trainers of a chain train, and their privacy budget, which is 0 if the genesis states none."""
    training = json.loads(genesis.training)
    budget = float(training.pop(BUDGET_NAME, 0.0))
    return TrainSettings(**training), budget
