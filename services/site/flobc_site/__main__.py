"""The program of a site on a machine. ``flobc site run`` checks its options, and then becomes this program."""

import os
import sys
from argparse import ArgumentParser
from pathlib import Path

from flobc.errors import UsageError
from flobc.extras import exiting_without_extras

PROGRAM = "flobc-site"

with exiting_without_extras(PROGRAM, "services"):
    from flobc.adapters.filesystem.site_requests import SiteFiles
    from flobc.studies.site.directory import SiteDirectory, load_document
    from flobc.study_proof.federation import FederationFile
    from flobc_site.proxy import build_proxy
    from flobc_site.sandbox import LocalRunner, precompiling_numba_kernels
    from flobc_site.service import exiting_on_error, run_site


def build_parser() -> ArgumentParser:
    """Return the parser of the program's arguments."""
    parser = ArgumentParser(PROGRAM, description="Run a site on this machine.")
    parser.add_argument("--dir", required=True, type=Path, help="the site's directory")
    parser.add_argument("--federation", type=Path, help="the federation's file (default: as at the last start)")
    parser.add_argument("--id", type=bytes.fromhex, help="the federation's id")
    parser.add_argument("--metrics", default="", help="serve the site's metrics at this address")
    return parser


@exiting_on_error()
def main() -> None:
    """Run the site until SIGTERM or SIGINT."""
    arguments = build_parser().parse_args()
    directory = SiteDirectory(arguments.dir)
    federation = (
        load_document(FederationFile, arguments.federation) if arguments.federation else directory.find_federation()
    )
    if federation is None or (arguments.federation and not arguments.id):
        raise UsageError("To join its federation, the site needs both --federation and --id.")

    proxy = build_proxy(directory, federation)
    runner = LocalRunner(directory, proxy, secrets=_list_kafka_secrets())
    _warn_if_no_sandbox(directory, runner)

    # A background process compiles the numerical kernels once, so that each study need not compile them again.
    with precompiling_numba_kernels():
        inbox = SiteFiles(directory.root)
        run_site(directory, federation, arguments.id or federation.id, runner, inbox, metrics_address=arguments.metrics)


def _warn_if_no_sandbox(directory: SiteDirectory, runner: LocalRunner) -> None:
    """Warn the operator if the policy turns the sandbox off, or if the sandbox does not work on this machine."""
    if directory.load_policy().sandbox == "none":
        _warn(
            "With sandbox: none, approved code can read the site's key and all its data sets, and send them anywhere."
        )
    elif runner.sandbox_problem is not None:
        _warn(f"The site declines all studies with code, because {runner.sandbox_problem}.")


def _list_kafka_secrets() -> list[Path]:
    """Return the files with the site's credentials for Kafka, which a sandbox must hide."""
    values = (os.environ.get(f"FLOBC_KAFKA_{name}") for name in ("PASSWORD_FILE", "TOKEN_FILE", "KEY"))
    return [Path(value) for value in values if value]


def _warn(sentence: str) -> None:
    print(f"{PROGRAM}: warning: {sentence}", file=sys.stderr, flush=True)


if __name__ == "__main__":
    main()
