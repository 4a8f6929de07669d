"""Scales a Helm release of the chart, measures its CPU usage, and connects to its pods, through the Kubernetes API."""

from flobc.adapters.kubernetes.client import Cluster, PodForward, connect, require_ledgers
from flobc.adapters.kubernetes.scaler import HelmRelease, KubernetesScaler, PodMeter

__all__ = ["Cluster", "HelmRelease", "KubernetesScaler", "PodForward", "PodMeter", "connect", "require_ledgers"]
