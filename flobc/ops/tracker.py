"""The program ``python -m flobc.ops.tracker``, which sends a running chain's rounds to experiment trackers.

Theory of operation: it reads certified blocks from the ledgers, and has no key and no data. So a tracker that is slow
or down never holds up the training, and gets the missing rounds later. A tracker's run ends when the training does. It
ends as failed when the chain has stood still for as long as the alert ChainStalled allows, and continues with the next
block.
"""

import logging
import time
from collections.abc import Callable, Mapping
from contextlib import closing
from dataclasses import replace

from flobc.adapters.experiment_trackers import Status
from flobc.analysis.health import compute_stall_s, judge_health
from flobc.analysis.problem_notices import read_watch
from flobc.chain.annotations import Annotations
from flobc.chain.offchain_metadata import load_sites_file
from flobc.chain.readers import ChainReader
from flobc.chain.readers.remote_ledgers import watch_ledgers
from flobc.config.parameters import PARAMETERS
from flobc.errors import FlobcError, NotFoundError
from flobc.preparation.resolve import describe_settings, read_stated_settings
from flobc.protocol.consensus.node_names import get_names
from flobc.protocol.genesis import Genesis
from flobc.protocol.params import ChainParams
from flobc.protocol.roles.light_client import require_certified
from flobc.protocol.trust_policies import compute_trust_shares
from flobc.report.tracked_metrics import TrackedRound
from flobc.report.tracking import TrackedRun, TrackerError
from flobc.runtime.event_loop import EventLoop
from flobc.runtime.main import run_service
from flobc.runtime.problems import ProblemFile
from flobc.runtime.settings import TrackerSettings, split_addresses
from flobc.runtime.study_guard import load_chain

PROGRAM = "flobc-tracker"
DESCRIPTION = "Sends the rounds of a chain to TensorBoard, MLflow or Weights & Biases, from the data of ledgers."
POLL_S = 1.0
RETRY_S = 30.0
"""How long a tracker that has failed is left alone. Its library has already repeated the call."""
SILENT_ROUNDS = 3
"""A chain whose rounds outlast its timeouts stands still only after this many usual rounds."""
BLOCKS_PER_STEP = 20
"""A tracker that is far behind gets this many rounds at a time, so that a signal stops the program soon."""

logger = logging.getLogger("flobc.ops.tracker")  # as a program, its name is __main__


class ChainTracker:
    """Keeps one tracker's run at the state of a chain.

    Args:
        run: The chain's run in the tracker.
        reader: Reads the chain as it is now.
        annotations: The sites, and the height at which the training ends.
        clock: Gives the time in seconds.
    """

    def __init__(
        self,
        run: TrackedRun,
        reader: ChainReader,
        annotations: Annotations,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._run = run
        self._reader = reader
        self._annotations = annotations
        self._clock = clock
        self._height = 0
        self._moved_s = clock()
        self._convergence = (0, False)

    def step(self) -> bool:
        """Send new rounds, and end the run if the training has ended. Return whether more rounds are waiting.

        Raises:
            TrackerError: If the tracker fails. The next call continues where this one has stopped.
        """
        try:
            return self._follow()
        except TrackerError:
            raise
        except FlobcError as error:
            logger.warning("Cannot read blocks from a ledger, retrying: %s", error)
            if self._is_silent(round_s=None):
                self.close("failed")
            return False

    def close(self, status: Status) -> None:
        """End the run like this, unless it has ended.

        Raises:
            TrackerError: If the tracker fails.
        """
        if self._run.is_open:
            logger.info("the run in %s has %s with round %d", self._run.name, status, self._run.height)
            self._run.end(status)

    def _follow(self) -> bool:
        status = self._read_status()
        run = self._run
        if status is not None and run.has_ended(status, self._height):
            return False

        if not run.is_open:
            genesis = self._reader.genesis
            run.start(genesis.name, list_parameters(genesis, self._annotations.rounds))
        if run.height < self._height:
            first_height = max(run.height + 1, self._reader.read_first())
            for height in range(first_height, min(first_height + BLOCKS_PER_STEP, self._height + 1)):
                self._send_round(height)

        is_behind = run.height < self._height
        if status is not None and not is_behind:
            self.close(status)
        return is_behind

    def _read_status(self) -> Status | None:
        """Read the chain's height, and return how its training has ended, or None while it continues."""
        pulse = self._reader.read_pulse()
        height = self._reader.read_height()  # after the pulse, so that an end is never newer than the height
        if height > self._height:
            self._height = height
            self._moved_s = self._clock()

        is_silent = self._is_silent(pulse.round_s)
        is_converged = is_silent and self._has_converged()
        health = judge_health(pulse, self._params, self._height, self._annotations.rounds, is_converged=is_converged)
        if health.state in ("finished", "converged"):  # a silent chain that has converged is resting
            return "finished"
        return "failed" if is_silent else None

    @property
    def _params(self) -> ChainParams:
        return self._reader.light_client.get_configuration(self._height + 1).params

    def _is_silent(self, round_s: float | None) -> bool:
        return self._clock() - self._moved_s > max(compute_stall_s(self._params), SILENT_ROUNDS * (round_s or 0))

    def _has_converged(self) -> bool:
        if self._convergence[0] != self._height:
            watch = read_watch(self._reader.light_client, self._reader.read_block, self._height)
            self._convergence = (self._height, bool(watch.find_convergence()))
        return self._convergence[1]

    def _send_round(self, height: int) -> None:
        reader = self._reader
        block = reader.read_block(height)
        if block is None:
            raise NotFoundError(f"Block {height} is missing in {reader.name}.")
        require_certified(reader.light_client, block, height)

        trust = {}
        if (core := reader.read_core(block)) is not None:
            trust = compute_trust_shares(reader.light_client.get_configuration(height + 1).params.trust, core.trust)
            self._annotations = replace(self._annotations, names=get_names(reader.genesis, core))
        self._run.log(TrackedRound(block, reader.light_client.reconfigurations, trust), self._annotations)


def list_parameters(genesis: Genesis, rounds: int | None) -> dict[str, object]:
    """Return the parameters that a genesis states, under the names that a run gives them."""
    settings = read_stated_settings(genesis)
    stated = {name for name, parameter in PARAMETERS.items() if parameter.is_of_chain or parameter.is_steerable}
    rows = [row for row in describe_settings(settings, "system") if row["parameter"] in stated]

    members = {"trainers": len(genesis.trainers), "validators": len(genesis.validators)}
    return {"task": genesis.task, "rounds": rounds or 0, **members, **{row["parameter"]: row["value"] for row in rows}}


def run_tracker(settings: TrackerSettings, loop: EventLoop) -> None:
    """Send a chain's rounds to its trackers until a signal stops the loop.

    All calls are made on this thread, because MLflow keeps an active run for each thread.

    Raises:
        FlobcError: If a tracker is not installed, or the chain cannot be loaded.
    """
    chain = load_chain(settings)
    sites = () if settings.sites is None else load_sites_file(settings.sites)
    rounds = chain.limit_rounds(settings.rounds) or None
    annotations = replace(chain.annotations, sites=chain.annotations.sites or sites, rounds=rounds)
    runs = [TrackedRun(name, chain.genesis, settings.data) for name in dict.fromkeys(settings.track)]

    addresses = split_addresses(settings.ledgers)
    with closing(watch_ledgers(addresses, settings.build_tls(), chain.genesis)) as reader:
        trackers = {run.name: ChainTracker(run, reader, annotations) for run in runs}
        status: Status = "failed"
        try:
            _follow_until_stopped(trackers, ProblemFile(settings.data), loop)
            status = "stopped"
        finally:
            for tracker in trackers.values():
                try:
                    tracker.close(status)
                except TrackerError as error:
                    logger.warning("%s", error)


def _follow_until_stopped(trackers: Mapping[str, ChainTracker], problems: ProblemFile, loop: EventLoop) -> None:
    """Let each tracker take steps, and one more after a signal. Report those that fail, and try them again later."""
    failures: dict[str, str] = {}
    retry_s = dict.fromkeys(trackers, 0.0)
    problems.report("tracking", ())

    is_last_turn = False
    while not is_last_turn:
        is_last_turn = loop.stopping.is_set()
        earlier_failures = dict(failures)
        is_behind = False
        for name, tracker in trackers.items():
            if time.monotonic() < retry_s[name]:
                continue
            try:
                is_behind |= tracker.step()
                failures.pop(name, None)
            except TrackerError as error:
                logger.warning("%s", error)
                failures[name] = f"{error} It gets the missing rounds when it works again."
                retry_s[name] = time.monotonic() + RETRY_S

        if failures != earlier_failures:
            problems.report("tracking", failures.values())
        loop.metrics.set("flobc_ready", int(not failures))
        loop.stopping.wait(0 if is_behind else POLL_S)


if __name__ == "__main__":
    raise SystemExit(run_service(PROGRAM, DESCRIPTION, TrackerSettings, run_tracker, workers=1))
