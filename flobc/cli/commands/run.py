"""``flobc run`` and its options."""

import time
from contextlib import ExitStack
from pathlib import Path

from flobc.cli.click_extensions import argument, command, flag, option
from flobc.cli.output import Console
from flobc.cli.run_options import (
    NOT_FOR_RUNS,
    RUN_PARAMETERS,
    OwnData,
    add_own_data,
    own_data_options,
    parameter_options,
    refuse_budget_variable,
)
from flobc.cli.shared_options import DEFAULT_PORT, DIR, PORT
from flobc.config.parameters import Given
from flobc.config.value_types import path, text

COMMON_OPTIONS = (
    "--task",
    "--data",
    "--label",
    "--trainers",
    "--validators",
    "--rounds",
    "--partition",
    "--learning-rate",
    "--preset",
    "--attack",
    "--aggregator",
    "--dp-epsilon",
    "--seed",
    "--dir",
    "--web",
)
"""What ``flobc run --help`` shows."""
_DIRECTORY = "directory"
_WEB = "web pages"
_SITES = "results"


@command(
    common=COMMON_OPTIONS,
    refused=NOT_FOR_RUNS,
    example="run fashion-mnist --trainers 10 --partition dirichlet:0.5 --web",
)
@argument("task_or_data", text("a task or data", metavar="TASK|DATA"), required=False)
@parameter_options(RUN_PARAMETERS)
@own_data_options
@option(
    "--scenario",
    path("FILE"),
    "simulate a network, stragglers, faults and lying validators (`flobc docs simulation`)",
    section="attacks",
)
@option(
    "--dir",
    DIR,
    "directory of a new run, or of a run to resume (default: ~/.local/share/flobc/runs/TASK-N)",
    "directory",
    section=_DIRECTORY,
)
@flag("--new", "start a new run; a run in --dir is renamed to DIR.old-N", section=_DIRECTORY)
@flag("--show-settings", "print each value and where it comes from, and do not train", section=_SITES)
@flag("--compare-alone", "afterwards let each site train alone, and show its results too", section=_SITES)
@flag("--web", "show the run as web pages until it ends, or at a terminal until Ctrl-C", section=_WEB)
@option("--web-port", PORT, f"port of the pages; 0 for any free port (default: {DEFAULT_PORT})", section=_WEB)
def run(
    task_or_data: str | None,
    given: Given,
    own_data: OwnData,
    scenario: Path | None,
    directory: Path | None,
    new: bool,
    show_settings: bool,
    compare_alone: bool,
    web: bool,
    web_port: int | None,
    console: Console,
) -> None:
    """Train a model with trainers and validators in this process, and verify its chain.

    TASK is the same as --task TASK, and DATA the same as --data DATA. Options replace the values of a --scenario.
    """
    from flobc.cli import run_execution  # noqa: PLC0415 - loads the whole library, which --help does not need

    started_s = time.monotonic()
    refuse_budget_variable()
    given = add_own_data(given, own_data, task_or_data, as_study=True)
    if show_settings:
        run_execution.print_settings(given, scenario, None if new else directory, console)
        return

    with ExitStack() as lock:
        plan = run_execution.build_plan(given, scenario, directory, lock, anew=new, console=console)
        with run_execution.open_run_pages(web, web_port, console) as pages:
            run_execution.execute(plan, pages, compare_alone, started_s, console)
