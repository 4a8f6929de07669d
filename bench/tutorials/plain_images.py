"""Fine-tune ResNet-18 with LoRA on the pooled images, with timm, transformers and peft.

With ``--freeze-statistics``, BatchNorm keeps its pretrained statistics, as it does with FLoBC.
"""

import sys

import timm
import torch
from peft import LoraConfig, get_peft_model
from torch import nn
from torch.utils.data import default_collate
from torchvision.datasets import ImageFolder
from transformers import AutoModelForImageClassification

from bench.tutorials.plain_loop import fine_tune


def collate(examples):
    images, labels = default_collate(examples)
    return {"pixel_values": images, "labels": labels}


torch.manual_seed(0)
model = AutoModelForImageClassification.from_pretrained(
    "timm/resnet18.a1_in1k", num_labels=10, ignore_mismatched_sizes=True
)
preparation = timm.data.resolve_data_config({"input_size": (3, 64, 64)}, model.config.pretrained_cfg)
dataset = ImageFolder("images", timm.data.create_transform(**preparation))
convolutions = [name for name, layer in model.named_modules() if isinstance(layer, nn.Conv2d)]
whole = [name for name, layer in model.named_modules() if isinstance(layer, nn.BatchNorm2d | nn.Linear)]
model = get_peft_model(model, LoraConfig(r=8, lora_alpha=16, target_modules=convolutions, modules_to_save=whole))
norms = [layer for layer in model.modules() if isinstance(layer, nn.BatchNorm2d)]
fine_tune(model, dataset, collate, 3e-3, in_evaluation_mode=norms if "--freeze-statistics" in sys.argv else ())
