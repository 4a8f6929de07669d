"""Generate the parts of docs/ that derive from the code, or check that they are up to date.

docs/reference/parameters.md lists the declared parameters, and docs/reference/settings.md the services' settings. The
diagram in docs/concepts/how-it-works.md shows the phases of a round, from the protocol's table of transitions.
docs/operate/sizing.md shows what ``tools/sizing.py`` computes, and spec/LAYOUTS.md the fields of all messages.

Usage: python -m tools.docs [--check]
"""

import re
import sys
from collections.abc import Iterable, Mapping

from pydantic.fields import FieldInfo

from flobc.config.parameters import PARAMETERS, Given, Parameter
from flobc.preparation.presets import PRESETS
from flobc.preparation.resolve import list_preset_values
from flobc.protocol.consensus.state_machine import TRANSITIONS, Phase
from flobc.protocol.parameter_fields import Condition
from flobc.runtime.credentials import ACCESS_FIELDS
from flobc.runtime.settings import FILE_OPTION, FILE_VARIABLE, SETTINGS_BY_ROLE, name_variable
from tools import layouts, sizing
from tools.generated import ROOT, write_or_check

PAGE = ROOT / "docs" / "reference" / "parameters.md"
HEAD = """# Parameters

Look up the meaning and the default of each parameter here.

`make docs` generates this page from the declarations in the code; do not edit it.

`flobc run`, `up` and `ops genesis` accept these options, and `ops reconfigure propose` those of the chain. Python,
scenario files and load plans do too: write `--majority-ratio 60%` as `majority_ratio: 60%`. In a scenario, write
options of the federation and of the chain in the section `run`, and options of local training in the section
`training`. In a load plan, write options in the section `system`; the plan itself sets the numbers of trainers and
validators. Times and shares have a unit: `200ms`, `10s`, `5min`, `2h`, `30%`. On the command line, a number without a
unit means seconds, or a part of 1 such as `0.3`. In a file, `--no-encryption` is `encryption: false`. A rule takes its
own arguments after a colon: `--aggregator multi_krum:byzantine=20%,m=3`.

The same values give the same settings in all these ways. Each step of this list replaces the values of those before it:

1. the defaults, and the task's own training settings;
2. the preset;
3. the [task's suggestions](../train/own-model.md#what-else-a-task-can-do);
4. your values.

Last come the values that follow from these, such as the noise for `--dp-epsilon`; they never replace one of yours.
`flobc run --show-settings` and `RunResult.settings` list each value with its source.

A value that nothing would read is refused by name, such as `--majority-ratio` with `--sync bsp`. A run that is resumed
keeps its settings: only `--rounds`, `--patience`, `--monitor`, `--data-dir`, `--device`, `--track`, `--workers` and the
budget of a private chain can change, and by a plan
[how trainers train](../operate/reconfiguration.md#steer-the-training).

Validators can [change most parameters](../operate/reconfiguration.md) while the chain runs.
"""


_BAR = "\\|"


def describe(item: Parameter) -> str:
    """Return what a parameter is, and when it is read."""
    declared = item.declared

    limits = []
    if declared.read_if:
        limits.append(f"read {' and '.join(map(describe_condition, declared.read_if))}")
    limits += [f"not for a {purpose}" for purpose in declared.refused]
    if declared.is_rare:
        limits.append("no option of `flobc run`")

    return f"{declared.description} *({'; '.join(limits)})*" if limits else declared.description


def describe_usage(item: Parameter) -> str:
    """Return how a parameter is written on the command line, as Markdown code."""
    if item.is_switch:
        return ", ".join(f"`{flag}`" for flag in item.flags)
    separator = "=" if item.owner else " "
    return f"`{item.flag}{separator}{item.kind.metavar}`"


def describe_condition(condition: Condition) -> str:
    """Return a condition in words."""
    verb = "is not" if condition.is_negated else "is"
    other = "" if condition.otherwise is None else f" (or {describe_condition(condition.otherwise)})"
    return f"if `{condition.parameter}` {verb} {' or '.join(condition.values)}{other}"


def build_page(parameters: Iterable[Parameter], presets: Mapping[str, Given]) -> str:
    """Return docs/reference/parameters.md: a table for each group of parameters, with a column for each preset."""
    groups: dict[str, list[Parameter]] = {}
    for item in parameters:
        groups.setdefault(item.group, []).append(item)

    lines = [HEAD]
    for group, items in groups.items():
        lines.append(f"## {group[0].upper()}{group[1:]}\n")
        lines.append(f"| option | what it is | {' | '.join(presets)} |\n|---|---|{'---|' * len(presets)}")
        for item in items:
            values = " | ".join(item.show(preset[item.name]) for preset in presets.values())
            cells = (describe_usage(item), describe(item))
            lines.append(f"| {' | '.join(cell.replace('|', _BAR) for cell in cells)} | {values} |")
        lines.append("")
    return "\n".join(lines)


SETTINGS = ROOT / "docs" / "reference" / "settings.md"
SETTINGS_HEAD = """# Settings of the services

Look up the variables of each [program](../../services/README.md) here. `flobc up` and the charts set them for you. The
*tracker* is the program that sends a chain's rounds to [experiment trackers](../train/tracking.md).

`make docs` generates this page from the declarations in the code; do not edit it.

A service reads its settings once, at its start, from the environment and from an optional file with lines `NAME=VALUE`.
The environment takes precedence. Services can share one file, but a name that no service knows is refused.
[Security](../operate/security.md#settings) explains TLS and passwords.
"""


def describe_default(field: FieldInfo) -> str:
    """Return the default of a setting as a table cell."""
    if field.is_required():
        return "required"
    if field.default in (None, ""):
        return "none"
    return f"`{str(field.default).lower() if isinstance(field.default, bool) else field.default}`"


def build_settings_page() -> str:
    """Return docs/reference/settings.md. Programs share a row if a variable has the same meaning and default."""
    general: dict[tuple[str, str, str], list[str]] = {}
    access: dict[tuple[str, str, str], list[str]] = {}
    for role, kind in SETTINGS_BY_ROLE.items():
        for name, field in kind.model_fields.items():
            row = (name_variable(kind, name), field.description or "", describe_default(field))
            (access if name in ACCESS_FIELDS else general).setdefault(row, []).append(role)
    general[FILE_VARIABLE, f"file with settings, like `{FILE_OPTION} PATH`", "none"] = list(SETTINGS_BY_ROLE)

    lines = [SETTINGS_HEAD]
    # The access settings keep their declared order, because their descriptions refer to the row above.
    for title, rows in (("The node", sorted(general.items())), ("TLS and passwords", list(access.items()))):
        lines.append(f"## {title}\n\n| variable | programs | meaning | default |\n|---|---|---|---|")
        for (variable, meaning, default), roles in rows:
            programs = "all" if len(roles) == len(SETTINGS_BY_ROLE) else ", ".join(roles)
            lines.append(f"| `{variable}` | {programs} | {meaning} | {default} |")
        lines.append("")
    return "\n".join(lines)


SIZES = ROOT / "docs" / "operate" / "sizing.md"
ROUNDS = ROOT / "docs" / "concepts" / "how-it-works.md"
_DIAGRAM = re.compile(r"```mermaid\n.*?```", re.DOTALL)
_CERTIFIES = "Seal"


def draw_phases() -> str:
    """Return the diagram: an arrow for each transition, labelled with the records that cause it."""
    arrows: dict[tuple[Phase, Phase], list[str]] = {}
    for kind, transition in TRANSITIONS.items():
        for move in transition.moves:
            arrows.setdefault(move, []).append(kind.__name__)

    lines = ["stateDiagram-v2", f"    [*] --> {Phase.OPEN.value}"]
    for (before, after), kinds in arrows.items():
        block = " certifies the block" if _CERTIFIES in kinds else ""
        lines.append(f"    {before.value} --> {after.value}: {' or '.join(kinds)}{block}")
    return "```mermaid\n" + "\n".join(lines) + "\n```"


def main(arguments: list[str]) -> int:
    """Write the pages. With ``--check``, compare them and return 1 if one differs."""
    fresh = {
        PAGE: build_page(PARAMETERS.values(), {name: list_preset_values(name) for name in PRESETS}),
        ROOT / "spec" / "LAYOUTS.md": layouts.build_page(),
        SETTINGS: build_settings_page(),
        SIZES: sizing.build_page(),
        ROUNDS: _DIAGRAM.sub(draw_phases(), ROUNDS.read_text(), count=1),
    }
    return write_or_check(fresh, arguments, "make docs")


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
