"""The pass over tiles gives the bytes of the operations on whole vectors (AGG-9, AGG-44, AGG-50)."""

import numpy as np
import pytest

from flobc.learning.task_api.model_digest import compute_model_digest
from flobc.node.step_computation import LoadedOptimizer, StateMemory, compute_step
from flobc.numerics import thread_pool
from flobc.numerics.codecs.registry import get_codec
from flobc.numerics.codecs.steps import StepCoding
from flobc.numerics.flat_vectors import Layout
from flobc.numerics.server_optimizers import Moments, OptimizerSpec, apply_optimizer

# One tile has only the head, one only running means, and one only variances.
LAYOUT = Layout(trained=2_500, signed=3_900, size=5_000, head=1_100)
CHUNK_SIZE = 300


@pytest.mark.parametrize("memory", StateMemory)
@pytest.mark.parametrize(("codec", "optimizer"), [("sign", "nesterov"), ("sparse", "none"), ("int16", "adam")])
def test_tiles_give_the_same_step_and_vectors(
    monkeypatch: pytest.MonkeyPatch, codec: str, optimizer: str, memory: StateMemory
) -> None:
    coding = StepCoding(LAYOUT, get_codec(codec), CHUNK_SIZE)
    spec = OptimizerSpec(optimizer)
    rng = np.random.default_rng(0)
    parent = rng.random(LAYOUT.size, np.float32)
    moments = Moments()
    residual = None

    for _ in range(2):
        plain = rng.random(LAYOUT.size, np.float32)
        before = LoadedOptimizer(spec, moments, residual)
        target = plain.copy()
        moments = apply_optimizer(spec, parent, target, moments, LAYOUT)
        encoded, residual = coding.encode(target, parent, residual)
        model = coding.apply(parent, encoded)

        with monkeypatch.context() as patch:
            patch.setattr(thread_pool, "TILE_COORDINATES", 2 * CHUNK_SIZE)
            step = compute_step(coding, parent, plain, before, memory)
            assert coding.apply(parent, encoded).tobytes() == model.tobytes()

        vectors = [model, *moments.vectors] if residual is None else [model, *moments.vectors, residual]
        digests = [compute_model_digest(vector, CHUNK_SIZE) for vector in vectors]
        assert (step.encoded, step.state.steps) == (encoded, moments.steps)
        assert [step.model, *step.state.vectors] == digests

        held = {compute_model_digest(vector, CHUNK_SIZE): digest for digest, vector in step.vectors.items()}
        assert held == {digest: digest for digest in (digests[:1] if memory is StateMemory.NONE else digests)}
        parent = model
