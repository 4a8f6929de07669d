"""The program ``flobc-validator``, also ``python -m flobc_validator``."""

from flobc.extras import exiting_without

PROGRAM = "flobc-validator"

with exiting_without(PROGRAM, "services"):
    from flobc.runtime.main import run_service
    from flobc.runtime.settings import ValidatorSettings
    from flobc.runtime.tracing import traced
    from flobc_validator.service import run_validator

DESCRIPTION = "Scores updates on its own shard, votes, aggregates and seals."
WORKERS = 8
"""Threads. They mostly wait for other validators and for the scoring processes, so the cores do not limit them."""


def main() -> int:
    """Run the validator until a signal stops it, and return the exit code."""
    return run_service(PROGRAM, DESCRIPTION, ValidatorSettings, traced(PROGRAM, run_validator), workers=WORKERS)


if __name__ == "__main__":
    raise SystemExit(main())
