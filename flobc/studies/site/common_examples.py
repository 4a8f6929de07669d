"""The common examples of a study: from the proposer's public examples into the proposal, and to a steward (STUDY-29).

All members read a proposal before any steward decides, so nobody could agree in time to publish rows of a site. So
these never become common. Other examples do only if the proposer says so: even ``--data`` may be an extract of
private rows.
"""

import io
import logging
import zipfile
from dataclasses import replace
from pathlib import Path

import numpy as np

from flobc.config.run_parameters import ResolvedSettings
from flobc.config.value_types import FROM_DATA, NO_COMMON_EXAMPLES
from flobc.errors import DataError, UsageError, describe_origin
from flobc.learning.data.task_uri import list_classes
from flobc.learning.learners.port import Workload
from flobc.learning.task_api.calls import can_read_files, has_encoding
from flobc.learning.task_api.common_examples import (
    CommonExamples,
    build_common_examples,
    decode_common_examples,
    encode_common_examples,
)
from flobc.learning.task_api.task import DatasetExamples, Examples, Task, concatenate
from flobc.node.seeds import derive_seed
from flobc.preparation.data_shards import find_common_examples, find_source, require_rows
from flobc.study_proof.records import MAX_RECORD_BYTES, Proposal
from flobc.text.formatting import show_size

logger = logging.getLogger(__name__)

_MAX_BYTES = MAX_RECORD_BYTES * 4 // 5
"""The rest of a proposal is for its code and schema. Ten classes of colour images with 32x32 pixels fit."""
_FEWER_PER_CLASS = 10
"""If the examples are too large, each class keeps this many. Fewer would protect much less."""
_MAX_UNPACKED_BYTES = 100 * MAX_RECORD_BYTES
"""Honest examples hardly shrink tenfold. A small hostile archive must not fill the steward's memory."""


def choose_common_examples(
    source: str | None, public_examples: Path | None, settings: ResolvedSettings, workload: Workload
) -> CommonExamples | None:
    """Return the common examples of a training, or None, and warn that all members will see them.

    Args:
        source: The value of ``--common-examples``, with an absolute path, or None if the proposer gave none.
        public_examples: The path of ``--data``, unless that is a data set of the site.
        settings: The study's settings. Their data directory has ``public_examples``, if there are any.
        workload: The study's workload, whose task reads the examples.

    Raises:
        UsageError: If the proposer asked for examples that are missing, unreadable, too large, or lack a class.
    """
    if source in (None, NO_COMMON_EXAMPLES):
        return None

    task = require_rows(workload, "--common-examples")
    if source != FROM_DATA:
        common = find_common_examples(settings, task, override=source)
    elif public_examples is not None:
        pool = _read_public_examples(settings, task, public_examples)
        common = build_common_examples(pool, derive_seed(settings.seed, "common examples"))
    else:
        raise UsageError(
            "The site's own data never becomes common examples, because all members read the proposal; give public "
            "examples with --data, or with --common-examples PATH."
        )

    common = _fit_into_proposal(common)
    if common is not None:
        _require_all_classes(common, task)
        logger.warning(
            "All members, and Kafka's operator, can read the common examples in the proposal: %s. To publish none, "
            "leave --common-examples out.",
            common.describe(),
        )
    return common


def read_common_examples(proposal: Proposal) -> CommonExamples:
    """Return the common examples in another site's proposal. The site's own process never parses them.

    Raises:
        DataError: If they are missing or damaged, or the genesis has the digest of other ones.
    """
    try:
        with zipfile.ZipFile(io.BytesIO(proposal.common_examples)) as archive:
            if sum(entry.file_size for entry in archive.infolist()) > _MAX_UNPACKED_BYTES:
                raise DataError("The common examples are too large.")
        common = decode_common_examples(proposal.common_examples)
        is_valid = common.digest == proposal.genesis.common_examples and common.examples.labels.dtype.kind in "iubf"
    except Exception as error:  # the errors of zipfile and NumPy for a hostile file have no common class
        raise DataError(f"The common examples cannot be read ({describe_origin(error)}).") from error

    if not is_valid:
        raise DataError("The common examples are not those of the study's genesis.")
    return common


def _read_public_examples(settings: ResolvedSettings, task: Task, path: Path) -> Examples:
    """Return the examples of ``--data``, which is at ``path``."""
    source = find_source(settings.data_directory, settings.seed)
    if can_read_files(task):
        return task.read_examples(source, path)

    # The public examples may be few, so two splits are joined. One alone might lack a class.
    splits = task.load(source)
    parts = (splits.train, splits.validation)
    if any(isinstance(part, DatasetExamples) for part in parts):  # these cannot be joined, and may be augmented
        return splits.validation
    return concatenate(parts)


def _require_all_classes(common: CommonExamples, task: Task) -> None:
    """Raise UsageError if the examples lack a class of a no-code task, because the review would overstate them."""
    classes = list_classes(task.get_encoding()) if has_encoding(task) else []
    missing_classes = [name for number, name in enumerate(classes) if number not in common.classes]
    if missing_classes:
        raise UsageError(f"The common examples lack the class {missing_classes[0]!r}; give examples of every class.")


def _fit_into_proposal(common: CommonExamples | None) -> CommonExamples | None:
    """Return the examples, or fewer of each class if a proposal has no room for all.

    Raises:
        UsageError: If even the fewer examples are too large.
    """
    if common is None or len(encode_common_examples(common)) <= _MAX_BYTES:
        return common

    labels = common.examples.labels.ravel()
    rows = np.concatenate([np.flatnonzero(labels == label)[:_FEWER_PER_CLASS] for label in common.classes])
    common = replace(common, examples=common.examples[np.sort(rows)])

    size = len(encode_common_examples(common))
    if size > _MAX_BYTES:
        raise UsageError(
            f"The common examples take {show_size(size)}, but a proposal has room for {show_size(_MAX_BYTES)}; use "
            "smaller inputs, or leave --common-examples out."
        )
    return common
