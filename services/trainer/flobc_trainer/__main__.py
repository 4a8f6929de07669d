"""The program ``flobc-trainer``, also ``python -m flobc_trainer``."""

from collections.abc import Callable

from flobc.extras import exiting_without

PROGRAM = "flobc-trainer"

with exiting_without(PROGRAM, "services"):
    from flobc.learning.frameworks.thread_limits import prepare_worker
    from flobc.runtime.event_loop import EventLoop
    from flobc.runtime.main import run_service
    from flobc.runtime.settings import TrainerSettings
    from flobc.runtime.tracing import traced
    from flobc_trainer.service import run_trainer

DESCRIPTION = "Follows a chain, trains on its own shard and publishes signed updates."


def main(run: Callable[[TrainerSettings, EventLoop], None] = run_trainer) -> int:
    """Run the trainer until a signal stops it, and return the exit code."""
    return run_service(PROGRAM, DESCRIPTION, TrainerSettings, traced(PROGRAM, run), prepare_worker=prepare_worker)


if __name__ == "__main__":
    raise SystemExit(main())
