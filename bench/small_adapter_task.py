"""Fast tasks that tune an adapter at unequal sites, with the settings of chat tuning (ADR 69).

The frozen base has learnt eight of the ten digits from examples that no site has.
"""

from dataclasses import replace
from functools import partial

import torch
from torch import Tensor, nn

from flobc import TorchTask, get_task
from flobc.learning.frameworks.huggingface import ADAPTER_TUNING
from flobc.learning.tasks.simulated_sites import SimulatedSites, SiteOptions

_RANK = 8


class Adapted(nn.Module):
    """A frozen linear layer with LoRA."""

    def __init__(self, base: nn.Linear) -> None:
        super().__init__()
        self.base = base.requires_grad_(False)
        self.down = nn.Linear(base.in_features, _RANK, bias=False)
        self.up = nn.Linear(_RANK, base.out_features, bias=False)
        nn.init.zeros_(self.up.weight)

    def forward(self, inputs: Tensor) -> Tensor:
        outputs: Tensor = self.base(inputs) + 2 * self.up(self.down(inputs))
        return outputs


_pretrained = SimulatedSites("base", "digits", SiteOptions(trained=True))
_weights = torch.from_numpy(_pretrained.initial_vector(0))


def build() -> nn.Module:
    base = _pretrained.build_model()
    nn.utils.vector_to_parameters(_weights.clone(), base.parameters())
    return nn.Sequential(*(Adapted(layer) if isinstance(layer, nn.Linear) else layer for layer in base.children()))


_settings = replace(ADAPTER_TUNING, epochs=None, steps=20, batch_size=8, learning_rate=0.003)
_build_task = partial(TorchTask, "small-adapter", build, default_settings=_settings)
three = _build_task(get_task("digits:sites=3").load)
four = _build_task(get_task("digits:sites=4").load)
own_classes = _build_task(get_task("digits:differ=classes").load)
