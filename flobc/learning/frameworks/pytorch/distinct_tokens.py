"""Let the linear layers of a language model skip padding, and the beginning that all chats of a batch share.

Theory of operation: in a model that writes text, a token's state depends only on the tokens before it. So a common
beginning, such as a system prompt, has equal states in all chats, and padding at the end affects nothing. Each linear
layer gets the distinct tokens alone, and its results are copied to all positions. All other layers see the whole batch,
so nothing depends on the kind of attention. Losses and gradients stay the same, up to rounding.
"""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import torch
from torch import Tensor, nn

_LARGEST_SHARE = 0.85
"""If more of a batch's positions are distinct, copying takes about as much time as skipping saves."""


@contextmanager
def computing_distinct_tokens(module: nn.Module) -> Iterator[None]:
    """Context manager for a model that draws no random numbers, and gets batches that are padded at the end."""
    tokens = _DistinctTokens()
    with ExitStack() as hooks:
        hooks.enter_context(module.register_forward_pre_hook(tokens.find, with_kwargs=True))
        for layer in _list_linear_layers(module):
            hooks.enter_context(layer.register_forward_pre_hook(tokens.gather))
            hooks.enter_context(layer.register_forward_hook(tokens.spread))
        yield


def _list_linear_layers(module: nn.Module) -> Iterator[nn.Module]:
    """Yield the linear layers, each together with its adapter."""
    if isinstance(getattr(module, "base_layer", module), nn.Linear):
        yield module
    else:
        for child in module.children():
            yield from _list_linear_layers(child)


class _DistinctTokens:
    """The hooks: ``find`` runs before the model, ``gather`` before each linear layer, and ``spread`` after it."""

    def __init__(self) -> None:
        self._distinct = torch.empty(0)  # (N,): the flat positions of the distinct tokens
        self._sources: Tensor | None = None  # (B, T): which of them each position equals; None if too few repeat
        self._spreading: Tensor | None = None  # the same, if the running layer gets only distinct tokens

    def find(self, _module: nn.Module, _arguments: Any, inputs: dict[str, Any]) -> None:
        """Find the positions of a batch whose tokens must be computed, and which of them each other position equals."""
        tokens = inputs["input_ids"]
        is_distinct = inputs["attention_mask"] != 0
        is_common = ((tokens == tokens[0]) & is_distinct).all(0)
        prefix_length = int(is_common.cumprod(0).sum())  # the length of the beginning that all chats share
        is_distinct[1:, :prefix_length] = False

        sources = is_distinct.flatten().cumsum(0).view_as(tokens) - 1  # padding repeats the token before it
        sources[1:, :prefix_length] = sources[0, :prefix_length]

        self._distinct = is_distinct.flatten().nonzero()[:, 0]
        self._sources = sources if len(self._distinct) <= _LARGEST_SHARE * tokens.numel() else None

    def gather(self, _layer: nn.Module, arguments: tuple[Any, ...]) -> tuple[Any, ...]:
        """Return a linear layer's input reduced to the distinct tokens, or unchanged if it is not the whole batch."""
        self._spreading = None
        # The head gets only the last positions, and an expert only some tokens.
        if self._sources is None or len(arguments) != 1 or arguments[0].shape[:-1] != self._sources.shape:
            return arguments

        self._spreading = self._sources
        states = arguments[0].flatten(0, 1)
        return (states.index_select(0, self._distinct.to(states.device))[None],)

    def spread(self, _layer: nn.Module, _arguments: Any, output: Tensor) -> Tensor:
        if self._spreading is None:
            return output
        # Unlike index_select, this adds up gradients in a fixed order on a GPU too.
        return nn.functional.embedding(self._spreading.to(output.device), output[0])
