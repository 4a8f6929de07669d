"""Compare the size of an update for two ways to fine-tune GPT-2: with LoRA, and of the whole model.

An update's size is the number of bytes that a trainer publishes in Kafka, apart from a few hundred bytes per record.
The models are those of ``examples/language_model.py``.
"""

from __future__ import annotations

import argparse
import json

from examples.language_model import build_gpt2, load_texts, task
from flobc.learning.hugging_face import build_hugging_face_task
from flobc.learning.layout import build_layout, build_model_spec
from flobc.learning.task import DataSource, Splits, Task
from flobc.numerics.codecs.block import get_codec
from flobc.numerics.codecs.transfer import chunk_bounds, count_chunk_bytes

CODEC, CHUNK_SIZE = "int16", 131_072


def load_few(source: DataSource) -> Splits:
    """Return texts for one batch per trainer."""
    texts = load_texts(source)
    return Splits(texts.train[:40], texts.validation[:8], texts.test[:4])


whole = build_hugging_face_task("whole", build_gpt2, load_few)
"""The task that trains all weights, with AdamW. ``bench_memory.py --task`` can measure it."""


def count_update_bytes(trained: Task) -> int:
    layout = build_layout(build_model_spec(trained.model_info(), CHUNK_SIZE))
    codec = get_codec(CODEC)
    return sum(count_chunk_bytes(bounds, layout, codec) for bounds in chunk_bounds(layout.size, CHUNK_SIZE))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    figures = {"lora_bytes": count_update_bytes(task), "whole_bytes": count_update_bytes(whole)}
    if options.json:
        print(json.dumps(figures))
        return
    print(f"LoRA: {figures['lora_bytes'] / 1e6:.2f} MB, the whole model: {figures['whole_bytes'] / 1e6:.0f} MB")


if __name__ == "__main__":
    main()
