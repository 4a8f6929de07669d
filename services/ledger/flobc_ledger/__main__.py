"""The program ``flobc-ledger``, also ``python -m flobc_ledger``."""

from flobc.extras import exiting_without_extras

PROGRAM = "flobc-ledger"

with exiting_without_extras(PROGRAM, "services"):
    from flobc.runtime.main import run_service
    from flobc.runtime.settings import LedgerSettings
    from flobc.runtime.tracing import open_service_tracer
    from flobc_ledger.service import run_ledger

DESCRIPTION = "Records certified blocks in Redis and serves them."


def main() -> int:
    """Run the ledger until a signal stops it, and return the exit code."""
    return run_service(PROGRAM, DESCRIPTION, LedgerSettings, run_ledger, open_tracer=open_service_tracer)


if __name__ == "__main__":
    raise SystemExit(main())
