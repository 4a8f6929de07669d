"""FLoBC: federated learning whose every round is a block that anyone can verify.

The names of this module are the public API (docs/api.md). Everything else may change between versions.
"""

from pkgutil import resolve_name
from typing import TYPE_CHECKING

from flobc.version import __version__

if TYPE_CHECKING:
    from flobc.api import run, simulate, verify
    from flobc.chain.verification import VerifyReport
    from flobc.config.run_settings import RunSettings
    from flobc.errors import DataError, FlobcError, UsageError, VerificationError
    from flobc.learning.data.partitioning import split_three_ways
    from flobc.learning.data.party_files import read_examples
    from flobc.learning.objectives import Objective
    from flobc.learning.privacy.secret_seed import get_public_seed
    from flobc.learning.pytorch.dataset_adapters import collect_examples
    from flobc.learning.pytorch.personalized_task import PersonalizedTask
    from flobc.learning.pytorch.running_statistics import freeze_statistics
    from flobc.learning.pytorch.task import TorchTask
    from flobc.learning.task import (
        DataSource,
        Evaluation,
        Examples,
        ModelInfo,
        Splits,
        Task,
        TensorInfo,
        TrainResult,
        Vector,
    )
    from flobc.learning.tasks.registry import get_task
    from flobc.learning.train_settings import TrainSettings
    from flobc.simulation.run_result import RunResult
    from flobc.simulation.simulate import SimulationResult

__all__ = [
    "DataError",
    "DataSource",
    "Evaluation",
    "Examples",
    "FlobcError",
    "ModelInfo",
    "Objective",
    "PersonalizedTask",
    "RunResult",
    "RunSettings",
    "SimulationResult",
    "Splits",
    "Task",
    "TensorInfo",
    "TorchTask",
    "TrainResult",
    "TrainSettings",
    "UsageError",
    "Vector",
    "VerificationError",
    "VerifyReport",
    "__version__",
    "collect_examples",
    "freeze_statistics",
    "get_public_seed",
    "get_task",
    "read_examples",
    "run",
    "simulate",
    "split_three_ways",
    "verify",
]

# Names are imported at their first use, because every module of the library imports this one first, and the images of
# ledger and explorer have no torch.
_MODULES = {
    "VerifyReport": "flobc.chain.verification",
    "RunSettings": "flobc.config.run_settings",
    "DataError": "flobc.errors",
    "FlobcError": "flobc.errors",
    "UsageError": "flobc.errors",
    "VerificationError": "flobc.errors",
    "split_three_ways": "flobc.learning.data.partitioning",
    "read_examples": "flobc.learning.data.party_files",
    "Objective": "flobc.learning.objectives",
    "get_public_seed": "flobc.learning.privacy.secret_seed",
    "collect_examples": "flobc.learning.pytorch.dataset_adapters",
    "PersonalizedTask": "flobc.learning.pytorch.personalized_task",
    "freeze_statistics": "flobc.learning.pytorch.running_statistics",
    "TorchTask": "flobc.learning.pytorch.task",
    "DataSource": "flobc.learning.task",
    "Evaluation": "flobc.learning.task",
    "Examples": "flobc.learning.task",
    "ModelInfo": "flobc.learning.task",
    "Splits": "flobc.learning.task",
    "Task": "flobc.learning.task",
    "TensorInfo": "flobc.learning.task",
    "TrainResult": "flobc.learning.task",
    "Vector": "flobc.learning.task",
    "get_task": "flobc.learning.tasks.registry",
    "TrainSettings": "flobc.learning.train_settings",
    "RunResult": "flobc.simulation.run_result",
    "run": "flobc.api",
    "SimulationResult": "flobc.simulation.simulate",
    "simulate": "flobc.api",
    "verify": "flobc.api",
}

if not TYPE_CHECKING:  # or type checkers would accept any name

    def __getattr__(name: str) -> object:
        if name not in _MODULES:
            raise AttributeError(f"module 'flobc' has no attribute {name!r}")
        return resolve_name(f"{_MODULES[name]}:{name}")

    def __dir__() -> list[str]:
        return __all__
