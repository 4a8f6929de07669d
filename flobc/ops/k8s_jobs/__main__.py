"""``python -m flobc.ops.k8s_jobs JOB [ARGUMENT...]``: runs one Job of the Helm chart.

The Job's environment contains the names of its ConfigMaps and Secrets. Every Job can run again, and then reuses the
objects that are already stored.

====  ==========================================================================
code  meaning
====  ==========================================================================
0     done
1     a server is not ready; Kubernetes retries the Job
2     refused; stderr says what to change, and the Job is not retried
====  ==========================================================================
"""

import sys
from collections.abc import Callable, Sequence
from pkgutil import resolve_name

from flobc.errors import FlobcError, TransientError, UsageError
from flobc.version import __version__

JOBS = {
    "prepare-genesis": "genesis:prepare_genesis",
    "publish-genesis": "genesis:publish_genesis",
    "generate-secrets": "secret_generation:generate_secrets",
    "check-genesis": "upgrade_check:check_genesis",
    "copy-first-model": "first_model:copy_first_model",
    "create-keys": "keys:create_keys",
    "approve-values": "reconfiguration:approve_values",
    "await-values": "reconfiguration:await_values",
    "set-scale": "scale:set_scale",
    "try-servers": "helm_tests:try_servers",
    "verify-chain": "helm_tests:verify_served_chain",
}
"""Only the Job's own module is imported, because a ledger's image has fewer packages than a validator's, and because
the Kubernetes library takes a second and 72 MB to import."""


def main(arguments: Sequence[str]) -> int:
    """Run a Job and return the exit code."""
    name, *job_arguments = arguments or [""]
    try:
        _load_job(name)(job_arguments)
    except FlobcError as error:
        print(error, file=sys.stderr)
        return 1 if isinstance(error, TransientError) else 2
    return 0


def _load_job(name: str) -> Callable[[Sequence[str]], None]:
    """Import a Job's function. Raise UsageError for an unknown name, as the chart of another release may give."""
    if name not in JOBS:
        raise UsageError(
            f"The image has FLoBC {__version__}, which has no Job {name!r}; use a chart and images of the same release."
        )
    job: Callable[[Sequence[str]], None] = resolve_name(f"flobc.ops.k8s_jobs.{JOBS[name]}")
    return job


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
