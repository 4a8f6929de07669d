"""Route a customer's message to a team: a pretrained MiniLM with LoRA, trained on each party's own messages.

Each party has ``train.csv`` and ``validation.csv`` in its data folder, with the columns ``text`` and ``team``.
"""

import csv
from pathlib import Path

from peft import LoraConfig

from flobc import DataSource, Examples, Splits, TrainSettings, build_hugging_face_task, tokenize

MODEL = "sentence-transformers/all-MiniLM-L6-v2"
TEAMS = ("billing", "delivery", "login")
MAX_TOKENS = 24


def read_messages(file: Path) -> Examples:
    """Read a table of messages, and convert them to tokens."""
    with file.open(newline="", encoding="utf-8") as lines:
        rows = list(csv.DictReader(lines))
    return tokenize(MODEL, [row["text"] for row in rows], [TEAMS.index(row["team"]) for row in rows], MAX_TOKENS)


def load(source: DataSource) -> Splits:
    """Return this party's messages. Services do not use the test set, so it repeats the validation set."""
    folder = source.directory or Path()
    validation = read_messages(folder / "validation.csv")
    return Splits(read_messages(folder / "train.csv"), validation, validation)


adapter = LoraConfig(task_type="SEQ_CLS", r=8, lora_alpha=16, target_modules=["query", "value"])
settings = TrainSettings(
    optimizer="adamw", learning_rate=3e-3, weight_decay=0.01, batch_size=8, epochs=2, clip_norm=1.0, warmup_rounds=0
)
task = build_hugging_face_task("minilm-lora", MODEL, load, adapter=adapter, settings=settings, num_labels=len(TEAMS))
