"""Create a chain and start its services, as ``flobc up`` does, but on servers that already run.

``system.py`` runs this as a script, so that the services inherit its marked environment.
"""

import json
import sys
from dataclasses import replace
from pathlib import Path

from flobc.chain.local_system_directory import SystemPlan, save_plan
from flobc.chain.run_directory import load_genesis, load_settings
from flobc.cli.main import main as flobc
from flobc.ops.local.system import start_nodes


def main(folder: str, addresses: str, links: str, *options: str) -> None:
    """Create the chain in ``folder``, and start its services.

    Args:
        folder: The chain's directory.
        addresses: JSON with the addresses of a ``SystemPlan``: those of Kafka, Redis, the ledgers and the validators.
        links: JSON with the address of the delayed link to each gRPC server. It is empty if there are no links.
        *options: The options of ``flobc ops genesis``.
    """
    root = Path(folder)
    if flobc(["ops", "genesis", "--dir", folder, *options, "--quiet"]) != 0:
        raise SystemExit(1)
    settings = load_settings(root, load_genesis(root).params)

    plan = SystemPlan(**json.loads(addresses), trainers=settings.trainers)
    link_by_address = json.loads(links)
    if not link_by_address:
        save_plan(root, plan)
        start_nodes(root, settings, plan, plan.list_nodes())
        return

    # Servers listen at their own addresses. Their clients get those of the links, from the plan that is saved.
    clients_plan = replace(
        plan,
        ledgers=[link_by_address[address] for address in plan.ledgers],
        validators=[link_by_address[address] for address in plan.validators],
    )
    save_plan(root, clients_plan)

    servers = [(role, index) for role, index in plan.list_nodes() if role != "trainer"]
    trainers = [(role, index) for role, index in plan.list_nodes() if role == "trainer"]
    start_nodes(root, settings, plan, servers)
    start_nodes(root, settings, clients_plan, trainers)


if __name__ == "__main__":
    main(*sys.argv[1:])
