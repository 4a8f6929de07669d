"""Small models of transformers in folders, as a download leaves them, and data for them."""

import csv
from pathlib import Path

import numpy as np
from PIL import Image

from flobc.learning.frameworks.pytorch.determinism import own_randomness

TOPICS = {
    "food": "bread soup cheese pasta rice cake salad butter pizza steak",
    "law": "judge court lawyer jury trial verdict appeal statute witness prison",
    "computers": "server keyboard software laptop database modem cpu linux internet printer",
}
WORDS = ["[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]", "and", *" ".join(TOPICS.values()).split()]
SMALL = {"hidden_size": 16, "num_hidden_layers": 1, "num_attention_heads": 2, "intermediate_size": 16}
SMALLER = {
    "distilbert/distilgpt2": {"n_embd": 16, "n_layer": 1, "n_head": 2},
    "facebook/dinov2-small": {"hidden_size": 16, "num_attention_heads": 2},
    "microsoft/resnet-50": {"embedding_size": 8, "hidden_sizes": [16] * 4, "depths": [1] * 4},
}
"""Models of the hub, and what makes each of them small."""


def write_bert(folder: Path) -> Path:
    """Write a BERT without pooler and classifier, and its tokenizer."""
    import transformers  # noqa: PLC0415 - takes seconds

    with own_randomness(0):
        config = transformers.BertConfig(vocab_size=len(WORDS), max_position_embeddings=12, **SMALL)
        transformers.BertForMaskedLM(config).save_pretrained(folder)
    transformers.BertTokenizer(vocab={word: index for index, word in enumerate(WORDS)}).save_pretrained(folder)
    return folder


def write_smaller(name: str, folder: Path) -> Path:
    """Write a model of ``SMALLER`` with random weights, and with its own head, tokenizer or image processor."""
    import transformers  # noqa: PLC0415 - takes seconds

    config = transformers.AutoConfig.from_pretrained(name, **SMALLER[name])
    with own_randomness(0):
        getattr(transformers, config.architectures[0])(config).save_pretrained(folder)
    transformers.AutoProcessor.from_pretrained(name).save_pretrained(folder)
    return folder


def write_topics(path: Path) -> Path:
    """Write a table of 300 texts of different lengths, with their topic, site and length."""
    rows = [
        (f"{first} and {second}" + " and" * (index % 3), topic, ("north", "south")[index % 2], 3.5 + index % 3)
        for topic, words in TOPICS.items()
        for first in words.split()
        for index, second in enumerate(words.split())
    ]
    with path.open("w", newline="") as file:
        csv.writer(file).writerows([("message", "topic", "site", "length"), *rows])
    return path


def write_stripes(folder: Path, count: int) -> Path:
    """Write ``count`` noisy images of different sizes for each of the classes ``across``, ``down`` and ``plain``."""
    generator = np.random.default_rng(0)
    for name in ("across", "down", "plain"):
        (folder / name).mkdir(parents=True)
        for index in range(count):
            side = 40 + index
            stripes = np.arange(side) // generator.integers(3, 7) % 2 * 150
            pattern = {"across": stripes[:, None, None], "down": stripes[None, :, None], "plain": 75}[name]
            pixels = pattern + generator.integers(0, 100, (side, side, 3))
            Image.fromarray(pixels.astype(np.uint8)).save(folder / name / f"{index}.png")
    return folder
