"""What FLoBC checks and counts inside a script's process."""

import math

import pytest
import torch
from torch import nn

from flobc import UsageError
from flobc.frameworks.script.ranks import Ranks
from flobc.frameworks.script.weights import Weights


@pytest.mark.parametrize("first", [0, False, math.inf, math.nan])
def test_a_buffer_that_is_not_exchanged_must_keep_its_value(first, tmp_path):
    model = nn.Sequential(nn.Linear(2, 2), nn.BatchNorm1d(2))
    model.register_buffer("mark", torch.tensor(first))
    weights = Weights(model, Ranks())
    weights.store(tmp_path / "vector", is_trained=False)
    model(torch.randn(4, 2))
    weights.store(tmp_path / "vector", is_trained=True)

    model.mark = torch.ones_like(model.mark)
    with pytest.raises(UsageError, match="changes the buffer mark"):
        weights.store(tmp_path / "vector", is_trained=True)
