"""Every service warms up at its start, so this must work on every chain."""

from typing import Any

import pytest

from flobc.node.warm_up import warm_up_trainer, warm_up_validator
from flobc.ops.compile_kernels import compile_kernels
from flobc.protocol.params import CODECS, OPTIMIZERS, RULES
from tests.support.dialogue import build_genesis, build_joint_params, build_params
from tests.support.masked_chain import build_masked_params
from tests.support.reconfiguration import change_params

CHANGES = [
    *({"codec": codec} for codec in CODECS),
    *({"rule": rule} for rule in RULES),
    *({"name": name} for name in OPTIMIZERS),
]


@pytest.mark.slow
@pytest.mark.parametrize("changes", CHANGES, ids=str)
def test_every_codec_rule_and_optimiser_can_warm_up(changes: dict[str, Any]) -> None:
    for params in (build_params(), build_joint_params()):
        genesis = build_genesis(params=change_params(params, **changes))
        warm_up_trainer(genesis)
        warm_up_validator(genesis)


@pytest.mark.slow
def test_a_chain_with_secure_aggregation_can_warm_up() -> None:
    genesis = build_genesis(params=build_masked_params())
    warm_up_trainer(genesis)
    warm_up_validator(genesis)


def test_the_settings_for_which_an_image_compiles_kernels_are_valid() -> None:
    compile_kernels()
