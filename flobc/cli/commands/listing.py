"""``flobc list``: list the shipped tasks and presets."""

from __future__ import annotations

import dataclasses

import click

from flobc.cli.click_extensions import Group
from flobc.cli.output import Console
from flobc.config.parameters import PARAMETERS
from flobc.federation.presets import PRESETS
from flobc.federation.settings import list_preset_values
from flobc.tasks import get_task, shipped_names


@click.group("list", cls=Group)
def listing() -> None:
    """List the shipped tasks and presets."""


@listing.command()
def tasks(console: Console) -> None:
    """List the shipped tasks with their sizes and training settings."""
    data = []
    rows = []
    for task in map(get_task, shipped_names()):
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
    values = {
        name: {
            PARAMETERS[key].flag: PARAMETERS[key].show(value)
            for key, value in list_preset_values(name).items()
            if key != "preset"
        }
        for name in PRESETS
    }
    rows = ((flag, *(shown[flag] for shown in values.values())) for flag in values["default"])
    console.answer({"presets": values}, table=(("option", *values), rows))
