"""The program ``flobc-trainer``, also ``python -m flobc_trainer``."""

from collections.abc import Callable
from typing import TypeVar

from flobc.extras import exiting_without_extras

PROGRAM = "flobc-trainer"

with exiting_without_extras(PROGRAM, "services"):
    from flobc.learning.frameworks.thread_limits import prepare_worker
    from flobc.runtime.event_loop import EventLoop
    from flobc.runtime.main import run_service
    from flobc.runtime.settings import TrainerSettings
    from flobc.runtime.tracing import open_service_tracer
    from flobc_trainer.service import run_trainer

DESCRIPTION = "Follows a chain, trains on its own shard and publishes signed updates."

S = TypeVar("S", bound=TrainerSettings)


def run_program(kind: type[S], run: Callable[[S, EventLoop], None]) -> int:
    """Read the settings, call ``run`` until a signal stops it, and return the exit code.

    This is separate from ``main`` because ``flobc/ops/experimental_trainer.py`` runs the same program with another
    class of settings (``kind``) and another ``run``.
    """
    return run_service(PROGRAM, DESCRIPTION, kind, run, prepare_worker=prepare_worker, open_tracer=open_service_tracer)


def main() -> int:
    """Run the trainer until a signal stops it, and return the exit code."""
    return run_program(TrainerSettings, run_trainer)


if __name__ == "__main__":
    raise SystemExit(main())
