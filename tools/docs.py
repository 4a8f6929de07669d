"""Generate the parts of docs/ that derive from the code, or check that they are up to date.

docs/parameters.md lists the declared parameters. The diagram in docs/how-it-works.md shows the phases of a round, from
the protocol's table of transitions. docs/sizing.md shows what ``tools/sizing.py`` computes.

Usage: python -m tools.docs [--check]
"""

import re
import sys
from collections.abc import Iterable, Mapping

from flobc.config.parameters import PARAMETERS, Parameter
from flobc.config.run_settings import PRESETS, RunSettings, get_preset
from flobc.protocol.consensus.state_machine import TRANSITIONS, Phase
from tools import sizing
from tools.generated import ROOT, write_or_check

PAGE = ROOT / "docs" / "parameters.md"
HEAD = """# Parameters

`make docs` generates this page from the declarations in the code; do not edit it.

`flobc run`, `up` and `genesis new` accept these options, and `reconfigure propose` those of the chain. Scenario files
and load plans do too: write `--majority-ratio 60%` as `majority_ratio: 60%`. In a scenario, write options of the
federation and of the chain in the section `run`, and options of local training in the section `training`. In a load
plan, write options in the section `system`; the plan itself sets the numbers of trainers and validators, and each
service has its own device and workers. Times and shares have a unit: `200ms`, `10s`, `5min`, `2h`, `30%`. On the
command line, a number without a unit means seconds, or a part of 1 such as `0.3`. In a file, `--no-encryption` is
`encryption: false`.

Validators can [change most parameters](reconfiguration.md) while the chain runs.
"""


def build_page(parameters: Iterable[Parameter], presets: Mapping[str, RunSettings]) -> str:
    """Return docs/parameters.md: a table for each group of parameters, with a column for each preset."""
    lines = [HEAD]
    groups: dict[str, list[Parameter]] = {}
    for item in parameters:
        groups.setdefault(item.group, []).append(item)
    for group, items in groups.items():
        lines.append(f"## {group[0].upper()}{group[1:]}\n")
        lines.append(f"| option | what it is | {' | '.join(presets)} |\n|---|---|{'---|' * len(presets)}")
        for item in items:
            values = " | ".join(item.show(item.get(settings)) for settings in presets.values())
            metavar = item.kind.metavar.replace("|", "\\|")
            usage = "`, `".join(item.flags) if item.is_switch else f"{item.flag} {metavar}"
            lines.append(f"| `{usage}` | {item.description} | {values} |")
        lines.append("")
    return "\n".join(lines)


SIZES = ROOT / "docs" / "sizing.md"
ROUNDS = ROOT / "docs" / "how-it-works.md"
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
        PAGE: build_page(PARAMETERS.values(), {name: get_preset(name) for name in PRESETS}),
        SIZES: sizing.build_page(),
        ROUNDS: _DIAGRAM.sub(draw_phases(), ROUNDS.read_text(), count=1),
    }
    return write_or_check(fresh, arguments, "make docs")


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
