"""Importing this module loads the kernels of a chain with the default params."""

from flobc.node.warm_up import warm_up_trainer, warm_up_validator
from flobc.preparation.genesis_builder import prepare_chain
from flobc.preparation.resolve import resolve

_GENESIS = prepare_chain(*resolve({"task": "synthetic:parameters=64"})).genesis
warm_up_trainer(_GENESIS)
warm_up_validator(_GENESIS)
