"""LoRA on a tiny language model. Site 0 uses DDP, site 1 FSDP2, and site 2 the Trainer. A step always has 8 texts."""

# ruff: noqa: PLC0415 - each process imports only what it needs

import itertools
import os
import sys
import time
from pathlib import Path

import torch
from peft import LoraConfig, get_peft_model
from torch import distributed
from transformers import LlamaConfig, LlamaForCausalLM

import flobc

site = int(sys.argv[1])
rank, ranks = int(os.environ.get("RANK", "0")), int(os.environ.get("WORLD_SIZE", "1"))
device = torch.device("cuda", rank) if "--gpu" in sys.argv else torch.device("cpu")
torch.manual_seed(0)
config = LlamaConfig(
    vocab_size=31,
    hidden_size=16,
    intermediate_size=24,
    num_hidden_layers=2,
    num_attention_heads=2,
    tie_word_embeddings=True,
)
model = get_peft_model(LlamaForCausalLM(config), LoraConfig(r=3, target_modules="all-linear", task_type="CAUSAL_LM"))
torch.manual_seed(site)
texts = (torch.randint(31, (80, 1)) + torch.arange(6)) % 31
rows = [{"input_ids": text, "labels": text} for text in texts]


def wait_while_paused(*_):
    while os.environ.get("FLOBC_SCRIPT_ROLE") == "trainer" and Path("paused").exists():
        Path(f"waiting-{site}-{rank}").touch()
        time.sleep(0.05)


def train_with_trainer():
    from transformers import Trainer, TrainingArguments

    arguments = TrainingArguments(
        "out",
        max_steps=100_000,
        warmup_steps=3,
        learning_rate=0.003,
        per_device_train_batch_size=4 // ranks,
        gradient_accumulation_steps=2,
        use_cpu=device.type == "cpu",
        save_strategy="no",
        disable_tqdm=True,
    )
    trainer = Trainer(model, arguments, train_dataset=rows[:64], eval_dataset=rows[64:])
    flobc.federate(trainer)
    trainer.train()


def train_by_hand(model):
    if ranks > 1:
        distributed.init_process_group("gloo" if device.type == "cpu" else "nccl")
    if ranks > 1 and site == 0:
        model = torch.nn.parallel.DistributedDataParallel(model)
    elif ranks > 1:
        from torch.distributed.fsdp import fully_shard

        mesh = distributed.init_device_mesh(device.type, (ranks,))
        for part in (*model.get_base_model().model.layers, model):
            fully_shard(part, mesh=mesh)
    optimizer = torch.optim.AdamW(model.parameters(), 0.003)
    held_out = texts[64:].chunk(ranks)[rank]
    flobc.federate(model, optimizer, 64, [{"input_ids": held_out, "labels": held_out}])
    for batch in itertools.cycle(texts[:64].to(device).split(8)):
        optimizer.zero_grad()
        model(input_ids=batch[rank::ranks], labels=batch[rank::ranks]).loss.backward()
        optimizer.step()


if device.type == "cuda":
    torch.cuda.set_device(device)
model.register_forward_pre_hook(wait_while_paused)
train_with_trainer() if site == 2 else train_by_hand(model.to(device))
