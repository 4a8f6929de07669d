"""The program in a site's pod. The chart ``flobc-site`` gives its arguments, and mounts the folders named here."""

from __future__ import annotations

import json
from argparse import ArgumentParser
from pathlib import Path

from flobc.adapters.kubernetes import connect
from flobc.adapters.kubernetes.sites import ConfigMapInbox, serving_files
from flobc.adapters.kubernetes.study_pods import PodRunner, SitePod
from flobc.site.directory import POLICY, SECRETS, SiteDirectory, load_document
from flobc.studies.federation import FederationFile
from flobc_site.service import exiting_on_error, run_site

_ROOT = Path("/site")
_CONFIG = Path("/config")
_SECRETS = Path("/secrets")
_METRICS = "0.0.0.0:9100"


def build_parser() -> ArgumentParser:
    """Return the parser of the program's arguments."""
    parser = ArgumentParser("flobc-site", description="Run a site in a pod of the Helm chart flobc-site.")
    parser.add_argument("--id", required=True, type=bytes.fromhex, help="the federation's id")
    parser.add_argument("--release", required=True, help="the name of the Helm release")
    parser.add_argument("--namespace", required=True, help="the release's namespace")
    parser.add_argument("--pod", required=True, help="the name of this pod, which owns the pods of studies")
    parser.add_argument("--uid", required=True, help="the uid of this pod")
    return parser


@exiting_on_error()
def main() -> None:
    """Run the site until SIGTERM."""
    given = build_parser().parse_args()
    directory = SiteDirectory(_ROOT, policy=_CONFIG / POLICY, secrets=_SECRETS / SECRETS)
    federation = load_document(FederationFile, _CONFIG / "federation.json")
    template = json.loads((_CONFIG / "study-pod.json").read_bytes())
    cluster = connect()
    runner = PodRunner(cluster, SitePod(given.namespace, given.pod, given.uid, _ROOT), template)
    inbox = ConfigMapInbox(cluster, given.namespace, given.release)
    with serving_files(directory.public):
        run_site(directory, federation, given.id, runner, inbox, _METRICS)


if __name__ == "__main__":
    main()
