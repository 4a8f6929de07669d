"""Build tasks from models of the library transformers. Training changes all weights or only adapters.

Both libraries are installed with ``pip install flobc[huggingface]``. They are imported only when a model is built or
text is tokenized.
"""

from __future__ import annotations

import copy
import importlib
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import numpy as np
from torch import nn

from flobc.did_you_mean import suggest
from flobc.errors import UsageError
from flobc.learning.metrics import Metrics
from flobc.learning.objectives import IGNORED
from flobc.learning.pytorch.task import TorchTask
from flobc.learning.task import DataSource, Examples, Splits, TrainSettings

FINE_TUNING = TrainSettings(
    optimizer="adamw", learning_rate=5e-5, weight_decay=0.01, batch_size=16, clip_norm=1.0, warmup_rounds=2
)
"""Usual settings for a pre-trained model. Adapters can be trained with a learning rate ten times as high."""
_MODEL_CLASS = "AutoModelFor"


def build_hugging_face_task(
    name: str,
    model: str | Path | Callable[[], nn.Module],
    load: Callable[[DataSource], Splits],
    *,
    kind: str = "SequenceClassification",
    adapter: Any = None,
    settings: TrainSettings = FINE_TUNING,
    metrics: Metrics = (),
    **options: Any,
) -> TorchTask:
    """Return a task that trains a model of transformers with the loss that the model computes itself.

    ``model`` is an argument for ``from_pretrained``, or a function that builds a model. ``kind`` is the model's
    purpose: ``SequenceClassification``, ``CausalLM``, ``TokenClassification``, ``ImageClassification`` and so on.
    ``options`` are passed to ``from_pretrained``, for instance ``num_labels=5``. ``metrics`` are shown for the test
    set, for instance ``["perplexity"]`` for a language model.

    ``adapter`` is a configuration of peft, such as ``LoraConfig``. With an adapter, only the adapter is trained and
    sent. Digests then make sure that all parties use the same base model.
    """

    def build() -> nn.Module:
        built = model() if callable(model) else load_pretrained(str(model), kind, options)
        config = getattr(built, "config", None)
        if getattr(config, "pad_token_id", 0) is None:  # required for classifying batches
            config.pad_token_id = config.eos_token_id  # type: ignore[union-attr]
        if adapter is not None:
            built = import_library("peft").get_peft_model(built, copy.deepcopy(adapter))
        return built

    return TorchTask(name, build, load, settings, loss="model", metrics=metrics)


def load_pretrained(model: str, kind: str, options: dict[str, Any]) -> nn.Module:
    """Load a model of transformers. **Raises** UsageError for an unknown ``kind``."""
    transformers = import_library("transformers")
    name = _MODEL_CLASS + kind
    if not hasattr(transformers, name):
        kinds = [each.removeprefix(_MODEL_CLASS) for each in dir(transformers) if each.startswith(_MODEL_CLASS)]
        raise UsageError(f"transformers has no {name}{suggest(kind, kinds)} Use one of {', '.join(kinds)}.")
    built: nn.Module = getattr(transformers, name).from_pretrained(model, **options)
    return built


def tokenize(
    tokenizer: Any, texts: Sequence[str], labels: Sequence[Any] | None = None, max_length: int = 128
) -> Examples:
    """Convert texts to tokens. Each text is cut or padded to ``max_length`` tokens.

    ``tokenizer`` is a tokenizer of transformers, or an argument for ``AutoTokenizer.from_pretrained``. If no ``labels``
    are given, the tokens are also the labels, as language models require.

    **Shapes**: ``input_ids`` and ``attention_mask`` (N, ``max_length``).
    """
    if isinstance(tokenizer, str | Path):
        tokenizer = import_library("transformers").AutoTokenizer.from_pretrained(str(tokenizer))
    if tokenizer.pad_token is None:
        tokenizer.pad_token = tokenizer.eos_token
    encoded = tokenizer(list(texts), truncation=True, padding="max_length", max_length=max_length)
    tokens = np.array(encoded["input_ids"])
    mask = np.array(encoded["attention_mask"])
    wanted = np.where(mask == 1, tokens, IGNORED) if labels is None else np.asarray(labels)
    return Examples({"input_ids": tokens, "attention_mask": mask}, wanted)


def import_library(name: str) -> Any:
    """Import transformers or peft. **Raises** UsageError that says how to install the library."""
    try:
        return importlib.import_module(name)
    except ModuleNotFoundError as error:
        if error.name != name:
            raise
        raise UsageError(f"This task needs {name}, which is not installed: pip install 'flobc[huggingface]'") from error
