"""Run a workload of ``round_cost`` in pfl-research: ``python -m bench.peers.pfl_rounds WORKLOAD DATA.npz``."""

import json
import sys
import time
from typing import Any

import numpy as np
import torch
from pfl.aggregate.simulate import SimulatedBackend
from pfl.algorithm import FederatedAveraging, NNAlgorithmParams
from pfl.callback.base import TrainingProcessCallback
from pfl.data.dataset import Dataset
from pfl.data.federated_dataset import FederatedDataset
from pfl.data.sampling import get_user_sampler
from pfl.hyperparam import NNEvalHyperParams, NNTrainHyperParams
from pfl.metrics import Metrics, Weighted
from pfl.model.pytorch import PyTorchModel
from torch import Tensor, nn

from bench.support.perceptrons import LEARNING_RATE, WORKLOADS, compute_round_ms


class Classifier(nn.Module):
    """A model with the two methods that pfl-research calls."""

    def __init__(self, layers: nn.Module) -> None:
        super().__init__()
        self.layers = layers

    def loss(self, features: Tensor, labels: Tensor) -> Tensor:
        return nn.functional.cross_entropy(self.layers(features), labels.long())

    @torch.no_grad()
    def metrics(self, features: Tensor, labels: Tensor) -> dict[str, Any]:
        return {"accuracy": Weighted(int((self.layers(features).argmax(1) == labels).sum()), len(labels))}


class RoundTimer(TrainingProcessCallback):  # type: ignore[misc]
    """Tests the model after each round, and notes the CPU time."""

    def __init__(self, module: Classifier, features: Tensor, labels: Tensor) -> None:
        self._module = module
        self._test = (features, labels)
        self.ends_s: list[float] = []
        self.accuracy = 0.0

    def after_central_iteration(self, *_: object, **__: object) -> tuple[bool, Any]:
        self.accuracy = self._module.metrics(*self._test)["accuracy"].overall_value
        self.ends_s.append(time.process_time())
        return False, Metrics()


def main(name: str, path: str) -> None:
    torch.set_num_threads(1)
    torch.manual_seed(0)
    workload = WORKLOADS[name]

    data = {key: torch.from_numpy(array) for key, array in np.load(path).items()}
    features = data["train"].split(workload.examples)
    labels = data["train_labels"].split(workload.examples)
    shards = list(zip(features, labels, strict=True))
    sampler = get_user_sampler("minimize_reuse", list(range(workload.clients)))
    clients = FederatedDataset(lambda client: Dataset(shards[client]), sampler)

    module = Classifier(workload.build_model())
    timer = RoundTimer(module, data["test"], data["test_labels"])
    FederatedAveraging().run(
        NNAlgorithmParams(
            central_num_iterations=workload.rounds,
            evaluation_frequency=workload.rounds,  # clients evaluate only in the first round, which does not count
            train_cohort_size=workload.drawn,
            val_cohort_size=None,
        ),
        SimulatedBackend(training_data=clients, val_data=None),
        PyTorchModel(module, torch.optim.SGD, torch.optim.SGD(module.parameters(), lr=1.0)),
        NNTrainHyperParams(local_num_epochs=1, local_learning_rate=LEARNING_RATE, local_batch_size=workload.batch_size),
        NNEvalHyperParams(local_batch_size=None),
        callbacks=[timer],
        send_metrics_to_platform=False,
    )

    print(json.dumps({"round_ms": compute_round_ms(timer.ends_s), "accuracy": timer.accuracy}))


if __name__ == "__main__":
    main(*sys.argv[1:])
