"""``flobc model predict``: write the predictions of an exported model, block by block."""

import json
import shutil
import sys
from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from itertools import chain
from pathlib import Path
from tempfile import SpooledTemporaryFile
from typing import Any

import numpy.typing as npt

from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.cli.click_extensions import argument, command, option
from flobc.cli.output import Console
from flobc.cli.run_directories import require_unused
from flobc.cli.shared_options import ANY_PATH, FILE
from flobc.config.value_types import path
from flobc.learning.data.cells import Cells
from flobc.learning.data.csv_output import format_rows
from flobc.learning.tasks.predictions import Predictions
from flobc.model_export.loaded_model import load_model
from flobc.text.spreadsheets import BYTE_ORDER_MARK

_KEPT_BYTES = 2**20


@command(example="model predict churn.safetensors customers.csv --out predicted.csv")
@argument("model_file", path("MODEL"))
@argument("file", ANY_PATH)
@option("--out", FILE, "write the table with its predictions to this new file (default: stdout)")
def predict(model_file: Path, file: str, out: Path | None, console: Console) -> None:
    """Predict the label of each line of a table, or of images, with an exported model.

    MODEL is the exported file or folder of a model that was trained with --data. PATH is a table with the model's
    columns, a folder of such tables, images, or - for standard input. A chat model answers each line of a .jsonl file.
    """
    require_unused(out)
    model = load_model(model_file)
    if model.threshold is not None:
        console.say(f"The model predicts {model.threshold.describe()}.")

    blocks = model.stream(sys.stdin.buffer if file == "-" else file)
    if console.json:
        _print_json(blocks)
    elif out is None:
        for _, text in _format_blocks(blocks, is_sheet=False):
            print(str(text, "utf-8"), end="", flush=True)
    else:
        console.answer({}, (("written", out), ("predictions", write_predictions(blocks, out))))


def write_predictions(blocks: Iterable[Predictions], out: Path) -> int:
    """Write the whole file or nothing, and return the number of predictions."""
    num_rows = 0

    def iterate_texts() -> Iterator[memoryview]:
        nonlocal num_rows
        for count, text in _format_blocks(blocks, is_sheet=True):
            num_rows += count
            yield text

    write_atomically(out, chain([BYTE_ORDER_MARK.encode()], iterate_texts()), overwrite=False)
    return num_rows


def _format_blocks(blocks: Iterable[Predictions], *, is_sheet: bool) -> Iterator[tuple[int, memoryview]]:
    """Yield the header and each block as CSV text, with its number of predictions."""
    for index, block in enumerate(blocks):
        columns = {**block.inputs, **{name: _show(values) for name, values in block.to_columns().items()}}
        if not index:
            yield 0, format_rows([Cells.from_texts([name]) for name in columns], is_sheet=is_sheet)
        yield len(block), format_rows([Cells.from_texts(cells) for cells in columns.values()], is_sheet=is_sheet)


def _show(values: npt.NDArray[Any]) -> list[str]:
    if values.dtype.kind != "f":
        return list(values)
    # Significant digits, so that rows can be ranked by the probability of a very rare class.
    return ("%.6g " * len(values) % tuple(values.tolist())).split()


def _print_json(blocks: Iterator[Predictions]) -> None:
    """Print one object with a list for each column. Long lists wait in temporary files until all are complete."""
    first = next(blocks)
    with ExitStack() as stack:
        files = [stack.enter_context(SpooledTemporaryFile(_KEPT_BYTES, "w+")) for _ in first.to_columns()]
        for block in chain([first], blocks):
            lists = (_show(block.values), *(shares.tolist() for shares in block.probabilities.values()))
            for file, values in zip(files, lists, strict=True):
                file.write(", " * bool(file.tell() and values) + json.dumps(values)[1:-1])

        def print_list(key: str, file: SpooledTemporaryFile[str]) -> None:
            print(f"{json.dumps(key)}: [", end="")
            file.seek(0)
            shutil.copyfileobj(file, sys.stdout)
            print("]", end="")

        print(f'{{"label": {json.dumps(first.label)}, ', end="")
        print_list("predictions", files[0])
        print(', "probabilities": ', end="")
        for index, (name, file) in enumerate(zip(first.probabilities, files[1:], strict=True)):
            print(", " if index else "{", end="")
            print_list(name, file)
        print("}}" if first.probabilities else "null}")
