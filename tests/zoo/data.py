"""Small data sets of every form, made by a formula: each can be learnt within seconds, none perfectly by chance."""

from collections.abc import Callable, Mapping

import numpy as np

from flobc.learning.task_api.task import DataSource, Examples, Splits

TRAIN = 240
VALIDATION = 80
TEST = 160
COUNT = TRAIN + VALIDATION + TEST
Loader = Callable[[DataSource], Splits]


def cut(features: np.ndarray | Mapping[str, np.ndarray], labels: np.ndarray) -> Splits:
    """Return the examples in the order they have: every set here is drawn at random."""
    whole = Examples(features, labels)
    parts = (slice(0, TRAIN), slice(TRAIN, TRAIN + VALIDATION), slice(TRAIN + VALIDATION, COUNT))
    return Splits(*(whole[part] for part in parts))


def load_images(channels: int = 3, size: int = 32, classes: int = 3, dimensions: int = 2) -> Loader:
    """Classes that differ in the colour of a corner, under noise: (N, C, H, W), or (N, C, D, H, W)."""

    def load(source: DataSource) -> Splits:
        generator = np.random.default_rng(source.seed)
        labels = np.arange(COUNT) % classes
        patterns = np.random.default_rng(7).choice([-1.0, 1.0], (classes, channels, *(2,) * dimensions))
        for axis in range(2, 2 + dimensions):
            patterns = patterns.repeat(size // 2, axis=axis)
        images = patterns[labels] + generator.normal(0, 1.0, (COUNT, channels, *(size,) * dimensions))
        return cut(images.astype(np.float32), labels)

    return load


def load_masks(size: int = 32, dimensions: int = 2, channels: int = 1) -> Loader:
    """Segmentation: which pixels belong to a bright block, (N, H, W) labels of 0 and 1."""

    def load(source: DataSource) -> Splits:
        generator = np.random.default_rng(source.seed)
        masks = np.zeros((COUNT, *(size,) * dimensions), np.int64)
        for mask, corner in zip(masks, generator.integers(0, size // 2, (COUNT, dimensions)), strict=True):
            mask[tuple(slice(start, start + size // 2) for start in corner)] = 1
        images = 2.0 * masks[:, None] + generator.normal(0, 0.7, (COUNT, channels, *masks.shape[1:]))
        return cut(images.astype(np.float32), masks)

    return load


def load_table(columns: int = 8, classes: int = 3, scale: float = 1.0, offset: float = 0.0) -> Loader:
    """Rows around one centre per class."""

    def load(source: DataSource) -> Splits:
        generator = np.random.default_rng(source.seed)
        labels = np.arange(COUNT) % classes
        centres = np.random.default_rng(7).normal(size=(classes, columns)) * 1.5
        rows = centres[labels] + generator.normal(size=(COUNT, columns))
        return cut((rows * scale + offset).astype(np.float32), labels)

    return load


def load_numbers(columns: int = 6) -> Loader:
    """Regression: a smooth function of the columns, between about 50 and 350."""

    def load(source: DataSource) -> Splits:
        generator = np.random.default_rng(source.seed)
        rows = generator.uniform(-1, 1, (COUNT, columns))
        targets = 200 + 60 * np.sin(2 * rows[:, 0]) + 50 * rows[:, 1] * rows[:, 2] + 30 * rows[:, 3]
        return cut(rows.astype(np.float32), targets.astype(np.float32))

    return load


def load_series(length: int = 24, ahead: int = 4) -> Loader:
    """Forecasts: the next values of noisy waves; features (N, T, 1), labels (N, ahead)."""

    def load(source: DataSource) -> Splits:
        generator = np.random.default_rng(source.seed)
        steps = generator.uniform(0.2, 0.6, (COUNT, 1))
        start = generator.uniform(0, 6, (COUNT, 1))
        waves = np.sin(np.arange(length + ahead) * steps + start) + generator.normal(0, 0.05, (COUNT, length + ahead))
        waves = waves.astype(np.float32)
        return cut(waves[:, :length, None], waves[:, length:])

    return load


def draw_tokens(generator: np.random.Generator, length: int, vocabulary: int, classes: int) -> np.ndarray:
    """Texts (N, T) of which half of all tokens speak for the class, which is the text's number modulo ``classes``."""
    labels = np.arange(COUNT) % classes
    common = generator.integers(classes + 1, vocabulary, (COUNT, length))
    return np.where(generator.random((COUNT, length)) < 0.5, labels[:, None] + 1, common)


def load_texts(length: int = 12, vocabulary: int = 40, classes: int = 3, **names: str) -> Loader:
    """Classes of token sequences, as a dictionary with tokens and mask: a third of each text may be padding."""
    tokens = names.get("tokens", "input_ids")
    mask = names.get("mask", "attention_mask")

    def load(source: DataSource) -> Splits:
        generator = np.random.default_rng(source.seed)
        texts = draw_tokens(generator, length, vocabulary, classes)
        shown = np.arange(length) < generator.integers(2 * length // 3, length + 1, (COUNT, 1))
        features = {tokens: np.where(shown, texts, 0), mask: shown.astype(np.int64)}
        return cut(features, np.arange(COUNT) % classes)

    return load


def load_sentences(length: int = 16, vocabulary: int = 32) -> Loader:
    """Language modelling: each token follows from the one before, but for one in ten; the labels are the tokens."""

    def load(source: DataSource) -> Splits:
        generator = np.random.default_rng(source.seed)
        texts = generator.integers(0, vocabulary, (COUNT, length))
        for place in range(1, length):
            follows = generator.random(COUNT) < 0.9
            texts[follows, place] = (5 * texts[follows, place - 1] + 3) % vocabulary
        return cut({"input_ids": texts}, texts)

    return load


def load_tags(length: int = 12, vocabulary: int = 30) -> Loader:
    """Token classification: whether a token is above the middle; every fourth is not asked for (-100)."""

    def load(source: DataSource) -> Splits:
        generator = np.random.default_rng(source.seed)
        texts = generator.integers(1, vocabulary, (COUNT, length))
        labels = np.where(generator.random(texts.shape) < 0.25, -100, (texts > vocabulary // 2).astype(np.int64))
        return cut({"input_ids": texts, "attention_mask": np.ones_like(texts)}, labels)

    return load


def load_graphs(nodes: int = 10, columns: int = 4) -> Loader:
    """Graph classification: whether few or many nodes are connected; features ``x`` and ``adj``."""

    def load(source: DataSource) -> Splits:
        generator = np.random.default_rng(source.seed)
        labels = np.arange(COUNT) % 2
        edges = np.triu(generator.random((COUNT, nodes, nodes)) < np.where(labels, 0.5, 0.25)[:, None, None], 1)
        adjacency = (edges | edges.transpose(0, 2, 1)).astype(np.float32)
        features = np.concatenate(
            [adjacency.sum(2, keepdims=True), generator.normal(size=(COUNT, nodes, columns - 1))], axis=2
        )
        return cut({"x": features.astype(np.float32), "adj": adjacency}, labels)

    return load


def load_ratings(users: int = 20, items: int = 30) -> Loader:
    """Recommendations: which user likes which item, as two columns of whole numbers."""

    def load(source: DataSource) -> Splits:
        generator = np.random.default_rng(source.seed)
        user = generator.integers(0, users, COUNT)
        item = generator.integers(0, items, COUNT)
        return cut({"user": user, "item": item}, ((user + item) % 2).astype(np.float32))

    return load


def load_pairs(length: int = 8, vocabulary: int = 40, size: int = 16) -> Loader:
    """Pictures and their texts, for contrastive models, which compare all pairs of a batch."""

    def load(source: DataSource) -> Splits:
        generator = np.random.default_rng(source.seed)
        kinds = generator.integers(0, 8, COUNT)
        patterns = np.random.default_rng(7).normal(size=(8, 3, size, size))
        pixels = (patterns[kinds] + generator.normal(0, 0.3, (COUNT, 3, size, size))).astype(np.float32)
        texts = np.where(np.arange(length) < length - 1, kinds[:, None] + 1, vocabulary - 1)
        return cut({"pixel_values": pixels, "input_ids": texts}, kinds)

    return load
