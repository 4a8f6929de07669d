#!/bin/sh
# peft 0.22.0, transformers 5.27.1: a saved AdaLoRA adapter loads and predicts, but cannot compute a loss.
#
# AdaLoRA adds its regulariser whenever the output has a loss, and reads the name of the trainable adapter for it. An
# adapter that was loaded in the default way has no such name. So measuring a test loss raises AttributeError.
# Workaround: load with `is_trainable=True` (the loss then includes the regulariser), or compute it from the logits.
#
# Seen:
#   without labels: (1, 3, 16)
#   with labels: 'LlamaForCausalLM' object has no attribute 'trainable_adapter_name'
#   trainable: True
set -eu
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install --quiet --disable-pip-version-check --no-compile peft==0.22.0 transformers==5.27.1 torch==2.13.0
HF_HUB_OFFLINE=1 "$folder/venv/bin/python" - "$folder/adapter" >"$folder/seen" 2>"$folder/log" <<'PYTHON' || { cat "$folder/log"; exit 1; }
import sys

import torch
from peft import AdaLoraConfig, PeftModel, get_peft_model
from transformers import LlamaConfig, LlamaForCausalLM

config = LlamaConfig(vocab_size=16, hidden_size=32, intermediate_size=32, num_hidden_layers=1, num_attention_heads=2)
get_peft_model(LlamaForCausalLM(config), AdaLoraConfig(task_type="CAUSAL_LM", total_step=10)).save_pretrained(sys.argv[1])
text = torch.tensor([[1, 2, 3]])
loaded = PeftModel.from_pretrained(LlamaForCausalLM(config), sys.argv[1])
print("without labels:", tuple(loaded(text).logits.shape))
try:
    print("with labels:", loaded(text, labels=text).loss)
except AttributeError as error:
    print("with labels:", error)
loaded = PeftModel.from_pretrained(LlamaForCausalLM(config), sys.argv[1], is_trainable=True)
print("trainable:", bool(loaded(text, labels=text).loss > 0))
PYTHON
cat "$folder/seen"
sed -n 's/^#   //p' "$0" | diff - "$folder/seen"
