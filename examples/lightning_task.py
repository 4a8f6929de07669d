"""A LightningModule that Lightning's own Trainer trains. Try it with: flobc run lightning_task.py."""

from typing import Any

import lightning
import torch
from sklearn.datasets import load_digits
from torch import Tensor, nn

from flobc import DataSource, Examples, Splits, TorchTask, TrainSettings, split_three_ways


class Classifier(lightning.LightningModule):
    """A small network with its own loss and optimizer."""

    def __init__(self) -> None:
        super().__init__()
        self.layers = nn.Sequential(nn.Linear(64, 32), nn.ReLU(), nn.Linear(32, 10))

    def forward(self, pixels: Tensor) -> Any:
        """Return logits. Validators call this, and apply the task's loss."""
        return self.layers(pixels)

    def training_step(self, batch: tuple[Tensor, Tensor]) -> Tensor:
        """Return the loss that trainers minimise."""
        pixels, labels = batch
        return nn.functional.cross_entropy(self(pixels), labels, label_smoothing=0.05)

    def configure_optimizers(self) -> torch.optim.Optimizer:
        """Return the optimizer. Each trainer's continues from round to round."""
        return torch.optim.NAdam(self.parameters(), lr=0.01)


def load(_source: DataSource) -> Splits:
    """Return scikit-learn's digits; a real loader reads from the directory of the source."""
    pixels, labels = load_digits(return_X_y=True)
    return split_three_ways(Examples(pixels / 16, labels), validation=300, test=300)


settings = TrainSettings(learning_rate=0.01)
task = TorchTask("lightning-digits", Classifier, load, settings)
