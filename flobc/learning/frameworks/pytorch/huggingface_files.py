"""Read the models, tokenizers and processors of the library transformers."""

import importlib
import sys
import warnings
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

import torch
from torch import Tensor, nn

from flobc.errors import DataError, UsageError
from flobc.extras import explaining_missing_extras, require_extras
from flobc.learning.frameworks.pytorch.model_factory import prevent_repacking
from flobc.learning.user_code.references import find_references

REVISION = "base_model_revision"
"""The field of a model's configuration in which FLoBC records the commit of the pretrained model."""
_CHANGING_BASE = ("pissa", "olora", "corda", "lora_ga")
"""LoRA initialisations that subtract the first adapter from the base model."""
_used_tokenizers: ContextVar[list[Any]] = ContextVar("tokenizers")


@explaining_missing_extras()
def import_library(name: str) -> Any:
    """Import a Hugging Face library, which takes seconds.

    Raises:
        MissingExtraError: It is not installed.
    """
    return importlib.import_module(name)


@contextmanager
def quietly() -> Iterator[None]:
    """Context manager: hide the progress bars, load reports and warnings of transformers and peft."""
    transformers_logging = import_library("transformers").logging
    hub_logging = import_library("huggingface_hub").logging
    transformers_level = transformers_logging.get_verbosity()
    hub_level = hub_logging.get_verbosity()
    has_bars = transformers_logging.is_progress_bar_enabled()

    transformers_logging.set_verbosity_error()
    hub_logging.set_verbosity_error()
    transformers_logging.disable_progress_bar()
    try:
        with warnings.catch_warnings():
            warnings.filterwarnings("ignore", module="peft")
            yield
    finally:
        transformers_logging.set_verbosity(transformers_level)
        hub_logging.set_verbosity(hub_level)
        if has_bars:
            transformers_logging.enable_progress_bar()


def load_files(loader: Any, name: str, **options: Any) -> Any:
    """Return ``loader.from_pretrained(name, **options)``.

    Args:
        loader: A transformers class, such as ``AutoTokenizer``.
        name: A name on the hub, or a folder.
        **options: Further arguments. Code that comes with a model runs only if the user's own task passes
            ``trust_remote_code`` (CHAIN-43).

    Raises:
        UsageError: The files cannot be downloaded or loaded. The message has the library's reason.
    """
    options = {"trust_remote_code": False, **options}
    try:
        with quietly():
            loaded = loader.from_pretrained(name, **options)
    except Exception as error:  # the class of a proxy's error depends on the version of the hub's client
        if refusal := _find_proxy_error(error):
            raise UsageError(f"Cannot download the pretrained model {name} through the proxy: {refusal}.") from error
        if not isinstance(error, OSError | ValueError | ImportError):
            raise

        first_line = str(error).strip().partition("\n")[0]
        reason = first_line.partition(". ")[0].rstrip(".")
        advice = "check its name, and that it fits the data."
        if isinstance(error, ImportError):
            require_extras("huggingface")
            advice = "install the package that it needs."
        raise UsageError(f"Cannot load the pretrained model {name} ({reason}); {advice}") from error

    model = loaded[0] if options.get("output_loading_info") else loaded
    if isinstance(model, nn.Module):
        prevent_repacking(model)
    return loaded


def _find_proxy_error(error: BaseException | None) -> BaseException | None:
    """Return the cause that quotes a proxy's answer, if any. transformers blames the model's name instead."""
    while error is not None and type(error).__name__ != "ProxyError":
        error = error.__context__
    return error


def load_checkpoint(loader: Any, name: str, **options: Any) -> tuple[Any, list[str]]:
    """Return a model, and the names of the tensors that were drawn at random because the checkpoint lacks them."""
    model, report = load_files(loader, name, output_loading_info=True, **options)
    mismatched = [item if isinstance(item, str) else item[0] for item in report["mismatched_keys"]]
    return model, sorted({*report["missing_keys"], *mismatched})


def load_tokenizer(name: str, **options: Any) -> Any:
    """Return a model's tokenizer, which can pad.

    Raises:
        UsageError: The model has none, or cannot be loaded.
    """
    tokenizer = load_files(import_library("transformers").AutoTokenizer, name, **options)
    if len(tokenizer) <= len(tokenizer.all_special_ids):  # without files, transformers builds an empty tokenizer
        raise UsageError(f"The pretrained model {name} has no tokenizer; choose a model for texts.")
    if tokenizer.pad_token is None:
        tokenizer.pad_token = tokenizer.eos_token
    return tokenizer


def load_image_processor(name: str, **options: Any) -> Any:
    """Return the object that scales and normalises images for a model.

    Raises:
        UsageError: The model has none, or cannot be loaded.
    """
    return load_files(import_library("transformers").AutoImageProcessor, name, **options)


def has_adapter(module: nn.Module) -> bool:
    """Return whether a module is a peft model."""
    return "peft" in sys.modules and isinstance(module, sys.modules["peft"].PeftModel)


def get_base(module: Any) -> Any:
    """Return the model to which a peft model adds its adapter, or else the module itself."""
    return module.get_base_model() if has_adapter(module) else module


def changes_base(module: Any) -> bool:
    """Return whether the initialisation of a peft model's adapter has changed its base."""
    return str(getattr(module.active_peft_config, "init_lora_weights", "")).lower().startswith(_CHANGING_BASE)


def is_of_transformers(module: Any) -> bool:
    """Return whether a module is a transformers model, with or without an adapter."""
    return "transformers" in sys.modules and isinstance(get_base(module), sys.modules["transformers"].PreTrainedModel)


def takes_probe_inputs(module: Any) -> bool:
    """Return whether a module is a transformers model for texts or images, as ``build_probe_inputs`` requires."""
    return is_of_transformers(module) and module.main_input_name in ("input_ids", "pixel_values")


def build_probe_inputs(model: Any) -> Mapping[str, Tensor]:
    """Return random inputs for a transformers model, for parties without data.

    Raises:
        DataError: The model takes neither texts nor images.
    """
    generator = torch.Generator().manual_seed(0)
    config = model.config
    if model.main_input_name == "pixel_values":
        size = getattr(config, "image_size", 224)
        sides = (size, size) if isinstance(size, int) else size
        return {"pixel_values": torch.randn(2, getattr(config, "num_channels", 3), *sides, generator=generator)}

    if model.main_input_name == "input_ids":
        tokens = torch.randint(config.get_text_config().vocab_size, (1, 4), generator=generator)
        if not config.is_encoder_decoder:
            return {"input_ids": tokens}
        tokens[:, -1] = config.eos_token_id  # classifiers of this kind read the end of the text
        return {"input_ids": tokens, "decoder_input_ids": tokens}

    raise DataError(
        "The export must be checked with a few examples, but the task finds none here. Export a .safetensors file "
        "instead, which holds all tensors."
    )


def find_tokenizer(*functions: Any) -> Any:
    """Return the tokenizer or processor that a task's functions refer to, or None if they refer to none.

    Raises:
        UsageError: They use several, or change one that they keep to themselves.
    """
    library = import_library("transformers")
    references = find_references(*functions)

    # Filter by the name of the module first, because importing the classes of processors takes a second.
    values = [value for _, value in references.values if type(value).__module__.startswith("transformers.")]
    tokenizers = [candidate for candidate in values if isinstance(candidate, library.PreTrainedTokenizerBase)]
    processors = [
        candidate
        for candidate in values
        if "Processor" in type(candidate).__name__ and hasattr(candidate, "save_pretrained")
    ]
    candidates = processors or tokenizers

    changes_tokenizer = references.names & {
        "add_tokens",
        "add_special_tokens",
        "chat_template",
        "train_new_from_iterator",
    }
    if len(candidates) > 1 or (changes_tokenizer and not candidates):
        raise UsageError(
            "The task changes a tokenizer inside a function, or uses several, so an export might get the wrong one; "
            "pass the model's tokenizer to the task as tokenizer=."
        )
    return candidates[0] if candidates else None


@contextmanager
def recording_tokenizers() -> Iterator[list[Any]]:
    """Context manager: yield a list that gets each tokenizer of :func:`note_tokenizer`."""
    token = _used_tokenizers.set([])
    try:
        yield _used_tokenizers.get()
    finally:
        _used_tokenizers.reset(token)


def note_tokenizer(tokenizer: Any) -> None:
    """Record that a task's loader uses this tokenizer."""
    _used_tokenizers.get([]).append(tokenizer)
