"""Fine-tune all weights of a pretrained ResNet-18 with AdamW. Try it with: flobc run pretrained_resnet.py.

It needs the package timm, and downloads the weights from Hugging Face. The data is a part of Fashion-MNIST, so that a
round takes seconds on a processor.
"""

import numpy as np
import timm
from torch import nn

from flobc import DataSource, Splits, TorchTask, TrainSettings, get_task


def build_model() -> nn.Module:
    """Load the pretrained weights, with a new head and a first layer for grey images."""
    return timm.create_model("hf-hub:timm/resnet18.a1_in1k", pretrained=True, num_classes=10, in_chans=1)


def load(source: DataSource) -> Splits:
    """Load 8,000 images for trainers, 256 for validators and 1,000 for the test."""
    whole = get_task("fashion-mnist").load(source)
    rng = np.random.default_rng(0)
    parts = zip((whole.train, whole.validation, whole.test), (8_000, 256, 1_000), strict=True)
    return Splits(*(part[rng.permutation(len(part))[:size]] for part, size in parts))


settings = TrainSettings(optimizer="adamw", learning_rate=0.001, batch_size=64, steps=4, epochs=None)
task = TorchTask("pretrained-resnet18", build_model, load, settings)
