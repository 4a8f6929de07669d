"""The Kubernetes API: scale and measure a release, reach its pods, store its Jobs' objects, run a site's studies."""

from flobc.adapters.kubernetes.client import Cluster, PodForward, connect
from flobc.adapters.kubernetes.release import Release
from flobc.adapters.kubernetes.scaler import HelmRelease, KubernetesScaler, PodMeter

__all__ = ["Cluster", "HelmRelease", "KubernetesScaler", "PodForward", "PodMeter", "Release", "connect"]
