"""The program ``flobc-trainer``, also ``python -m flobc_trainer``."""

import os
from collections.abc import Callable

from flobc.extras import exiting_without_extras

PROGRAM = "flobc-trainer"

with exiting_without_extras(PROGRAM, "services"):
    from flobc.learning.frameworks.thread_limits import THREADS_VARIABLE, count_training_threads
    from flobc.numerics.thread_pool import run_inline
    from flobc.runtime.event_loop import EventLoop
    from flobc.runtime.main import run_service
    from flobc.runtime.settings import TrainerSettings
    from flobc.runtime.tracing import open_service_tracer
    from flobc_trainer.service import run_trainer

DESCRIPTION = "Follows a chain, trains on its own shard and publishes signed updates."


def run_program[S: TrainerSettings](kind: type[S], run: Callable[[S, EventLoop], None]) -> int:
    """Read the settings, call ``run`` until a signal stops it, and return the exit code.

    This is separate from ``main`` because ``experimental.py`` runs the same program with another
    class of settings (``kind``) and another ``run``.
    """
    return run_service(
        PROGRAM,
        DESCRIPTION,
        kind,
        run,
        prepare_worker=run_inline,
        before_threads=_pass_threads_on,
        open_tracer=open_service_tracer,
    )


def _pass_threads_on(settings: TrainerSettings) -> None:
    """Tell a training script how many threads it may use. A launcher's ranks would each take that many."""
    if not settings.launcher:
        os.environ[THREADS_VARIABLE] = str(count_training_threads(settings.trainers_per_process))


def main() -> int:
    """Run the trainer until a signal stops it, and return the exit code."""
    return run_program(TrainerSettings, run_trainer)


if __name__ == "__main__":
    raise SystemExit(main())
