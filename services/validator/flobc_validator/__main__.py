"""The program ``flobc-validator``, also ``python -m flobc_validator``."""

from contextlib import closing
from functools import partial

from flobc.extras import exiting_without_extras
from flobc.host.process_pool import PoolFactory

PROGRAM = "flobc-validator"

with exiting_without_extras(PROGRAM, "services"):
    from flobc.runtime.main import run_service
    from flobc.runtime.settings import ValidatorSettings
    from flobc.runtime.tracing import open_service_tracer
    from flobc_validator.service import run_validator

DESCRIPTION = "Scores updates on its own shard, votes, aggregates and seals."
WORKER_THREADS = 8
"""These threads mostly wait for other validators and for the scoring processes, so the cores do not limit them."""


def main() -> int:
    """Run the validator until a signal stops it, and return the exit code."""
    with closing(PoolFactory()) as pools:
        # A forked scoring process starts fast, but forking is safe only while this process has a single thread. Each
        # scoring process has its own pool, which starts a thread here. So only the first one can be forked.
        return run_service(
            PROGRAM,
            DESCRIPTION,
            ValidatorSettings,
            partial(run_validator, pools=pools),
            open_tracer=open_service_tracer,
            workers=WORKER_THREADS,
            before_threads=lambda _settings: pools.fork(1),
        )


if __name__ == "__main__":
    raise SystemExit(main())
