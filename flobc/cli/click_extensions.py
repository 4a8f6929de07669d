"""The click extensions with which all commands are declared.

They differ from click's own in three ways. A mistake becomes one sentence that suggests the nearest valid word. Values
are read by the same code as in scenario files (:mod:`flobc.config.value_types`). And help is divided into sections.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial, wraps
from pkgutil import resolve_name
from typing import Any

import click
from click.shell_completion import CompletionItem

from flobc.cli.output import Console, show_task_warnings
from flobc.config.value_types import ValueType
from flobc.errors import UsageError
from flobc.text.did_you_mean import suggest

Function = Callable[..., Any]
Decorator = Callable[[Function], Function]
_HELP_COLUMN = 30
_SHOWS_ALL = "flobc.help_all"


class ParamType(click.ParamType):  # type: ignore[type-arg]
    """Reads the value of an option or argument with a ``ValueType``."""

    def __init__(self, value_type: ValueType) -> None:
        self.value_type = value_type
        self.name = value_type.metavar

    def get_metavar(self, param: click.Parameter, ctx: click.Context) -> str:
        """Return the word that stands for the value in the help."""
        return self.name

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Return the value that a text means.

        Raises:
            UsageError: If the text is no such value, or is the next option.
        """
        if not isinstance(value, str) or param is None or ctx is None:  # a default, which is already a value
            return value
        if ctx.resilient_parsing:  # shell completion reads unfinished lines
            return value
        if isinstance(param, click.Option) and value.startswith("--"):  # click took the next option for the value
            raise UsageError(f"{_get_display_name(param)} needs a value; see: {ctx.command_path} --help")
        return self.value_type.read(_get_display_name(param), value)

    def shell_complete(self, ctx: click.Context, param: click.Parameter, incomplete: str) -> list[CompletionItem]:
        """Complete a choice, or else let the shell complete a path."""
        if self.value_type.choices:
            return [CompletionItem(word) for word in self.value_type.choices if word.startswith(incomplete)]
        return [CompletionItem(incomplete, type="dir" if self.name == "DIR" else "file")]


def _get_display_name(param: click.Parameter) -> str:
    return max(param.opts, key=len) if isinstance(param, click.Option) else param.type.name


class Option(click.Option):
    """An option that the help lists under the heading ``section``."""

    def __init__(self, *arguments: Any, section: str = "options", **settings: Any) -> None:
        super().__init__(*arguments, **settings)
        self.section = section


def option(name: str, value_type: ValueType, help: str, *names: str, **settings: Any) -> Decorator:
    """Declare an option with a value.

    Args:
        name: The option as the user writes it, such as ``--out``.
        value_type: Reads the value, and names it in the help.
        help: The option's line in the help.
        *names: A short option, or the name of the command's argument, as for ``click.option``.
        **settings: Those of ``click.option``, and ``section``: the heading under which the help lists it.
    """
    settings.setdefault("show_default", settings.get("default") is not None)
    return click.option(name, *names, cls=Option, type=ParamType(value_type), help=help, **settings)


def flag(name: str, help: str, *names: str, **settings: Any) -> Decorator:
    """Declare an option without a value. The arguments are those of ``option``."""
    return click.option(name, *names, cls=Option, is_flag=True, help=help, **settings)


def argument(name: str, value_type: ValueType, **settings: Any) -> Decorator:
    """Declare a positional argument. The command's docstring must explain it."""
    shown = value_type.metavar + ("..." if settings.get("nargs") == -1 else "")
    is_required = settings.setdefault("required", settings.get("nargs") != -1)
    return click.argument(name, type=ParamType(value_type), metavar=shown if is_required else f"[{shown}]", **settings)


def stack(*decorators: Decorator) -> Decorator:
    """Return one decorator that has the effect of several, written from top to bottom."""

    def decorate(function: Function) -> Function:
        for decorator in reversed(decorators):
            function = decorator(function)
        return function

    return decorate


def bundle(target: str, build: Function, names: Sequence[str], *decorators: Decorator) -> Decorator:
    """Declare several options that reach the command as one argument.

    Args:
        target: The name of that argument.
        build: Makes it from the options' values, which it gets as keyword arguments.
        names: The names of these values. The command does not get them.
        *decorators: The declarations of the options.
    """

    def decorate(function: Function) -> Function:
        @wraps(function)
        def call(**values: Any) -> Any:
            bundled = build(**{name: values.pop(name) for name in names})
            return function(**values, **{target: bundled})

        return stack(*decorators)(call)

    return decorate


class Command(click.Command):
    """A command with the options ``--json`` and ``--quiet``. Its function gets them as ``console``.

    Args:
        example: A command line without the word ``flobc``, shown at the end of the help.
        common: The options that ``--help`` shows. If there are any, ``--help-all`` shows the others.
        refused: Options of similar commands that this one does not take, each with the reason and a remedy.
    """

    allow_extra_args = True  # so that ``parse_args`` can name the first one in its own words

    def __init__(
        self,
        *arguments: Any,
        example: str = "",
        common: Sequence[str] = (),
        refused: Mapping[str, str] | None = None,
        **settings: Any,
    ) -> None:
        super().__init__(*arguments, **settings)
        self.example = example
        self.common = common
        self.refused = refused or {}

        self.params.append(Option(["--json"], is_flag=True, help="data as JSON on stdout", section="output"))
        self.params.append(Option(["--quiet"], is_flag=True, help="print only errors on stderr", section="output"))
        if common:
            help_all = partial(Option, is_flag=True, is_eager=True, expose_value=False, section="output")
            self.params.append(help_all(["--help-all"], callback=_show_all, help="show every option"))

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Read the command line.

        Raises:
            UsageError: If an option or argument is unknown, missing or invalid.
        """
        try:
            extra = super().parse_args(ctx, args)
        except click.UsageError as error:
            raise UsageError(explain(error, ctx)) from None
        if extra and not ctx.resilient_parsing:
            raise UsageError(f"{ctx.command_path} does not expect {extra[0]!r}; see: {ctx.command_path} --help")
        return extra

    def invoke(self, ctx: click.Context) -> Any:
        """Call the command's function."""
        ctx.params["console"] = Console(quiet=ctx.params.pop("quiet"), json=ctx.params.pop("json"))
        with show_task_warnings(ctx.params["console"]):
            return super().invoke(ctx)

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the options into the help: only the common ones for ``--help``, or else all of them by section."""
        options = {parameter.opts[0]: parameter for parameter in self.params if isinstance(parameter, Option)}
        sections: dict[str, list[Option]] = {}
        shows_only_common = self.common and not ctx.meta.get(_SHOWS_ALL)
        if shows_only_common:
            sections["common options"] = [options[name] for name in self.common]
        else:
            for parameter in options.values():
                sections.setdefault(parameter.section, []).append(parameter)

        for heading, section_options in sections.items():
            with formatter.section(heading[0].upper() + heading[1:]):
                records = (parameter.get_help_record(ctx) for parameter in section_options)
                formatter.write_dl([record for record in records if record is not None], _HELP_COLUMN)
        if shows_only_common:
            formatter.write_paragraph()
            formatter.write_text(
                f"{ctx.command_path} --help-all shows {len(options) - len(self.common)} more options, such as the "
                "chain's rules. `flobc docs parameters` has their values in each preset."
            )

    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the example in one line, so that it can be copied."""
        if self.example:
            formatter.write(f"\nExample: flobc {self.example}\n")


def _show_all(ctx: click.Context, _: click.Parameter, is_given: bool) -> None:
    if is_given and not ctx.resilient_parsing:
        ctx.meta[_SHOWS_ALL] = True
        click.echo(ctx.get_help())
        ctx.exit()


def command(name: str | None = None, **settings: Any) -> Callable[[Function], Command]:
    """Declare a single command. The first line of its docstring is its summary. See ``Command`` for ``settings``."""
    return click.command(name, cls=Command, **settings)


def explain(error: click.UsageError, ctx: click.Context) -> str:
    """Return one of click's usage errors as one sentence that points to the command's help."""
    program = ctx.command_path
    options = {
        name: parameter
        for parameter in ctx.command.get_params(ctx)
        for name in (*parameter.opts, *parameter.secondary_opts)
    }
    if isinstance(error, click.NoSuchOption):
        name = error.option_name
        if isinstance(ctx.command, Command) and name in ctx.command.refused:
            return f"{program} takes no {name}, because {ctx.command.refused[name]}."
        suggestion = suggest(name, [option_name for option_name in options if option_name.startswith("--")])
        return f"There is no option {name!r}{suggestion} See: {program} --help"

    problem = error.format_message().rstrip(".")
    if isinstance(error, click.BadOptionUsage) and error.option_name in options:
        is_flag = getattr(options[error.option_name], "is_flag", False)
        problem = f"{error.option_name} {'takes no value' if is_flag else 'needs a value'}"
    elif isinstance(error, click.MissingParameter) and error.param is not None:
        problem = f"{program} needs {_get_display_name(error.param)}"
    return f"{problem}; see: {program} --help"


class Group(click.Group):
    """Several commands under one word, such as ``flobc chain``. The help lists them in the order of the code."""

    command_class = Command

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the names of the commands."""
        return list(self.commands)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Read the group's own options.

        Raises:
            UsageError: If one is unknown, or no command follows.
        """
        if not args and not ctx.resilient_parsing:
            names = ", ".join(self.list_commands(ctx))
            raise UsageError(f"A command is missing: one of {names}. See: {ctx.command_path} --help")
        try:
            return super().parse_args(ctx, args)
        except click.UsageError as error:
            raise UsageError(explain(error, ctx)) from None

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find the command that the first argument names.

        Raises:
            UsageError: If there is no such command.
        """
        name = args[0]
        if name not in self.list_commands(ctx) and not ctx.resilient_parsing:
            raise UsageError(f"There is no command {name!r}{self.suggest(ctx, name)} See: {ctx.command_path} --help")
        return super().resolve_command(ctx, args)

    def suggest(self, ctx: click.Context, name: str) -> str:
        """Return the end of a sentence that suggests a command for an unknown name."""
        return suggest(name, self.list_commands(ctx))

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write each command with its whole summary, which click would cut at the end of the line."""
        with formatter.section("Commands"):
            formatter.write_dl([(name, (item.help or "").splitlines()[0]) for name, item in self.commands.items()])


@dataclass(frozen=True)
class LazyCommand:
    """A word of a ``LazyGroup``. ``target`` is its command or group, as ``module:name``."""

    name: str
    target: str
    summary: str


class LazyGroup(Group):
    """A group that imports only the command that is called, because the others may need a missing extra.

    Args:
        sections: The words by the heading under which the help lists them.
    """

    def __init__(self, *arguments: Any, sections: Mapping[str, Sequence[LazyCommand]], **settings: Any) -> None:
        super().__init__(*arguments, **settings)
        self.sections = sections
        self.words = {item.name: item for items in sections.values() for item in items}

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the words."""
        return list(self.words)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Import a command."""
        return resolve_name(self.words[cmd_name].target) if cmd_name in self.words else None

    def suggest(self, ctx: click.Context, name: str) -> str:
        """Suggest the commands of this name in the groups, such as ``chain blocks``, or else a similar word."""
        inner = [f"'{' '.join(words)}'" for words in _find_commands(self, ctx, name)]
        return f"; did you mean {' or '.join(inner)}?" if inner else super().suggest(ctx, name)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the words under their headings."""
        width = max(map(len, self.words))
        for heading, items in self.sections.items():
            with formatter.section(heading):
                formatter.write_dl([(item.name.ljust(width), item.summary) for item in items])

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        """Complete a word or option, without importing every command."""
        matches = [item for item in self.words.values() if item.name.startswith(incomplete)]
        words = [CompletionItem(item.name, help=item.summary) for item in matches]
        return words + click.Command.shell_complete(self, ctx, incomplete)


def _find_commands(group: Group, ctx: click.Context, name: str) -> Iterator[tuple[str, ...]]:
    """Yield the words that lead from ``group`` to each command or group called ``name``."""
    for word in group.list_commands(ctx):
        if word == name:
            yield (word,)
            continue
        try:
            subcommand = group.get_command(ctx, word)
        except ImportError:  # this command needs a missing extra
            continue
        if isinstance(subcommand, Group):
            yield from ((word, *words) for words in _find_commands(subcommand, ctx, name))
