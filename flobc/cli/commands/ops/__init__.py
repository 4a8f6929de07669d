"""``flobc ops``: the commands for a system's operators."""

import click

from flobc.cli.click_extensions import LazyCommand, LazyGroup

SECTIONS = {
    "Create and change a chain": (
        LazyCommand("genesis", f"{__name__}.genesis:genesis", "Write a new chain's genesis, first model and keys"),
        LazyCommand("member", f"{__name__}.member:member", "keygen | public-key | invite | forget | grant-audit"),
        LazyCommand("reconfigure", f"{__name__}.reconfigure:reconfigure", "propose | approve | withdraw | status"),
        LazyCommand("scale", f"{__name__}.scaling:scale", "Set how many trainers and validators run"),
    ),
    "Package, test and measure": (
        LazyCommand("build-image", f"{__name__}.image:build_image", "Build an image with a task's code and packages"),
        LazyCommand("load-test", f"{__name__}.scaling:load_test", "Measure the throughput with more or fewer nodes"),
        LazyCommand("kafka", f"{__name__}.kafka:kafka", "Run one Kafka broker on this machine"),
    ),
    "Repair": (
        LazyCommand("rebuild-ledger", f"{__name__}.recovery:rebuild_ledger", "Restore a ledger's store in Redis"),
        LazyCommand(
            "continue-chain", f"{__name__}.continuation:continue_chain", "Begin a new chain from one that has ended"
        ),
    ),
}


@click.group(cls=LazyGroup, sections=SECTIONS)
def ops() -> None:
    """Create, change, package, test, measure and repair a system."""
