"""A Lightning script. Try it with: flobc run 'script:lightning_script.py {index} {count}'."""

import sys
from typing import Any

import lightning
import torch
from sklearn.datasets import load_digits
from torch import Tensor, nn
from torch.utils.data import DataLoader, TensorDataset, random_split

import flobc


class Classifier(lightning.LightningModule):
    """A small network with its own loss and optimizer."""

    def __init__(self) -> None:
        super().__init__()
        self.layers = nn.Sequential(nn.Linear(64, 32), nn.ReLU(), nn.Linear(32, 10))

    def forward(self, pixels: Tensor) -> Any:
        """Return logits."""
        return self.layers(pixels)

    def training_step(self, batch: tuple[Tensor, Tensor]) -> Tensor:
        """Return the loss that trainers minimise."""
        pixels, labels = batch
        return nn.functional.cross_entropy(self(pixels), labels, label_smoothing=0.05)

    def validation_step(self, batch: tuple[Tensor, Tensor]) -> None:
        """Log the metrics that validators certify."""
        pixels, labels = batch
        logits = self(pixels)
        self.log("val_loss", nn.functional.cross_entropy(logits, labels))
        self.log("val_accuracy", (logits.argmax(1) == labels).float().mean())

    def configure_optimizers(self) -> torch.optim.Optimizer:
        """Return the optimizer. Each trainer's continues from round to round."""
        return torch.optim.NAdam(self.parameters(), lr=0.01)


site, sites = map(int, sys.argv[1:] or (0, 1))
images, digits = (torch.tensor(part[site::sites]) for part in load_digits(return_X_y=True))
train, held_out = random_split(TensorDataset(images.float() / 16, digits), [0.8, 0.2])

trainer = lightning.Trainer(max_steps=600, devices=1, logger=False, enable_checkpointing=False)
flobc.federate(trainer)
trainer.fit(Classifier(), DataLoader(train, 32, shuffle=True), DataLoader(held_out, 256))
