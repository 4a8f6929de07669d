"""The running statistics of BatchNorm and similar layers: find them, freeze them, or replace them by a batch's own."""

from typing import Any

from torch import nn

STATISTICS_NAMES = ("running_mean", "running_var")


def freeze_statistics[Module: nn.Module](module: Module) -> Module:
    """Let all BatchNorm layers keep their running statistics, and use them in training too.

    Use this for a pretrained model. Otherwise each trainer normalises by its own batches, and the mean of the trainers'
    statistics does not fit the mean of their weights. Frozen statistics are not sent, and they allow
    differential privacy. The layers' weights and biases are still trained.

    Zhong et al. 2023 (arXiv 2303.06530) freeze the statistics after a first phase. Here, that is the pretraining.

    Args:
        module: Any module. It is changed in place.

    Returns:
        The same module.

    Examples:
        >>> import torch
        >>> from flobc import freeze_statistics
        >>> layer = freeze_statistics(torch.nn.BatchNorm1d(1)).train()
        >>> layer(torch.tensor([[4.0], [6.0]])).round().tolist(), layer.running_mean.tolist()
        ([[4.0], [6.0]], [0.0])
    """
    layers: list[Any] = [layer for layer in module.modules() if getattr(layer, STATISTICS_NAMES[0], None) is not None]
    for layer in layers:
        if not isinstance(layer, nn.InstanceNorm1d | nn.InstanceNorm2d | nn.InstanceNorm3d):
            layer.track_running_stats = False
            layer.register_forward_pre_hook(_leave_training)
    return module


def _leave_training(layer: nn.Module, _inputs: Any) -> None:
    # Before each call, because train() of any outer module would switch the layer back.
    layer.training = False


def list_statistics(module: nn.Module) -> set[str]:
    """Return the names in the state dict of the running statistics that are not frozen."""
    names = set()
    for path, layer in module.named_modules(remove_duplicate=False):
        for key in STATISTICS_NAMES:
            if getattr(layer, "track_running_stats", True) and getattr(layer, key, None) is not None:
                names.add(f"{path}.{key}".removeprefix("."))
    return names


def normalise_by_examples(module: nn.Module) -> bool:
    """Make layers with running statistics normalise by the current batch, until ``module.eval()`` is called.

    Running statistics need several rounds to approach the data. Until then, a trained model scores worse than an
    untrained one, and validators would reject every update. Return whether there is such a layer.
    """
    layers = [layer for layer in module.modules() if getattr(layer, "track_running_stats", False)]
    for layer in layers:
        layer.train()
    return bool(layers)
