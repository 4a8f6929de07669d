"""Compute when each node joins, leaves, crashes and returns, and when a partition cuts it off from the servers."""

import functools
from collections.abc import Callable
from dataclasses import dataclass

from flobc.config.run_parameters import ResolvedSettings
from flobc.ports.scheduler import Scheduler
from flobc.research.simulation.distributions import Exponential, draw
from flobc.research.simulation.network import Node, Span
from flobc.research.simulation.scenario import RateScenario, Scenario
from flobc.research.simulation.scenario_loader import list_nodes


@dataclass(frozen=True)
class ChurnActions:
    """What an engine does to a node when an event of the scenario happens.

    Attributes:
        start: Starts the node. It must ignore a node that already runs.
        leave: Stops the node in good order. It must ignore a node that is stopped.
        crash: Stops the node without notice. It must ignore a node that is stopped.
        admit: Lets the validators agree that a validator becomes a member.
        remove: Lets them agree that a node is no member any more.
    """

    start: Callable[[Node], None]
    leave: Callable[[Node], None]
    crash: Callable[[Node], None]
    admit: Callable[[Node], None]
    remove: Callable[[Node], None]


def plan_churn(scenario: Scenario, settings: ResolvedSettings, clock: Scheduler, actions: ChurnActions) -> None:
    """Schedule the scenario's events and repeated crashes on ``clock``."""

    def plan_crash(index: int, rate: RateScenario, node: Node, turn: int) -> None:
        """Schedule a node's next crash and restart. ``index`` is the rate's number; ``turn`` counts earlier crashes."""

        def crash() -> None:
            actions.crash(node)
            if rate.back_after is not None:
                pause_ms = draw(Exponential(mean=rate.back_after), settings.seed, "back after", index, str(node), turn)
                clock.call_later(pause_ms, restart)

        def restart() -> None:
            actions.start(node)
            plan_crash(index, rate, node, turn + 1)

        after_ms = draw(Exponential(mean=rate.crash_every), settings.seed, "crash", index, str(node), turn)
        clock.call_later(max(1, after_ms), crash)

    action_by_event = {
        "join": actions.start,
        "return": actions.start,
        "leave": actions.leave,
        "crash": actions.crash,
        "remove": actions.remove,
    }
    for index, event in enumerate(scenario.churn.events):
        for node in list_nodes(event, settings, "event", index):
            clock.call_later(event.at, functools.partial(action_by_event[event.what], node))
            if event.what == "join" and node.role == "validator":
                clock.call_later(event.at, functools.partial(actions.admit, node))

    for index, rate in enumerate(scenario.churn.rates):
        for node in list_nodes(rate, settings, "rate", index):
            plan_crash(index, rate, node, turn=0)


def list_cuts(scenario: Scenario, settings: ResolvedSettings) -> dict[Node, tuple[Span, ...]]:
    """Return, for each node, the time spans in which it cannot reach the servers. The earliest span comes first."""
    cuts: dict[Node, list[Span]] = {}
    for index, partition in enumerate(scenario.partitions):
        for node in list_nodes(partition, settings, "partition", index):
            cuts.setdefault(node, []).append((partition.from_, partition.to))
    return {node: tuple(sorted(spans)) for node, spans in cuts.items()}
