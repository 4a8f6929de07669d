"""What a service's metrics say, as Prometheus would read them."""

from prometheus_client import generate_latest
from prometheus_client.parser import text_string_to_metric_families

from flobc.adapters.prometheus import Metrics

Samples = dict[tuple[str, tuple[tuple[str, str], ...]], float]


def scrape(metrics: Metrics) -> Samples:
    """Every sample by name and labels. Not over HTTP, because stopping the server takes half a second."""
    return parse_samples(generate_latest(metrics._registry).decode())


def parse_samples(text: str) -> Samples:
    """Every sample of Prometheus's text format by name and labels."""
    return {
        (sample.name, tuple(sorted(sample.labels.items()))): sample.value
        for family in text_string_to_metric_families(text)
        for sample in family.samples
    }


def add_up(samples: Samples, name: str, **labels: str) -> float:
    """The sum of all samples of a name that have these labels."""
    wanted = set(labels.items())
    return sum(value for (actual, has), value in samples.items() if actual == name and wanted <= set(has))
