"""Build the argument parser from a table of commands.

Each mistake becomes one sentence that suggests the nearest valid name. Values are checked while the command line is
parsed, so errors appear before any large library is loaded.
"""

from __future__ import annotations

import argparse
import importlib
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NoReturn

from flobc.config.parameters import PARAMETERS, Given
from flobc.config.value_types import ValueType
from flobc.did_you_mean import suggest
from flobc.errors import UsageError
from flobc.version import __version__


@dataclass(frozen=True)
class Argument:
    """An option, or a positional argument if ``flag`` has no dashes. ``kind`` is None for a switch without a value.

    ``name``: attribute that holds the parsed value (default: the flag's own name). A positional argument that is
    ``repeatable`` takes all remaining values.
    """

    flag: str
    kind: ValueType | None
    description: str
    default: Any = None
    required: bool = False
    repeatable: bool = False
    name: str = ""
    group: str = ""
    short: str = ""


@dataclass(frozen=True)
class Command:
    """One command, or a group of commands such as ``genesis new`` and ``genesis add``.

    ``refused``: options of other commands that this command does not accept, each with the reason.
    """

    name: str
    description: str
    arguments: tuple[Argument, ...] = ()
    example: str = ""
    refused: Mapping[str, str] = field(default_factory=dict)

    @classmethod
    def of(cls, name: str, description: str, *arguments: Argument, **more: Any) -> Command:
        """Return a command with its arguments."""
        return cls(name, description, arguments, **more)

    @property
    def usage(self) -> str:
        """The usage line, with all required arguments."""
        needed = [(item.flag, item.kind.metavar) for item in self.arguments if item.required and item.kind]
        words = [f"{flag} {metavar}" if flag.startswith("-") else metavar for flag, metavar in needed]
        return " ".join(["flobc", self.name, *words, "[OPTIONS]"])


OUTPUT = (
    Argument("--json", None, "data as JSON on stdout"),
    Argument("--quiet", None, "print only errors on stderr"),
)


class CommandParser(argparse.ArgumentParser):
    """A parser that raises UsageError instead of printing its usage and exiting."""

    def __init__(self, **options: Any) -> None:
        options.setdefault("formatter_class", partial(argparse.HelpFormatter, max_help_position=30, width=100))
        super().__init__(allow_abbrev=False, **options)
        self.known: list[str] = ["--help"]
        self.refused: Mapping[str, str] = {}

    def error(self, message: str) -> NoReturn:
        """Turn argparse's message into one sentence. **Raises** UsageError."""
        unknown = re.search(r"invalid choice: '([^']*)'", message)
        if unknown:
            near = suggest(unknown[1], self.known)
            raise UsageError(f"There is no command {unknown[1]!r}{near} See: {self.prog} --help")
        flag, _, reason = message.removeprefix("argument ").rpartition(": ")
        if "expected one argument" in reason:
            raise UsageError(f"{flag} needs a value; see: {self.prog} --help")
        if "ignored explicit argument" in reason:
            raise UsageError(f"{flag} takes no value; see: {self.prog} --help")
        if reason == "COMMAND":
            raise UsageError(f"A command is missing; see: {self.prog} --help")
        if "required" in message:
            raise UsageError(f"{self.prog} needs {reason}; see: {self.prog} --help")
        raise UsageError(f"{message}; see: {self.prog} --help")

    def take(self, arguments: Iterable[Argument]) -> None:
        """Add arguments, each to its group in the help text."""
        groups: dict[str, Any] = {"": self}
        for item in arguments:
            if item.group not in groups:
                groups[item.group] = self.add_argument_group(item.group)
            description = item.description if item.default is None else f"{item.description} (default: {item.default})"
            options: dict[str, Any] = {"help": description.replace("%", "%%")}
            if item.kind is None:
                options["action"] = "store_true"
            else:
                options |= {"metavar": item.kind.metavar, "type": partial(item.kind.read, item.flag)}
                options |= {"default": item.default, "action": "append" if item.repeatable else "store"}
            if item.flag.startswith("-"):
                options |= {"required": item.required, **({"dest": item.name} if item.name else {})}
            elif item.repeatable:
                options |= {"nargs": "*", "action": "store"}
            else:
                options |= {} if item.required else {"nargs": "?"}
            groups[item.group].add_argument(*filter(None, (item.short, item.flag)), **options)
            self.known.append(item.flag)


def build_parser(commands: Sequence[Command], modules: Mapping[str, str]) -> CommandParser:
    """Return the parser of the whole program.

    In ``commands``, a group must come before its own commands. ``modules`` names the module of a command, by the
    command's first word, if the two names differ.
    """
    above_others = {command.name.rpartition(" ")[0] for command in commands}
    root = CommandParser(prog="flobc", description="Federated learning on a chain that anyone can verify.")
    root.add_argument("--version", action="version", version=f"flobc {__version__}")
    root.known.append("--version")
    parsers = {"": root}
    groups: dict[str, Any] = {"": root.add_subparsers(title="commands", metavar="COMMAND", required=True)}
    for command in commands:
        above, _, word = command.name.rpartition(" ")
        description = command.description[0].upper() + command.description[1:] + "."
        parser = groups[above].add_parser(
            word,
            help=command.description,
            description=description,
            usage=None if command.name in above_others else command.usage,
            epilog=f"example: flobc {command.example}" if command.example else None,
        )
        parsers[above].known.append(word)
        parsers[command.name] = parser
        if command.name in above_others:
            groups[command.name] = parser.add_subparsers(title="what", metavar="COMMAND", required=True)
            continue
        parser.take((*command.arguments, *OUTPUT))
        parser.refused = command.refused
        parser.set_defaults(run=partial(call, modules, command.name), parser=parser)
    return root


def call(modules: Mapping[str, str], name: str, arguments: argparse.Namespace) -> int:
    """Import the module that implements a command, and call the command's function ``execute_...``."""
    first = name.partition(" ")[0]
    module = importlib.import_module(f"flobc.cli.{modules.get(first, first)}")
    execute: Callable[[argparse.Namespace], int] = getattr(module, f"execute_{name.replace(' ', '_')}")
    return execute(arguments)


def parse(parser: CommandParser, arguments: Sequence[str]) -> argparse.Namespace:
    """Return the parsed arguments. Their attribute ``parser`` is the command's parser. **Raises** UsageError."""
    parsed, extra = parser.parse_known_args(arguments)
    if not extra:
        return parsed
    command: CommandParser = getattr(parsed, "parser", parser)
    options = [item.partition("=")[0] for item in extra if item.startswith("-")]
    if options:
        if options[0] in command.refused:
            why = command.refused[options[0]]
            raise UsageError(f"{command.prog} takes no {options[0]}, because {why}; leave it out, or use flobc run.")
        near = suggest(options[0], command.known)
        raise UsageError(f"There is no option {options[0]!r}{near} See: {command.prog} --help")
    if {"--task", "--dir"} <= set(command.known):
        raise UsageError(f"{command.prog} does not expect {extra[0]!r}; use --task for a task, --dir for a directory.")
    raise UsageError(f"{command.prog} does not expect {extra[0]!r}; see: {command.prog} --help")


def get_given(arguments: argparse.Namespace) -> Given:
    """Return the values of the parameters that the user gave, by the parameters' names."""
    given = {name: getattr(arguments, name, None) for name in PARAMETERS}
    return {
        name: tuple(value) if PARAMETERS[name].repeatable else value
        for name, value in given.items()
        if value is not None
    }
