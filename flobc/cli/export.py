"""``flobc export`` and ``flobc report``: write a model, a whole chain or a report about it to files."""

from __future__ import annotations

import shlex
from argparse import Namespace
from contextlib import closing
from pathlib import Path

from flobc.chain.export import export_chain
from flobc.chain.model_export import export_folder, export_model
from flobc.chain.node_shards import find_source
from flobc.chain.readers.directory import open_archive
from flobc.chain.run_directory import is_run_directory, load_genesis, load_settings
from flobc.cli.output import Talk, answer, describe_test, require_packages, show_steps
from flobc.cli.places import choose_path, let_read, open_chain, require_height
from flobc.config.directories import get_data_directory
from flobc.errors import NotFoundError, UsageError
from flobc.learning.task import DataDependentTask, DataSource, Task
from flobc.learning.tasks import get_task
from flobc.protocol.genesis import Genesis


def execute_export_model(arguments: Namespace) -> int:
    """Write a model as safetensors with a manifest, or as a folder."""
    out = arguments.out
    height = arguments.height
    check_out(out)
    if out.suffix and (arguments.crate or arguments.sign):
        raise UsageError(
            f"--crate and --sign write a folder, but --out {out.name} names a file; leave out its extension."
        )
    archive = let_read(open_chain(arguments), arguments)
    if height:
        require_height(height, "--height", archive.height)
    task = find_task(archive.genesis, read_source(arguments), Talk(arguments.quiet))
    if out.suffix:
        manifest = export_model(archive, out, height, force=arguments.force, task=task)
    else:
        manifest = export_folder(
            archive, out, height, task, crate=arguments.crate, license=arguments.license or "", key=arguments.sign
        )
    size = sum(path.stat().st_size for path in ([out] if out.suffix else out.iterdir()))
    fields = (("written", out), ("height", manifest["height"]), ("bytes", size))
    return answer(arguments, {"out": str(out), **manifest}, fields)


def read_source(arguments: Namespace) -> DataSource:
    """Return where a run's data is, which some tasks need to build their model."""
    path = choose_path(arguments)
    if not is_run_directory(path):
        return DataSource(get_data_directory())
    settings = load_settings(path, load_genesis(path).params)
    return find_source(settings.data_directory, settings.seed)


def find_task(genesis: Genesis, source: DataSource, talk: Talk) -> Task | None:
    """Return the chain's task, which provides the frozen tensors.

    If the task or the data that it needs is not available, warn and return None.
    """
    try:
        task = get_task(genesis.task)
        if isinstance(task, DataDependentTask):
            task.describe_with(source)
        if task.name == genesis.name:
            task.model_info()
            return task
        why = f"the task {genesis.task} is called {task.name} here, but {genesis.name} on the chain"
    except (UsageError, ImportError) as error:
        why = str(error)
    if any(tensor.kind == "frozen" for tensor in genesis.model.tensors):
        talk.warn(f"The file lacks the model's frozen tensors, because the chain's task is not available here: {why}")
    return None


def execute_export_chain(arguments: Namespace) -> int:
    """Write a chain as one file that anyone can verify."""
    out = arguments.out
    check_out(out)
    archive = let_read(open_chain(arguments), arguments)
    with show_steps("exporting", Talk(arguments.quiet)) as progress:
        try:
            export_chain(
                archive,
                out,
                payloads=not arguments.no_payloads,
                readable=arguments.readable,
                progress=progress,
                force=arguments.force,
            )
        except NotFoundError as error:
            raise UsageError(str(error)) from error
    size = out.stat().st_size
    data = {"out": str(out), "height": archive.height, "bytes": size}
    return answer(arguments, data, (("written", out), ("height", archive.height), ("bytes", size)))


def check_out(out: Path) -> None:
    """Check that the folder of a new file exists. **Raises** UsageError."""
    if not out.parent.is_dir():
        raise UsageError(f"There is no directory {out.parent} to write {out.name} into; create it first.")


def execute_report(arguments: Namespace) -> int:
    """Write a report about one chain and print its path.

    By default, it is in the run's directory or beside the export.
    """
    require_packages("flobc report", "operator", "matplotlib", "markdown_it")
    from flobc.report.chain_report import read_story, write_chain_report  # noqa: PLC0415 - loads matplotlib

    path = choose_path(arguments)
    output = arguments.output or (path / "report" if path.is_dir() else path.with_name(f"{path.stem}-report"))
    if output.exists() and not output.is_dir():
        raise UsageError(f"{output} is a file, not a directory; choose another --output.")
    with closing(open_archive(path)) as archive, show_steps("reading", Talk(arguments.quiet)) as progress:
        summary = read_story(archive, path, progress)
    write_chain_report(summary, output, shlex.join(["flobc", "report", path.name]))
    last = next((row.test for row in reversed(summary.blocks) if row.test), {})
    data = {
        "page": str(output / "report.html"),
        "report": str(output / "report.md"),
        "height": len(summary.blocks),
        "head": summary.head,
    }
    return answer(arguments, data | describe_test(last))
