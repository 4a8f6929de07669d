"""Compute when each node runs, how fast it is, and when it cannot reach the servers."""

from __future__ import annotations

import functools
from collections.abc import Callable

from flobc.config.run_settings import RunSettings
from flobc.node.seeds import Durations, derive_bits
from flobc.ports.scheduler import Scheduler
from flobc.protocol.parameter_fields import PPM
from flobc.simulation.distributions import Exponential, draw, draw_share
from flobc.simulation.network import Node, Span
from flobc.simulation.scenario import RateScenario, Scenario, SpeedsScenario
from flobc.simulation.scenario_loader import list_nodes


def plan_churn(
    scenario: Scenario,
    settings: RunSettings,
    clock: Scheduler,
    start: Callable[[Node], None],
    end: Callable[[Node], None],
) -> None:
    """Schedule all starts and stops of nodes.

    The function ``start`` must ignore nodes that already run. The function ``end`` must ignore nodes that are stopped.
    """

    def plan_crash(index: int, rate: RateScenario, node: Node, turn: int) -> None:
        def crash() -> None:
            end(node)
            if rate.back_after is not None:
                pause_ms = draw(Exponential(rate.back_after), settings.seed, "back after", index, str(node), turn)
                clock.call_later(pause_ms, come_back)

        def come_back() -> None:
            start(node)
            plan_crash(index, rate, node, turn + 1)

        after_ms = draw(Exponential(rate.crash_every), settings.seed, "crash", index, str(node), turn)
        clock.call_later(max(1, after_ms), crash)

    for index, event in enumerate(scenario.churn.events):
        act = start if event.what in ("join", "return") else end
        for node in list_nodes(event, settings, "event", index):
            clock.call_later(event.at, functools.partial(act, node))
    for index, rate in enumerate(scenario.churn.rates):
        for node in list_nodes(rate, settings, "rate", index):
            plan_crash(index, rate, node, 0)


def list_cuts(scenario: Scenario, settings: RunSettings) -> dict[Node, tuple[Span, ...]]:
    """Return, for each node, the time spans in which it cannot reach the servers. The earliest span comes first."""
    cuts: dict[Node, list[Span]] = {}
    for index, partition in enumerate(scenario.partitions):
        for node in list_nodes(partition, settings, "partition", index):
            cuts.setdefault(node, []).append((partition.from_, partition.to))
    return {node: tuple(sorted(spans)) for node, spans in cuts.items()}


class Speeds:
    """The durations of trainings.

    Each trainer has its own mean duration, and its single trainings vary around this mean.
    """

    def __init__(self, scenario: SpeedsScenario, trainers: int, seed: int) -> None:
        self._scenario = scenario
        self._seed = seed
        self._factors = _choose_stragglers(scenario, trainers, seed)
        self.durations = Durations(
            seed,
            score_ms=scenario.scoring,
            evaluate_ms=scenario.evaluating,
            aggregate_ms=scenario.aggregating,
        )

    def get_mean_ms(self, trainer: int) -> float:
        """Return the mean duration of this trainer's trainings."""
        mean_ms = draw(self._scenario.training, self._seed, "speed", trainer)
        return max(1, mean_ms) * self._factors.get(trainer, 1.0)

    def draw_training_ms(self, trainer: int, *labels: object) -> int:
        """Return the duration of one training; the same labels give the same duration."""
        spread = self._scenario.variation / PPM * (2 * draw_share(self._seed, "training", trainer, *labels) - 1)
        return max(1, round(self.get_mean_ms(trainer) * (1 + spread)))


def _choose_stragglers(scenario: SpeedsScenario, trainers: int, seed: int) -> dict[int, float]:
    """Return the slowdown factor of each straggler. No trainer is in two groups of stragglers."""
    ranked = sorted(range(trainers), key=lambda number: (derive_bits(seed, "straggler", number), number))
    factors: dict[int, float] = {}
    start = 0
    for group in scenario.stragglers:
        stop = min(trainers, start + (trainers * group.share + PPM // 2) // PPM)
        factors.update(dict.fromkeys(ranked[start:stop], group.factor))
        start = stop
    return factors
