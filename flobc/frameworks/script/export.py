from __future__ import annotations

import safetensors.torch

from flobc.frameworks.script.messages import MODEL_FILE


def save_file(state, directory):
    safetensors.torch.save_file({n: t.clone().contiguous() for n, t in state.items()}, directory / MODEL_FILE)


def save_folder(module, tokenizer, state, directory):
    save_file(state, directory)
