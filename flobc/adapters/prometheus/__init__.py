"""Metrics for Prometheus: the list of all metrics, and the endpoint that serves them."""

from flobc.adapters.prometheus.definitions import CATALOGUE, Metric
from flobc.adapters.prometheus.metrics import Metrics

__all__ = ["CATALOGUE", "Metric", "Metrics"]
