"""Compare the accuracy and the bytes of the default codec with those of int16.

The models are of the kinds for which ``auto`` chooses a lossy codec. Four trainers train for ten rounds with the
default rules. The models still improve then, so a codec that delays their changes loses accuracy. The ResNet needs
Fashion-MNIST. A run takes from 2 to 30 seconds.
"""

import argparse
import logging
import statistics
from collections.abc import Callable
from dataclasses import replace

import numpy as np
import torch
from torch import Tensor, nn

import flobc
from flobc import DataSource, Examples, Splits, TorchTask, TrainSettings
from flobc.learning.tasks.models import ResidualBlock
from flobc.report.traffic import compute_traffic

SEEDS = (41, 42, 43)
OPTIONS = {"trainers": 4, "validators": 1, "rounds": 10, "workers": 1}
ROWS = 2**17
WORDS = 3000
TOKENS = 512
CONTEXT = 16
SUCCESSOR_PROBABILITIES = (0.8, 0.15, 0.05)
"""In a generated sequence, each token is followed by one of its own three successors, with these probabilities."""


def load_texts(_: DataSource) -> Splits:
    """Generate texts of eight words with Zipf's frequencies. Each word is hashed to a row, and votes for a class."""
    rng = np.random.default_rng(7)
    word_rows = rng.choice(ROWS, WORDS, replace=False)
    class_votes = rng.standard_normal((WORDS, 4))  # (words, classes)
    frequencies = 1 / (np.arange(WORDS) + 50)  # the offset keeps the commonest words from dominating

    texts = rng.choice(WORDS, (18_000, 8), p=frequencies / frequencies.sum())
    labels = class_votes[texts].sum(axis=1).argmax(axis=1)
    return flobc.split_three_ways(Examples(word_rows[texts], labels), validation=1000, test=10_000)


def build_table() -> nn.Module:
    table = nn.EmbeddingBag(ROWS, 8)
    nn.init.uniform_(table.weight, -1 / 8, 1 / 8)
    return nn.Sequential(table, nn.Linear(8, 4))


class HashedFeatures(nn.Linear):
    """A linear layer on hashed words. An example changes single columns, so the changes are scattered."""

    def forward(self, words: Tensor) -> Tensor:
        """Return the layer's output for inputs that count these words."""
        return self.weight.T[words].sum(dim=1) + self.bias


def load_sequences(_: DataSource) -> Splits:
    """Generate sequences in which each token has a few likely successors. The label is the next token."""
    rng = np.random.default_rng(7)
    num_sequences = 12_500
    num_successors = len(SUCCESSOR_PROBABILITIES)
    successors = rng.integers(TOKENS, size=(TOKENS, num_successors))

    # All sequences grow together: a column has their tokens at one position.
    columns = [rng.integers(TOKENS, size=num_sequences)]
    for _position in range(CONTEXT):
        choices = rng.choice(num_successors, num_sequences, p=SUCCESSOR_PROBABILITIES)
        columns.append(successors[columns[-1], choices])

    examples = Examples(np.stack(columns[:-1], axis=1), columns[-1])
    return flobc.split_three_ways(examples, validation=500, test=4000)


class SmallGpt(nn.Module):
    """A causal transformer with two layers, which predicts the token after its input."""

    def __init__(self, width: int = 128) -> None:
        super().__init__()
        self.tokens = nn.Embedding(TOKENS, width)
        self.positions = nn.Parameter(torch.zeros(CONTEXT, width))
        self.layers = nn.ModuleList(
            nn.TransformerEncoderLayer(
                width,
                nhead=4,
                dim_feedforward=4 * width,
                dropout=0.0,
                activation="gelu",
                batch_first=True,
                norm_first=True,
            )
            for _ in range(2)
        )
        self.norm = nn.LayerNorm(width)
        self.output = nn.Linear(width, TOKENS)

    def forward(self, tokens: Tensor) -> Tensor:
        """Return the logits (B, TOKENS) for sequences (B, CONTEXT)."""
        states = self.tokens(tokens) + self.positions
        mask = nn.Transformer.generate_square_subsequent_mask(CONTEXT)
        for layer in self.layers:
            states = layer(states, mask, is_causal=True)
        return self.output(self.norm(states[:, -1]))


def load_images(source: DataSource) -> Splits:
    splits = flobc.get_task("fashion-mnist").load(source)
    return replace(splits, validation=splits.validation[:500])


def build_resnet() -> nn.Module:
    """Return a ResNet with BatchNorm and three stages, on patches of 4 x 4 pixels."""
    stem = (nn.Conv2d(1, 48, 4, stride=4, bias=False), nn.BatchNorm2d(48), nn.ReLU())
    stages = [ResidualBlock(*shape, nn.BatchNorm2d) for shape in ((48, 48, 1), (48, 96, 2), (96, 192, 2))]
    return nn.Sequential(*stem, *stages, nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(192, 10))


ADAM_EPOCH = TrainSettings(optimizer="adam", learning_rate=0.01, batch_size=128)
ADAMW_STEPS = TrainSettings(optimizer="adamw", learning_rate=0.001, batch_size=32, epochs=None, steps=10)
MODELS: dict[str, tuple[Callable[[], nn.Module], Callable[[DataSource], Splits], TrainSettings]] = {
    "table": (build_table, load_texts, ADAM_EPOCH),
    "table-sgd": (build_table, load_texts, TrainSettings(learning_rate=2.0, batch_size=32)),
    "hashed": (lambda: HashedFeatures(ROWS, 4), load_texts, ADAM_EPOCH),
    "hashed-sgd": (lambda: HashedFeatures(ROWS, 4), load_texts, TrainSettings(learning_rate=1.0, batch_size=128)),
    "gpt": (SmallGpt, load_sequences, replace(ADAMW_STEPS, steps=5)),
    "resnet": (build_resnet, load_images, replace(ADAMW_STEPS, optimizer="sgd", learning_rate=0.05)),
}


def describe(name: str, codec: str, partition: str, seeds: list[int]) -> str:
    """Train one model with each seed, and return a line with its accuracies and the size of its updates."""
    task = TorchTask(name, *MODELS[name])
    results = [flobc.run(task=task, codec=codec, partition=partition, seed=seed, **OPTIONS) for seed in seeds]
    accuracies = [100 * result.test_accuracy for result in results]
    traffic = compute_traffic(results[0].prepared.genesis, validators=1)

    by_seed = ", ".join(f"{accuracy:.1f}" for accuracy in accuracies)
    size = f"{traffic.sent_bytes / 1000:,.0f} kB"
    return f"{name:<13} {codec:<6} {traffic.codec:<7} {size:>9}  {statistics.mean(accuracies):.1f} % ({by_seed})"


def main() -> None:
    """Print one line for each model and codec."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--models", nargs="+", choices=MODELS, default=list(MODELS))
    parser.add_argument("--codecs", nargs="+", default=["int16", "auto"])
    parser.add_argument("--partition", default="iid")
    parser.add_argument("--seeds", nargs="+", type=int, default=list(SEEDS))
    options = parser.parse_args()

    logging.disable(logging.WARNING)
    for name in options.models:
        for codec in options.codecs:
            print(describe(name, codec, options.partition, options.seeds), flush=True)


if __name__ == "__main__":
    main()
