"""The measurements of the benchmark, and the rows of its table."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import partial

from bench.pause.distance import measure_distant_rounds
from bench.pause.system import Setup, System, measure_rounds, measure_training
from bench.support.delayed_link import Distance

Results = Mapping[str, Mapping[str, float]]
"""The numbers of one pass for FLoBC or a peer, by the name of the measurement and then by key."""

NO_SHA = {"OPENSSL_ia32cap": ":~0x20000000"}
"""Hides the SHA instructions of x86 from OpenSSL, which computes SHA-256 for Python."""

LARGE = System(
    "waiting.py:large",
    trainers=2,
    validators=1,
    options="--codec sign",
    rounds=2,
    warm_up_rounds=2,  # so that the checkpoint after block 16 is complete two rounds before the end
    environment={"TRAINING_S": "0.5"},
    model_bytes=4 * 124_000_000,
)
MEDIUM = System(
    "waiting.py:medium",
    trainers=4,
    validators=4,
    options="--codec sign",
    rounds=4,
    environment={"TRAINING_S": "0.1"},
    model_bytes=4 * 11_000_000,
)
RESNET = System(
    "resnet.py:task",
    trainers=1,
    validators=1,
    options="--codec sparse:density=0.125",
    rounds=1,
    warm_up_rounds=2,  # the pause after the first training includes the validator's first use of torch
)
SHORT_RESNET = replace(RESNET, options=f"{RESNET.options} --steps 20", warm_up_rounds=1, rounds=7)
"""A single training of a second varies by a tenth with what else runs, so the median of several counts."""
PACED = System("paced.py:task", trainers=2, validators=1, options="--sync bsp", rounds=3)

FAR = Distance(round_trip_s=0.08, bits_per_s=1e9)
# In the warm-up, connections are opened, and the sender's window grows.
TINY = System("synthetic:parameters=1000", 4, 4, "", rounds=8, warm_up_rounds=3)
UPLOAD = System("synthetic:parameters=4000000", 1, 1, "--codec float32", rounds=3)

MEASUREMENTS: dict[str, Callable[[Setup], Mapping[str, float]]] = {
    "large": partial(measure_rounds, LARGE),
    "medium": partial(measure_rounds, MEDIUM),
    "medium-no-sha": partial(measure_rounds, replace(MEDIUM, environment={**MEDIUM.environment, **NO_SHA})),
    "resnet": partial(measure_training, RESNET),
    "one-core": partial(measure_training, SHORT_RESNET),
    "two-cores": partial(measure_training, replace(SHORT_RESNET, environment={"OMP_NUM_THREADS": "2"})),
    "bsp": partial(measure_rounds, PACED),
    "ssp": partial(measure_rounds, replace(PACED, options="--sync ssp")),
    "far-upload": partial(measure_distant_rounds, UPLOAD, FAR),
    "far-tiny": partial(measure_distant_rounds, TINY, FAR),
}

PEER_OPTIONS = {
    "large": "--parameters 124000000 --workers 2",
    "medium": "--parameters 11000000 --workers 4",
}
"""The options of ``peers/diloco.py`` that match a measurement."""


@dataclass(frozen=True)
class Row:
    """One number of a measurement, or its ratio to the same number of the measurement ``divisor``."""

    label: str
    measurement: str
    key: str
    divisor: str | None = None

    def list_measurements(self) -> list[str]:
        return [self.measurement] if self.divisor is None else [self.measurement, self.divisor]

    def compute(self, results: Results) -> float | None:
        """Return the row's value in one pass, or None if it was not measured."""
        values = [results.get(name, {}).get(self.key) for name in self.list_measurements()]
        if None in values:
            return None
        return values[0] if self.divisor is None else values[0] / values[1]


ROWS = (
    Row("124 M, 2:1: pause, s", "large", "pause_s"),
    Row("124 M, 2:1: CPU time of the system, s", "large", "cpu_s"),
    Row("124 M, 2:1: a validator's peak memory, MiB", "large", "validator_peak_mib"),
    Row("124 M, 2:1: a validator's writes, MB", "large", "validator_written_mb"),
    Row("11 M, 4:4: pause, s", "medium", "pause_s"),
    Row("11 M, 4:4: CPU time of the system, s", "medium", "cpu_s"),
    Row("the same without SHA instructions, s", "medium-no-sha", "cpu_s"),
    Row("ResNet-18, 1:1: time spent training, %", "resnet", "training_percent"),
    Row("ResNet-18, 1:1: speed with two cores / with one", "one-core", "training_s", divisor="two-cores"),
    Row("equal trainers: a block under ssp / under bsp", "ssp", "block_s", divisor="bsp"),
    Row("80 ms, 1 Gbit/s: upload of 16 MB, s", "far-upload", "upload_s"),
    Row("80 ms, 1 Gbit/s: pause with updates and steps of 16 MB, 1:1, s", "far-upload", "pause_s"),
    Row("80 ms, 1 Gbit/s: pause of a tiny model, 4:4, s", "far-tiny", "pause_s"),
)
