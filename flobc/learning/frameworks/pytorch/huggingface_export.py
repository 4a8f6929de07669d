"""Write a transformers or peft model as a folder, and check that these libraries load it as the same model.

Theory of operation: a language model's adapter is written alone, and names its base. Other folders also hold the
base, because it has the names of the classes, or exists nowhere else. Loading can give another model, for example if
the loader draws a tensor at random. So :func:`check_folder` loads the folder and compares outputs. It needs no module,
so the caller can free the base first. transformers misreads some kinds of adapters; their base moves to a subfolder.

None of these functions needs a task, and none changes the module that it gets.
"""

import copy
import dataclasses
import json
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from torch import nn

from flobc.errors import FlobcError, UsageError, describe_origin
from flobc.learning.data.task_uri import ENCODING
from flobc.learning.frameworks.pytorch.determinism import own_randomness
from flobc.learning.frameworks.pytorch.huggingface_files import (
    REVISION,
    changes_base,
    get_base,
    has_adapter,
    import_library,
    load_checkpoint,
    load_files,
    load_image_processor,
    load_tokenizer,
    quietly,
)
from flobc.learning.frameworks.pytorch.model_factory import copy_sharing_frozen, free_modules, has_large_base
from flobc.learning.frameworks.pytorch.output_comparison import CHECK_SEED, Behaviour, Run, observe
from flobc.learning.task_api.model_files import ADAPTER_CONFIG, compute_file_digest

_BASE_FOLDER = "base"
_STATED_OPTIONS = (
    "peft_type",
    "task_type",
    "r",
    "lora_alpha",
    "lora_dropout",
    "bias",
    "modules_to_save",
    "base_model_name_or_path",
    "revision",
    "oft_block_size",
)
"""Options that an adapter's file has even with their default values.

Servers such as vLLM read the file without peft, and so do not know the defaults. peft takes an OFT adapter without the
last one for an outdated format.
"""


@dataclass(frozen=True)
class SavedModel:
    """A written folder, and what is needed to load its model again.

    Attributes:
        directory: The folder.
        kind: The class of the base model.
        name: The base's name on the hub or its absolute path. It is empty for a model that code has built.
        config: A copy of the base's configuration.
        options: The arguments of ``from_pretrained`` that give the base its precision.
        has_adapter: Whether the folder holds a peft adapter.
        base_files: The base's files in the folder. There are none if the adapter only names its base.
    """

    directory: Path
    kind: Any
    name: str
    config: Any
    options: dict[str, Any]
    has_adapter: bool
    base_files: tuple[Path, ...]


def digest_files(module: Any, tokenizer: Any = None) -> tuple[tuple[str, bytes], ...]:
    """Return ``ModelInfo.files``: the digests of the tokenizer's files and of the adapter's configuration.

    ``tokenizer`` may also be a processor. The default is that of the pretrained model. No weights are read.
    """
    with tempfile.TemporaryDirectory() as folder, quietly():
        save_files(module, tokenizer, Path(folder))
        files = sorted(path for path in Path(folder).rglob("*") if path.is_file())
        return tuple((path.relative_to(folder).as_posix(), compute_file_digest(path)) for path in files)


def save_model(
    module: Any, directory: Path, tokenizer: Any = None, build_first: Callable[[], nn.Module] | None = None
) -> SavedModel:
    """Write a transformers or peft model, with the files of :func:`digest_files`.

    Args:
        module: The trained model.
        directory: An existing folder, which gets the files.
        tokenizer: Its tokenizer or processor. The default is that of the pretrained model.
        build_first: Returns the untrained module. Adapters that change their base need it.

    Raises:
        UsageError: The model has several adapters, or needs ``build_first``. Its text is a part of a sentence.
    """
    base = get_base(module)
    base_name = _name_base(base)
    with quietly():
        if has_adapter(module):
            _save_adapter(module, build_first, directory)

        files_before = set(directory.glob("*"))
        is_adapter_alone = has_adapter(module) and base_name and base.can_generate()
        if not is_adapter_alone:
            model_without_adapter = _remove_adapter(module, build_first)
            # transformers would report the encoding as an unknown tensor; the manifest has it.
            state = {key: value for key, value in model_without_adapter.state_dict().items() if key != ENCODING}
            model_without_adapter.save_pretrained(directory, state_dict=state)
        base_files = tuple(set(directory.iterdir()) - files_before)

        save_files(module, tokenizer, directory)

    config = copy.deepcopy(base.config)
    options = {"dtype": base.dtype}
    if hasattr(config, "quantization_config"):  # in a configuration, it would say that the checkpoint is quantized
        options["quantization_config"] = config.quantization_config
        del config.quantization_config
    return SavedModel(directory, type(base), base_name, config, options, has_adapter(module), base_files)


def _name_base(base: Any) -> str:
    """Return the name on the hub, a path that works in any directory, or nothing for a model that code has built."""
    name = str(base.name_or_path or "")
    return str(Path(name).absolute()) if name and Path(name).is_dir() else name


def _save_adapter(module: Any, build_first: Callable[[], Any] | None, directory: Path) -> None:
    """Write a peft model's adapter.

    An adapter whose initialisation has changed the pretrained base, such as PiSSA, is converted to plain LoRA.

    Args:
        module: The trained peft model.
        build_first: A function that builds the module with its initial, untrained values, or None if they are unknown.
            Only the conversion needs it.
        directory: The folder for the adapter's files.

    Raises:
        UsageError: If the adapter cannot be exported. The message is only the reason, to be put into a sentence.
    """
    if list(module.peft_config) != ["default"]:
        raise UsageError(f"it has the adapters {', '.join(module.peft_config)} instead of a single one named default")
    if not changes_base(module):
        module.save_pretrained(directory)
        return
    if build_first is None:
        raise UsageError("its adapter has changed the base model, and its first values are unknown")

    # peft subtracts the initial adapter from the trained one. The result is plain LoRA for the unchanged base.
    untrained_module = build_first()
    # peft loads the initial adapter for this. With its own kind of initialisation, that would change the base again.
    untrained_module.active_peft_config.init_lora_weights = True
    module_copy = copy_sharing_frozen(module)
    module_copy.active_peft_config.base_model_name_or_path = _name_base(get_base(module)) or None
    with tempfile.TemporaryDirectory() as folder:
        untrained_module.save_pretrained(folder)
        module_copy.save_pretrained(directory, path_initial_model_for_weight_conversion=folder)


def _remove_adapter(module: Any, build_first: Callable[[], Any] | None) -> Any:
    if not has_adapter(module) or module.active_peft_config.is_prompt_learning:
        return get_base(module)
    if build_first is not None and changes_base(module):
        return build_first().merge_and_unload(safe_merge=True)  # only this way leaves shared weights as they are
    return copy_sharing_frozen(module).unload()


def save_files(module: Any, tokenizer: Any, directory: Path) -> None:
    """Write tokenizer and adapter configuration in a form that does not depend on the process or on earlier calls."""
    preprocessor = _load_preprocessor(get_base(module)) if tokenizer is None else copy.deepcopy(tokenizer)
    if preprocessor is not None:
        _save_preprocessor(preprocessor, directory)
    if has_adapter(module) and not changes_base(module):
        _save_adapter_config(module, directory)


def _save_preprocessor(preprocessor: Any, directory: Path) -> None:
    tokenizer = getattr(preprocessor, "tokenizer", preprocessor)
    if getattr(tokenizer, "pad_token", "") is None:
        tokenizer.pad_token = tokenizer.eos_token
    if hasattr(tokenizer, "backend_tokenizer"):  # it would save the arguments of its last call
        tokenizer.backend_tokenizer.no_padding()
        tokenizer.backend_tokenizer.no_truncation()
    preprocessor.save_pretrained(directory)


def _save_adapter_config(module: Any, directory: Path) -> None:
    config = copy.copy(module.active_peft_config)
    for key, value in vars(module.active_peft_config).items():
        # The order of a set differs from process to process.
        if isinstance(value, set) or (key in ("target_modules", "modules_to_save") and isinstance(value, list)):
            setattr(config, key, sorted(set(value)))

    if getattr(config, "modules_to_save", None):  # each version of peft adds its own guesses at a classifier's name
        layer_names = [name for name, _ in module.named_modules()]
        config.modules_to_save = [
            each for each in config.modules_to_save if any(name.endswith(each) for name in layer_names)
        ]

    base = get_base(module)
    config.inference_mode = True
    config.base_model_name_or_path = _name_base(base) or None
    mapping = {"base_model_class": type(base).__name__, "parent_library": type(base).__module__}
    config.save_pretrained(directory, auto_mapping_dict=None if config.task_type else mapping)
    _drop_default_options(directory / ADAPTER_CONFIG, type(config))


def _drop_default_options(path: Path, config_class: Any) -> None:
    """Remove the options with default values from an adapter's configuration file, except ``_STATED_OPTIONS``.

    Each version of peft adds options, so the file would otherwise depend on the version that wrote it.
    """
    defaults = {}
    for option in dataclasses.fields(config_class):
        factory = option.default_factory
        defaults[option.name] = option.default if factory is dataclasses.MISSING else factory()

    options = json.loads(path.read_bytes())
    kept_options = {
        name: value
        for name, value in options.items()
        if name in _STATED_OPTIONS or value != defaults.get(name, dataclasses.MISSING)
    }
    path.write_text(json.dumps(kept_options, indent=2, sort_keys=True), encoding="utf-8")


def _load_preprocessor(base: Any) -> Any:
    """Return the tokenizer, image processor or processor of the pretrained model, or None."""
    if not base.name_or_path:
        return None

    options = {"revision": getattr(base.config, REVISION, None)}
    try:
        if base.main_input_name == "input_ids":
            return load_tokenizer(base.name_or_path, **options)
        if base.main_input_name == "pixel_values":
            return load_image_processor(base.name_or_path, **options)
        return load_files(import_library("transformers").AutoProcessor, base.name_or_path, **options)
    except UsageError:
        return None  # such a task prepares its inputs with its own code


def check_folder(saved: SavedModel, run: Run, expected: Behaviour) -> None:
    """Find the calls that load the folder with the right outputs, and begin the model card with them.

    Args:
        saved: The result of :func:`save_model`. The base's files may be moved to a subfolder.
        run: Returns a loaded model's outputs for a few examples.
        expected: What the chain's model returned for them.

    Raises:
        UsageError: There are no such calls. Its text is the reason, as part of a sentence.
    """

    def find_problem(name: str | Path, *, with_peft: bool = True, **options: Any) -> str | None:
        return _find_problem(lambda: _load(saved, str(name), options, with_peft=with_peft), run, expected)

    loading_code = _format_loading_code(saved, "folder", {}, with_peft=False)
    if saved.has_adapter and saved.name:
        options = _check_on_named_base(saved, find_problem)
        if not saved.base_files:
            loading_code = _format_loading_code(saved, saved.name, options, with_peft=True)

    problem = find_problem(saved.directory, with_peft=False) if saved.base_files else None
    if problem and saved.has_adapter:  # transformers misreads this kind of adapter, so peft must load it
        base_folder = saved.directory / _BASE_FOLDER
        base_folder.mkdir()
        for file in saved.base_files:
            file.rename(base_folder / file.name)
        problem = find_problem(base_folder)
        loading_code = _format_loading_code(saved, f"folder/{_BASE_FOLDER}", {}, with_peft=True)
    if problem:
        raise UsageError(f"if its library loads the folder, {problem}")

    _write_card(saved, loading_code)


def _check_on_named_base(saved: SavedModel, find_problem: Callable[..., str | None]) -> dict[str, Any]:
    """Check the adapter on the pretrained base that it names. Return the options that load this base correctly.

    If the base needs the task's own configuration and the folder has no base, that configuration is saved in a
    subfolder. Raise UsageError if the outputs differ even with it.
    """
    options = {**saved.options, "revision": getattr(saved.config, REVISION, None)}
    if not saved.base_files and not find_problem(saved.name, **options):
        return options

    problem = find_problem(saved.name, config=saved.config, ignore_mismatched_sizes=True, **options)
    if problem:
        raise UsageError(f"if peft loads the adapter on its base {saved.name}, {problem}")
    if not saved.base_files:  # the task has changed the configuration
        saved.config.save_pretrained(saved.directory / _BASE_FOLDER)
    return options | {"config": f"folder/{_BASE_FOLDER}", "ignore_mismatched_sizes": True}


def _load(saved: SavedModel, name: str, options: dict[str, Any], *, with_peft: bool) -> tuple[Any, list[str]]:
    """Load the checkpoint ``name``, and with ``with_peft`` also the saved adapter on top of it.

    Return the model, and the names of the tensors that the loader drew at random because no file has them.
    """
    model, random_tensors = load_checkpoint(saved.kind, name, **copy.deepcopy(options))
    if not with_peft:
        return model, random_tensors

    vocab_size = getattr(saved.config, "vocab_size", None)
    if getattr(model.config, "vocab_size", None) != vocab_size:  # peft has saved the new embeddings
        model.resize_token_embeddings(vocab_size, mean_resizing=False)

    peft = import_library("peft")
    # An AdaLoRA model takes no labels unless it is loaded as trainable.
    is_trainable = peft.PeftConfig.from_pretrained(saved.directory).peft_type == "ADALORA"
    peft_model = peft.PeftModel.from_pretrained(model, str(saved.directory), is_trainable=is_trainable)
    adapter_modules = getattr(peft_model.active_peft_config, "modules_to_save", None) or ()
    return peft_model, [
        tensor for tensor in random_tensors if not any(f"{module_name}." in tensor for module_name in adapter_modules)
    ]


def _find_problem(load: Callable[[], tuple[Any, list[str]]], run: Run, expected: Behaviour) -> str | None:
    """Return why the model from ``load`` fails or has other outputs, or None."""
    try:
        with quietly(), own_randomness(CHECK_SEED):
            model, random_tensors = load()
            difference = expected.describe_difference(observe(model, run))
    except Exception as error:  # the library, or the user's own model, may raise anything
        return f"it fails ({error if isinstance(error, FlobcError) else describe_origin(error)})"

    is_large = has_large_base(model)
    del model
    if is_large:
        free_modules()

    if difference and random_tensors:
        return f"{difference} (the loader draws {', '.join(random_tensors[:4])} at random)"
    return difference


def _format_loading_code(saved: SavedModel, name: str, options: dict[str, Any], *, with_peft: bool) -> str:
    """Return the lines of Python that load the model, for its card."""
    arguments = [json.dumps(name)]
    for key, value in options.items():
        if hasattr(value, "to_diff_dict"):
            fields = (f"{field}={each!r}" for field, each in value.to_diff_dict().items() if not field.startswith("_"))
            arguments.append(f"{key}={type(value).__name__}({', '.join(fields)})")
        elif value is True:
            arguments.append(f"{key}=True")
        elif value is not None:
            arguments.append(f"{key}={json.dumps(str(value).removeprefix('torch.'))}")

    lines = [f"model = {saved.kind.__name__}.from_pretrained({', '.join(arguments)})"]
    if with_peft and not saved.base_files and hasattr(saved.config, "vocab_size"):
        lines.append(f"model.resize_token_embeddings({saved.config.vocab_size})")
    if with_peft:
        lines.append('model = PeftModel.from_pretrained(model, "folder")')
    return "\n".join(lines)


def _write_card(saved: SavedModel, loading_code: str) -> None:
    """Write the metadata of the model card, and its section about the base model."""
    library = "peft" if "PeftModel" in loading_code else "transformers"
    metadata = ["---", f"library_name: {library}"]
    if getattr(saved.config, REVISION, None) is not None:  # the base is on the hub
        metadata.append(f"base_model: {saved.name}")
    metadata += ["tags: [flobc]", "---"]

    base_description = _describe_base(saved)
    adapter_sentence = "An adapter of peft was trained." if saved.has_adapter else "There is no adapter."
    text = (
        f"## Base model\n\nThe base model is {base_description}. {adapter_sentence} The export loaded this folder "
        "as follows, and got the outputs of the chain's model. Other ways may give other outputs."
        f"\n\n```python\n{loading_code}\n```"
    )
    if Path(saved.name).is_absolute() and saved.has_adapter:
        text += (
            f"\n\n`{ADAPTER_CONFIG}` has the base's absolute path. Where peft needs the base on another machine, copy "
            "this folder, and set `base_model_name_or_path` in the copy."
        )

    (saved.directory / "README.md").write_text("\n".join(metadata) + f"\n\n{text}\n", encoding="utf-8")


def _describe_base(saved: SavedModel) -> str:
    if not saved.name:
        return "built by the task's code"
    if Path(saved.name).is_absolute():  # the card is published, and the path is the site's own
        return f"the local folder `{Path(saved.name).name}`"
    revision = getattr(saved.config, REVISION, None)
    return f"`{saved.name}`" if revision is None else f"`{saved.name}` at revision `{revision}`"
