"""An ordinary training script. The two lines with flobc make it a trainer and a validator (`flobc docs scripts`)."""

import argparse
import os

import torch
from sklearn.datasets import load_digits
from torch import distributed, nn
from torch.utils.data import DataLoader, DistributedSampler, TensorDataset, random_split

import flobc

parser = argparse.ArgumentParser()
parser.add_argument("--site", type=int, default=0)
parser.add_argument("--sites", type=int, default=1)
parser.add_argument("--epochs", type=int, default=30)
options = parser.parse_args()
torch.manual_seed(0)

pixels, digits = (part[options.site :: options.sites] for part in load_digits(return_X_y=True))
train, held_out = random_split(TensorDataset(torch.tensor(pixels / 16).float(), torch.tensor(digits)), [0.8, 0.2])

model = nn.Sequential(nn.Linear(64, 64), nn.ReLU(), nn.Dropout(0.1), nn.Linear(64, 10))
rank, ranks = int(os.environ.get("RANK", "0")), int(os.environ.get("WORLD_SIZE", "1"))
if ranks > 1:
    distributed.init_process_group("gloo")
    model = nn.parallel.DistributedDataParallel(model)
sampler = DistributedSampler(train, ranks, rank)
loader = DataLoader(train, 32 // ranks, sampler=sampler)
loss = nn.CrossEntropyLoss()
optimizer = torch.optim.AdamW(model.parameters(), lr=0.01)
schedule = torch.optim.lr_scheduler.LinearLR(optimizer, start_factor=0.1, total_iters=30)

flobc.federate(model, optimizer, loader, DataLoader(held_out, 64), loss=loss)

for epoch in range(options.epochs):
    sampler.set_epoch(epoch)
    for inputs, labels in loader:
        optimizer.zero_grad()
        loss(model(inputs), labels).backward()
        optimizer.step()
        schedule.step()
