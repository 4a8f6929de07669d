"""``flobc ops``: the commands of those who operate a system."""

import click

from flobc.cli.click_extensions import Group
from flobc.cli.commands.ops.check_rule import check_rule
from flobc.cli.commands.ops.image import build_image
from flobc.cli.commands.ops.recovery import backup, rebuild_ledger, restore
from flobc.cli.commands.ops.scaling import load_test, scale
from flobc.cli.commands.ops.search_attacks import search_attacks
from flobc.cli.commands.ops.trace import trace


@click.group(
    cls=Group,
    commands=[build_image, check_rule, search_attacks, scale, load_test, trace, backup, restore, rebuild_ledger],
)
def ops() -> None:
    """Package, test, scale, measure, save and repair a system."""
