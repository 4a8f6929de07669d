"""``flobc model``: export a chain's model, evaluate it, and predict with it."""

from __future__ import annotations

import csv
import io
import json
import tempfile
from collections import deque
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal

import click

from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.analysis.site_table import read_block_measurements
from flobc.chain.best_model import describe_best, find_best
from flobc.chain.named_code import require_named_task
from flobc.chain.offchain_metadata import load_sites
from flobc.chain.readers import ChainReader
from flobc.chain.readers.decryption_keys import attach_decryption_keys
from flobc.chain.run_directory import is_run_directory, load_genesis, load_settings
from flobc.chain.verification import require_chain_id
from flobc.cli.chain_location import ChainLocation, chain_argument, reader_options, require_height
from flobc.cli.click_extensions import Group, argument, bundle, flag, option
from flobc.cli.output import Console, describe_rows, show_share
from flobc.cli.run_directories import check_parent_folder, require_unused
from flobc.cli.shared_options import (
    FILE,
    NAME,
    PATH,
    chain_id_option,
    data_dir_option,
    force_option,
    task_option,
    timeout_option,
)
from flobc.config.directories import get_data_directory
from flobc.config.value_types import ValueType, path, whole
from flobc.errors import DataError, TransientError, UsageError
from flobc.learning.data.task_uri import PREFIX, parse_data_name
from flobc.learning.task_api.capabilities import (
    DataDependentTask,
    ExplainedTask,
    ExportableTask,
    PartitionedTask,
    has_capability,
)
from flobc.learning.task_api.model_files import CONSTANT_PREFIX
from flobc.learning.task_api.task import DataSource, Splits, Task
from flobc.learning.tasks.registry import get_agreed_task
from flobc.model_export.card import NO_TEST_SET
from flobc.model_export.export import export_folder, export_model, read_model
from flobc.model_export.folder import BLOCKS, MANIFEST
from flobc.model_export.proof import read_folder_blocks
from flobc.ops.polling import wait_until
from flobc.preparation.data_shards import find_source
from flobc.preparation.genesis_builder import validate_same_model
from flobc.preparation.stored_encoding import find_encoding_for_export, has_changed, restore_encoding
from flobc.protocol.blocks import Block
from flobc.protocol.genesis import Genesis

if TYPE_CHECKING:
    from flobc.learning.tasks.training_overlap import Training

Height = int | Literal["best"] | None
_NUMBER = whole(0)
_HEIGHT = ValueType("H", f"{_NUMBER.expected}, or best", lambda text: text if text == "best" else _NUMBER.parse(text))


@click.group(cls=Group)
def model() -> None:
    """Export a chain's model, evaluate it, and predict with it."""


@model.command(example="model export chain --out model.safetensors")
@chain_argument
@option("--out", FILE, "the .safetensors file to write, or a new folder", required=True)
@option("--height", _HEIGHT, "height of the model, or best: the best one by validation (default: the newest)")
@task_option
@reader_options
@chain_id_option
@option("--sign", FILE, "sign the folder with this EC key (PEM), for model_signing verify")
@force_option
@bundle(
    "wait_s",
    lambda wait, timeout_s: timeout_s if wait else 0.0,
    ("wait", "timeout_s"),
    flag("--wait", "wait until the ledgers have the block of --height, or a first block"),
    timeout_option(default=3600.0),
)
def export(
    location: ChainLocation,
    wait_s: float,
    out: Path,
    height: Height,
    named: str | None,
    key_file: Path | None,
    secrets: Path | None,
    chain_id: bytes | None,
    sign: Path | None,
    force: bool,
    console: Console,
) -> None:
    """Write a model as safetensors, with a manifest for checking it against the chain.

    PATH is a run, a system, an exported chain, or ledgers as HOST:PORT,HOST:PORT (default: the newest run). Run
    this in the task's folder, so that it finds the frozen tensors. Unless PATH is your own run or system, the
    task's code runs only with --task.
    """
    check_parent_folder(out)
    if out.suffix and sign:
        raise UsageError(f"--sign writes a folder, but --out {out.name} names a file; leave out its extension.")

    if wait_s:
        wait_for_block(location, None if height == "best" else height, wait_s, console)
    reader = attach_decryption_keys(location.open_for_command(), key_file, secrets)
    require_chain_id(reader.genesis, chain_id)
    height = choose_height(reader, height, location.path, console)
    if height:
        require_height(height, "--height", reader.height)

    encoding = find_encoding_for_export(location.path, reader.genesis.model) if out.suffix else None
    if encoding is not None:
        manifest = export_model(reader, out, height, force=force, encoding=encoding)
    elif out.suffix:
        task, _ = load_task_and_data(reader.genesis, location.path, named, console, with_test=False)
        manifest = export_model(reader, out, height, force=force, task=task)
    else:
        task, splits = load_task_and_data(reader.genesis, location.path, named, console, with_test=True)
        manifest = export_folder(
            reader,
            out,
            height,
            task,
            key=sign,
            splits=splits,
            sites=load_sites(location.path),
            study_folder=location.find_study_folder(),
        )

    size = sum(file.stat().st_size for file in ([out] if out.suffix else out.iterdir()))
    fields = (("written", out), ("height", manifest["height"]), ("bytes", size))
    console.answer({"out": str(out), **manifest}, fields)


def choose_height(reader: ChainReader, height: Height, root: Path | None, console: Console) -> int | None:
    """Return the height that ``--height`` means. The best model is that by a run's ``--monitor``, or else by loss."""
    if height != "best":
        return height

    metric = "loss"
    if root is not None and is_run_directory(root):
        metric = load_settings(root, reader.genesis.params).monitor
    best = find_best(reader, metric)
    console.say(f"The best model has {describe_best(best, metric, reader.height)}.")
    if reader.first > 1 and reader.read_kept_best() is None:
        console.warn(f"The blocks before {reader.first} are not here, so their models were not compared; ask a ledger.")
    return best.height


def wait_for_block(location: ChainLocation, height: int | None, wait_s: float, console: Console) -> None:
    """Wait until the ledgers have the block of this height (default: 1).

    Raises:
        UsageError: If the chain is not a running one.
        TransientError: If the block has not arrived after ``wait_s``.
    """
    wanted = 1 if height is None else height
    if location.release.is_site or not (location.release.name or location.addresses):
        raise UsageError("--wait works only with a running chain; give its --release or the address of a ledger.")
    console.say(f"Waiting for block {wanted} ...")

    def require_block() -> None:
        with closing(location.open()) as reader:
            reached = reader.height
        if reached < wanted:
            raise TransientError(f"the chain is at block {reached}; wait longer, or check it with flobc doctor.", 0.0)

    wait_until(require_block, f"block {wanted}", wait_s)


def read_source(root: Path | None) -> DataSource | None:
    """Return where a run's data is, or None for a chain that is not a run on this machine."""
    if root is None or not is_run_directory(root):
        return None
    settings = load_settings(root, load_genesis(root).params)
    return find_source(settings.data_directory, settings.seed)


def load_task_and_data(
    genesis: Genesis, root: Path | None, named: str | None, console: Console, *, with_test: bool
) -> tuple[Task | None, Splits | str]:
    """Return the chain's task, which provides the frozen tensors, and the data for the model's card.

    Args:
        genesis: Names the task and its code.
        root: The chain's directory or file, if it has one. Only a run on this machine has data.
        named: The value of ``--task``, which allows the task's code to run.
        console: Gets a warning if the export lacks something without the task.
        with_test: Whether to load the run's data.

    Returns:
        The task, or None if it or the data that it needs is not available. And the data, or else the reason why it
        cannot be used.

    Raises:
        UsageError: If the user has ``named`` the task, but it is not available.
    """
    source = read_source(root)
    try:
        require_named_task(genesis, root, named)
        task = get_agreed_task(genesis.task, genesis.code, is_own=source is not None)
        restore_encoding(root, task)
        if has_capability(task, DataDependentTask):
            task.describe_with(source or DataSource(get_data_directory()))

        if task.name == genesis.name:
            # First the data, because the task would otherwise load it once more to describe its model.
            splits = _load_unchanged(root, task, source) if with_test and root and source else NO_TEST_SET
            _describe_model(task)
            return task, splits
        why = f"the task {genesis.task} is called {task.name} here, but {genesis.name} on the chain"
    except (UsageError, ImportError) as error:
        why = str(error)

    if named:
        raise UsageError(why)

    frozen = (tensor.name for tensor in genesis.model.tensors if tensor.kind == "frozen")
    if any(not name.startswith(CONSTANT_PREFIX) for name in frozen):
        console.warn(
            f"The file lacks the model's frozen tensors, because the chain's task is not available here: {why}"
        )
    elif genesis.code:
        console.warn(f"The export has only the chain's tensors, and no files of the model's library: {why}")
    return None, "the chain's task was not available"


def _load_unchanged(root: Path, task: Task, source: DataSource) -> Splits | str:
    """Return a run's data, or why it cannot be used for results. The reason is published, so it names no files."""
    if has_capability(task, PartitionedTask):
        return "the task divides its data itself"
    try:
        splits = task.load(source)
        if has_changed(root, splits):
            return "the data has changed since the run began, and the model may have trained on the new test set"
    except (DataError, UsageError):
        return "the run's data was missing or could not be read"
    return splits


def _describe_model(task: Task) -> None:
    """Check that the task can provide its tensors."""
    try:
        task.model_info()
    except DataError:
        # Such a task takes the kinds of its tensors from the genesis, so it needs no party's data.
        if has_capability(task, ExplainedTask) or not has_capability(task, ExportableTask):
            raise


@model.command(example="model evaluate churn.safetensors --data new-customers.csv")
@chain_argument
@option("--data", PATH, "a table, a folder of tables, or a folder of images; all its examples are used")
@option("--partition-by", NAME, "a column such as hospital, or folder for images; each site gets its own results")
@option("--height", _HEIGHT, "height of the model, or best (default: the newest); 0 is the first model")
@data_dir_option
@task_option
@reader_options
def evaluate(
    location: ChainLocation,
    data: Path | None,
    partition_by: str | None,
    height: Height,
    data_dir: Path | None,
    named: str | None,
    key_file: Path | None,
    secrets: Path | None,
    console: Console,
) -> None:
    """Measure a model on your own data, as a whole and at each site.

    PATH is an exported model, or a chain as for export. Without --data, the chain's task loads its test set from
    --data-dir. --data needs a model that was trained with --data.
    """
    from flobc.learning.tasks.evaluate import evaluate_export  # noqa: PLC0415 - loads torch

    if partition_by and data is None:
        raise UsageError("--partition-by needs --data; name a table.")

    given = location.path
    if given is not None and (given.suffix == ".safetensors" or (given / "flobc.json").exists()):
        if data is None or height is not None or named:
            raise UsageError(f"{given.name} is one exported model, so it needs --data and takes no --height or --task.")
        results = evaluate_export(given, data, partition_by or "", _read_training(given))
        print_results(results.rows, results.notes, console, results.test_rows)
        return

    reader = attach_decryption_keys(location.open_for_command(), key_file, secrets)
    height = choose_height(reader, height, given, console)

    run_source = read_source(given)
    source = run_source or DataSource(get_data_directory())
    source = DataSource(data_dir or source.directory, source.seed)
    require_named_task(reader.genesis, given, named)
    task = get_agreed_task(reader.genesis.task, reader.genesis.code, is_own=run_source is not None)
    restore_encoding(given, task)
    if has_capability(task, DataDependentTask):
        task.describe_with(source)

    if data is None:
        splits = _load_splits(reader.genesis, task, source)
        print_results(measure_chain(reader, height, task, splits), [], console)
        if given is not None and has_changed(given, splits):
            console.warn(
                "This is not the data with which the run began, so the model may have trained on its test set."
            )
        return

    if not has_capability(task, ExplainedTask):
        raise UsageError(f"The task {task.name} reads its data with its own code; use --data-dir instead of --data.")
    with tempfile.TemporaryDirectory() as folder:
        if task.get_encoding().get("tune"):  # a file would not find a pretrained model that is beside the data
            file = Path(folder, "model")
            export_folder(reader, file, height, task)
        else:
            file = Path(folder, "model.safetensors")
            export_model(reader, file, height, task=task)
        height = reader.height if height is None else height
        training = _read_training(file, reader.block(height) if height else None)
        results = evaluate_export(file, data, partition_by or "", training)
    print_results(results.rows, results.notes, console, results.test_rows)


def _read_training(export: Path, block: Block | None = None) -> Training | None:
    """Return how an exported model was trained, or None if its files do not say so. ``block`` is the model's."""
    from flobc.learning.tasks.training_overlap import Training  # noqa: PLC0415 - loads torch

    try:
        manifest_file = export / MANIFEST if export.is_dir() else export.with_suffix(".json")
        manifest = json.loads(manifest_file.read_bytes())
        kind, _, options = str(manifest["task"]).partition(":")
        if kind != PREFIX or not manifest["height"]:
            return None

        if block is None and (export / BLOCKS).is_file():
            last = deque(read_folder_blocks(export), maxlen=1)
            block = last.pop() if last else None
        if block is None:
            return Training(parse_data_name(options))
        stated = read_block_measurements(block)
        return Training(parse_data_name(options), tuple(stated.claims.values()), tuple(stated.losses.values()))
    except (OSError, ValueError, KeyError, TypeError, UsageError):  # the tensors alone can still be measured
        return None


def _load_splits(genesis: Genesis, task: Task, source: DataSource) -> Splits:
    if has_capability(task, PartitionedTask):
        return task.load_partitions(source, max(1, len(genesis.trainers)))
    return task.load(source)


def measure_chain(reader: ChainReader, height: int | None, task: Task, splits: Splits) -> list[dict[str, Any]]:
    """Return the results of a certified model on the task's test set.

    Raises:
        UsageError: If the task has another model than the chain.
    """
    from flobc.learning.data.site_results import measure_all  # noqa: PLC0415 - as above

    validate_same_model(task, reader.genesis)
    return measure_all(task, read_model(reader, height), splits.test, splits.test_groups)


def print_results(
    rows: list[dict[str, Any]], notes: list[str], console: Console, test_rows: Sequence[dict[str, Any]] = ()
) -> None:
    """Print rows with a site, its number of examples, and metrics. Those of the test examples alone come first."""
    data: dict[str, object] = {}
    if rows:
        data["sites"] = describe_rows(rows)
    if test_rows:
        data["test_examples"] = describe_rows(test_rows)
    data["notes"] = notes

    shown = describe_rows([row | {"site": f"{row['site']}, test only"} for row in test_rows] + rows)
    metrics = list(shown[0])[2:]
    cells = [(row["site"], str(row["examples"]), *(show_share(row[name]) for name in metrics)) for row in shown]
    console.answer(data, "\n".join(notes) or None, (("site", "examples", *metrics), cells))


@model.command(example="model predict churn.safetensors customers.csv --out predicted.csv")
@argument("model_file", path("MODEL"))
@argument("file", PATH)
@option("--out", FILE, "write the table with its predictions to this new file (default: stdout)")
def predict(model_file: Path, file: Path, out: Path | None, console: Console) -> None:
    """Predict the label of each line of a table, or of images, with an exported model.

    MODEL is the exported file or folder of a model that was trained with --data. PATH is a table with the model's
    columns, a folder of such tables, or images. A chat model answers each line of a .jsonl file.
    """
    from flobc.learning.tasks.predict import predict as run_model  # noqa: PLC0415 - loads torch

    require_unused(out)
    predictions = run_model(model_file, file)
    if console.json:
        probabilities = predictions.probabilities
        data = {"label": predictions.label, "predictions": list(predictions.values), "probabilities": probabilities}
        console.answer(data)
        return

    columns = {**predictions.columns, f"predicted {predictions.label}": predictions.values}
    for name, shares in (predictions.probabilities or {}).items():
        # Significant digits, so that rows can be ranked by the probability of a very rare class.
        columns[f"probability {name}"] = [f"{share:.6g}" for share in shares]

    text = io.StringIO()
    csv.writer(text, lineterminator="\n").writerows([list(columns), *zip(*columns.values(), strict=True)])
    if out is None:
        print(text.getvalue(), end="")
        return
    write_atomically(out, [text.getvalue().encode()])
    console.answer({}, (("written", out), ("predictions", len(predictions.values))))
