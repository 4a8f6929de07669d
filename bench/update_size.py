"""Compare the size of an update for two ways to fine-tune GPT-2: with LoRA, and of the whole model.

An update's size is the number of bytes that a trainer publishes in Kafka, apart from a few hundred bytes per record.
The models are those of ``examples/language_model.py``.

``--kafka`` runs real services instead, and counts all bytes that Kafka receives in one round. This takes some minutes.
"""

import argparse
import json
import shutil
import sys
import tempfile
from contextlib import redirect_stdout
from pathlib import Path

from bench.speed.services import follow, running_system
from bench.support.system_usage import count_bytes
from examples.language_model import build_gpt2, load_texts, task
from flobc.learning.frameworks.huggingface import build_hugging_face_task
from flobc.learning.task_api.model_spec import build_layout, build_model_spec
from flobc.learning.task_api.task import DataSource, Splits, Task
from flobc.numerics.codecs.chunking import chunk_bounds, count_chunk_bytes
from flobc.numerics.codecs.registry import get_codec

CODEC = "int16"
CHUNK_SIZE = 131_072
SYSTEM = f"--trainers 1 --validators 1 --ledgers 1 --sync bsp --round-timeout 600s --codec {CODEC}"


def load_few(source: DataSource) -> Splits:
    """Return texts for one batch per trainer."""
    texts = load_texts(source)
    return Splits(texts.train[:40], texts.validation[:8], texts.test[:4])


whole = build_hugging_face_task("whole", build_gpt2, load_few)
"""The task that trains all weights, with AdamW. ``model_memory.py --task`` can measure it."""


def count_update_bytes(trained: Task) -> int:
    layout = build_layout(build_model_spec(trained.model_info(), CHUNK_SIZE))
    codec = get_codec(CODEC)
    return sum(count_chunk_bytes(bounds, layout, codec) for bounds in chunk_bounds(layout.size, CHUNK_SIZE))


def count_kafka_bytes(name: str, update_bytes: int) -> int:
    """Return how many bytes Kafka receives in the second round of a system with one trainer and one validator."""
    counts: list[int] = []
    with (
        tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder,
        redirect_stdout(sys.stderr),
        running_system(Path(folder) / "chain", ["--task", name, *SYSTEM.split()]) as root,
    ):
        follow(root, 1, 1, lambda _: counts.append(count_bytes(root)["into", "Kafka"]))

    received_bytes = counts[1] - counts[0]
    if received_bytes < update_bytes:
        raise SystemExit("The second round had begun before its bytes were counted; run this program again.")
    return received_bytes


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--kafka", action="store_true", help="count the bytes of real services; requires ss")
    options = parser.parse_args()
    if options.kafka and shutil.which("ss") is None:
        raise SystemExit("--kafka needs the program ss; install the package iproute2.")

    sizes = {"task": count_update_bytes(task), "whole": count_update_bytes(whole)}
    if options.kafka:
        sizes = {name: count_kafka_bytes(f"bench.update_size:{name}", size) for name, size in sizes.items()}

    results = {"lora_bytes": sizes["task"], "whole_bytes": sizes["whole"]}
    if options.json:
        print(json.dumps(results))
        return
    print(f"LoRA: {results['lora_bytes'] / 1e6:.2f} MB, the whole model: {results['whole_bytes'] / 1e6:.0f} MB")


if __name__ == "__main__":
    main()
