"""How long each trainer needs for a training, and which trainers are stragglers."""

from collections.abc import Sequence

from flobc.config.attack_notation import find_node
from flobc.errors import UsageError
from flobc.node.seeds import Durations, derive_bits
from flobc.protocol.parameter_fields import PPM
from flobc.research.simulation.distributions import draw, draw_share
from flobc.research.simulation.scenario import SpeedsScenario


class Speeds:
    """The durations of trainings. Each trainer has its own mean, and its single trainings vary around it.

    Args:
        scenario: The distribution of the means, and the groups of stragglers.
        trainers: The number of trainers.
        seed: The run's seed, from which all durations follow.
        sites: The name of each trainer's site, by which a scenario can name stragglers.

    Raises:
        UsageError: If a straggler's name is unknown or repeated.
    """

    def __init__(self, scenario: SpeedsScenario, trainers: int, seed: int, sites: Sequence[str] = ()) -> None:
        self._scenario = scenario
        self._seed = seed
        self._factors = _choose_stragglers(scenario, trainers, seed, sites)
        self.durations = Durations(
            seed,
            spread_ppm=scenario.variation,
            score_ms=scenario.scoring,
            evaluate_ms=scenario.evaluating,
            aggregate_ms=scenario.aggregating,
            per_update_us=scenario.per_update,
            per_validator_us=scenario.per_validator,
        )

    def get_mean_ms(self, trainer: int) -> float:
        """Return the mean duration of this trainer's trainings."""
        mean_ms = draw(self._scenario.training, self._seed, "speed", trainer)
        return max(1, mean_ms) * self._factors.get(trainer, 1.0)

    def draw_training_ms(self, trainer: int, *labels: object) -> int:
        """Return the duration of one training; the same labels give the same duration."""
        spread = self._scenario.variation / PPM * (2 * draw_share(self._seed, "training", trainer, *labels) - 1)
        return max(1, round(self.get_mean_ms(trainer) * (1 + spread)))


def _choose_stragglers(scenario: SpeedsScenario, trainers: int, seed: int, sites: Sequence[str]) -> dict[int, float]:
    """Return the slowdown factor of each straggler, by its number."""
    shuffled_numbers = sorted(range(trainers), key=lambda number: (derive_bits(seed, "straggler", number), number))

    # Groups that name their trainers come first, so that a random share takes only the others.
    factors: dict[int, float] = {}
    for group in sorted(scenario.stragglers, key=lambda group: not group.trainers):
        unassigned_numbers = [index for index in shuffled_numbers if index not in factors]
        named_numbers = [find_node(name, trainers, "trainer", sites) for name in group.trainers]
        for index in named_numbers or unassigned_numbers[: group.count_trainers(trainers)]:
            if index in factors:
                raise UsageError(f"speeds.stragglers names trainer {index} twice, but it has one speed; name it once.")
            factors[index] = group.factor
    return factors
