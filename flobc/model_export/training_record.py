"""Read from an export how its model was trained, so that its training data can be recognised."""

import json
from collections import deque
from pathlib import Path
from typing import TYPE_CHECKING

from flobc.analysis.site_table import read_block_measurements
from flobc.chain.model_folder import BLOCKS, MANIFEST
from flobc.errors import UsageError
from flobc.host.documents import read_document
from flobc.learning.data.task_uri import PREFIX, parse_data_name
from flobc.model_export.proof import read_folder_blocks
from flobc.preparation.held_out import find_export_parts
from flobc.protocol.blocks import Block

if TYPE_CHECKING:
    from flobc.learning.tasks.training_overlap import Training


def read_training(export: Path, block: Block | None = None) -> Training | None:
    """Return how an exported model was trained, or None if its files do not say so.

    Args:
        export: The exported file or folder.
        block: The block that certified the model. By default, it is the last block in the folder, if there is one.
    """
    from flobc.learning.tasks.training_overlap import Training  # noqa: PLC0415 - loads torch

    try:
        manifest_file = export / MANIFEST if export.is_dir() else export.with_suffix(".json")
        manifest = json.loads(read_document(manifest_file))
        kind, _, options = str(manifest["task"]).partition(":")
        if kind != PREFIX or not manifest["height"]:  # not a task of --data, or the untrained first model
            return None

        if block is None and (export / BLOCKS).is_file():
            last_blocks = deque(read_folder_blocks(export), maxlen=1)
            block = last_blocks.pop() if last_blocks else None
        if block is None:
            return Training(parse_data_name(options), parts=find_export_parts(export))
        measurements = read_block_measurements(block)
        return Training(
            parse_data_name(options),
            tuple(measurements.claims.values()),
            tuple(measurements.losses.values()),
            find_export_parts(export),
        )
    except OSError, ValueError, KeyError, TypeError, UsageError:  # the tensors alone can still be measured
        return None
