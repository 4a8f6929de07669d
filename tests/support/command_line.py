"""Read command lines as ``flobc`` does, without executing them."""

from collections.abc import Iterator, Sequence
from typing import Any

import click

from flobc.cli.commands.registry import program
from flobc.config.parameters import PARAMETERS


def parse(words: Sequence[str]) -> dict[str, Any]:
    """The values of a command's arguments and options.

    Raises:
        UsageError: With the message that the user would get.
    """
    context = click.Context(program, info_name="flobc")
    command: click.Command | None = program
    rest = list(words)
    while isinstance(command, click.Group):
        if not rest:
            command.parse_args(context, rest)
        name, command, rest = command.resolve_command(context, rest)
        assert command is not None
        context = click.Context(command, parent=context, info_name=name)
    assert command is not None
    command.parse_args(context, rest)
    return context.params


def parse_parameters(words: Sequence[str]) -> dict[str, Any]:
    """The parameters of a run or chain that a command line gives."""
    given = {name: value for name, value in parse(words).items() if name in PARAMETERS and value not in (None, ())}
    return {
        name: PARAMETERS[name].read(value) if PARAMETERS[name].is_switch else value for name, value in given.items()
    }


def list_commands(group: click.Group = program, words: tuple[str, ...] = ()) -> Iterator[tuple[str, click.Command]]:
    """Every command that does something, with the words that call it."""
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        assert command is not None
        if isinstance(command, click.Group):
            yield from list_commands(command, (*words, name))
        else:
            yield " ".join((*words, name)), command
