"""The option ``--release``, with which a command reaches a chain or a site on Kubernetes."""

from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING

from flobc.cli.click_extensions import Decorator, bundle, option
from flobc.cli.shared_options import NAME
from flobc.config.value_types import text
from flobc.errors import UsageError

if TYPE_CHECKING:
    from flobc.adapters.kubernetes import HelmRelease, Release


@dataclass(frozen=True)
class ReleaseLocation:
    """A Helm release and the access to its cluster. ``name`` is None if the user gave no release."""

    name: str | None = None
    namespace: str | None = None
    kubeconfig: str | None = None
    context: str | None = None

    @cached_property
    def deployed(self) -> Release:
        """The release in its cluster. Creating this object sends no request to the cluster.

        Raises:
            UsageError: If there is no usable kubeconfig.
        """
        from flobc.adapters.kubernetes import Release, connect  # noqa: PLC0415 - optional package

        assert self.name is not None
        cluster = connect(self.kubeconfig, self.context)
        return Release(cluster, self.namespace or cluster.namespace, self.name)

    def build_helm(self, chart: str, timeout_s: float) -> HelmRelease:
        """Return the release for ``helm upgrade`` with this chart, which may take ``timeout_s``."""
        from flobc.adapters.kubernetes import HelmRelease  # noqa: PLC0415 - optional package

        release = self.deployed
        return HelmRelease(chart, release.name, release.namespace, timeout_s, self.kubeconfig, self.context)

    @property
    def is_site(self) -> bool:
        """Whether the user named the release of a site.

        Raises:
            FlobcError: If the release cannot be found.
        """
        return self.name is not None and self.deployed.is_site


def _locate(release_name: str | None, **access: str | None) -> ReleaseLocation:
    """Bundle the options. The value of ``--release`` is not called ``name``, because some commands have their own."""
    if release_name is None and any(access.values()):
        raise UsageError("--namespace, --kubeconfig and --context describe a release; give --release NAME too.")
    return ReleaseLocation(release_name, **access)


def declare_release_options(help: str) -> Decorator:
    """Declare ``--release`` and the access to its cluster. The command gets ``release: ReleaseLocation``."""
    section = "on Kubernetes"
    return bundle(
        "release",
        _locate,
        ("release_name", "namespace", "kubeconfig", "context"),
        option("--release", NAME, help, "release_name", section=section),
        option("--namespace", NAME, "its namespace (default: that of the context)", "-n", section=section),
        option("--kubeconfig", text("a path", metavar="FILE"), "the kubeconfig file, as for kubectl", section=section),
        option("--context", NAME, "context in the kubeconfig (default: the current one)", section=section),
    )
