"""The services of a chain on servers that a test runs itself, as an operator does in production."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

from flobc.chain.local_system_directory import SystemPlan, save_plan
from flobc.chain.run_directory import load_genesis, load_settings
from flobc.cli.main import main
from flobc.ops.local.free_ports import find_free_port
from flobc.ops.local.launcher import stop_processes
from flobc.ops.local.system import start_nodes
from tests.support.system import WholeSystem

_HOST = "127.0.0.1"


class ExternalSystem(WholeSystem):
    """A new chain with one ledger. ``options`` are those of ``flobc ops genesis``. No service runs yet."""

    def __init__(self, root: Path, options: Sequence[str], kafka: str, redis: str) -> None:
        super().__init__(root, options, ledgers=1)
        assert main(["ops", "genesis", "--dir", str(root), *options, "--quiet"]) == 0
        self._settings = load_settings(root, load_genesis(root).params)
        ledger, *validators = (f"{_HOST}:{find_free_port(_HOST)}" for _ in range(1 + self._settings.validators))
        save_plan(root, SystemPlan(kafka, redis, (ledger,), tuple(validators), self._settings.trainers))

    def start(self, *roles: str, **addresses: Any) -> None:
        """Start the services of these roles. ``addresses`` replace fields of the plan, for these services only."""
        plan = replace(self.plan, **addresses)
        with self.starting_cheaply():
            start_nodes(self.root, self._settings, plan, [node for node in self.plan.list_nodes() if node[0] in roles])

    def list_service_ids(self) -> dict[str, int | None]:
        """The process id of each service, or None if it has ended."""
        return {name: self.get_process(name).pid for name in self.list_names("ledger", "validator", "trainer")}

    def down(self) -> None:
        with self.moving():
            stop_processes([self.get_process(name) for name in self.list_service_ids()])


@contextmanager
def external_system(root: Path, options: Sequence[str], kafka: str, redis: str) -> Iterator[ExternalSystem]:
    """A system whose services are stopped at the end of the block."""
    system = ExternalSystem(root, options, kafka, redis)
    try:
        yield system
    finally:
        system.down()
