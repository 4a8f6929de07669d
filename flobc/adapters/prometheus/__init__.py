"""Metrics for Prometheus: the list of all metrics, and the endpoint that serves them."""

from flobc.adapters.prometheus.exporter import Metrics
from flobc.adapters.prometheus.metric_definitions import CATALOGUE, Metric

__all__ = ["CATALOGUE", "Metric", "Metrics"]
