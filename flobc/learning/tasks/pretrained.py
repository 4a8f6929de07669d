"""A pretrained Hugging Face model for a user's own texts or images: its inputs, its new head, and its adapter."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from functools import cached_property
from pathlib import Path
from typing import Any

import numpy as np
import numpy.typing as npt
import torch
from torch import Tensor, nn

from flobc.errors import UsageError
from flobc.learning.data.task_uri import ALL_WEIGHTS, parse_tuning, resolve
from flobc.learning.frameworks.huggingface import (
    ADAPTER_TUNING,
    FINE_TUNING,
    Checkpoint,
    add_adapter,
    list_own_layers,
)
from flobc.learning.frameworks.pytorch.batches import Batch, group_by_length
from flobc.learning.frameworks.pytorch.huggingface_files import (
    import_library,
    load_files,
    load_image_processor,
    load_tokenizer,
)
from flobc.learning.frameworks.pytorch.running_statistics import freeze_statistics
from flobc.learning.task_api.task import TrainSettings

MAX_TOKENS = 256
"""Longer texts are cut, because the time and memory of attention grow with the square of the length."""
TEXTS = "SequenceClassification"
IMAGES = "ImageClassification"
_LORA_TUNING = replace(ADAPTER_TUNING, learning_rate=2e-3)
"""Twice the usual rate, because the trainers' steps are averaged instead of following each other."""
_STEPS = 30
"""Scoring costs the same after any number of steps, so longer rounds spend more of their time on training."""
_GROUPED_BATCHES = 4
"""Grouping more batches saves little more padding, and fills a batch with one class if classes differ in length."""
_TEXTS_AT_ONCE = 1024


def choose_settings(tune: str) -> TrainSettings:
    """Return the training settings for ``--tune``, with a fixed number of steps like those of other own data."""
    settings = replace(FINE_TUNING, warmup_rounds=0) if parse_tuning(tune).method == ALL_WEIGHTS else _LORA_TUNING
    return replace(settings, epochs=None, steps=_STEPS)


class PretrainedModel:
    """The model that ``--model`` names.

    All methods raise UsageError if the model cannot be loaded, or is not made for this input.

    Args:
        text: ``OWNER/NAME`` or ``OWNER/NAME@REVISION`` on the hub, or a folder.
        directory: Where a folder is searched first. Then it is searched in the working directory.
        image_size: The size of images in pixels; 0 means the model's own size.
    """

    def __init__(self, text: str, directory: Path | None = None, image_size: int = 0) -> None:
        folder = resolve(text, directory)
        name, _, revision = text.partition("@")
        self._name = str(folder) if folder.is_dir() else name
        self._options = {"revision": revision} if revision and not folder.is_dir() else {}
        self._checkpoint: Checkpoint | None = None
        self._image_size = image_size
        if not folder.is_dir() and text.startswith((".", "/")):
            raise UsageError(f"There is no folder {folder} with a pretrained model; check --model.")

    def open_checkpoint(self, kind: str, options: dict[str, Any]) -> Checkpoint:
        """Return the model's weights for a purpose, with these options of ``from_pretrained``."""
        return Checkpoint(self._name, kind, options | self._options)

    @cached_property
    def config(self) -> Any:
        """The model's configuration."""
        return load_files(import_library("transformers").AutoConfig, self._name, **self._options)

    @cached_property
    def chat_tokenizer(self) -> Any:
        """The model's tokenizer, as its authors have set it up."""
        return load_tokenizer(self._name, **self._options)

    @cached_property
    def tokenizer(self) -> Any:
        """The model's tokenizer, which pads at the end and knows where FLoBC cuts texts."""
        tokenizer = load_tokenizer(self._name, padding_side="right", **self._options)
        positions = getattr(self.config, "max_position_embeddings", None) or MAX_TOKENS
        tokenizer.model_max_length = min(MAX_TOKENS, tokenizer.model_max_length, positions)
        return tokenizer

    @cached_property
    def _image_processor(self) -> Any:
        options = self._size_options
        processor = load_image_processor(self._name, **self._options)
        # from_pretrained ignores these options for a processor, although it passes them to a model.
        return type(processor)(**options) if options else processor

    @cached_property
    def _size_options(self) -> dict[str, Any]:
        """Options that put the size into the configuration, from which an export's image processor reads it too."""
        if not self._image_size:
            return {}

        timm_config = getattr(self.config, "pretrained_cfg", None)
        if timm_config is None or timm_config.get("fixed_input_size"):
            raise UsageError(
                f"{self._name} sets the size of its images itself; leave out --image-size, or choose a convolutional "
                "timm model."
            )

        shape = [timm_config["input_size"][0], self._image_size, self._image_size]
        return {"pretrained_cfg": {**timm_config, "input_size": shape, "test_input_size": shape}}

    def encode_texts(self, texts: npt.NDArray[Any]) -> dict[str, npt.NDArray[np.int32]]:
        """Return ``input_ids`` and ``attention_mask`` for N texts, each of shape (N, most tokens)."""
        shape = (len(texts), self.tokenizer.model_max_length)
        inputs = {name: np.empty(shape, np.int32) for name in ("input_ids", "attention_mask")}
        for start in range(0, len(texts), _TEXTS_AT_ONCE):
            rows = slice(start, start + _TEXTS_AT_ONCE)
            encoded = self.tokenizer(texts[rows].tolist(), truncation=True, padding="max_length")
            for name, array in inputs.items():
                array[rows] = encoded[name]
        return inputs

    def describe_cuts(self, encoded: Iterable[dict[str, npt.NDArray[np.int32]]]) -> list[str]:
        """Return a note if texts in these results of :meth:`encode_texts` reach the most tokens."""
        full = sum(int(part["attention_mask"][:, -1].sum()) for part in encoded)
        limit = self.tokenizer.model_max_length
        return [f"texts are cut after {limit} tokens; {full} reach that length"] if full else []

    def encode_picture(self, picture: Any) -> npt.NDArray[np.float32]:
        """Return an RGB Pillow image as the model expects it, of shape (3, height, width)."""
        pixels: npt.NDArray[np.float32] = self._image_processor(picture, return_tensors="pt")["pixel_values"][0].numpy()
        return pixels

    def build_module(self, kind: str, outputs: Sequence[str], tune: str) -> nn.Module:
        """Return the model with a new head, and with an adapter unless all weights are tuned.

        Args:
            kind: ``TEXTS`` or ``IMAGES``.
            outputs: The names of the classes. A single output is a number with this name.
            tune: The value of ``--tune``.
        """
        if self._checkpoint is None:
            self._checkpoint = self.open_checkpoint(kind, self._build_head_options(kind, outputs))
        module, random_weights = self._checkpoint.load_model()

        tuning = parse_tuning(tune)
        if tuning.method != ALL_WEIGHTS:
            # New weights are trained in full. So is a head that was loaded because it happens to have the right number
            # of classes, since it must learn the new classes.
            fully_trained_weights = [*random_weights, *_list_head(module)]
            module = add_adapter(
                module, _build_lora(module, kind, fully_trained_weights, tuning.rank), fully_trained_weights
            )

        if kind == TEXTS:
            module.register_forward_pre_hook(drop_padding, with_kwargs=True)
        for weight in module.parameters():
            # Frozen convolutions get the memory layout that ``arrange_batches`` gives the images.
            if weight.dim() == 4 and not weight.requires_grad:
                weight.data = weight.data.contiguous(memory_format=torch.channels_last)
        return freeze_statistics(module)

    def _build_head_options(self, kind: str, outputs: Sequence[str]) -> dict[str, Any]:
        """Return the options of ``from_pretrained`` for a model with these outputs."""
        options = {
            "id2label": dict(enumerate(outputs)),
            "label2id": {name: index for index, name in enumerate(outputs)},
            "problem_type": "single_label_classification" if len(outputs) > 1 else "regression",
            "ignore_mismatched_sizes": True,
            "dtype": torch.float32,
        }

        if kind == TEXTS:
            return options | {"pad_token_id": self.tokenizer.pad_token_id}
        return options | self._size_options


def _list_head(model: Any) -> list[str]:
    """Return the names of the parameters that turn the backbone's features into classes."""
    if hasattr(model, "timm_model"):
        head = {id(parameter) for parameter in model.timm_model.get_classifier().parameters()}
        return [name for name, parameter in model.named_parameters() if id(parameter) in head]
    backbone = {id(parameter) for parameter in model.base_model.parameters()}
    return [name for name, parameter in model.named_parameters() if id(parameter) not in backbone]


def _build_lora(model: nn.Module, kind: str, fully_trained_weights: Sequence[str], rank: int) -> Any:
    """Return LoRA for every linear layer and ordinary convolution that is not trained in full."""
    adaptable_types = (nn.Linear, nn.Conv2d, import_library("transformers.pytorch_utils").Conv1D)
    fully_trained_prefixes = tuple(f"{name}." for name in list_own_layers(model, fully_trained_weights))
    targets = [
        name
        for name, layer in model.named_modules()
        if type(layer) in adaptable_types
        and getattr(layer, "groups", 1) == 1
        and not f"{name}.".startswith(fully_trained_prefixes)
    ]

    task_type = "SEQ_CLS" if kind == TEXTS else None
    return import_library("peft").LoraConfig(task_type=task_type, r=rank, lora_alpha=2 * rank, target_modules=targets)


def arrange_batches(batches: Iterable[Batch], kind: str, per_pass: int) -> Iterator[Batch]:
    """Yield the same examples in the form that is computed fastest. A pass over the data has ``per_pass`` batches."""
    if kind == TEXTS:
        # More than a pass would put the repetitions of a text into one batch.
        yield from group_by_length(batches, max(1, min(_GROUPED_BATCHES, per_pass)))
        return

    for batch in batches:
        inputs: Any = batch.inputs
        # With the channels last in memory, convolutions need not reorder their inputs and outputs.
        yield Batch({"pixel_values": inputs["pixel_values"].to(memory_format=torch.channels_last)}, batch.labels)


def drop_padding(
    _module: nn.Module, arguments: tuple[Any, ...], inputs: dict[str, Any]
) -> tuple[tuple[Any, ...], dict[str, Any]]:
    """Remove the last positions of a batch if no text uses them. They change no result, but take most of the time."""
    mask = inputs.get("attention_mask")
    if mask is None or not mask.any():
        return arguments, inputs

    length = int(mask.any(0).nonzero().max()) + 1
    return arguments, {
        name: value[:, :length] if isinstance(value, Tensor) and value.shape == mask.shape else value
        for name, value in inputs.items()
    }
