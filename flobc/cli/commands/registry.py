"""The top-level words of ``flobc``, as ``flobc --help`` lists them. Each has a module in ``commands/``."""

import click
from click.shell_completion import shell_complete

from flobc.cli.click_extensions import LazyCommand, LazyGroup, option
from flobc.config.value_types import choice
from flobc.version import __version__

COMPLETION_VARIABLE = "_FLOBC_COMPLETE"
"""The shell sets it when it calls the program for completions."""

SECTIONS = {
    "Train in one process": (
        LazyCommand("init", "flobc.cli.commands.init:init", "Write a small project with a task to edit, or an example"),
        LazyCommand("run", "flobc.cli.commands.run:run", "Train a model with trainers and validators"),
        LazyCommand(
            "experiment", "flobc.cli.commands.experiment:experiment", "Compare many simulations, and write a report"
        ),
        LazyCommand(
            "search-attacks", "flobc.cli.commands.search_attacks:search_attacks", "Search for the most harmful attack"
        ),
        LazyCommand(
            "check-rule", "flobc.cli.commands.check_rule:check_rule", "Try whether validators would agree on a rule"
        ),
    ),
    "Data, models and documentation": (
        LazyCommand("data", "flobc.cli.commands.data:data", "describe | merge | split | fetch | list"),
        LazyCommand("model", "flobc.cli.commands.model_group:model", "export | evaluate | predict"),
        LazyCommand("list", "flobc.cli.commands.listing:listing", "tasks | presets | attacks | rules | examples"),
        LazyCommand("docs", "flobc.cli.commands.docs:docs", "Show a page of the documentation"),
    ),
    "Inspect a chain": (
        LazyCommand("status", "flobc.cli.commands.status:status", "Show a chain's members, parameters and height"),
        LazyCommand("verify", "flobc.cli.commands.verify:verify", "Verify a chain from its genesis to its head"),
        LazyCommand("explorer", "flobc.cli.commands.explorer:explorer", "Show a chain and its training as web pages"),
        LazyCommand(
            "chain", "flobc.cli.commands.chain:chain", "blocks | watch | contribution | report | export | archive"
        ),
    ),
    "Run the services, alone or with other organisations": (
        LazyCommand("up", "flobc.cli.commands.up_down:up", "Start Kafka, Redis and every service on this machine"),
        LazyCommand("down", "flobc.cli.commands.up_down:down", "Stop them"),
        LazyCommand(
            "doctor",
            "flobc.cli.commands.doctor:doctor",
            "Find faults of a site or a chain, and say how to fix them",
        ),
        LazyCommand(
            "ops",
            "flobc.cli.commands.ops:ops",
            "genesis | member | reconfigure | scale | build-image | load-test | kafka | rebuild-ledger | "
            "continue-chain",
        ),
        LazyCommand("site", "flobc.cli.commands.site:site", "init | run | card | restore-account | log"),
        LazyCommand("federation", "flobc.cli.commands.federation:federation", "new | show | change | approve"),
        LazyCommand(
            "study",
            "flobc.cli.commands.study:study",
            "propose | show | approve | decline | start | stop | export",
        ),
    ),
}


def print_completion(context: click.Context, _: click.Parameter, shell: str | None) -> None:
    """Print the script that teaches ``shell`` to complete commands and options, and end the program."""
    if shell is not None and not context.resilient_parsing:
        context.exit(shell_complete(context.command, {}, "flobc", COMPLETION_VARIABLE, f"{shell}_source"))


@click.group(
    cls=LazyGroup,
    sections=SECTIONS,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 120},
    epilog="Start with: flobc run   More about a command: flobc COMMAND --help",
)
@click.version_option(__version__, message="flobc %(version)s")
@option(
    "--completion",
    choice("bash", "zsh", "fish"),
    "Print a script for shell completion and exit.",
    callback=print_completion,
    expose_value=False,
    is_eager=True,
)
def program() -> None:
    """Federated learning on a chain that anyone can verify."""
