"""Obtains the first vectors of a study whose proposal had no room for them, before any node starts (STUDY-34).

The site's check before its consent saw only a sketch of the first model. So the whole model is compared here, because
chosen weights can ask about single patients, through a validator's losses as well as through a trainer's updates.
The computed tensors are compared too, because the chain would certify chosen ones.
"""

import time
from collections.abc import Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path

from flobc.adapters.filesystem.stores import FileModels
from flobc.adapters.grpc import BlobClient, TlsSettings
from flobc.errors import DataError, TransientError
from flobc.learning.task_api.task import Vector
from flobc.protocol.genesis import Genesis
from flobc_site.job import Job

_WAIT_S = 600.0
"""The proposer's site starts the study, so its validator soon listens. A site also tries a failed start again."""
_RETRY_S = 1.0
"""The pause between two requests. It is short, because the site's nodes start only after the vectors have arrived."""


@dataclass(frozen=True)
class Source:
    """The ``validators`` of a study as HOST:PORT, and the ``tls`` files with which this site calls them."""

    validators: Sequence[str]
    tls: TlsSettings
    genesis: Genesis


def obtain_first_vectors(inputs: Path, data: Path, source: Source, store: Path | None) -> None:
    """Get and check a study's first model and computed tensors, and store them for the site's validator.

    Each vector comes from the site's input, from the task if it builds the same bytes, or else from a validator. This
    runs the task's code and holds its model, so call it in a process that ends afterwards.

    Args:
        inputs: The folder that the site has written.
        data: The folder with the data sets.
        source: Where to fetch what this site lacks.
        store: The folder of the models of the site's validator, which gets the vectors; None without a validator.

    Raises:
        DataError: If no validator sends a vector, or one is not what the proposal has announced.
    """
    job = Job(inputs, data)
    with closing(job.workload):
        for digest in source.genesis.first_vectors:
            vector = job.find_first_vector(digest)
            if vector is None:
                vector = _fetch_vector(source, digest)

            if digest == source.genesis.initial_model:
                job.require_announced(vector)
            if digest == source.genesis.computed_tensors:  # a proposer can state one digest for both
                job.require_computed(vector)

            if store is not None:
                store.mkdir(exist_ok=True)
                FileModels(store).put(digest, vector)


def _fetch_vector(source: Source, digest: bytes) -> Vector:
    """Download a vector from any of the study's validators, with retries. Raise DataError after ``_WAIT_S``."""
    deadline_s = time.monotonic() + _WAIT_S
    with closing(BlobClient(list(source.validators), source.tls, genesis=source.genesis)) as client:
        while time.monotonic() < deadline_s:
            with suppress(TransientError):  # the validators are starting
                if (vector := client.get_model(digest)) is not None:
                    return vector
            time.sleep(_RETRY_S)

    name = "first model" if digest == source.genesis.initial_model else "computed tensors"
    raise DataError(
        f"No validator has sent the study's {name} ({digest.hex()[:12]}) within {_WAIT_S / 60:.0f} minutes; "
        "propose the study again with --dir, at a site that validates and does not run on Kubernetes."
    )
