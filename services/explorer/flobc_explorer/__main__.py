"""The program ``flobc-explorer``, also ``python -m flobc_explorer``."""

from flobc.extras import exiting_without_extras

PROGRAM = "flobc-explorer"

with exiting_without_extras(PROGRAM, "services", "explorer"):
    from flobc.runtime.main import run_service
    from flobc.runtime.settings import ExplorerSettings
    from flobc_explorer.service import run_explorer

DESCRIPTION = "Shows a chain and its training as web pages, from the data of ledgers."
WORKER_THREADS = 1
"""One is enough, because the web server and the chain's follower have threads of their own."""


def main() -> int:
    """Run the explorer until a signal stops it, and return the exit code."""
    return run_service(PROGRAM, DESCRIPTION, ExplorerSettings, run_explorer, workers=WORKER_THREADS)


if __name__ == "__main__":
    raise SystemExit(main())
