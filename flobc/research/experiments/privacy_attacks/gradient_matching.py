"""Recover examples by optimisation: search for inputs that would have caused the same change of the model."""

from collections.abc import Sequence

import torch
from torch import Tensor, nn
from torch.nn import functional

from flobc.learning.frameworks.pytorch.determinism import build_generator
from flobc.learning.frameworks.pytorch.objectives import find_scores
from flobc.learning.frameworks.pytorch.training import build_optimizer
from flobc.learning.frameworks.thread_limits import limited_threads
from flobc.learning.task_api.task import TrainSettings
from flobc.protocol.genesis import place_tensors
from flobc.research.experiments.privacy_attacks.base import BackgroundKnowledge, ObservedChange, flatten
from flobc.research.experiments.privacy_attacks.inference import estimate_labels
from flobc.research.experiments.privacy_attacks.linear_inversion import Reconstruction

_PHASES = ((0.1, 110), (0.01, 80), (0.001, 80), (0.0001, 30))
"""Learning rate and number of steps of each phase of the search."""
_MAX_IMAGES = 48
"""The search looks for at most this many images. If more examples caused the change, hardly any is found."""
_SMOOTHNESS = 0.001
"""Weight of the differences between neighbouring pixels. Images are smooth, so this suppresses noise."""


def invert_gradient(change: ObservedChange, background: BackgroundKnowledge) -> Reconstruction:
    """Search for examples whose gradient has the direction of the change.

    This works with any layers. It assumes that the trainer took a single step, so more steps reveal less. The
    labels are estimated first (:func:`~flobc.research.experiments.privacy_attacks.inference.estimate_labels`).

    The search follows Geiping et al. 2020, eq. 4: cosine distance, total variation, and the signs of the gradient.
    """
    module = background.build_module(change.base)
    parameters = dict(module.named_parameters())
    trained_parameters = []
    target_gradients = []
    for tensor, start, stop in place_tensors(background.model.tensors):
        if tensor.name in parameters:
            trained_parameters.append(parameters[tensor.name])
            # A step goes against the gradient.
            target_gradients.append(-torch.from_numpy(change.difference[start:stop]).view(tensor.shape))

    num_images = min(change.examples, _MAX_IMAGES)
    labels = torch.from_numpy(estimate_labels(change, background).choose_labels(num_images))

    sample = background.inputs
    noise = torch.randn((len(labels), *sample.shape[1:]), generator=build_generator(0))
    images = sample.mean(dim=0) + sample.std() * noise
    low = sample.min()
    high = sample.max()

    with limited_threads():  # the tensors are small, so more threads would only wait for each other
        for rate, steps in _PHASES:
            gradient = torch.zeros_like(images)
            optimizer = build_optimizer([images], [gradient], TrainSettings(optimizer="adam", learning_rate=rate))
            for _ in range(steps):
                guessed_images = images.detach().requires_grad_()
                distance = _compute_distance(module, trained_parameters, target_gradients, guessed_images, labels)
                gradient.copy_(torch.autograd.grad(distance, guessed_images)[0].sign())
                optimizer.step()
                images.clamp_(low, high)

    return Reconstruction(images.numpy().reshape(len(images), -1), flatten(background.sample))


def _compute_distance(
    module: nn.Module,
    trained_parameters: Sequence[Tensor],
    target_gradients: Sequence[Tensor],
    images: Tensor,
    labels: Tensor,
) -> Tensor:
    """Return 1 - cos(gradient of these images, ``target_gradients``) + ``_SMOOTHNESS`` * their total variation."""
    loss = functional.cross_entropy(find_scores(module(images)), labels)
    gradients = torch.autograd.grad(loss, trained_parameters, create_graph=True)

    product = sum(
        ((gradient * target).sum() for gradient, target in zip(gradients, target_gradients, strict=True)),
        torch.zeros(()),
    )
    lengths = torch.stack([_measure_length(gradients), _measure_length(target_gradients)]).prod()
    roughness = sum((images.diff(dim=axis).abs().mean() for axis in range(2, images.dim())), torch.zeros(()))
    return 1 - product / lengths + _SMOOTHNESS * roughness


def _measure_length(tensors: Sequence[Tensor]) -> Tensor:
    return torch.stack([tensor.square().sum() for tensor in tensors]).sum().sqrt()
