"""Plain SGD for a stack of perceptrons, without storing the gradients of their weights.

Theory of operation: with small batches, most of a step's time goes into writing a gradient as large as the model
and reading it again. The gradient of a linear layer's weight is the product of two small matrices: the layer's input,
and the gradient of its output. So one ``baddbmm_`` subtracts it from the weights of all models.

The module's own ``forward`` runs under ``vmap``. Meanwhile, each linear layer notes its input, and adds zeros to its
output. The gradient of these zeros is that of the output.
"""

from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import Any

import torch
from torch import Tensor, nn
from torch.func import functional_call, vmap

from flobc.learning.frameworks.pytorch.objectives import Measure, compute_stack_losses


class LinearSgd:
    """Takes steps with stacks of a module's weights. Use it only if ``fits`` returns True."""

    def __init__(self, module: nn.Module) -> None:
        self._module = module
        # The plain linear layers, by the prefix of their tensors' names. A subclass, or a layer with a replaced
        # ``forward``, is left out because it may compute anything.
        self._layers = {
            f"{name}." if name else "": layer
            for name, layer in module.named_modules()
            if type(layer) is nn.Linear and "forward" not in vars(layer)
        }

    def fits(self, names: Collection[str], features: Tensor, labels: Tensor, loss: Measure) -> bool:
        """Return whether the tensors ``names`` serve only in linear layers, each of which gets one row per example."""
        linear_names = {prefix + name for prefix, layer in self._layers.items() for name, _ in layer.named_parameters()}
        if linear_names != set(names) or not all(
            isinstance(layer.weight, nn.Parameter) for layer in self._layers.values()
        ):
            return False

        calls: list[tuple[str, tuple[int, ...]]] = []

        def hide_weights(prefix: str, layer: nn.Linear, input: Tensor) -> Tensor:
            calls.append((prefix, input.shape[:-1]))
            bias = None if layer.bias is None else layer.bias.detach()
            return nn.functional.linear(input, layer.weight.detach(), bias)

        self._module.train()
        # The linear layers now hide their weights from autograd. A loss that still has a gradient uses them elsewhere.
        with self._replacing_layers(hide_weights):
            has_other_uses = loss(self._module(features), labels).requires_grad
        one_call_each = [(prefix, (len(features),)) for prefix in self._layers]
        return not has_other_uses and sorted(calls) == sorted(one_call_each)

    def step(self, weights: dict[str, Tensor], features: Tensor, labels: Tensor, loss: Measure, rate: float) -> Tensor:
        """Take one step with each of M models.

        Args:
            weights: The models' tensors by name, of shape (M, ...) each. They are changed in place.
            features: Each model's batch, of shape (M, B, ...).
            labels: Its labels, of shape (M, B, ...).
            loss: Returns the mean loss of one model's batch.
            rate: The learning rate.

        Returns:
            The loss of each model before the step, of shape (M,).

        Raises:
            ValueError: The module uses its layers in another way than ``fits`` saw. torch may raise RuntimeError then.
        """
        # Each layer adds these zeros to its output, so their gradient is the gradient of that output.
        output_offsets = {
            prefix: weights[f"{prefix}weight"].new_zeros((*features.shape[:2], layer.out_features), requires_grad=True)
            for prefix, layer in self._layers.items()
        }
        self._module.train()
        outputs, layer_inputs = vmap(self._forward)(weights, output_offsets, features)
        losses = compute_stack_losses(loss, outputs, labels)

        output_gradients = torch.autograd.grad(losses.sum(), list(output_offsets.values()))
        for prefix, gradient in zip(output_offsets, output_gradients, strict=True):
            weights[f"{prefix}weight"].baddbmm_(gradient.mT, layer_inputs[prefix], alpha=-rate)
            bias = weights.get(f"{prefix}bias")
            if bias is not None:
                bias.add_(gradient.sum(1), alpha=-rate)
        return losses.detach()

    def _forward(
        self, weights: dict[str, Tensor], zeros: Mapping[str, Tensor], features: Tensor
    ) -> tuple[Any, dict[str, Tensor]]:
        """Return one model's outputs, and the input of each layer."""
        inputs: dict[str, Tensor] = {}

        def note(prefix: str, layer: nn.Linear, input: Tensor) -> Tensor:
            if prefix in inputs or input.shape[:-1] != features.shape[:1]:
                raise ValueError("A linear layer does not get one row per example.")
            inputs[prefix] = input.detach()
            # With a small batch, this order of the factors is up to twice as fast on a CPU.
            output = zeros[prefix] + layer.weight.mm(input.t()).t()
            return output if layer.bias is None else output + layer.bias

        with self._replacing_layers(note):
            return functional_call(self._module, weights, (features,), tie_weights=False), inputs

    @contextmanager
    def _replacing_layers(self, forward: Callable[..., Tensor]) -> Iterator[None]:
        for prefix, layer in self._layers.items():
            vars(layer)["forward"] = partial(forward, prefix, layer)
        try:
            yield
        finally:
            for layer in self._layers.values():
                del vars(layer)["forward"]
