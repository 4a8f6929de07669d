"""Create a chain, or describe one, with the checkout of FLoBC in PYTHONPATH. The output is one JSON object.

``flobc up`` starts all services on the loopback device. Here, the checkout's ``flobc up`` only creates the chain, and
then reports the command and the environment of each service. The benchmark starts them in their own namespaces.
This file imports nothing from ``bench``, because the other checkout has a package of the same name.
"""

from __future__ import annotations

import json
import sys
from contextlib import closing, suppress
from importlib import import_module
from pathlib import Path
from typing import Any
from unittest import mock

import flobc

_IS_EARLIER_LAYOUT = (Path(flobc.__file__).parent / "operator").is_dir()
system = import_module("flobc.operator.system" if _IS_EARLIER_LAYOUT else "flobc.ops.local.system")


class StartSkippedError(BaseException):
    """Ends ``flobc up`` when it has created the chain."""


def create(root: Path, options: list[str], plan: dict[str, Any]) -> dict[str, Any]:
    """Create a chain with these options and addresses. Return the command and environment of each service by name."""
    with mock.patch.object(system, "start_system", side_effect=StartSkippedError), suppress(StartSkippedError):
        sys.exit(import_module("flobc.cli.main").main(["up", "--dir", str(root), *options, "--quiet"]))
    addresses = system.SystemPlan(**plan)
    system.save_plan(root, addresses)
    settings = system.load_settings(root, system.load_genesis(root).params)
    services = {}
    for role, index in addresses.list_nodes():
        with mock.patch.object(system.DetachedProcess, "start") as start:
            system.start_node(root, settings, addresses, role, index)
        services[f"{role}-{index}"] = start.call_args.args
    return services


def describe(root: Path, first: int, last: int) -> dict[str, Any]:
    """Return the chain's codec, and how many updates the blocks ``first`` to ``last`` have accepted."""
    with closing(system.LedgerClient(system.load_plan(root).ledgers)) as ledger:
        next(ledger.follow(last))  # the ledger logs a block before it serves it
        accepted = sum(len(ledger.get_block(height).accepted) for height in range(first, last + 1))
    return {"codec": system.load_genesis(root).params.codec, "accepted": accepted}


if __name__ == "__main__":
    action = {"create": create, "describe": describe}[sys.argv[1]]
    print(json.dumps(action(Path(sys.argv[2]), *json.loads(sys.argv[3]))))
