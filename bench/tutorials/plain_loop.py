"""What the plain loops share. They use no FLoBC code."""

import json
from pathlib import Path

import torch
from torch.utils.data import DataLoader, RandomSampler, Subset

WORK = json.loads(Path("work.json").read_text())


def fine_tune(model, dataset, collate, learning_rate):
    """Train a transformers model with a linear schedule, test it once, and save it."""
    train = Subset(dataset, WORK["train"])
    loader = DataLoader(train, 16, sampler=RandomSampler(train, num_samples=WORK["examples"]), collate_fn=collate)
    weights = [weight for weight in model.parameters() if weight.requires_grad]
    optimizer = torch.optim.AdamW(weights, learning_rate)
    schedule = torch.optim.lr_scheduler.LinearLR(optimizer, 1.0, 0.0, len(loader))

    model.train()
    for batch in loader:
        optimizer.zero_grad()
        model(**batch).loss.backward()
        torch.nn.utils.clip_grad_norm_(weights, 1.0)
        optimizer.step()
        schedule.step()

    model.eval()
    print(f"test accuracy {measure_accuracy(model, dataset, collate):.4f}")
    model.merge_and_unload().save_pretrained("plain")


def measure_accuracy(model, dataset, collate):
    correct = 0
    with torch.no_grad():
        for batch in DataLoader(Subset(dataset, WORK["test"]), 16, collate_fn=collate):
            correct += (model(**batch).logits.argmax(1) == batch["labels"]).sum().item()
    return correct / len(WORK["test"])
