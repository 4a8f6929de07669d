"""The program in a site's pod. The chart ``flobc-site`` gives its arguments, and mounts the folders named here."""

import json
from argparse import ArgumentParser
from pathlib import Path

from flobc.adapters.kubernetes import connect
from flobc.adapters.kubernetes.sites import ConfigMapInbox, serving_files
from flobc.adapters.kubernetes.study_pods import PodRunner, SitePod
from flobc.host.listeners import listen
from flobc.ports.sites import CLOSED_PORT, PROXY_PORT
from flobc.studies.site.directory import POLICY, SECRETS, SiteDirectory, load_document
from flobc.study_proof.federation import FederationFile
from flobc_site.proxy import build_proxy
from flobc_site.service import exiting_on_error, run_site
from flobc_site.tunnels import Tunnels

_ROOT = Path("/site")
_CONFIG = Path("/config")
_SECRETS = Path("/secrets")
_METRICS = "[::]:9100"


def build_parser() -> ArgumentParser:
    """Return the parser of the program's arguments."""
    parser = ArgumentParser("flobc-site", description="Run a site in a pod of the Helm chart flobc-site.")
    parser.add_argument("--id", required=True, type=bytes.fromhex, help="the federation's id")
    parser.add_argument("--release", required=True, help="the name of the Helm release")
    parser.add_argument("--namespace", required=True, help="the release's namespace")
    parser.add_argument("--pod", required=True, help="the name of this pod, which owns the pods of studies")
    parser.add_argument("--uid", required=True, help="the uid of this pod")
    parser.add_argument("--ip", required=True, help="the IP address of this pod, at which studies reach its proxy")
    return parser


@exiting_on_error()
def main() -> None:
    """Run the site until SIGTERM."""
    arguments = build_parser().parse_args()
    directory = SiteDirectory(_ROOT, policy=_CONFIG / POLICY, secrets=_SECRETS / SECRETS)
    federation = load_document(FederationFile, _CONFIG / "federation.json")
    template = json.loads((_CONFIG / "study-pod.json").read_bytes())
    cluster = connect()

    proxy = build_proxy(directory, federation)
    tunnels = Tunnels()
    tunnels.serve(listen(arguments.ip, PROXY_PORT), proxy.handle)  # not on localhost, where port-forwards arrive
    tunnels.serve(listen(arguments.ip, CLOSED_PORT), lambda _: None)  # ``pod_entry.py`` probes this port

    pod = SitePod(arguments.namespace, arguments.pod, arguments.uid, arguments.ip, _ROOT)
    runner = PodRunner(cluster, pod, template, proxy)
    inbox = ConfigMapInbox(cluster, arguments.namespace, arguments.release)
    with serving_files(directory.public):
        run_site(directory, federation, arguments.id, runner, inbox, _METRICS)


if __name__ == "__main__":
    main()
