"""Write data sets for Flower's examples from data that scikit-learn contains, so that no download is needed.

The library datasets looks for a data set such as ``ylecun/mnist`` in a folder of this name first, below the working
directory. So the examples find these files without changes to their code.

Usage: python make_data.py FOLDER
"""

import sys
from pathlib import Path

import numpy as np
import torch
from datasets import ClassLabel, Dataset, Features, Image, Value
from PIL import Image as Picture
from sklearn.datasets import load_breast_cancer, load_digits, load_iris
from transformers import BertConfig, BertForSequenceClassification, BertTokenizerFast

ACCURACY = '''"""The metric accuracy, which the library evaluate otherwise downloads."""

import datasets
import evaluate
import numpy as np


class Accuracy(evaluate.Metric):
    """The share of correct predictions."""

    def _info(self):
        integers = {"predictions": datasets.Value("int64"), "references": datasets.Value("int64")}
        return evaluate.MetricInfo(description="accuracy", citation="", features=datasets.Features(integers))

    def _compute(self, predictions, references):
        return {"accuracy": float(np.mean(np.asarray(predictions) == np.asarray(references)))}
'''


def write(folder: Path, rows: Dataset, test: int) -> None:
    """Write a data set as parquet files. The last ``test`` of the shuffled rows are its test set."""
    folder.mkdir(parents=True, exist_ok=True)
    rows = rows.shuffle(seed=1)
    rows.select(range(len(rows) - test)).to_parquet(folder / "train.parquet")
    rows.select(range(len(rows) - test, len(rows))).to_parquet(folder / "test.parquet")


def write_digits(folder: Path, column: str, side: int, mode: str) -> None:
    """Write the 1,797 digits of 8x8 pixels as larger images."""
    digits = load_digits()
    pixels = (digits.images * 255 / 16).astype(np.uint8)
    images = [
        Picture.fromarray(each).resize((side, side), Picture.Resampling.BILINEAR).convert(mode) for each in pixels
    ]
    features = Features({column: Image(), "label": ClassLabel(num_classes=10)})
    write(folder, Dataset.from_dict({column: images, "label": digits.target}, features=features), 360)


def write_iris(folder: Path) -> None:
    """Write the 150 flowers with the columns of the data set hitorilabs/iris."""
    iris = load_iris()
    names = ("sepal_length", "sepal_width", "petal_length", "petal_width")
    columns = dict(zip(names, iris.data.T, strict=True))
    write(folder, Dataset.from_dict({**columns, "species": iris.target}), 30)


def write_texts(folder: Path) -> None:
    """Write each of the 569 patients as a text: "radius low, texture high" and so on. The label is the diagnosis."""
    patients = load_breast_cancer()
    middle = np.median(patients.data, axis=0)
    texts = [
        ", ".join(
            f"{name} {'high' if high else 'low'}"
            for name, high in zip(patients.feature_names[:10], row[:10], strict=True)
        )
        for row in patients.data > middle
    ]
    features = Features({"text": Value("string"), "label": ClassLabel(names=["neg", "pos"])})
    write(folder, Dataset.from_dict({"text": texts, "label": patients.target}, features=features), 109)


def write_language_model(folder: Path, texts: Path) -> None:
    """Write a small BERT with its tokenizer. It has learnt another question about the texts: is the radius high?"""
    documents = list(Dataset.from_parquet(str(texts / "train.parquet"))["text"])
    words = sorted({word for text in documents for word in text.replace(",", " ,").split()})
    folder.mkdir(parents=True, exist_ok=True)
    vocabulary = folder / "vocab.txt"
    vocabulary.write_text("\n".join(["[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]", *words]) + "\n", encoding="utf-8")
    tokenizer = BertTokenizerFast(vocab_file=str(vocabulary))
    torch.manual_seed(0)
    size = {"hidden_size": 128, "num_hidden_layers": 2, "num_attention_heads": 2, "intermediate_size": 512}
    model = BertForSequenceClassification(BertConfig(vocab_size=len(tokenizer), **size))
    optimizer = torch.optim.AdamW(model.parameters(), lr=5e-4)
    tokens = tokenizer(documents, return_tensors="pt", padding=True)
    labels = torch.tensor(["mean radius high" in text for text in documents]).long()
    for _ in range(150):
        rows = torch.randint(len(documents), (16,))
        model(tokens["input_ids"][rows], tokens["attention_mask"][rows], labels=labels[rows]).loss.backward()
        optimizer.step()
        optimizer.zero_grad()
    model.bert.save_pretrained(folder)
    tokenizer.save_pretrained(folder)


def main(folder: Path) -> None:
    """Write everything that the examples in README.md load."""
    write_digits(folder / "uoft-cs" / "cifar10", "img", 32, "RGB")
    for name in ("ylecun/mnist", "zalando-datasets/fashion_mnist"):
        write_digits(folder / name, "image", 28, "L")
    write_iris(folder / "hitorilabs" / "iris")
    write_texts(folder / "stanfordnlp" / "imdb")
    write_language_model(folder / "prajjwal1" / "bert-tiny", folder / "stanfordnlp" / "imdb")
    (folder / "accuracy").mkdir(exist_ok=True)
    (folder / "accuracy" / "accuracy.py").write_text(ACCURACY, encoding="utf-8")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
