"""Server optimisers compute the published formulas, and the same bytes as the spec's definition."""

import math

import numpy as np
import pytest
import torch
from hypothesis import given
from hypothesis import strategies as st

from flobc.errors import LocalProtocolError
from flobc.numerics.flat_vectors import Layout
from flobc.numerics.optimizer_state import MOMENTS
from flobc.numerics.server_optimizers import Moments, OptimizerSpec, apply_optimizer
from flobc.numerics.thread_pool import inline, spread
from flobc.protocol.params import OPTIMIZERS

STATEFUL = OPTIMIZERS[1:]


def play(optimizer, start, changes, layout=None):
    """Return the model and the moments after rounds whose aggregates are ``changes``."""
    parent = np.array(start, np.float32)
    moments = Moments()
    for change in changes:
        model = parent + np.array(change, np.float32)
        moments = apply_optimizer(optimizer, parent, model, moments, layout or Layout.uniform(len(parent)))
        parent = model
    return parent, moments


def test_every_optimiser_of_the_protocol_is_implemented():
    assert tuple(MOMENTS) == OPTIMIZERS


@pytest.mark.parametrize(("formula", "expected"), [("flower", 0.145), ("reddi", 0.202), ("kingma", 0.273)])
def test_the_three_formulas_of_fedadam(formula, expected):
    """AGG-43: the results of Flower, of APPFL, and of pfl and NVFlare if clients add 0.01 in each of three rounds."""
    model, _ = play(OptimizerSpec("adam", 0.1, formula=formula), [0], [[0.01]] * 3)
    assert model[0] == pytest.approx(expected, abs=0.0005)


@pytest.mark.parametrize(
    ("optimizer", "build"),
    [
        (OptimizerSpec("momentum", 0.7, 0.9), lambda weights: torch.optim.SGD(weights, 0.7, momentum=0.9)),
        (OptimizerSpec("nesterov", 0.7, 0.9), lambda weights: torch.optim.SGD(weights, 0.7, 0.9, nesterov=True)),
        (
            OptimizerSpec("adam", 0.1, formula="kingma"),
            lambda weights: torch.optim.Adam(weights, 0.1, (0.9, 0.99), eps=0.001),
        ),
    ],
)
def test_equals_torch_on_the_negated_aggregate(optimizer, build):
    """AGG-41, AGG-42, AGG-43."""
    start, *changes = np.random.default_rng(0).normal(0, 0.1, (9, 50))
    weights = torch.tensor(start, requires_grad=True)
    theirs = build([weights])
    for change in changes:
        weights.grad = -torch.tensor(change)
        theirs.step()
    np.testing.assert_allclose(play(optimizer, start, changes)[0], weights.detach().numpy(), atol=2e-5)


def store(value):
    value = min(max(value, -(2.0**127)), 2.0**127)
    return float(np.float32(value)) if abs(value) >= 2.0**-126 else 0.0


def step_by_the_spec(optimizer, x, plain, m, v):
    rate = optimizer.learning_rate
    beta1 = optimizer.momentum
    beta2 = optimizer.beta2
    d = plain - x
    if optimizer.name in ("momentum", "nesterov"):
        m = store(beta1 * m + d)
        return [store(x + rate * (m if optimizer.name == "momentum" else d + beta1 * m)), m]
    m = store(beta1 * m + (1 - beta1) * d)
    sign = (v > d * d) - (v < d * d)
    v = store(beta2 * v + (1 - beta2) * (d * d) if optimizer.name == "adam" else v - sign * ((1 - beta2) * (d * d)))
    return [store(x + rate * m / (math.sqrt(v) + optimizer.tau)), m, v]


numbers = st.one_of(st.floats(-2, 2, width=32), st.floats(-(2.0**127), 2.0**127, width=32)).map(store)
decimals = st.integers(1, 10**12 - 1).map(lambda number: number / 10**12)


@pytest.mark.parametrize("name", STATEFUL)
@given(rows=st.lists(st.tuples(*[numbers] * 4), min_size=1, max_size=40), factors=st.tuples(*[decimals] * 4))
def test_a_step_has_the_bytes_of_the_definition(name, rows, factors):
    """AGG-40 to AGG-43, also where numbers overflow or become subnormal."""
    optimizer = OptimizerSpec(name, 1000 * factors[0], *factors[1:])
    rows = [(x, plain, m, abs(v)) for x, plain, m, v in rows]
    parent, model, *old = np.array(rows, np.float32).T.copy()
    before = Moments(1, tuple(old[: MOMENTS[name]]))
    after = apply_optimizer(optimizer, parent, model, before, Layout.uniform(len(rows)))
    expected = np.array([step_by_the_spec(optimizer, *row) for row in rows], np.float32).T
    assert np.array([model, *after.vectors]).tobytes() == expected.tobytes()
    assert np.isfinite(expected).all()
    assert old[0].tolist() == [row[2] for row in rows]


@pytest.mark.parametrize("name", STATEFUL)
def test_running_statistics_take_the_plain_aggregate(name):
    """AGG-40: momentum would make the variance negative."""
    model, moments = play(OptimizerSpec(name), [0, 0, 1], [[0.25, 0.25, -0.25]] * 4, Layout(1, 2, 3))
    assert model[0] != 1
    assert model[1:].tolist() == [1, 0]
    assert not any(vector[1:].any() for vector in moments.vectors)


@pytest.mark.parametrize("name", STATEFUL)
def test_threads_do_not_change_the_result(name):
    """AGG-9."""
    start, *changes = np.random.default_rng(1).normal(size=(3, 300_001))
    with inline():
        alone = play(OptimizerSpec(name), start, changes)[0]
    with spread():
        assert play(OptimizerSpec(name), start, changes)[0].tobytes() == alone.tobytes()


def test_invalid_number_of_moments():
    """AGG-44."""
    zero = np.zeros(2, np.float32)
    with pytest.raises(LocalProtocolError, match="AGG-44"):
        apply_optimizer(OptimizerSpec("adam"), zero, zero.copy(), Moments(1, (zero,)), Layout.uniform(2))
