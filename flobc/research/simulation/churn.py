"""Compute when each node joins, leaves, crashes and returns, and when a partition cuts it off from the servers."""

from __future__ import annotations

import functools
from collections.abc import Callable

from flobc.config.run_parameters import ResolvedSettings
from flobc.ports.scheduler import Scheduler
from flobc.research.simulation.distributions import Exponential, draw
from flobc.research.simulation.network import Node, Span
from flobc.research.simulation.scenario import RateScenario, Scenario
from flobc.research.simulation.scenario_loader import list_nodes


def plan_churn(
    scenario: Scenario,
    settings: ResolvedSettings,
    clock: Scheduler,
    start: Callable[[Node], None],
    end: Callable[[Node, bool], None],
    change_members: Callable[[Node, bool], None],
) -> None:
    """Schedule all starts and stops of nodes.

    The function ``start`` must ignore nodes that already run. The function ``end`` must ignore nodes that are stopped.
    It is called with True for a node that leaves, and with False for one that crashes.
    ``change_members`` is called with True for a node that joins, and with False for one that must be removed.
    """

    def plan_crash(index: int, rate: RateScenario, node: Node, turn: int) -> None:
        def crash() -> None:
            end(node, False)
            if rate.back_after is not None:
                pause_ms = draw(Exponential(mean=rate.back_after), settings.seed, "back after", index, str(node), turn)
                clock.call_later(pause_ms, come_back)

        def come_back() -> None:
            start(node)
            plan_crash(index, rate, node, turn + 1)

        after_ms = draw(Exponential(mean=rate.crash_every), settings.seed, "crash", index, str(node), turn)
        clock.call_later(max(1, after_ms), crash)

    for index, event in enumerate(scenario.churn.events):
        for node in list_nodes(event, settings, "event", index):
            if event.what in ("join", "return"):
                clock.call_later(event.at, functools.partial(start, node))
            elif event.what != "remove":
                clock.call_later(event.at, functools.partial(end, node, event.what == "leave"))
            if event.what == "remove" or (event.what == "join" and node.role == "validator"):
                clock.call_later(event.at, functools.partial(change_members, node, event.what == "join"))
    for index, rate in enumerate(scenario.churn.rates):
        for node in list_nodes(rate, settings, "rate", index):
            plan_crash(index, rate, node, 0)


def list_cuts(scenario: Scenario, settings: ResolvedSettings) -> dict[Node, tuple[Span, ...]]:
    """Return, for each node, the time spans in which it cannot reach the servers. The earliest span comes first."""
    cuts: dict[Node, list[Span]] = {}
    for index, partition in enumerate(scenario.partitions):
        for node in list_nodes(partition, settings, "partition", index):
            cuts.setdefault(node, []).append((partition.from_, partition.to))
    return {node: tuple(sorted(spans)) for node, spans in cuts.items()}
