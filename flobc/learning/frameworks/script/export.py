"""Writes a script's model from inside its process. All ranks take part, and the first one writes."""

import copy
import shutil
import sys
import textwrap
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

import torch
from torch import Tensor, nn

from flobc.errors import FlobcError, UsageError, describe_origin
from flobc.learning.frameworks.pytorch.export import encode_state
from flobc.learning.frameworks.pytorch.huggingface_export import check_folder, digest_files, save_files, save_model
from flobc.learning.frameworks.pytorch.huggingface_files import (
    build_probe_inputs,
    get_base,
    has_adapter,
    is_of_transformers,
    takes_probe_inputs,
)
from flobc.learning.frameworks.pytorch.output_comparison import HALF_TOLERANCE, Behaviour, has_low_precision, observe
from flobc.learning.frameworks.pytorch.placement import find_device, is_distributed
from flobc.learning.frameworks.script.batches import move_batch
from flobc.learning.frameworks.script.keras_models import KerasModule
from flobc.learning.frameworks.script.messages import MODEL_FILE
from flobc.learning.frameworks.script.seeded_outputs import ValidationStep, build_seeded_batch, call_forward
from flobc.learning.frameworks.script.weights import Weights, unwrap

_MAX_PROBLEM_LENGTH = 240
"""Keras appends a whole example to the first sentences of its errors."""


class Export:
    """The export of the model with these ``weights``. ``step`` runs it on a validation batch."""

    def __init__(self, module: nn.Module, weights: Weights, tokenizer: Any, step: ValidationStep) -> None:
        self._module: Any = unwrap(module)
        self._weights = weights
        self._tokenizer = tokenizer
        self._is_sharded = any(map(is_distributed, module.parameters()))
        self._step = step
        self.has_own_format = is_of_transformers(self._module) or isinstance(self._module, KerasModule)

    def digest_files(self) -> tuple[tuple[str, bytes], ...]:
        """Return ``ModelInfo.files``."""
        if not is_of_transformers(self._module):
            return ()
        return digest_files(self._build_empty() if self._is_sharded else self._module, self._tokenizer)

    def save_file(self, directory: Path) -> None:
        """Write the state dict. A tied tensor appears under each of its names."""
        if state := self._weights.gather_state():
            (directory / MODEL_FILE).write_bytes(encode_state(state))

    def save_folder(self, directory: Path) -> str:
        """Write the format of the model's library, or only the weights if that fails or loads as another model.

        Returns:
            Why the library's format was not written, as a part of a sentence. It is empty if nothing went wrong.
        """
        if is_of_transformers(self._module):
            return self._save_transformers(directory)

        self.save_file(directory)
        if isinstance(self._module, KerasModule):
            path = directory / "model.keras"
            try:
                self._save_keras(path)
            except Exception as error:  # the script's own layers run here
                path.unlink(missing_ok=True)
                return _describe_problem(error)
        return ""

    def _save_transformers(self, directory: Path) -> str:
        """Write a transformers model and check it. If that fails, write only its weights, and return the reason."""
        # Compute the expected outputs while all ranks are still here, because a sharded model needs all of them.
        problem = ""
        try:
            inputs = self._choose_inputs()
            expected = observe(nn.Module(), lambda _: call_forward(self._module, inputs))
        except Exception as error:  # the model's library may raise anything
            problem = f"it cannot be checked, because {_describe_problem(error)}"

        state = self._weights.gather_state()
        if not state:  # this is not the first rank
            return ""

        module = self._module
        if self._is_sharded:
            module = self._build_empty()
            module.load_state_dict(state, assign=True)

        if not problem:
            problem = self._save_checked(module, directory, inputs, expected)
        if problem:
            self._save_weights_instead(module, state, directory)
        return problem

    def _save_weights_instead(self, module: nn.Module, state: dict[str, Tensor], directory: Path) -> None:
        """Replace the remains of a failed export with the state dict and the other files that the chain certifies."""
        shutil.rmtree(directory)
        directory.mkdir()
        save_files(module, self._tokenizer, directory)
        (directory / MODEL_FILE).write_bytes(encode_state(state))

    def _save_checked(self, module: Any, directory: Path, inputs: Mapping[str, Any], expected: Behaviour) -> str:
        """Write a transformers model, load it again, and check that it gives the ``expected`` outputs for ``inputs``.

        Returns:
            What went wrong, as a part of a sentence. It is empty if nothing did.
        """
        if self._is_sharded or has_low_precision(module):
            expected = replace(expected, tolerance=HALF_TOLERANCE)  # FSDP2 may compute in 16 bits

        try:
            saved = save_model(module, directory, self._tokenizer)
            check_folder(saved, lambda loaded: loaded(**move_batch(inputs, find_device(loaded))), expected)
        except Exception as error:  # the model's library may raise anything
            return _describe_problem(error)
        return ""

    def _save_keras(self, path: Path) -> None:
        """Write the model without its optimizer, whose moments come from this site's data.

        Raises:
            UsageError: The model that Keras builds from its configuration has other outputs.
        """
        model = self._module.get_model()
        model_copy = sys.modules["keras"].models.clone_model(model)
        if not model_copy.built:
            model_copy.build_from_config(model.get_build_config())
        model_copy.set_weights(model.get_weights())
        model_copy.save(path)

        self._check_keras_copy(model, model_copy)

    def _check_keras_copy(self, model: Any, model_copy: Any) -> None:
        """Raise UsageError if the copy and the model give different outputs for seeded inputs."""

        def observe_model(keras_model: Any) -> Behaviour:
            return observe(nn.Module(), lambda _: keras_model(inputs, training=False))

        try:
            inputs, _ = build_seeded_batch(self._step.read_batch())
            expected = observe_model(model)
        except Exception:  # the model does not take seeded inputs, which says nothing against its copy
            return

        is_random = expected.describe_difference(observe_model(model)) is not None
        if is_random:  # no copy could match it
            return
        if difference := expected.describe_difference(observe_model(model_copy)):
            raise UsageError(f"if Keras builds it from its get_config, {difference}")

    def _choose_inputs(self) -> Mapping[str, Any]:
        """Return random texts or images, or else the first validation batch."""
        if takes_probe_inputs(self._module):
            return build_probe_inputs(self._module)

        first_inputs: dict[str, Tensor] = {}

        def remember_first(module: Any, arguments: tuple[Any, ...], inputs: dict[str, Any]) -> None:
            # Calls from inside ``generate`` lack the main input, and have a cache that the next call changes.
            named_inputs = dict(zip([module.main_input_name], arguments, strict=False)) | inputs
            if not first_inputs and named_inputs.get("past_key_values") is None and "encoder_outputs" not in inputs:
                first_inputs.update(named_inputs)

        with self._module.register_forward_pre_hook(remember_first, with_kwargs=True):
            self._step.run(self._step.read_batch())
        return first_inputs

    def _build_empty(self) -> Any:
        """Return a new model of the same architecture, without FSDP2 and without values. FSDP2 cannot be copied."""
        module = self._module
        pretrained_base = get_base(module)
        fsdp_class = sys.modules["torch.distributed.fsdp"].FSDPModule
        model_class = next(parent for parent in type(pretrained_base).__mro__ if not issubclass(parent, fsdp_class))

        with torch.device("meta"):
            empty_model = model_class(copy.deepcopy(pretrained_base.config))
        if pretrained_base.can_generate():
            empty_model.generation_config = pretrained_base.generation_config

        if not has_adapter(module):
            return empty_model
        return sys.modules["peft"].get_peft_model(empty_model, copy.deepcopy(module.active_peft_config))


def _describe_problem(error: Exception) -> str:
    """Return an error as a part of a sentence, on one line."""
    if isinstance(error, FlobcError):
        return str(error)
    return f"its library fails ({textwrap.shorten(describe_origin(error), _MAX_PROBLEM_LENGTH)})"
