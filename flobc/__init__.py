"""FLoBC: federated learning whose every round is a block that anyone can verify.

The names of this module are the public API (`flobc docs api`). Everything else may change between versions.
"""

import ast
from functools import cache
from pathlib import Path
from pkgutil import resolve_name
from typing import TYPE_CHECKING

from flobc.extras import explaining_missing_extras
from flobc.version import __version__

if TYPE_CHECKING:
    from flobc.api import run, verify
    from flobc.chain.verification import VerifyReport
    from flobc.config.directories import get_data_directory
    from flobc.config.run_settings import RunSettings
    from flobc.errors import DataError, FlobcError, UsageError, VerificationError, VersionError
    from flobc.learning.data.partitioning import split_three_ways
    from flobc.learning.data.party_files import read_examples
    from flobc.learning.frameworks.huggingface import build_hugging_face_task, tokenize
    from flobc.learning.frameworks.pytorch.dataset_adapters import collect_examples
    from flobc.learning.frameworks.pytorch.objectives import Objective
    from flobc.learning.frameworks.pytorch.personalized_task import PersonalizedTask
    from flobc.learning.frameworks.pytorch.running_statistics import freeze_statistics
    from flobc.learning.frameworks.pytorch.task import TorchTask
    from flobc.learning.frameworks.script.common_values import common_classes, common_statistics
    from flobc.learning.frameworks.script.federate import federate
    from flobc.learning.privacy.secret_seed import get_public_seed
    from flobc.learning.task_api.capabilities import (
        ChainMetricTask,
        ExportableTask,
        GradientTask,
        LoopDeclaringTask,
        MeasuringTask,
        PartitionedTask,
        PredictingTask,
        StatefulTask,
        SuggestingTask,
        Suggestions,
        Trigger,
        TriggerTask,
    )
    from flobc.learning.task_api.stopping import should_stop
    from flobc.learning.task_api.task import (
        DatasetExamples,
        DataSource,
        Evaluation,
        Examples,
        ModelInfo,
        Outcomes,
        Splits,
        Task,
        TensorInfo,
        TrainResult,
        Vector,
    )
    from flobc.learning.task_api.train_settings import TrainSettings
    from flobc.learning.tasks.predictions import Predictions
    from flobc.learning.tasks.registry import get_task
    from flobc.learning.tasks.thresholds import Threshold
    from flobc.model_export.loaded_model import Model, load_model
    from flobc.protocol.chain_metric import ChainMetric
    from flobc.protocol.context import Context, Trainer, Update
    from flobc.research.attacks.byzantine_validators import FalseVotes, ValidatorAttack
    from flobc.research.attacks.poisoning import Attack, AttackContext, OmniscientAttack
    from flobc.research.attacks.search_space import SearchRange
    from flobc.research.experiments.attack_search.search import AttackSearchResult, search_attacks
    from flobc.research.experiments.definition import load_experiment
    from flobc.research.experiments.rule_check import RuleCheck, check_rule
    from flobc.research.experiments.runner import run_experiment
    from flobc.research.simulation.run_result import RunResult

__all__ = [
    "Attack",
    "AttackContext",
    "AttackSearchResult",
    "ChainMetric",
    "ChainMetricTask",
    "Context",
    "DataError",
    "DataSource",
    "DatasetExamples",
    "Evaluation",
    "Examples",
    "ExportableTask",
    "FalseVotes",
    "FlobcError",
    "GradientTask",
    "LoopDeclaringTask",
    "MeasuringTask",
    "Model",
    "ModelInfo",
    "Objective",
    "OmniscientAttack",
    "Outcomes",
    "PartitionedTask",
    "PersonalizedTask",
    "PredictingTask",
    "Predictions",
    "RuleCheck",
    "RunResult",
    "RunSettings",
    "SearchRange",
    "Splits",
    "StatefulTask",
    "SuggestingTask",
    "Suggestions",
    "Task",
    "TensorInfo",
    "Threshold",
    "TorchTask",
    "TrainResult",
    "TrainSettings",
    "Trainer",
    "Trigger",
    "TriggerTask",
    "Update",
    "UsageError",
    "ValidatorAttack",
    "Vector",
    "VerificationError",
    "VerifyReport",
    "VersionError",
    "__version__",
    "build_hugging_face_task",
    "check_rule",
    "collect_examples",
    "common_classes",
    "common_statistics",
    "federate",
    "freeze_statistics",
    "get_data_directory",
    "get_public_seed",
    "get_task",
    "load_experiment",
    "load_model",
    "read_examples",
    "run",
    "run_experiment",
    "search_attacks",
    "should_stop",
    "split_three_ways",
    "tokenize",
    "verify",
]


@cache
def _find_modules() -> dict[str, str]:
    """Return the module of each name, as the imports for type checkers above state it."""
    nodes = ast.walk(ast.parse(Path(__file__).read_bytes()))
    return {alias.name: str(node.module) for node in nodes if isinstance(node, ast.ImportFrom) for alias in node.names}


# Names are imported at their first use, because every module of the library imports this one first, and the images of
# ledger and explorer have no torch.
if not TYPE_CHECKING:  # or type checkers would accept any name

    def __getattr__(name: str) -> object:
        if name not in __all__:
            raise AttributeError(f"module 'flobc' has no attribute {name!r}")
        with explaining_missing_extras():
            return resolve_name(f"{_find_modules()[name]}:{name}")

    def __dir__() -> list[str]:
        return __all__
