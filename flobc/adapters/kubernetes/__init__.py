"""Scales and measures a Helm release, connects to its pods, and runs a site's studies, through the Kubernetes API."""

from flobc.adapters.kubernetes.client import Cluster, PodForward, connect
from flobc.adapters.kubernetes.release import Release
from flobc.adapters.kubernetes.scaler import HelmRelease, KubernetesScaler, PodMeter

__all__ = ["Cluster", "HelmRelease", "KubernetesScaler", "PodForward", "PodMeter", "Release", "connect"]
