"""Fine-tune the model of a FLoBC task with Opacus, on all its training examples, and print the test accuracy as JSON.

``private_fine_tuning.py`` runs this program in the peers' environment. FLoBC only supplies the examples and the module
with its adapter. Opacus samples the batches, clips the gradients, and chooses and adds the noise.
"""

import argparse
import json
import os
import site

site.addsitedir(os.environ["FLOBC_BENCH_PACKAGES"])  # for transformers, peft and FLoBC's own dependencies

import torch
from opacus import PrivacyEngine
from opacus.utils.batch_memory_manager import BatchMemoryManager
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

from flobc.learning.data.task_uri import parse_data_name
from flobc.learning.task_api.task import Examples
from flobc.learning.tasks.own_data import DataTask, build_module
from flobc.learning.tasks.pretrained import PretrainedModel
from flobc.preparation.data_shards import find_source

DELTA = 1e-5
BATCH = 128
AT_ONCE = 32
"""Opacus computes the gradients of this many examples at a time."""


def build_dataset(examples: Examples) -> TensorDataset:
    columns = (examples.features["input_ids"], examples.features["attention_mask"], examples.labels)
    return TensorDataset(*(torch.tensor(column).long() for column in columns))


def train(module: nn.Module, examples: Examples, options: argparse.Namespace) -> float:
    """Train with AdamW and Poisson sampling. Return the epsilon that was spent."""
    for layer in module.modules():
        if isinstance(layer, nn.Dropout):
            layer.p = 0.0  # as in FLoBC's private training

    engine = PrivacyEngine()
    private, optimizer, batches = engine.make_private_with_epsilon(
        module=module.train(),
        optimizer=torch.optim.AdamW([each for each in module.parameters() if each.requires_grad], options.rate),
        data_loader=DataLoader(build_dataset(examples), BATCH),
        target_epsilon=options.epsilon,
        target_delta=DELTA,
        epochs=options.epochs,
        max_grad_norm=1.0,
    )

    for _ in range(options.epochs):
        with BatchMemoryManager(data_loader=batches, max_physical_batch_size=AT_ONCE, optimizer=optimizer) as parts:
            for tokens, mask, labels in parts:
                optimizer.zero_grad()
                nn.functional.cross_entropy(private(input_ids=tokens, attention_mask=mask).logits, labels).backward()
                optimizer.step()
    return engine.get_epsilon(DELTA)


@torch.no_grad()
def measure_accuracy(module: nn.Module, examples: Examples) -> float:
    module.eval()
    batches = DataLoader(build_dataset(examples), AT_ONCE)
    hits = (module(input_ids=ids, attention_mask=mask).logits.argmax(1) == labels for ids, mask, labels in batches)
    return sum(int(each.sum()) for each in hits) / len(examples)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("task", help="the name of a task for a table of texts, such as data:texts.csv?label=...")
    parser.add_argument("--epsilon", type=float, required=True)
    parser.add_argument("--epochs", type=int, required=True)
    parser.add_argument("--rate", type=float, required=True, help="the learning rate")
    options = parser.parse_args()

    uri = parse_data_name(options.task.partition(":")[2])
    task = DataTask(uri)
    splits = task.load(find_source(None, 0))
    module = build_module(task.get_encoding(), PretrainedModel(uri.model))

    epsilon = train(module, splits.train, options)
    sizes = {"train": len(splits.train), "test": len(splits.test)}
    print(json.dumps({"test_accuracy": measure_accuracy(module, splits.test), "epsilon": epsilon, **sizes}))


if __name__ == "__main__":
    main()
