"""Proposals with secure aggregation, for the federation of ``studies.py``."""

from dataclasses import replace

from tests.support.masked_chain import build_masked_params
from tests.support.studies import GENESIS, NAMES, build_proposal


def build_masked_proposal(name="relapse", sites=NAMES, weight_by="equal", training=GENESIS.training, **changes):
    """Return a proposal whose sums, by default, have all its sites with equal weights."""
    changes = {"min_sites": len(sites), **changes}
    params = build_masked_params(weight_by=weight_by, min_updates=changes["min_sites"])
    return build_proposal(name, genesis=replace(GENESIS, params=params, training=training), sites=sites, **changes)
