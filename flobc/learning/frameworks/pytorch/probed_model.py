"""A task's model after its trial step, as the code that trains and scores it needs it.

Theory of operation: each thread has its own *replica* of the module. A call loads its vector into that replica,
which also undoes everything that earlier calls changed, and then trains or scores it. So calls are pure functions,
although modules are not.
"""

import logging
import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

import torch
from torch import Tensor

from flobc.learning.frameworks.pytorch.batch_cache import BatchCache
from flobc.learning.frameworks.pytorch.batches import Batch, LazyBatch
from flobc.learning.frameworks.pytorch.dataset_batches import DatasetBatches, is_repeatable
from flobc.learning.frameworks.pytorch.declaration import TaskDeclaration, open_examples
from flobc.learning.frameworks.pytorch.device import get_device
from flobc.learning.frameworks.pytorch.device_model import TorchModel
from flobc.learning.frameworks.pytorch.flat_parameters import FlatModule
from flobc.learning.frameworks.pytorch.model_factory import ModelFactory
from flobc.learning.frameworks.pytorch.model_probe import ModelTraits
from flobc.learning.frameworks.pytorch.objective_checks import OutputMeaning
from flobc.learning.frameworks.pytorch.objectives import Objective
from flobc.learning.task_api.task import DatasetExamples, Examples, ModelInfo, Vector

logger = logging.getLogger(__name__)


class ModulePool:
    """The modules of a task. Each thread has its own, and those on one device share their frozen tensors.

    Attributes:
        factory: Builds the modules.
        lock: Each call of the task waits for it when it begins, so holding it keeps new calls out.
        frozen: The shared tensors of each device, by name.
    """

    def __init__(self, factory: ModelFactory) -> None:
        self.factory = factory
        self.lock = threading.RLock()
        self.frozen: dict[torch.device, dict[str, Tensor]] = {}
        self._local = threading.local()

    def get_own[Module](self, kind: type[Module], build: Callable[[torch.device], Module]) -> Module:
        """Return this thread's module of a ``kind`` on the node's device. The first call builds it."""
        device = get_device()
        modules: dict[Any, Module] = vars(self._local).setdefault("modules", {})
        if (kind, device) not in modules:
            # Build one module at a time: until ``FlatModule`` shares the frozen tensors, each has its own copy of them.
            with self.lock:
                modules[kind, device] = build(device)
        return modules[kind, device]

    def release(self) -> None:
        """Free all modules that no call is using, before another frozen base is loaded."""
        with self.lock:
            self._local = threading.local()
            self.frozen = {}
            self.factory.drop_original()
            self.factory.release()


@dataclass(frozen=True, eq=False)
class ProbedModel:
    """A model with all that its trial step has shown: its tensors, its behaviour, and what its outputs mean."""

    task: TaskDeclaration
    modules: ModulePool
    info: ModelInfo
    traits: ModelTraits
    meaning: OutputMeaning
    objective: Objective
    _cache: BatchCache = field(default_factory=BatchCache)
    _checked_dataset_ids: set[int] = field(default_factory=set)

    def load_replica(self, vector: Vector | TorchModel, seed: int = 0) -> FlatModule:
        """Return this thread's module, loaded with ``vector``. ``seed`` seeds the generators that the module owns."""
        if not isinstance(vector, TorchModel):
            self.info.require_vector(vector)
        replica = self.modules.get_own(FlatModule, self._build_replica)
        replica.load(vector.tensor if isinstance(vector, TorchModel) else vector, seed)
        return replica

    def _build_replica(self, device: torch.device) -> FlatModule:
        module = self.modules.factory.build(seed=0)
        self.modules.factory.drop_original()
        return FlatModule(module, self.info, self.traits, self.modules.frozen.setdefault(device, {}))

    def open(
        self, examples: Examples, replica: FlatModule, seed: int | None = None
    ) -> Batch | LazyBatch | DatasetBatches:
        """Return the source of batches for a replica. Warn once of a held-out dataset that varies between reads."""
        source = open_examples(self.task, examples, replica.flat.device, replica.dtype, seed, self.meaning, self._cache)

        checked_ids = self._checked_dataset_ids
        if isinstance(examples, DatasetExamples) and examples.is_held_out and id(examples.dataset) not in checked_ids:
            checked_ids.add(id(examples.dataset))
            if not is_repeatable(examples[:2]):
                logger.warning(
                    "The validation or test examples of %s change from read to read, so the losses of two models "
                    "differ by chance; remove their random transforms, or make the generator an attribute of the "
                    "dataset.",
                    self.task.name,
                )
        return source
