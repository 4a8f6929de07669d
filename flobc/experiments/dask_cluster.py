"""Connect to a Dask cluster, and offer it as an executor for trials. This module needs the extra ``dask``."""

from __future__ import annotations

import logging
import pkgutil
from collections.abc import Callable, Iterator
from concurrent.futures import Executor
from contextlib import contextmanager

from distributed import Client

from flobc.errors import UsageError
from flobc.experiments.trial_execution import require_version
from flobc.report.text_formatting import show_count
from flobc.version import __version__

CONNECT_TIMEOUT_S = 10
_VERSION = "flobc.version:__version__"


@contextmanager
def open_dask_executor(address: str, say: Callable[[str], None]) -> Iterator[Executor]:
    """Yield an executor for the cluster whose scheduler is at ``address``. ``say`` gets a sentence about its size.

    **Raises** UsageError if the scheduler cannot be reached, or if it or a worker lacks this version of FLoBC.
    """
    try:
        client = Client(address, timeout=CONNECT_TIMEOUT_S, set_as_default=False)
    except OSError as error:
        raise UsageError(
            f"No Dask scheduler answered at {address} within {CONNECT_TIMEOUT_S} s; check --dask, or start one with: "
            "dask scheduler"
        ) from error
    except (ValueError, TypeError, RuntimeError) as error:
        raise UsageError(f"--dask must be an address such as tcp://host:8786, not {address!r} ({error}).") from error
    with _without_client_log(), client:
        _check_versions(client)
        threads = client.nthreads()
        if threads:
            at_once = show_count(sum(threads.values()), "trial")
            say(f"The Dask cluster has {show_count(len(threads), 'worker')}, for {at_once} at a time.")
        else:
            say("The Dask cluster has no workers yet; the trials wait until one joins.")
        # Dask would answer a pure call from its memory, and so never try a failed trial again.
        yield client.get_executor(pure=False)


@contextmanager
def _without_client_log() -> Iterator[None]:
    """Context manager: hide the tracebacks that Dask logs when it loses its scheduler. The trials report this loss."""
    logger = logging.getLogger("distributed.client")
    level = logger.level
    logger.setLevel(logging.CRITICAL)
    try:
        yield
    finally:
        logger.setLevel(level)


def _check_versions(client: Client) -> None:
    """Ask with a function of Python itself, because a process without FLoBC could not unpickle one of ours."""
    versions: dict[str, object] = {}
    try:
        versions["scheduler"] = client.run_on_scheduler(pkgutil.resolve_name, _VERSION)
    except ImportError as error:
        versions["scheduler"] = error
    for worker, version in client.run(pkgutil.resolve_name, _VERSION, on_error="return").items():
        versions[f"worker {worker}"] = version
    for name, version in versions.items():
        if not isinstance(version, str):
            raise UsageError(f"The Dask {name} cannot import FLoBC ({version}); install FLoBC {__version__} there.")
        require_version(f"The Dask {name}", version, __version__)
