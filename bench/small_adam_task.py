"""A fast task that trains like a fine-tuning, on which the attack search judges a validator's sample (ADR 69)."""

from torch import nn

from flobc import TorchTask, TrainSettings, get_task


def build() -> nn.Module:
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 32), nn.ReLU(), nn.Linear(32, 10))


settings = TrainSettings(optimizer="adam", learning_rate=0.01, steps=10, batch_size=16)
task = TorchTask("small-adam", build, get_task("digits").load, settings)
