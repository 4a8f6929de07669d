"""Read and write the folders of the libraries transformers and peft.

**Theory of operation.** An exported folder holds the base model, its tokenizer or image processor, and the adapter if
there is one. So transformers loads it without a model hub. The adapter also names its base, for programs that load the
base themselves. Each of these two ways can give another model than the chain's, for example if the loader draws a
tensor at random. So the export loads the folder in both ways and compares the outputs.
"""

from __future__ import annotations

import importlib
import sys
import tempfile
import warnings
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import torch
from torch import Tensor, nn

from flobc.errors import FlobcError, UsageError, describe_origin
from flobc.extras import explaining_missing_extras, require_extras
from flobc.frameworks.pytorch.determinism import own_randomness
from flobc.frameworks.pytorch.objectives import find_scores

REVISION = "base_model_revision"
"""The field of a model's configuration in which FLoBC records the commit of the pretrained model."""
_CHANGING_BASE = ("pissa", "olora", "corda", "lora_ga")
"""Initialisations of LoRA that subtract the first adapter from the base model."""
_CHECK_SEED = 0xC4EC
"""Any seed but that of the chain's modules, so that the check notices tensors that the loader draws."""
_TOLERANCE = 1e-3
_HALF_TOLERANCE = 0.05
"""The share of the outputs' norm that rounding can explain, with float32 and with 16 bits."""
_ADVICE = "Export a .safetensors file instead, which holds all tensors."

Run = Callable[[nn.Module], Any]
"""A function that returns a module's outputs for a few examples."""


@explaining_missing_extras()
def import_library(name: str) -> Any:
    """Import a library of Hugging Face, which takes seconds. **Raises** MissingExtraError."""
    return importlib.import_module(name)


@contextmanager
def quietly() -> Iterator[None]:
    """Context manager: hide the progress bars, load reports and warnings of transformers and peft."""
    library = import_library("transformers").logging
    hub = import_library("huggingface_hub").logging
    levels = (library.get_verbosity(), hub.get_verbosity())
    has_bars = library.is_progress_bar_enabled()
    library.set_verbosity_error()
    hub.set_verbosity_error()
    library.disable_progress_bar()
    try:
        with warnings.catch_warnings():
            warnings.filterwarnings("ignore", module="peft")
            yield
    finally:
        library.set_verbosity(levels[0])
        hub.set_verbosity(levels[1])
        if has_bars:
            library.enable_progress_bar()


def load_files(loader: Any, name: str, **options: Any) -> Any:
    """Return ``loader.from_pretrained(name, **options)``. **Raises** UsageError with the library's reason."""
    try:
        with quietly():
            return loader.from_pretrained(name, **options)
    except Exception as error:  # the class of a proxy's error depends on the version of the hub's client
        if refusal := _find_proxy_error(error):
            raise UsageError(f"Cannot download the pretrained model {name} through the proxy: {refusal}.") from error
        if not isinstance(error, OSError | ValueError | ImportError):
            raise
        reason = str(error).strip().partition("\n")[0].partition(". ")[0].rstrip(".")
        advice = "check its name, and that it fits the data."
        if isinstance(error, ImportError):
            require_extras("huggingface")
            advice = "install the package that it needs."
        raise UsageError(f"Cannot load the pretrained model {name} ({reason}); {advice}") from error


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
    """Return a model's tokenizer, which can pad. **Raises** UsageError if the model has none."""
    tokenizer = load_files(import_library("transformers").AutoTokenizer, name, **options)
    if len(tokenizer) <= len(tokenizer.all_special_ids):  # without files, transformers builds an empty tokenizer
        raise UsageError(f"The pretrained model {name} has no tokenizer; choose a model for texts.")
    if tokenizer.pad_token is None:
        tokenizer.pad_token = tokenizer.eos_token
    return tokenizer


def load_image_processor(name: str, **options: Any) -> Any:
    """Return the object that scales and normalises images for a model. **Raises** UsageError if there is none."""
    return load_files(import_library("transformers").AutoImageProcessor, name, **options)


def has_adapter(module: nn.Module) -> bool:
    """Return whether a module is a model of peft."""
    return "peft" in sys.modules and isinstance(module, sys.modules["peft"].PeftModel)


def is_of_transformers(module: Any) -> bool:
    """Return whether a module is a model of transformers, with or without an adapter."""
    base = module.get_base_model() if has_adapter(module) else module
    return "transformers" in sys.modules and isinstance(base, sys.modules["transformers"].PreTrainedModel)


def build_probe_inputs(model: Any) -> Mapping[str, Tensor]:
    """Return inputs for a model of transformers, for parties without data. **Raises** UsageError for other inputs."""
    generator = torch.Generator().manual_seed(_CHECK_SEED)
    config = model.config
    if model.main_input_name == "pixel_values":
        size = getattr(config, "image_size", 224)
        sides = (size, size) if isinstance(size, int) else size
        return {"pixel_values": torch.randn(2, getattr(config, "num_channels", 3), *sides, generator=generator)}
    if model.main_input_name == "input_ids":
        tokens = torch.randint(model.get_input_embeddings().num_embeddings, (1, 4), generator=generator)
        if not config.is_encoder_decoder:
            return {"input_ids": tokens}
        tokens[:, -1] = config.eos_token_id  # classifiers of this kind read the end of the text
        return {"input_ids": tokens, "decoder_input_ids": tokens}
    raise UsageError(f"The export must be checked with a few examples, but the task finds none here. {_ADVICE}")


def save_checked(module: Any, build_first: Callable[[], nn.Module], run: Run, directory: Path) -> None:
    """Write a model of transformers as a folder, and check that it loads as the same model. This uses up ``module``.

    ``build_first`` returns the untrained module. **Raises** UsageError if the loaded model has other outputs.
    """
    with quietly(), torch.no_grad():
        expected = _compute_outputs(module, run)
        adapter = module.active_peft_config if has_adapter(module) else None
        base = module if adapter is None else _save_adapter(module, build_first, directory)
        name = base.name_or_path
        revision = getattr(base.config, REVISION, None)
        # transformers cannot load prompts, so only peft reads such a folder
        is_whole = adapter is None or not adapter.is_prompt_learning
        if is_whole:
            base.save_pretrained(directory)
            _compare(lambda: load_checkpoint(type(base), str(directory)), run, expected, "the folder")
        if adapter is not None and (name or not is_whole):
            _compare(lambda: _load_with_peft(base, directory), run, expected, f"the adapter on its base {name}")
        _save_preprocessor(base, directory)
    _write_usage(directory / "README.md", name, revision, has_adapter=adapter is not None)


def _save_adapter(module: Any, build_first: Callable[[], Any], directory: Path) -> Any:
    """Write the adapter, and return the base model to which it belongs."""
    adapter = module.active_peft_config
    if not str(getattr(adapter, "init_lora_weights", "")).lower().startswith(_CHANGING_BASE):
        module.save_pretrained(directory)
        return module.get_base_model() if adapter.is_prompt_learning else module.unload()
    # peft subtracts the first adapter from the trained one. The result is plain LoRA for the unchanged base.
    first = build_first()
    first.active_peft_config.init_lora_weights = True
    with tempfile.TemporaryDirectory() as folder:
        first.save_pretrained(folder)
        module.save_pretrained(directory, path_initial_model_for_weight_conversion=folder)
    return first.merge_and_unload()


def _load_with_peft(base: Any, directory: Path) -> tuple[Any, list[str]]:
    """Return the adapter on the base that it names, and the drawn tensors that the adapter does not replace."""
    options = {"config": base.config, "revision": getattr(base.config, REVISION, None), "dtype": base.dtype}
    loaded, drawn = load_checkpoint(type(base), base.name_or_path, ignore_mismatched_sizes=True, **options)
    adapted = import_library("peft").PeftModel.from_pretrained(loaded, directory)
    saved = getattr(adapted.active_peft_config, "modules_to_save", None) or ()
    return adapted, [name for name in drawn if not any(f"{each}." in name for each in saved)]


def _compute_outputs(module: nn.Module, run: Run) -> Tensor:
    with own_randomness(_CHECK_SEED):
        outputs = run(module.eval())
    tensors = [each for each in outputs.values() if isinstance(each, Tensor)] if isinstance(outputs, Mapping) else []
    return torch.cat([each.reshape(-1) for each in tensors or [find_scores(outputs)]])


def _compare(load: Callable[[], tuple[Any, list[str]]], run: Run, expected: Tensor, what: str) -> None:
    """Check that the model that ``load`` returns has the ``expected`` outputs. **Raises** UsageError."""
    try:
        with own_randomness(_CHECK_SEED):
            loaded, drawn = load()
        found = _compute_outputs(loaded, run)
        distance = float((found.double() - expected.double()).norm() / expected.double().norm().clamp(min=1e-12))
    except Exception as error:  # the library, or the user's own model, may raise anything
        reason = str(error) if isinstance(error, FlobcError) else describe_origin(error)
        raise UsageError(f"Nothing was exported, because {what} does not load ({reason}). {_ADVICE}") from error
    is_half = any(each.dtype in (torch.float16, torch.bfloat16) for each in loaded.parameters())
    if not distance <= (_HALF_TOLERANCE if is_half else _TOLERANCE):
        cause = f"; the loader draws {', '.join(drawn[:4])} at random" if drawn else ""
        raise UsageError(
            f"Nothing was exported, because the outputs of {what} differ from those of the chain's model by "
            f"{distance:.1%}{cause}. {_ADVICE}"
        )


def _save_preprocessor(base: Any, directory: Path) -> None:
    """Copy the tokenizer, image processor or processor of the pretrained model, if it has one."""
    if not base.name_or_path:
        return
    options = {"revision": getattr(base.config, REVISION, None)}
    try:
        if base.main_input_name == "input_ids":
            preprocessor = load_tokenizer(base.name_or_path, **options)
        elif base.main_input_name == "pixel_values":
            preprocessor = load_image_processor(base.name_or_path, **options)
        else:
            preprocessor = load_files(import_library("transformers").AutoProcessor, base.name_or_path, **options)
    except UsageError:
        return  # such a task prepares its inputs with its own code
    preprocessor.save_pretrained(directory)


def _write_usage(path: Path, name: str, revision: str | None, *, has_adapter: bool) -> None:
    """Write the metadata of the model card, and its section about the base model."""
    is_on_hub = revision is not None
    metadata = ["---", "library_name: transformers", *[f"base_model: {name}"] * is_on_hub, "tags: [flobc]", "---"]
    origin = f"`{name}`{f' at revision `{revision}`' if is_on_hub else ''}" if name else "built by the task's code"
    trained = "An adapter of peft was trained." if has_adapter else "There is no adapter."
    text = f"## Base model\n\nThe base model is {origin}. {trained} The export loaded this folder and compared its "
    text += "outputs with those of the chain's model."
    path.write_text("\n".join(metadata) + f"\n\n{text}\n", encoding="utf-8")
