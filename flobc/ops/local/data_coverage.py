"""How much of the training data of a system on this machine has a trainer."""

from pathlib import Path

from flobc.adapters.filesystem.text_files import load_json
from flobc.analysis.data_coverage import DataCoverage, compute_coverage
from flobc.chain.local_system_directory import SHARDS_FILE, get_process, load_plan
from flobc.chain.run_directory import load_genesis, load_settings


def find_system_coverage(root: Path) -> DataCoverage | None:
    """Return how much of a system's data has a running trainer, or None if the system is stopped.

    Raises:
        DataError: If one of the system's files is damaged.
    """
    plan = load_plan(root)
    running = [(role, index) for role, index in plan.list_nodes() if get_process(root, role, index).pid is not None]
    if not running:
        return None

    trainers = [trainer for role, index in running if role == "trainer" for trainer in plan.list_trainers(index)]
    settings = load_settings(root, load_genesis(root).params)
    if settings.partition == "shared":
        return compute_coverage(1, trainers)
    sizes = load_json(root / SHARDS_FILE, lambda stored: [int(size) for size in stored], "delete it")
    return compute_coverage(settings.trainers, trainers, sizes)
