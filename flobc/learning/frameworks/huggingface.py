"""Build tasks from models of the library transformers. Training changes all weights or only adapters.

Both libraries come with the extra ``huggingface``. They are imported only when a model is built or text is tokenized.
"""

import copy
import logging
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch import nn

from flobc.errors import UsageError
from flobc.learning.data.chats import parse_chat
from flobc.learning.frameworks.chat_templates import encode_chats
from flobc.learning.frameworks.pytorch.determinism import own_randomness
from flobc.learning.frameworks.pytorch.huggingface_files import (
    REVISION,
    import_library,
    load_checkpoint,
    load_tokenizer,
    note_tokenizer,
    quietly,
)
from flobc.learning.frameworks.pytorch.objectives import IGNORED
from flobc.learning.frameworks.pytorch.reported_metrics import Metrics
from flobc.learning.frameworks.pytorch.task import TorchTask
from flobc.learning.task_api.model_files import ADAPTER_CONFIG
from flobc.learning.task_api.task import DataSource, Examples, Splits, TrainSettings
from flobc.text.did_you_mean import suggest

logger = logging.getLogger(__name__)

FINE_TUNING = TrainSettings(
    optimizer="adamw", learning_rate=5e-5, weight_decay=0.01, batch_size=16, clip_norm=1.0, warmup_rounds=2
)
"""Usual settings for training all weights of a pretrained model."""
ADAPTER_TUNING = replace(FINE_TUNING, learning_rate=1e-3, warmup_rounds=0)
"""Usual settings for an adapter. It starts at 0 and has few weights, so it needs a much higher learning rate."""
_MODEL_CLASS_PREFIX = "AutoModelFor"


def build_hugging_face_task(
    name: str,
    model: str | Path | Callable[[], nn.Module],
    load: Callable[[DataSource], Splits],
    *,
    kind: str = "SequenceClassification",
    adapter: Any = None,
    settings: TrainSettings | None = None,
    metrics: Metrics = (),
    tokenizer: Any = None,
    **options: Any,
) -> TorchTask:
    """Return a task that trains a transformers model with the loss that the model computes itself.

    The model is loaded when the task is first used. That needs the extra ``huggingface``, and raises UsageError if the
    model cannot be loaded.

    Args:
        name: The task's name.
        model: A name or folder for ``from_pretrained``, or a function that builds a model.
        load: Returns the data. Its features are the model's keyword arguments, as ``tokenize`` returns them.
        kind: The model's purpose: ``SequenceClassification``, ``CausalLM``, ``TokenClassification``,
            ``ImageClassification`` and so on.
        adapter: A peft configuration, such as ``LoraConfig``. Then only the adapter and the layers that the checkpoint
            lacks are trained and sent. Digests make sure that all parties use the same base model.
        settings: The default is AdamW with batches of 16, weight decay 0.01 and gradients clipped to the norm 1. Its
            learning rate is 0.001 with an adapter, and otherwise 0.00005 after two rounds of warm-up.
        metrics: Shown for the test set, for instance ``["perplexity"]`` for a language model.
        tokenizer: The tokenizer or processor that is certified and exported with the model. The default is the one
            that ``load`` refers to, or else that of the pretrained model.
        **options: Passed to ``from_pretrained``, for instance ``num_labels=5`` or ``id2label``.

    Examples:
        >>> from flobc import build_hugging_face_task, split_three_ways, tokenize
        >>> def load(source):
        ...     return split_three_ways(tokenize("bert-base-uncased", ["good", "bad"] * 50, [1, 0] * 50), 20, 20)
        >>> build_hugging_face_task("reviews", "bert-base-uncased", load, num_labels=2).default_settings.optimizer
        'adamw'
    """
    checkpoint = None if callable(model) else Checkpoint(str(model), kind, options)

    def build() -> nn.Module:
        if checkpoint is None:
            base_model = model()  # type: ignore[operator]
            random_tensor_names: list[str] = []
        else:
            base_model, random_tensor_names = checkpoint.load_model()

        _pad_with_end_token(base_model)
        return base_model if adapter is None else add_adapter(base_model, adapter, random_tensor_names)

    default_settings = settings or (FINE_TUNING if adapter is None else ADAPTER_TUNING)
    return TorchTask(name, build, load, default_settings, loss="model", metrics=metrics, tokenizer=tokenizer)


def _pad_with_end_token(model: nn.Module) -> None:
    """Let a classifier without a padding token, such as GPT-2, use its end-of-text token instead.

    A classifier must know that token to find the last real token of each text in a batch.
    """
    config: Any = getattr(model, "config", None)
    is_classifier = not hasattr(model, "generate")
    lacks_padding_token = hasattr(config, "pad_token_id") and config.pad_token_id is None
    if is_classifier and lacks_padding_token:
        end_token_id = config.eos_token_id
        config.pad_token_id = end_token_id[0] if isinstance(end_token_id, list) else end_token_id


class Checkpoint:
    """A pretrained transformers model, which stays the same however often it is loaded.

    Args:
        name: Its name on the hub, or its folder.
        kind: The end of its class's name after ``AutoModelFor``, such as ``CausalLM``.
        options: Further arguments of ``from_pretrained``.
    """

    def __init__(self, name: str, kind: str, options: Mapping[str, Any]) -> None:
        self._name = name
        self._kind = kind
        # timm models ignore the length of id2label, and would keep their old head.
        self._options = {"num_labels": len(options["id2label"]), **options} if "id2label" in options else options
        self._is_first_load = True

    def load_model(self) -> tuple[nn.Module, list[str]]:
        """Return the model, and the names of the tensors that the checkpoint lacks.

        These tensors have the same random values each time.

        Raises:
            UsageError: The model cannot be loaded, or its folder holds an adapter.
        """
        if Path(self._name, ADAPTER_CONFIG).exists():
            raise UsageError(f"The folder {self._name} holds an adapter, so it cannot be a base model; name its base.")

        with own_randomness(0):
            model, random_tensors = load_checkpoint(find_model_class(self._kind), self._name, **self._options)

        if self._is_first_load:
            self._is_first_load = False
            self._warn(model, random_tensors)
            # Pin the revision for later loads, because the hub may get a new commit while this process runs.
            self._options = {**self._options, "revision": _find_revision(self._name, self._options)}
        setattr(model.config, REVISION, self._options["revision"])
        return model, random_tensors

    def _warn(self, model: Any, random_tensors: Sequence[str]) -> None:
        """Warn if the checkpoint lacks most of the model's tensors, or if 16-bit weights would run on a CPU."""
        if 2 * len(random_tensors) > len(model.state_dict()):
            logger.warning(
                "%s has no weights for %d of the %d tensors of this model, such as %s, so they start at random.",
                self._name,
                len(random_tensors),
                len(model.state_dict()),
                random_tensors[0],
            )
        if model.dtype.itemsize == 2 and "dtype" not in self._options and not torch.cuda.is_available():
            logger.warning(
                "%s has weights of 16 bits, with which most CPUs are several times slower; give the task "
                'dtype="float32", or dtype="auto" to keep them.',
                self._name,
            )


def _find_revision(name: str, options: Mapping[str, Any]) -> str | None:
    """Return the commit of a model that was just loaded from the hub, or None for a folder."""
    if Path(name).is_dir():
        return None
    place = {key: options.get(key) for key in ("revision", "cache_dir")}
    file = import_library("huggingface_hub").try_to_load_from_cache(name, "config.json", **place)
    return Path(file).parent.name if isinstance(file, str) else place["revision"]  # snapshots/COMMIT/config.json


def find_model_class(kind: str) -> Any:
    """Return a class such as ``AutoModelForCausalLM``.

    Raises:
        UsageError: transformers has no class of this ``kind``.
    """
    transformers = import_library("transformers")
    name = _MODEL_CLASS_PREFIX + kind
    if not hasattr(transformers, name):
        kinds = [
            each.removeprefix(_MODEL_CLASS_PREFIX) for each in dir(transformers) if each.startswith(_MODEL_CLASS_PREFIX)
        ]
        raise UsageError(f"transformers has no {name}{suggest(kind, kinds)} Use one of {', '.join(kinds)}.")
    return getattr(transformers, name)


def add_adapter(base: nn.Module, adapter: Any, drawn: Sequence[str]) -> nn.Module:
    """Return the pretrained model with a peft adapter.

    Some layers cannot be restored from the checkpoint: those with tensors that it lacks, and those with running
    statistics. They become part of the adapter, and are trained in full.

    Args:
        base: The pretrained model. peft changes it in place.
        adapter: A peft configuration, such as ``LoraConfig``. It is not changed.
        drawn: The names of the tensors that the checkpoint lacks, from ``Checkpoint.load_model``.
    """
    adapter = copy.deepcopy(adapter)
    fully_trained_layers = list_own_layers(base, drawn) if hasattr(adapter, "modules_to_save") else []
    if fully_trained_layers:
        adapter.modules_to_save = list(dict.fromkeys([*(adapter.modules_to_save or ()), *fully_trained_layers]))

    random_parameters = [parameter for name, parameter in base.named_parameters() if name in drawn]
    revision = getattr(getattr(base, "config", None), REVISION, None)
    with quietly():
        peft_model: nn.Module = import_library("peft").get_peft_model(base, adapter, revision=revision)

    # peft trains a copy of these layers, and keeps the unused original as a frozen tensor. Random values would make its
    # digest depend on the machine.
    unused_original_ids = {id(tensor) for name, tensor in peft_model.named_parameters() if ".original_module." in name}
    with torch.no_grad():
        for parameter in random_parameters:
            if id(parameter) in unused_original_ids:
                parameter.zero_()
    return peft_model


def list_own_layers(base: nn.Module, drawn: Sequence[str]) -> list[str]:
    """Return the names of the outermost layers that an adapter must save, because the checkpoint cannot give them.

    These layers have running statistics, or tensors in ``drawn``, which were drawn at random because the checkpoint
    lacks them.
    """
    layers: list[str] = []
    for name, layer in base.named_modules():
        if not name or any(name.startswith(f"{outer}.") for outer in layers):
            continue

        is_drawn = {key: f"{name}.{key}" in drawn for key, _ in layer.named_parameters()}
        has_drawn_own_parameter = any(value for key, value in is_drawn.items() if "." not in key)
        is_entirely_new = (
            bool(is_drawn) and all(is_drawn.values()) and not isinstance(layer, nn.ModuleList | nn.ModuleDict)
        )
        if has_drawn_own_parameter or is_entirely_new or getattr(layer, "track_running_stats", False):
            layers.append(name)
    return layers


def tokenize(
    tokenizer: Any, texts: Sequence[Any], labels: Sequence[Any] | None = None, max_length: int = 128
) -> Examples:
    """Convert texts to tokens. Each text is cut or padded to ``max_length`` tokens; a warning counts the cut ones.

    Args:
        tokenizer: A transformers tokenizer, or a name or folder for ``AutoTokenizer.from_pretrained``.
        texts: N strings, or N chats: lists of messages, or the objects of a chat file (`flobc docs pretrained`).
            Chats get the tokenizer's template, only their answers are labels, and they are padded to the longest one.
        labels: One for each text. By default the tokens are also the labels, as language models require. Each text
            then gets the end token if there is room, so that the model learns to stop.
        max_length: The length of each example, in tokens.

    Returns:
        Examples whose features ``input_ids`` and ``attention_mask`` have the shape (N, ``max_length``), as default
        labels do.

    Raises:
        UsageError: The tokenizer cannot be loaded.
        DataError: A chat is malformed.

    Examples:
        >>> from flobc import tokenize
        >>> examples = tokenize("bert-base-uncased", ["good", "bad"], [1, 0], max_length=8)  # doctest: +SKIP
        >>> examples.features["input_ids"].shape  # doctest: +SKIP
        (2, 8)
    """
    if isinstance(tokenizer, str | Path):
        tokenizer = load_tokenizer(str(tokenizer))
    note_tokenizer(tokenizer)

    if labels is None and len(texts) and not isinstance(texts[0], str):
        return _tokenize_chats(tokenizer, texts, max_length)
    return _tokenize_texts(tokenizer, texts, labels, max_length)


def _tokenize_chats(tokenizer: Any, raw_chats: Sequence[Any], max_length: int) -> Examples:
    chats = [parse_chat(chat if isinstance(chat, Mapping) else {"messages": chat}, "A chat") for chat in raw_chats]
    encoded = encode_chats(tokenizer, chats, max_length)
    for warning in encoded.warnings:
        logger.warning("%s", warning)
    return encoded.examples


def _tokenize_texts(tokenizer: Any, texts: Sequence[str], labels: Sequence[Any] | None, max_length: int) -> Examples:
    """Return plain texts as examples, as :func:`tokenize` describes."""
    if tokenizer.pad_token is None:
        tokenizer.pad_token = tokenizer.eos_token
    rows = tokenizer(list(texts), truncation=True, max_length=max_length)["input_ids"]

    # A text that fills its row was cut if it also fills a longer one.
    full_length_texts = [text for text, row in zip(texts, rows, strict=True) if len(row) == max_length]
    longer_rows = (
        tokenizer(full_length_texts, truncation=True, max_length=max_length + 1)["input_ids"]
        if full_length_texts
        else []
    )
    num_cut = sum(len(each) > max_length for each in longer_rows)
    if num_cut:
        logger.warning("%d of %d texts are cut after %d tokens; raise max_length.", num_cut, len(rows), max_length)

    end_token_id = tokenizer.eos_token_id if labels is None else None
    if end_token_id is not None:  # a text that is cut has not ended
        rows = [row if row[-1:] == [end_token_id] else [*row, end_token_id][:max_length] for row in rows]

    with quietly():
        encoded = tokenizer.pad(
            {"input_ids": rows}, padding="max_length", max_length=max_length, return_attention_mask=True
        )
    tokens = np.array(encoded["input_ids"])
    mask = np.array(encoded["attention_mask"])
    targets = np.where(mask == 1, tokens, IGNORED) if labels is None else np.asarray(labels)
    return Examples({"input_ids": tokens, "attention_mask": mask}, targets)
