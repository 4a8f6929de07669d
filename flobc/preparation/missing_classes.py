"""Name the validators whose data lacks a class, and so gives no AUC for the chain's median."""

import logging
from collections.abc import Mapping

import numpy as np

from flobc.chain.annotations import Annotations
from flobc.learning.data.task_uri import list_classes
from flobc.learning.learners.port import Learner, Learners
from flobc.learning.task_api.calls import get_encoding
from flobc.preparation.genesis_builder import PreparedChain
from flobc.preparation.run_sites import list_sites
from flobc.protocol.chain_metric import ROC_AUC
from flobc.protocol.genesis import Genesis
from flobc.protocol.quorum import get_quorum

_SHOWN = 10

logger = logging.getLogger(__name__)


def describe_missing_classes(genesis: Genesis, validators: Mapping[str, Learner]) -> str | None:
    """Return a warning if the chain certifies the AUC and some of these validators, given by name, lack a class."""
    if genesis.metric != ROC_AUC:
        return None

    clauses = []
    for name, learner in validators.items():
        classes = list_classes(get_encoding(learner.workload.row_task) or {})
        if classes and learner.rows is not None:
            counts = np.bincount(learner.rows.labels, minlength=len(classes))
            if missing := [repr(label) for label, count in zip(classes, counts, strict=True) if not count]:
                clauses.append(f"{name} has no {' or '.join(missing[:_SHOWN])}")
    if not clauses:
        return None

    others = f", and {len(clauses) - _SHOWN} more lack a class" if len(clauses) > _SHOWN else ""
    quorum = get_quorum(len(genesis.validators))
    if len(genesis.validators) - len(clauses) < quorum:
        effect = f"The median needs {quorum} validators, so blocks state no {ROC_AUC.name}"
    else:
        effect = f"The median {ROC_AUC.name} leaves such a validator out, and some blocks may state none"
    return (
        f"In the validation data, {', '.join(clauses[:_SHOWN])}{others}. {effect}. A new chain can have more "
        "validation rows, as with --split-by validation=30%, or fewer --validators."
    )


def warn_of_missing_classes(prepared: PreparedChain, learners: Learners) -> None:
    """Log that warning about all validators of a chain whose data is divided on this machine."""
    if prepared.genesis.metric != ROC_AUC or learners.shards is None:
        return

    annotations = Annotations(prepared.names, sites=list_sites(prepared, learners.shards))
    names = (annotations.name_validator(identity.public_key) for identity in prepared.validators)
    if warning := describe_missing_classes(prepared.genesis, dict(zip(names, learners.validators, strict=False))):
        logger.warning("%s", warning)
