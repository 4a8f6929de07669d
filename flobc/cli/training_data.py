"""What commands say about training data that has no trainer."""

from pathlib import Path

from flobc.analysis.data_coverage import DataCoverage
from flobc.chain.local_system_directory import is_system_directory
from flobc.cli.output import Console
from flobc.cli.release_location import ReleaseLocation
from flobc.errors import FlobcError
from flobc.ops.local.data_coverage import find_system_coverage
from flobc.ops.release_data import find_release_coverage


def find_coverage(path: Path | None, release: ReleaseLocation) -> DataCoverage | None:
    """Return how much of the data of a running system or a release has a trainer.

    Returns:
        None for any other chain, and after a warning if the answer cannot be read.
    """
    try:
        if path is not None:
            return find_system_coverage(path) if is_system_directory(path) else None
        return None if release.name is None else find_release_coverage(release.deployed)
    except FlobcError as error:
        Console().warn(f"Training data without a trainer is not shown: {error}")
        return None
