"""The options with which a command reads the chain of a Helm release, in place of PATH."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass

from flobc.cli.chain_location import ChainLocation
from flobc.cli.click_extensions import Decorator, bundle, option
from flobc.cli.shared_options import NAME
from flobc.config.value_types import text
from flobc.errors import UsageError
from flobc.ops.polling import wait_until

_LEDGER_PORT = 7000


@dataclass(frozen=True)
class ReleaseLocation:
    """A Helm release and the access to its cluster. ``name`` is None if the user gave no release."""

    name: str | None = None
    namespace: str | None = None
    kubeconfig: str | None = None
    context: str | None = None

    @contextmanager
    def forward(self, location: ChainLocation, wait_s: float) -> Iterator[ChainLocation]:
        """Context manager: yield the release's ledgers at a local address, or ``location`` if there is no release.

        **Raises** UsageError if the options contradict each other, or if the release has no ledgers. **Raises**
        TransientError if no ledger is ready within ``wait_s``.
        """
        if self.name is None:
            if self != ReleaseLocation():
                raise UsageError("--namespace, --kubeconfig and --context describe a release; give --release NAME too.")
            yield location
            return
        if location.given is not None:
            raise UsageError(f"{location.given} and --release both name a chain; give one of them.")
        from flobc.adapters.kubernetes import PodForward, connect, require_ledgers  # noqa: PLC0415 - optional package

        cluster = connect(self.kubeconfig, self.context)
        namespace = self.namespace or "default"
        require_ledgers(cluster, namespace, self.name)
        forward = PodForward(cluster, namespace, self.name, "ledger", _LEDGER_PORT)
        with ExitStack() as stack:
            if wait_s:
                wait_until(lambda: stack.enter_context(forward), "a ledger", wait_s)
            else:
                stack.enter_context(forward)
            yield dataclasses.replace(location, given=forward.address)


def _locate(release_name: str | None, **access: str | None) -> ReleaseLocation:
    """The option's value has another name than the field, because commands have a ``name`` of their own."""
    return ReleaseLocation(release_name, **access)


def declare_release_options(help: str, section: str) -> Decorator:
    """Declare ``--release`` and the access to its cluster. The command gets ``release: ReleaseLocation``."""
    return bundle(
        "release",
        _locate,
        ("release_name", "namespace", "kubeconfig", "context"),
        option("--release", NAME, help, "release_name", section=section),
        option("--namespace", NAME, "its namespace (default: default)", "-n", section=section),
        option("--kubeconfig", text("a path", metavar="FILE"), "the kubeconfig file, as for kubectl", section=section),
        option("--context", NAME, "context in the kubeconfig (default: the current one)", section=section),
    )


release_options = declare_release_options("a Helm release with ledgers", "a chain on Kubernetes (in place of PATH)")
