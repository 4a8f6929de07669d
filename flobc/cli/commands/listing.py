"""``flobc list``: list tasks, presets, attacks, rules and examples."""

import dataclasses
from collections.abc import Collection, Mapping

import click

from flobc.cli.click_extensions import Group
from flobc.cli.examples import EXAMPLES
from flobc.cli.output import Console
from flobc.config.parameters import PARAMETERS
from flobc.learning.tasks import shipped_names
from flobc.learning.tasks.registry import get_workload
from flobc.learning.user_code.plugins import ATTACK_GROUP, RULE_GROUP, list_installed
from flobc.preparation.presets import PRESETS
from flobc.preparation.resolve import list_preset_values
from flobc.research.attacks.byzantine_validators import VALIDATOR_ATTACKS
from flobc.research.attacks.registry import ATTACKS


@click.group("list", cls=Group)
def listing() -> None:
    """List tasks, presets, attacks, rules and examples."""


@listing.command()
def tasks(console: Console) -> None:
    """List the shipped tasks with their sizes and training settings."""
    data = []
    rows = []
    for task in map(get_workload, shipped_names()):
        size = task.model_info().size
        training = task.default_settings
        data.append({"name": task.name, "parameters": size, "training": dataclasses.asdict(training)})
        optimizer = f"{training.optimizer} {training.learning_rate:g}"
        rows.append((task.name, f"{size:,}", optimizer, str(training.batch_size), str(training.epochs or "-")))

    hint = (
        "For another model, append :mlp or :softmax to digits, mnist or fashion-mnist, or :resnet18 to the last two. "
        "Name your own task as mine.py or package.module:object. To train on your own table or images, use --data."
    )
    table = (("task", "parameters", "optimizer", "batch", "epochs"), rows)
    console.answer({"tasks": data}, table=table, hint=hint)


@listing.command()
def presets(console: Console) -> None:
    """Show the value of each parameter in each preset."""
    values = {name: _show_preset(name) for name in PRESETS}
    rows = ((flag, *(shown[flag] for shown in values.values())) for flag in values["default"])
    console.answer({"presets": values}, table=(("option", *values), rows))


def _show_preset(preset: str) -> dict[str, str]:
    """Return a preset's values as the user would write them, by option."""
    values = list_preset_values(preset)
    return {PARAMETERS[name].flag: PARAMETERS[name].show(value) for name, value in values.items() if name != "preset"}


@listing.command()
def attacks(console: Console) -> None:
    """List the shipped attacks, and those of installed packages."""
    _list_plugins(console, {"trainers": ATTACKS, "validators": VALIDATOR_ATTACKS}, ATTACK_GROUP)


@listing.command()
def rules(console: Console) -> None:
    """List the shipped rules of each kind, and those of installed packages."""
    shipped = {name: item.declared.choices for name, item in PARAMETERS.items() if item.declared.takes_plugin}
    _list_plugins(console, shipped, RULE_GROUP)


def _list_plugins(console: Console, shipped: Mapping[str, Collection[str]], group: str) -> None:
    installed = list_installed(group)
    rows = [(name, kind, "shipped") for kind, names in shipped.items() for name in names]
    rows += [(name, "-", source) for name, source in sorted(installed.items())]
    data = {**{kind: list(names) for kind, names in shipped.items()}, "installed": installed}
    hint = "Name your own as module:object or file.py:object (`flobc docs plugins`)."
    console.answer(data, table=(("name", "for", "from"), rows), hint=hint)


@listing.command()
def examples(console: Console) -> None:
    """List the examples that flobc init can write."""
    about = {name: example.about for name, example in EXAMPLES.items()}
    hint = "Write one into a new folder with: flobc init --example NAME"
    console.answer({"examples": about}, table=(("example", "about"), about.items()), hint=hint)
