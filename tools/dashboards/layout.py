"""The parts of a Grafana dashboard. A row in Grafana has 24 columns."""

from dataclasses import dataclass
from typing import Literal

HALF = 12
THIRD = 8
QUARTER = 6
SIXTH = 4
SELECTED = 'namespace=~"$namespace", release=~"$release"'
LEDGERS_ONLY = 'job="ledger"'
VALIDATORS_ONLY = 'job="validator"'
CHAIN = "namespace, release"
"""The labels that identify a chain."""

COUNT = "none"
"""Grafana's unit that shows numbers as they are; its default would shorten block 3012 to "3 K"."""
PER_SECOND = "suffix:/s"

Kind = Literal["lines", "stack", "number", "present", "flag", "name"]
"""A ``number`` has its history behind it. ``present``, ``flag`` (yes or no) and ``name`` show only what holds now."""


@dataclass(frozen=True)
class Query:
    """A query, and the name of each of its series."""

    expr: str
    legend: str


@dataclass(frozen=True)
class Limit:
    """The threshold of an alert. The alert's runbook has the same name as the alert."""

    alert: str
    value: float
    below: bool = False


class Panel:
    """One panel.

    ``description``: what the panel shows, and which values are normal. ``unit``: Grafana's name for the unit.
    """

    def __init__(
        self,
        title: str,
        description: str,
        *queries: Query,
        unit: str = COUNT,
        limit: Limit | None = None,
        kind: Kind = "lines",
        width: int = THIRD,
        decimals: int | None = None,
    ) -> None:
        self.title = title
        self.description = description
        self.queries = queries
        self.unit = unit
        self.limit = limit
        self.kind = kind
        self.width = width
        self.decimals = decimals


class Row:
    """Panels with a common heading."""

    def __init__(self, title: str, *panels: Panel) -> None:
        self.title = title
        self.panels = panels


@dataclass(frozen=True)
class Dashboard:
    """One dashboard.

    ``uid``: its file name, and its address in Grafana. ``fits_screen``: whether it has low panels and no headings.
    ``found_by``: the metric that all of its releases have.
    """

    uid: str
    title: str
    description: str
    rows: tuple[Row, ...]
    fits_screen: bool = False
    found_by: str = "flobc_build_info"


def pick(metric: str, *matchers: str) -> str:
    """Return a selector for a metric in the chosen namespace and release."""
    return f"{metric}{{{', '.join((SELECTED, *matchers))}}}"


def rate(metric: str, *matchers: str) -> str:
    """Return a counter's increase per second."""
    return f"rate({pick(metric, *matchers)}[$__rate_interval])"


def increase(metric: str, *matchers: str) -> str:
    """Return a counter's increase per interval of the graph."""
    return f"increase({pick(metric, *matchers)}[$__rate_interval])"


def chain_max(expr: str, *labels: str) -> str:
    """Return a query for the maximum of ``expr`` in each chain. All services of a chain report the same value."""
    return f"max by ({', '.join((CHAIN, *labels))}) ({expr})"


def chain_state(gauge: str, *labels: str) -> str:
    """Return a gauge of the chain's state, from the one service with the newest block among those that export it.

    Services disagree while one of them catches up. Their maximum would then be an old value, and a join with their
    labels would fail.
    """
    service = f"on ({CHAIN}, instance)"
    newest = f"topk by ({CHAIN}) (1, {pick('flobc_height')} and {service} {gauge})"
    return chain_max(f"{gauge} and {service} {newest}", *labels)


def chain_config(*labels: str) -> str:
    """Return one series for each chain, with the value 1 and these labels of the configuration in force."""
    # After a Prometheus restart, a service's previous series has no staleness marker, and stays for five minutes.
    return f"topk by ({CHAIN}) (1, {chain_state(pick('flobc_config_info'), *labels)})"


def quantile(share: float, histogram: str, *labels: str, matchers: tuple[str, ...] = ()) -> str:
    """Return a quantile of a histogram by labels."""
    by = ", ".join((CHAIN, *labels, "le"))
    return f"histogram_quantile({share:g}, sum by ({by}) ({rate(histogram + '_bucket', *matchers)}))"


def number(
    title: str, description: str, expr: str, unit: str = COUNT, limit: Limit | None = None, decimals: int | None = None
) -> Panel:
    """Return a panel that shows a single large number."""
    return Panel(
        title, description, Query(expr, title), unit=unit, limit=limit, kind="number", width=SIXTH, decimals=decimals
    )
