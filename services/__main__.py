"""The services as programs: ``python -m services ROLE``, or ``flobc-trainer``, ``flobc-validator`` and so on.

Only the role's own modules are imported, because the images have different packages.
"""

from __future__ import annotations

import sys
from functools import partial
from pkgutil import resolve_name

from flobc.node.thread_limits import prepare_worker
from flobc.runtime.main import serve
from flobc.runtime.settings import ExplorerSettings, LedgerSettings, TrainerSettings, ValidatorSettings

PROGRAMS = {
    "trainer": (TrainerSettings, "Follows a chain, trains on its own shard and publishes signed updates."),
    "validator": (ValidatorSettings, "Scores updates on its own shard, votes, aggregates and seals."),
    "ledger": (LedgerSettings, "Records certified blocks in Redis and serves them."),
    "explorer": (ExplorerSettings, "Shows a chain and its training as web pages, from the data of ledgers."),
}
WORKERS = {"validator": 8, "explorer": 1}
"""Number of worker threads of services whose threads mostly wait. The other services use one per core."""


def main(role: str) -> int:
    """Run a service until a signal stops it, and return its exit code."""
    settings, description = PROGRAMS[role]
    program = f"flobc-{role}"
    if role == "explorer":
        run = resolve_name("flobc.explorer.background_process:run_explorer")
    else:
        traced = resolve_name("flobc.runtime.tracing:traced")
        run = traced(program, resolve_name(f"flobc.runtime.{role}:run_{role}"))
    prepare = prepare_worker if role == "trainer" else lambda: None
    return serve(program, description, settings, run, prepare, workers=WORKERS.get(role))


trainer, validator, ledger, explorer = (partial(main, role) for role in PROGRAMS)

if __name__ == "__main__":
    if len(sys.argv) < 2 or sys.argv[1] not in PROGRAMS:
        print(f"usage: python -m services {{{','.join(PROGRAMS)}}} [--settings PATH]", file=sys.stderr)
        sys.exit(2)
    sys.exit(main(sys.argv.pop(1)))
