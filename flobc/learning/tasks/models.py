"""The models that ship with FLoBC. Models with normalisation use GroupNorm, which has no running statistics."""

from collections.abc import Callable

import torch
from torch import Tensor, nn
from torch.nn import functional


class ChannelsLastConv2d(nn.Conv2d):
    """``torch.nn.Conv2d`` whose output has the channels last in memory.

    Pooling is faster with this layout, and no conversion is needed before :class:`ChannelsLastFlatten`. On a CPU, this
    shortens a training step of the paper's CNN from 9.5 ms to 6 ms.
    """

    def forward(self, features: Tensor) -> Tensor:
        """Convolve (N, C, H, W)."""
        return super().forward(_lay_channels_last(features))


class ChannelsLastFlatten(nn.Module):
    """Flattens (N, C, H, W) to (N, H * W * C), as Keras orders them.

    If the channels are last in memory, nothing is copied.
    """

    def forward(self, features: Tensor) -> Tensor:
        """Flatten."""
        return features.permute(0, 2, 3, 1).flatten(1)


def _lay_channels_last(features: Tensor) -> Tensor:
    if features.shape[1] > 1:
        try:
            return features.contiguous(memory_format=torch.channels_last)
        except RuntimeError:  # ``torch.func.vmap``, which computes gradients of single examples, has only one layout
            return features

    # With one channel both layouts have the same bytes, so it is enough to change the strides.
    _, _, height, width = features.shape
    return features.contiguous().as_strided(features.shape, (height * width, 1, width, 1))


def build_softmax(features: int, classes: int) -> nn.Sequential:
    """Return softmax regression on flattened examples."""
    return nn.Sequential(nn.Flatten(), nn.Linear(features, classes))


class Centre(nn.Module):
    """Subtracts a constant from every example.

    Then gradients contain less of what all examples have in common. So private training shortens them less, and needs
    less noise (Sun et al. 2023, "The importance of feature preprocessing for differentially private linear
    optimization").
    """

    def __init__(self, centre: Tensor) -> None:
        super().__init__()
        self.register_buffer("centre", centre)

    def forward(self, features: Tensor) -> Tensor:
        """Subtract the constant from each of (N, ...)."""
        return features - self.get_buffer("centre")


_MEAN_DIGIT = (
    (0, 0, 5, 12, 12, 6, 1, 0),
    (0, 2, 10, 12, 11, 8, 2, 0),
    (0, 2, 10, 7, 7, 8, 2, 0),
    (0, 2, 9, 9, 10, 8, 2, 0),
    (0, 2, 8, 9, 10, 9, 3, 0),
    (0, 2, 7, 7, 8, 8, 3, 0),
    (0, 1, 8, 10, 10, 9, 3, 0),
    (0, 0, 6, 12, 12, 7, 2, 0),
)
"""The mean of the validation examples of ``digits``, in sixteenths. It contains nothing of the trainers' examples."""


def build_centred_softmax() -> nn.Module:
    """Return softmax regression for the digits, (N, 1, 8, 8)."""
    return nn.Sequential(Centre(torch.tensor(_MEAN_DIGIT) / 16), *build_softmax(64, 10))


def build_mlp(features: int, hidden: tuple[int, ...], classes: int) -> nn.Module:
    """Return a perceptron with ReLU between its layers, on flattened examples."""
    layers: list[nn.Module] = [nn.Flatten()]
    width = features
    for units in hidden:
        layers += [nn.Linear(width, units), nn.ReLU()]
        width = units
    return nn.Sequential(*layers, nn.Linear(width, classes))


def build_paper_cnn() -> nn.Module:
    """Return the CNN of the published prototype (arXiv 2112.11873): 608,338 parameters, for (N, 1, 28, 28) images.

    As in the original, the convolution has no activation, and the initial values follow Glorot and Bengio 2010.
    """
    model = nn.Sequential(
        ChannelsLastConv2d(1, 28, 3),  # (N, 28, 26, 26)
        nn.MaxPool2d(2),  # (N, 28, 13, 13)
        ChannelsLastFlatten(),  # (N, 4732)
        nn.Linear(4732, 128),
        nn.ReLU(),
        nn.Linear(128, 16),
        nn.ReLU(),
        nn.Dropout(0.2),
        nn.Linear(16, 10),
    )

    for layer in model:
        if isinstance(layer, nn.Conv2d | nn.Linear):
            nn.init.xavier_uniform_(layer.weight)
            if layer.bias is not None:
                nn.init.zeros_(layer.bias)
    return model


def build_small_cnn(classes: int = 10) -> nn.Module:
    """Return a CNN with two convolutions for (N, 1, 8, 8) images."""
    return nn.Sequential(
        ChannelsLastConv2d(1, 16, 3, padding=1),  # (N, 16, 8, 8)
        nn.ReLU(),
        ChannelsLastConv2d(16, 32, 3, padding=1),  # (N, 32, 8, 8)
        nn.ReLU(),
        nn.MaxPool2d(2),  # (N, 32, 4, 4)
        ChannelsLastFlatten(),  # (N, 512)
        nn.Linear(512, 64),
        nn.ReLU(),
        nn.Linear(64, classes),
    )


def build_image_cnn(classes: int, channels: int, height: int, width: int) -> nn.Module:
    """Return a CNN for images of any size from 8x8.

    Each convolution is followed by pooling, until the shorter side has fewer than 8 pixels.

    Args:
        classes: The number of outputs.
        channels: The number of colour channels. Inputs have the shape (N, channels, height, width).
        height: The images' height in pixels.
        width: Their width in pixels.
    """
    layers: list[nn.Module] = []
    filters = 16
    while min(height, width) >= 8:
        layers += [nn.Conv2d(channels, filters, 3, padding=1), nn.GroupNorm(8, filters), nn.ReLU(), nn.MaxPool2d(2)]
        channels = filters
        filters = min(2 * filters, 64)
        height = height // 2
        width = width // 2

    layers += [nn.Flatten(), nn.Linear(channels * height * width, 64), nn.ReLU(), nn.Linear(64, classes)]
    return nn.Sequential(*layers)


class ResidualBlock(nn.Module):
    """Two 3x3 convolutions whose result is added to their input.

    This is figure 2 of He et al. 2016, with GroupNorm instead of BatchNorm.
    """

    def __init__(self, channels_in: int, channels: int, stride: int, norm: Callable[[int], nn.Module]) -> None:
        super().__init__()
        self.convolution1 = nn.Conv2d(channels_in, channels, 3, stride=stride, padding=1, bias=False)
        self.norm1 = norm(channels)
        self.convolution2 = nn.Conv2d(channels, channels, 3, padding=1, bias=False)
        self.norm2 = norm(channels)

        self.shortcut: nn.Module = nn.Identity()
        if stride != 1 or channels_in != channels:
            self.shortcut = nn.Sequential(nn.Conv2d(channels_in, channels, 1, stride, bias=False), norm(channels))

    def forward(self, features: Tensor) -> Tensor:
        """Return the block's output; a stride of 2 halves height and width."""
        residual = functional.relu(self.norm1(self.convolution1(features)))
        residual = self.norm2(self.convolution2(residual))
        return functional.relu(residual + self.shortcut(features))


def build_resnet18(classes: int = 10, channels_in: int = 3) -> nn.Module:
    """Return ResNet-18 for small images (3x3 stem, no first pooling) with GroupNorm: 11 million parameters.

    The layers follow table 1 of He et al. 2016, and the 32 groups follow Wu and He 2018.
    """
    layers: list[nn.Module] = [nn.Conv2d(channels_in, 64, 3, padding=1, bias=False), _group_norm(64), nn.ReLU()]
    width = 64
    for channels, stride in ((64, 1), (128, 2), (256, 2), (512, 2)):
        layers.append(ResidualBlock(width, channels, stride, _group_norm))
        layers.append(ResidualBlock(channels, channels, 1, _group_norm))
        width = channels
    return nn.Sequential(*layers, nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(512, classes))


def _group_norm(channels: int) -> nn.Module:
    return nn.GroupNorm(32, channels)
