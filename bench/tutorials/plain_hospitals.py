"""Train a perceptron on the pooled tables with torch and scikit-learn, and keep the best epoch."""

import copy
from pathlib import Path

import numpy as np
import torch
from python_calamine import load_workbook
from sklearn.impute import SimpleImputer
from sklearn.metrics import roc_auc_score
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler
from torch import nn
from torch.nn.functional import cross_entropy

from bench.tutorials.plain_loop import WORK


def read_rows(file: Path) -> np.ndarray:
    if file.suffix == ".xlsx":
        return np.array(load_workbook(file).get_sheet_by_index(0).to_python()[1:], str)
    text = file.read_text()
    lines = (text.replace(",", ".").replace(";", ",") if ";" in text else text).splitlines()
    return np.loadtxt(lines, str, delimiter=",", skiprows=1)


torch.manual_seed(0)
train, validation, test = (torch.tensor(WORK[part]) for part in ("train", "validation", "test"))
cells = np.concatenate([read_rows(file) for file in sorted(Path("hospitals").iterdir())])
numbers = np.where(np.isin(cells[:, :-1], ["", "NA"]), "nan", cells[:, :-1]).astype(np.float32)
encoder = make_pipeline(SimpleImputer(add_indicator=True), StandardScaler()).fit(numbers[train])
features = torch.from_numpy(encoder.transform(numbers)).float()
labels = torch.from_numpy(cells[:, -1] == "yes").long()

model = nn.Sequential(nn.Linear(features.shape[1], 128), nn.ReLU(), nn.Linear(128, 2))
optimizer = torch.optim.SGD(model.parameters(), WORK["learning_rate"])
epochs = []
for _ in range(round(WORK["examples"] / len(train))):
    for rows in train[torch.randperm(len(train))].split(WORK["batch_size"]):
        optimizer.zero_grad()
        cross_entropy(model(features[rows]), labels[rows]).backward()
        optimizer.step()
    epochs.append((cross_entropy(model(features[validation]), labels[validation]).item(), copy.deepcopy(model)))
model = min(epochs, key=lambda epoch: epoch[0])[1]
print(f"test roc_auc {roc_auc_score(labels[test], model(features[test]).softmax(1)[:, 1].detach()):.4f}")
torch.save(model.state_dict(), "plain.pt")
