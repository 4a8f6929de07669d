"""``flobc model``: its commands are imported one by one, because a single prediction must not wait for the others."""

import click

from flobc.cli.click_extensions import LazyCommand, LazyGroup

SECTIONS = {
    "Commands": (
        LazyCommand("export", "flobc.cli.commands.model:export", "Write a model as files, with its proof"),
        LazyCommand("evaluate", "flobc.cli.commands.model:evaluate", "Measure a model on your own data"),
        LazyCommand("predict", "flobc.cli.commands.predict:predict", "Predict rows or images with an exported model"),
    )
}


@click.group(cls=LazyGroup, sections=SECTIONS)
def model() -> None:
    """Export a chain's model, evaluate it, and predict with it."""
