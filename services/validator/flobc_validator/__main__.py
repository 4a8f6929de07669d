"""The program ``flobc-validator``, also ``python -m flobc_validator``."""

from contextlib import closing
from functools import partial

from flobc.extras import exiting_without
from flobc.host.process_pool import PoolFactory

PROGRAM = "flobc-validator"

with exiting_without(PROGRAM, "services"):
    from flobc.runtime.main import run_service
    from flobc.runtime.settings import ValidatorSettings
    from flobc.runtime.tracing import open_service_tracer
    from flobc_validator.service import run_validator

DESCRIPTION = "Scores updates on its own shard, votes, aggregates and seals."
WORKERS = 8
"""Threads. They mostly wait for other validators and for the scoring processes, so the cores do not limit them."""


def main() -> int:
    """Run the validator until a signal stops it, and return the exit code."""
    with closing(PoolFactory()) as pools:
        return run_service(
            PROGRAM,
            DESCRIPTION,
            ValidatorSettings,
            partial(run_validator, pools=pools),
            open_tracer=open_service_tracer,
            workers=WORKERS,
            before_threads=lambda _: pools.fork(1),  # further workers cannot be forks, because each pool has a thread
        )


if __name__ == "__main__":
    raise SystemExit(main())
