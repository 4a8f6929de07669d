"""Fine-tune ResNet-18 with LoRA by plain federated averaging, with timm, transformers and peft.

BatchNorm keeps its pretrained statistics, and images have their channels last in memory, as with FLoBC.
"""

import timm
import torch
from peft import LoraConfig, get_peft_model
from torch import nn
from torch.utils.data import default_collate
from torchvision.datasets import ImageFolder
from transformers import AutoModelForImageClassification

from bench.tutorials.plain_federation import federate
from bench.tutorials.plain_loop import measure_accuracy


def collate(examples):
    images, labels = default_collate(examples)
    return {"pixel_values": images.to(memory_format=torch.channels_last), "labels": labels}


def compute_loss(batch):
    for layer in norms:
        layer.eval()
    return model(**batch).loss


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
for weight in model.parameters():
    if weight.dim() == 4 and not weight.requires_grad:
        weight.data = weight.data.contiguous(memory_format=torch.channels_last)

scores = [measure_accuracy(model, dataset, collate) for _ in federate(model, dataset, collate, compute_loss)]
print(f"test accuracy {scores[-1]:.4f}")
model.merge_and_unload().save_pretrained("plain")
