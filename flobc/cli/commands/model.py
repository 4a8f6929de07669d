"""``flobc model export`` and ``evaluate``: write a chain's model as files, and measure it."""

import tempfile
from collections.abc import Mapping, Sequence
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any, Literal

from flobc.analysis import delivered_model
from flobc.chain.best_model import describe_best, find_only_best, list_better_tested
from flobc.chain.certified_models import read_model
from flobc.chain.genesis_file import require_chain_id
from flobc.chain.model_folder import CARD, PAGE, is_exported_model, is_model_folder
from flobc.chain.named_code import require_named_task
from flobc.chain.offchain_metadata import load_sites
from flobc.chain.readers import ChainReader
from flobc.chain.readers.decryption_keys import attach_decryption_keys
from flobc.chain.run_directory import CODE, is_run_directory, load_settings, load_stored_genesis, load_tests
from flobc.cli.chain_location import ChainLocation, chain_argument, reader_options, require_height
from flobc.cli.click_extensions import bundle, command, flag, option
from flobc.cli.commands.predict import write_predictions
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
from flobc.config.value_types import ValueType, number, whole
from flobc.errors import DataError, TransientError, UsageError
from flobc.learning.learners.port import DataPlan, Learners, Workload, measure_site
from flobc.learning.learners.shards import Shards
from flobc.learning.task_api.calls import get_encoding, has_encoding
from flobc.learning.task_api.model_files import CONSTANT_PREFIX
from flobc.learning.task_api.task import DataSource, Splits, Vector
from flobc.learning.tasks.export_files import read_exported_encoding
from flobc.learning.tasks.held_out_predictions import predict_held_out
from flobc.learning.tasks.registry import get_agreed_workload
from flobc.model_export.card import NO_TEST_SET
from flobc.model_export.export import copy_folder, export_folder, export_model
from flobc.model_export.proof import verify_model
from flobc.model_export.served_forms import ServedForms
from flobc.model_export.threshold_choice import WantedSensitivity
from flobc.model_export.training_record import read_training
from flobc.model_export.weights import describe_unchecked, find_threshold, require_unchanged
from flobc.ops.polling import wait_until
from flobc.preparation.data_shards import find_source
from flobc.preparation.export_check import require_no_persons
from flobc.preparation.genesis_builder import validate_same_model
from flobc.preparation.stored_encoding import find_encoding_for_export, find_test_set, restore_encoding
from flobc.protocol.best_model import get_monitored
from flobc.protocol.genesis import Genesis
from flobc.study_proof.stored_study import read_annotations

Height = int | Literal["best"] | None
_SHARE = replace(number(0, 1, above=True), metavar="SHARE")
_HEIGHT_NUMBER = whole(0)
_HEIGHT = ValueType(
    "H", f"{_HEIGHT_NUMBER.expected}, or best", lambda text: text if text == "best" else _HEIGHT_NUMBER.parse(text)
)


@command(example="model export chain --out model.safetensors")
@chain_argument
@option("--out", FILE, "the .safetensors file to write, or a new folder", required=True)
@option("--height", _HEIGHT, "height of the model, or best: the best one by validation (default: the newest)")
@task_option
@reader_options
@chain_id_option
@option("--sign", FILE, "sign the folder with this EC key (PEM), for model_signing verify")
@bundle(
    "forms",
    ServedForms,
    ("onnx", "mlflow"),
    flag("--onnx", "also write OUT.onnx, which has the encoding inside"),
    flag("--mlflow", "also write OUT-mlflow, an MLflow model"),
)
@option("--sensitivity", _SHARE, "choose a threshold that finds this share of the events in the validation data")
@option("--validation-data", PATH, "labelled data for --sensitivity (default: the run's validation data)")
@force_option
@flag("--reveal-persons", "export the model even if its encoding has values of fewer than 5 persons")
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
    task_name: str | None,
    key_file: Path | None,
    secrets: Path | None,
    chain_id: bytes | None,
    sign: Path | None,
    forms: ServedForms,
    sensitivity: float | None,
    validation_data: Path | None,
    force: bool,
    reveal_persons: bool,
    console: Console,
) -> None:
    """Write a model as safetensors, with a manifest for checking it against the chain.

    PATH is a run, a system, an exported chain, or ledgers as HOST:PORT,HOST:PORT (default: the newest run). Run
    this in the task's folder, so that it finds the frozen tensors. Unless PATH is your own run or system, the
    task's code runs only with --task. To add a threshold, ONNX or MLflow to a model such as a study's, name its folder.
    """
    check_parent_folder(out)
    is_single_file = bool(out.suffix)
    for_folders = {"--sign": sign, "--onnx": forms.onnx, "--mlflow": forms.mlflow, "--sensitivity": sensitivity}
    if is_single_file and (name := next(filter(for_folders.get, for_folders), None)):
        raise UsageError(f"{name} writes a folder, but --out {out.name} names a file; leave out its extension.")
    if validation_data and not sensitivity:
        raise UsageError("--validation-data only serves to choose a threshold; add --sensitivity.")
    wanted = WantedSensitivity(sensitivity, validation_data) if sensitivity else None

    source = location.path
    if source is not None and is_model_folder(source) and any(for_folders.values()):
        if height is not None or task_name:
            raise UsageError(f"{source.name} is one exported model, so it takes no --height or --task.")
        verify_model(source, chain_id)
        forms.validate(out, read_exported_encoding(source))
        manifest = copy_folder(source, out, key=sign, sensitivity=wanted)
        forms.write(out)
        _print_export(out, manifest, forms, console)
        return

    if wait_s:  # 0 without --wait
        wait_for_block(location, None if height == "best" else height, wait_s, console)
    reader = attach_decryption_keys(location.open_for_command(), key_file, secrets)
    require_chain_id(reader.genesis, chain_id)
    model_height = choose_height(reader, height, location.path, console)
    if model_height:  # None is the newest model and 0 the first one, which both always exist
        require_height(model_height, "--height", reader.height)

    # If the run's stored encoding is the model's only frozen tensor, a single file can be written without the task.
    encoding = find_encoding_for_export(location.path, reader.genesis.model) if is_single_file else None
    workload: Workload | None = None
    splits: Splits | str = NO_TEST_SET
    if encoding is None:
        workload, splits = load_task_and_data(
            reader.genesis, location.path, task_name, console, with_test=not is_single_file
        )
    if not reveal_persons:
        _require_no_persons(reader, location.path, workload, encoding)

    if is_single_file:
        manifest = export_model(reader, out, model_height, force=force, workload=workload, encoding=encoding)
    else:
        forms.validate(out, None if workload is None else get_encoding(workload.row_task))
        manifest = export_folder(
            reader,
            out,
            model_height,
            workload,
            key=sign,
            splits=splits,
            sites=load_sites(location.path),
            study_folder=location.find_study_folder(),
            sensitivity=wanted,
        )
        forms.write(out)
    _print_export(out, manifest, forms, console)


def _print_export(out: Path, manifest: Mapping[str, Any], forms: ServedForms, console: Console) -> None:
    size = sum(file.stat().st_size for file in (out.iterdir() if out.is_dir() else [out]))
    beside = {name: str(path) for name, path in forms.list_paths(out).items()}
    fields = [("written", out), ("height", manifest["height"]), ("bytes", size), *beside.items()]
    if threshold := find_threshold(manifest):
        fields.append(("threshold", f"{threshold.describe()}; {out / CARD} says what it finds"))
    console.answer({"out": str(out), **beside, **manifest}, fields)


def _require_no_persons(
    reader: ChainReader, root: Path | None, workload: Workload | None, encoding: Mapping[str, Any] | None
) -> None:
    """Check the encoding that an export would hold. That of a study was checked when its sites consented."""
    if workload is not None:
        encoding = get_encoding(workload.row_task) or encoding
    if encoding is not None and reader.study_proof is None:
        source = read_source(root) or DataSource(get_data_directory())
        require_no_persons(reader.genesis.task, encoding, source.directory)


def choose_height(reader: ChainReader, height: Height, root: Path | None, console: Console) -> int | None:
    """Return the height that ``--height`` means, or None for the newest model.

    For ``best``, a run's models are compared by the metric of its ``--monitor``, and those of other chains by loss.
    """
    if height is None and root is not None and is_run_directory(root) and (root / PAGE).exists():
        shown_height = delivered_model.choose_height(reader)
        if shown_height != reader.height:
            console.warn(
                f"This is the newest model, but {root / PAGE} describes model {shown_height}; "
                f"for that one, add --height {shown_height}."
            )
    if height != "best":
        return height

    metric = "loss"
    tests = {}
    if root is not None and is_run_directory(root):
        metric = load_settings(root, reader.genesis.params).monitor
        tests = load_tests(root)

    best = find_only_best(reader, metric, read_annotations(reader, root).get_name)
    console.say(f"The validators' choice has {describe_best(best, metric, reader.height)}.")
    if reader.height in list_better_tested(tests, best, get_monitored(reader.genesis, metric)):
        console.warn(
            f"The last model, which no validator has measured, has a better test {metric}; leave out --height for it."
        )
    if reader.first > 1 and reader.read_kept_best() is None:
        console.warn(f"The blocks before {reader.first} are not here, so their models were not compared; ask a ledger.")
    return best.height


def wait_for_block(location: ChainLocation, height: int | None, wait_s: float, console: Console) -> None:
    """Wait until the ledgers have the block of this height (default: 1).

    Raises:
        UsageError: If the chain is not a running one.
        TransientError: If the block has not arrived after ``wait_s``.
    """
    wanted_height = 1 if height is None else height
    if location.release.is_site or not (location.release.name or location.addresses):
        raise UsageError("--wait works only with a running chain; give its --release or the address of a ledger.")
    console.say(f"Waiting for block {wanted_height} ...")

    def require_block() -> None:
        with closing(location.open()) as reader:
            current_height = reader.height
        if current_height < wanted_height:
            raise TransientError(
                f"the chain is at block {current_height}; wait longer, or check it with flobc doctor.", delay_s=0.0
            )

    wait_until(require_block, f"block {wanted_height}", wait_s)


def read_source(root: Path | None) -> DataSource | None:
    """Return where a run's data is, or None for a chain that is not a run on this machine."""
    if root is None or not is_run_directory(root):
        return None
    settings = load_settings(root, load_stored_genesis(root).params)
    return find_source(settings.data_directory, settings.seed)


def load_task_and_data(
    genesis: Genesis, root: Path | None, task_name: str | None, console: Console, *, with_test: bool
) -> tuple[Workload | None, Splits | str]:
    """Return the chain's task, which provides the frozen tensors, and the data for the model's card.

    Args:
        genesis: Names the task and its code.
        root: The chain's directory or file, if it has one. Only a run on this machine has data.
        task_name: The value of ``--task``, which allows the task's code to run.
        console: The output for a warning if the export lacks something without the task.
        with_test: Whether to load the run's data.

    Returns:
        A pair. The first value is the task, or None if the task or the data that it needs is not available. The second
        is the run's data, or a text that says why the model's card has no test results.

    Raises:
        UsageError: If the user gave ``--task``, but the task is not available.
    """
    source = read_source(root)
    try:
        require_named_task(genesis, root, task_name)
        workload = _get_chain_workload(genesis, root if source else None)
        workload.describe_with(source or DataSource(get_data_directory()))

        if workload.name == genesis.name:
            # Load the data before checking the model. Otherwise the task would load it twice.
            splits = _load_held_out(root, workload, source) if with_test and root and source else NO_TEST_SET
            _require_model_info(workload)
            return workload, splits
        failure_reason = f"the task {genesis.task} is called {workload.name} here, but {genesis.name} on the chain"
    except (UsageError, ImportError) as error:
        failure_reason = str(error)

    if task_name:
        raise UsageError(failure_reason)

    frozen_names = (tensor.name for tensor in genesis.model.tensors if tensor.kind == "frozen")
    if any(not name.startswith(CONSTANT_PREFIX) for name in frozen_names):
        console.warn(
            "The file lacks the model's frozen tensors, because the chain's task is not available here: "
            f"{failure_reason}"
        )
    elif genesis.code:
        console.warn(f"The export has only the chain's tensors, and no files of the model's library: {failure_reason}")
    return None, "the chain's task was not available"


def _get_chain_workload(genesis: Genesis, run: Path | None) -> Workload:
    """Return a chain's task. That of a ``run`` on this machine reads and divides its data as the run does."""
    copy = None if run is None else run / CODE
    workload = get_agreed_workload(genesis.task, genesis.code, is_own=run is not None, model=genesis.model, copy=copy)
    restore_encoding(run, workload.row_task)
    return workload


def _load_held_out(root: Path, workload: Workload, source: DataSource) -> Splits | str:
    """Return a run's data with the test examples on which it has not trained, or else the reason why it has none.

    The reason is published in the model's card, so it names no files.
    """
    if workload.row_task is None:
        return "the task divides its data itself"
    try:
        held_out = find_test_set(root, workload.row_task, workload.row_task.load(source))
    except DataError, UsageError:
        return "the run's data was missing or could not be read"
    return held_out.reason or held_out.splits


def _require_model_info(workload: Workload) -> None:
    """Check that the task can provide its tensors."""
    try:
        workload.model_info()
    except DataError:
        # Such a task takes the kinds of its tensors from the genesis, so it needs no party's data.
        if has_encoding(workload.row_task) or workload.exporter is None:
            raise


@command(example="model evaluate churn.safetensors --data new-customers.csv")
@chain_argument
@option("--data", PATH, "a table, a folder of tables, or a folder of images; all its examples are used")
@option("--partition-by", NAME, "a column such as hospital, or folder for images; each site gets its own results")
@option("--height", _HEIGHT, "height of the model, or best (default: the newest); 0 is the first model")
@option("--predictions", FILE, "write the validation and test rows of the chain's table, with their predictions")
@data_dir_option
@task_option
@reader_options
def evaluate(
    location: ChainLocation,
    data: Path | None,
    partition_by: str | None,
    height: Height,
    predictions: Path | None,
    data_dir: Path | None,
    task_name: str | None,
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

    root = location.path
    if predictions and (data is not None or (root is not None and is_exported_model(root))):
        raise UsageError("--predictions writes a chain's own held-out rows; for other data, use flobc model predict.")
    require_unused(predictions)

    if root is not None and is_exported_model(root):
        if data is None or height is not None or task_name:
            raise UsageError(f"{root.name} is one exported model, so it needs --data and takes no --height or --task.")
        manifest = require_unchanged(root)
        results = evaluate_export(root, data, partition_by or "", read_training(root), find_threshold(manifest or {}))
        if manifest is None:
            console.warn(describe_unchecked(root))
        print_results(results.rows, results.notes, console, results.test_rows)
        return

    reader = attach_decryption_keys(location.open_for_command(), key_file, secrets)
    model_height = choose_height(reader, height, root, console)
    workload, source = _load_task_and_source(reader.genesis, root, task_name, data_dir)

    if data is not None:
        _evaluate_on_own_data(reader, model_height, workload, data, partition_by=partition_by or "", console=console)
        return

    learners = workload.open(DataPlan(source, max(1, len(reader.genesis.trainers))))
    if learners.shards is not None:
        is_other_data = _is_other_data(root, data_dir)
        learners = learners.with_splits(_require_test_set(root, learners.shards, is_other_data=is_other_data))

    validate_same_model(workload, reader.genesis)
    vector = read_model(reader, model_height)
    if predictions:
        num_rows = write_predictions([predict_held_out(learners.shards, vector)], predictions)
        console.say(f"{predictions} has the {num_rows} held-out rows with their predictions.")
    print_results(_measure(learners, vector), notes=[], console=console)


def _is_other_data(root: Path | None, data_dir: Path | None) -> bool:
    run_directory = (read_source(root) or DataSource()).directory
    return data_dir is not None and (run_directory is None or data_dir.resolve() != run_directory.resolve())


def _require_test_set(root: Path | None, shards: Shards, *, is_other_data: bool) -> Splits:
    """Return the data with the test examples on which the model has not trained, or raise UsageError if it has none."""
    held_out = find_test_set(root, shards.task, shards.splits)
    if held_out.reason and is_other_data:
        # The user has named other data, so a difference from the run's says nothing.
        held_out = find_test_set(None, shards.task, shards.splits)
    if held_out.reason:
        raise UsageError(f"The model cannot be tested, because {held_out.reason}; name new data with --data-dir.")
    return held_out.splits


def _load_task_and_source(
    genesis: Genesis, root: Path | None, task_name: str | None, data_dir: Path | None
) -> tuple[Workload, DataSource]:
    """Return a chain's task, and the source from which the task loads its data.

    Args:
        genesis: The chain's genesis, which names the task and its code.
        root: The chain's directory or file, or None if ledgers serve the chain.
        task_name: The value of ``--task``, which allows the task's code to run.
        data_dir: The value of ``--data-dir``. It replaces the run's data directory, or the default one.
    """
    run_source = read_source(root)
    default_source = run_source or DataSource(get_data_directory())
    source = DataSource(data_dir or default_source.directory, default_source.seed)

    require_named_task(genesis, root, task_name)
    workload = _get_chain_workload(genesis, root if run_source else None)
    workload.describe_with(source)
    return workload, source


def _evaluate_on_own_data(
    reader: ChainReader, height: int | None, workload: Workload, data: Path, *, partition_by: str, console: Console
) -> None:
    """Export a chain's model to a temporary folder, measure it on the user's ``data``, and print the results.

    A ``height`` of None means the newest model.
    """
    from flobc.learning.tasks.evaluate import evaluate_export  # noqa: PLC0415 - loads torch

    encoding = get_encoding(workload.row_task)
    if encoding is None:
        raise UsageError(
            f"The task {workload.name} reads its data with its own code; use --data-dir instead of --data."
        )

    with tempfile.TemporaryDirectory() as folder:
        # A fine-tuned model is exported as a folder. A single file would not find a base model that is beside the data.
        is_fine_tuned = bool(encoding.get("tune"))
        if is_fine_tuned:
            export_path = Path(folder, "model")
            export_folder(reader, export_path, height, workload)
        else:
            export_path = Path(folder, "model.safetensors")
            export_model(reader, export_path, height, workload=workload)

        model_height = reader.height if height is None else height
        block = None if model_height == 0 else reader.block(model_height)  # the first model has no block
        results = evaluate_export(export_path, data, partition_by, read_training(export_path, block))
    print_results(results.rows, results.notes, console, results.test_rows)


def _measure(learners: Learners, vector: Vector) -> list[dict[str, Any]]:
    """Return a model's results on the whole test set, and at each site that the examples name."""
    from flobc.learning.data.site_results import measure_all  # noqa: PLC0415 - as above

    shards = learners.loaded
    if shards is None:
        return [measure_site("all", learners.test, vector)]
    return measure_all(shards.task, vector, shards.test, shards.test_groups)


def print_results(
    rows: list[dict[str, Any]], notes: list[str], console: Console, test_rows: Sequence[dict[str, Any]] = ()
) -> None:
    """Print a table of a model's results, with one row for each site.

    Args:
        rows: The results on all examples. Each row has a site's name, its number of examples, and its metrics.
        notes: Sentences to print above the table.
        console: The output.
        test_rows: The results on the test examples alone, in the same form. They are printed first.
    """
    data: dict[str, object] = {}
    if rows:
        data["sites"] = describe_rows(rows)
    if test_rows:
        data["test_examples"] = describe_rows(test_rows)
    data["notes"] = notes

    table_rows = describe_rows([row | {"site": f"{row['site']}, test only"} for row in test_rows] + rows)
    metrics = list(table_rows[0])[2:]  # the columns after "site" and "examples"
    cells = [(row["site"], str(row["examples"]), *(show_share(row[name]) for name in metrics)) for row in table_rows]
    console.answer(data, "\n".join(notes) or None, (("site", "examples", *metrics), cells))
