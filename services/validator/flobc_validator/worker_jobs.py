"""The jobs that a validator sends to its worker processes. A job's name is its label in ``flobc_job_seconds``.

The service's own process imports this module only to name the jobs, so it loads neither torch nor a task.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from flobc.chain.validator_journal import CertifiedRound
from flobc.errors import DataError, FlobcError, MachineError, TransientError
from flobc.host.process_memory import collecting_rarely
from flobc.learning.task_api.trigger_results import TriggerResult
from flobc.ports.telemetry import within
from flobc.protocol.blocks import Body, Header
from flobc.protocol.consensus.state import ClosedRound
from flobc.protocol.genesis import Genesis
from flobc.protocol.messages import Measurement, RoundResult, UpdateHeader, Vote
from flobc.protocol.params import ChainParams
from flobc.protocol.roles.duty_types import Assess, BaseEvaluation, EvaluateBase, ScoreUpdate
from flobc.runtime.settings import ValidatorSettings

if TYPE_CHECKING:
    from flobc.learning.task_api.task import Vector
    from flobc.node.round_results import Summand
    from flobc.numerics.directions import Reference
    from flobc.numerics.numba_support import Float64s
    from flobc_validator.scoring_worker import ScoringWorker

RETRY_S = 1.0


class NoLoss(FlobcError):
    """The model cannot be evaluated on the validator's shard."""


class RoundInputs(NamedTuple):
    """All that determines a round's model."""

    params: ChainParams
    body: Body
    parent: Header
    restart: bool


_worker: ScoringWorker
"""Exists only in a worker process, where the functions below run."""


@collecting_rarely()
def begin(settings: ValidatorSettings, genesis: Genesis) -> None:
    """Load the worker's task and shard. If that fails, the pool raises the UsageError again for every job."""
    from flobc_validator.scoring_worker import start_worker  # noqa: PLC0415 - not in the service's process

    global _worker  # noqa: PLW0603 - the state of this worker
    _worker = start_worker(settings, genesis)


def run[T](trace: str, settled: Sequence[frozenset[bytes]], work: Callable[..., T], *arguments: object) -> T:
    """Evict the ``settled`` updates, and run a job within a trace of the parent process."""
    try:
        with within(trace):
            for updates in settled:
                _worker.engine.updates.drop(updates)
            return work(*arguments)
    except (TransientError, DataError, OSError) as error:
        raise TransientError(f"A scoring process cannot continue now: {error}", RETRY_S) from error


def prepare() -> tuple[bool, int, str | None]:
    """Return whether the worker has triggers, its ``steps_per_model``, and why it does not use the common examples."""
    return bool(_worker.probes), _worker.steps_per_model, _worker.why_unused


def catch_up(rounds: Sequence[CertifiedRound]) -> bool:
    """Compute the vectors of the last round if that is possible, and return whether the worker has them."""
    with suppress(TransientError):  # the next job fetches them instead
        _worker.rounds.catch_up(rounds)
    return _worker.rounds.has_vectors(rounds[-1].block.header)


def store_checkpoint(rounds: Sequence[CertifiedRound]) -> None:
    """Compute the vectors of the last round, and store them."""
    _worker.rounds.catch_up(rounds)
    _worker.rounds.store_checkpoint()


def save(digests: frozenset[bytes]) -> None:
    """Store those of these vectors that are only in memory."""
    _worker.vectors.save(digests)


def evaluate(duty: EvaluateBase) -> BaseEvaluation:
    """Evaluate a certified model, or raise NoLoss if that is impossible on this shard."""
    _worker.computed_tensors.check()
    try:
        return _worker.scorer.evaluate(duty)
    except (DataError, MachineError) as error:
        _worker.engine.models.get(duty.model)  # raises DataError again if another validator's answer was the cause
        raise NoLoss(str(error)) from error


def explain() -> str:
    """Return why the newest model has no finite loss on the shard."""
    try:
        place = _worker.find_nonfinite_value()
    except (FlobcError, OSError) as error:  # a retry would delay the evaluation, and with it all votes
        return f"its scores are all 0. The cause is unknown, because its data cannot be searched ({error})."

    if place is not None:
        return f"its scores are all 0, because {place}; fill in that value, or remove the example."
    return "its scores are all 0, because the model has no finite loss on its shard, although all its data is finite."


def score(duties: Sequence[ScoreUpdate], elapsed_ms: int) -> list[Vote | None]:
    """Return a vote for each update, or None if the model or payload is missing."""
    return _worker.scorer.score(duties, elapsed_ms)


def drop_sessions() -> None:
    """Forget the session secrets of deleted reading keys (PRIV-7)."""
    _worker.engine.reader.drop_old_sessions()


def list_summands(round_inputs: RoundInputs) -> list[Summand]:
    """Return the terms of the round's sum, or none if the workers need not add them."""
    return _worker.engine.list_summands(
        round_inputs.params, round_inputs.body, round_inputs.parent, restart=round_inputs.restart
    )


def find_peaks(summands: Sequence[Summand]) -> Vector:
    """Return each coordinate's largest magnitude in this worker's updates."""
    return _worker.engine.compute_peaks(summands)


def add(summands: Sequence[Summand], peaks: Sequence[Vector]) -> Float64s:
    """Return the exact sum of this worker's updates, given the peaks of all workers."""
    return _worker.engine.compute_partial_sum(summands, peaks)


def combine(round_inputs: RoundInputs, peaks: Sequence[Vector], sums: Sequence[Float64s]) -> None:
    """Compute the round's model from the sums of all workers, and cache it."""
    _worker.engine.build_round(
        round_inputs.params, round_inputs.body, round_inputs.parent, restart=round_inputs.restart, sums=(peaks, sums)
    )


def build_reference(duty: Assess) -> Reference:
    """Return the direction with which the workers compare their updates."""
    return _worker.scorer.build_reference(duty)


def compare(headers: Sequence[UpdateHeader], reference: Reference) -> list[list[float]]:
    """Return the cosines of this worker's updates with the reference."""
    return list(_worker.engine.updates.compute_cosines(headers, reference).tolist())


def assess(duty: Assess, cosines: list[list[float]] | None) -> Measurement:
    """Return the measurement for a pass of joint scoring. Without ``cosines``, this worker computes them."""
    _worker.rounds.require_current(duty.parent)
    return _worker.scorer.assess(duty, cosines)


def measure_triggers(model: bytes) -> list[TriggerResult]:
    """Return what the validator's triggers do to a certified model."""
    return _worker.measure_triggers(model)


def read_boxes(headers: tuple[UpdateHeader, ...]) -> list[bytes]:
    """Return the first chunk of each masked update."""
    return _worker.scorer.read_boxes(headers)


def aggregate(closed: ClosedRound, parent: Header) -> RoundResult:
    """Aggregate a closed round, and store its step."""
    _worker.rounds.require_current(parent)
    return _worker.scorer.aggregate(closed, parent)
