"""Federated averaging as a plain loop with a DataLoader. It uses no FLoBC code, and validates no update."""

import torch
from torch.utils.data import DataLoader, RandomSampler, Subset

from bench.tutorials.plain_loop import WORK


def federate(model, dataset, collate, compute_loss):
    """Train with the shards, steps and learning rates of the tutorial's run. Yield after each round, for the test."""
    weights = [weight for weight in model.parameters() if weight.requires_grad]
    total = sum(map(len, WORK["shards"]))

    for rate in WORK["rates"]:
        start = [weight.detach().clone() for weight in weights]
        mean = [torch.zeros_like(weight) for weight in weights]
        model.train()
        for rows in WORK["shards"]:
            assign(weights, start)
            train(weights, Subset(dataset, rows), collate, compute_loss, rate)
            for part, weight in zip(mean, weights, strict=True):
                part.add_(weight.detach(), alpha=len(rows) / total)

        assign(weights, mean)
        model.eval()
        yield


def train(weights, shard, collate, compute_loss, rate):
    optimizer = torch.optim.AdamW(weights, rate, weight_decay=WORK["weight_decay"], fused=True)
    sampler = RandomSampler(shard, num_samples=WORK["steps"] * WORK["batch_size"])
    for batch in DataLoader(shard, WORK["batch_size"], sampler=sampler, collate_fn=collate):
        optimizer.zero_grad()
        compute_loss(batch).backward()
        if WORK["clip_norm"]:
            torch.nn.utils.clip_grad_norm_(weights, WORK["clip_norm"])
        optimizer.step()


@torch.no_grad()
def assign(weights, values):
    for weight, value in zip(weights, values, strict=True):
        weight.copy_(value)
