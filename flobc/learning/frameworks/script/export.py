"""Writes a script's model from inside its process. All ranks take part, and the first one writes."""

from __future__ import annotations

import copy
import hashlib
import sys
from collections.abc import Callable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

import torch
from torch import Tensor, nn

from flobc.errors import UsageError
from flobc.learning.frameworks.pytorch.export import encode_state
from flobc.learning.frameworks.pytorch.huggingface_export import check_folder, digest_files, save_model
from flobc.learning.frameworks.pytorch.huggingface_files import build_probe_inputs, has_adapter, is_of_transformers
from flobc.learning.frameworks.pytorch.output_comparison import HALF_TOLERANCE, list_constants, observe
from flobc.learning.frameworks.pytorch.placement import is_distributed
from flobc.learning.frameworks.script.batches import move_batch
from flobc.learning.frameworks.script.keras_models import KerasModule
from flobc.learning.frameworks.script.messages import MODEL_FILE
from flobc.learning.frameworks.script.weights import Weights, unwrap


class Export:
    """The export of the model with these ``weights``. ``evaluate`` runs it on its validation data."""

    def __init__(self, module: nn.Module, weights: Weights, tokenizer: Any, evaluate: Callable[[], object]) -> None:
        self._module: Any = unwrap(module)
        self._weights = weights
        self._tokenizer = tokenizer
        self._evaluate = evaluate
        self._is_sharded = any(map(is_distributed, module.parameters()))

    def digest_files(self) -> tuple[tuple[str, bytes], ...]:
        """Return ``ModelInfo.files``."""
        if not is_of_transformers(self._module):
            return ()
        return digest_files(self._build_empty() if self._is_sharded else self._module, self._tokenizer)

    def digest_constants(self) -> dict[str, str]:
        """Return a digest of the numbers that the state dict lacks. A library's own format has its own check."""
        if is_of_transformers(self._module) or isinstance(self._module, KerasModule):
            return {}
        constants = list_constants(self._module).items()
        return {name: hashlib.sha256(repr(value).encode()).hexdigest() for name, value in constants if value}

    def save_file(self, directory: Path) -> None:
        """Write the state dict. A tied tensor appears under each of its names."""
        if state := self._weights.gather_state():
            (directory / MODEL_FILE).write_bytes(encode_state(state))

    def save_folder(self, directory: Path) -> None:
        """Write the format of the model's library.

        Raises:
            UsageError: The library loads it as another model.
        """
        if not is_of_transformers(self._module):
            self.save_file(directory)
            if isinstance(self._module, KerasModule):
                self._save_keras(directory)
            return

        # Compute the expected outputs while all ranks are still here, because a sharded model needs all of them.
        inputs = self._choose_inputs()
        expected = observe(nn.Module(), lambda _: self._run(inputs))
        if self._is_sharded or any(weight.element_size() < 4 for weight in self._module.parameters()):
            expected = replace(expected, tolerance=HALF_TOLERANCE)  # FSDP2 may compute in 16 bits

        state = self._weights.gather_state()
        if not state:  # this is not the first rank
            return
        module = self._module
        if self._is_sharded:
            module = self._build_empty()
            module.load_state_dict(state, assign=True)

        try:
            saved = save_model(module, directory, self._tokenizer)
            check_folder(saved, lambda loaded: loaded(**move_batch(inputs, next(loaded.parameters()).device)), expected)
        except UsageError as error:
            raise UsageError(f"The model cannot be exported: {error}; change the model or its adapter.") from error

    def _save_keras(self, directory: Path) -> None:
        """Write the model without its optimizer, whose moments come from this site's data."""
        model = self._module.get_model()
        model_copy = sys.modules["keras"].models.clone_model(model)
        if not model_copy.built:
            model_copy.build_from_config(model.get_build_config())
        model_copy.set_weights(model.get_weights())
        model_copy.save(directory / "model.keras")

    def _run(self, inputs: Mapping[str, Any]) -> Any:
        module = self._module
        moved = move_batch(inputs, next(module.parameters()).device)
        # The class's method lacks the mixed precision that accelerate adds to an object. FSDP2 needs its hooks.
        return module(**moved) if self._is_sharded else type(module).forward(module, **moved)

    def _choose_inputs(self) -> Mapping[str, Any]:
        """Return random texts or images, or else the first validation batch."""
        if self._module.main_input_name in ("input_ids", "pixel_values"):
            return build_probe_inputs(self._module)

        first_inputs: dict[str, Tensor] = {}

        def remember_first(_module: nn.Module, _arguments: Any, inputs: dict[str, Any]) -> None:
            if not first_inputs:
                first_inputs.update(inputs)

        with self._module.register_forward_pre_hook(remember_first, with_kwargs=True):
            self._evaluate()
        return first_inputs

    def _build_empty(self) -> Any:
        """Return a new model of the same architecture, without FSDP2 and without values. FSDP2 cannot be copied."""
        module = self._module
        pretrained_base = module.get_base_model() if has_adapter(module) else module
        fsdp_class = sys.modules["torch.distributed.fsdp"].FSDPModule
        model_class = next(parent for parent in type(pretrained_base).__mro__ if not issubclass(parent, fsdp_class))

        with torch.device("meta"):
            empty_model = model_class(copy.deepcopy(pretrained_base.config))
        if pretrained_base.can_generate():
            empty_model.generation_config = pretrained_base.generation_config

        if not has_adapter(module):
            return empty_model
        return sys.modules["peft"].get_peft_model(empty_model, copy.deepcopy(module.active_peft_config))
