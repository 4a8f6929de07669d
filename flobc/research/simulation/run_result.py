"""The result of a run: its history and updates as rows for a table, its model, and its verification."""

import math
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from functools import cached_property, partial
from pathlib import Path
from typing import Any

import numpy as np
import numpy.typing as npt

from flobc.analysis.absences import compute_attendance
from flobc.analysis.contribution_statement import describe_contribution, describe_range, read_statement
from flobc.analysis.idle_updates import describe_idle_updates
from flobc.analysis.overfitting import list_overfitting_advice
from flobc.analysis.problem_notices import Notice, NoticeWatch, describe_notice
from flobc.analysis.site_table import SiteTable
from flobc.chain.annotations import Annotations, SiteNodes
from flobc.chain.best_model import list_better_tested
from flobc.chain.certified_models import read_model
from flobc.chain.readers import ChainReader, open_chain
from flobc.chain.readers.in_process import StoresReader
from flobc.chain.round_observers import RoundReport, TestReport
from flobc.chain.run_directory import Stores
from flobc.chain.summary import (
    BlockSummary,
    TrainerTotals,
    describe_outcome,
    explain_outcome,
    get_trust_shares,
    read_score,
    summarize_block,
)
from flobc.chain.verification import VerifyReport, verify_chain
from flobc.errors import DataError, NotFoundError, UsageError
from flobc.learning.data.site_results import measure_alone, measure_sites, segment_samples, train_sites_alone
from flobc.learning.learners.port import Learners
from flobc.learning.learners.shards import Shards
from flobc.learning.learners.triggers import Probe, measure_triggers
from flobc.learning.task_api.split_overlap import describe_overlap
from flobc.learning.task_api.task import Examples, Splits, Vector
from flobc.learning.task_api.trigger_results import TriggerResult, describe_backdoors
from flobc.learning.tasks.held_out_predictions import predict_held_out
from flobc.learning.tasks.predictions import Predictions
from flobc.learning.user_code.plugins import explaining_changed_functions
from flobc.learning.user_code.rule_state import decode_state
from flobc.node.plugin_calls import join_pages
from flobc.preparation.genesis_builder import PreparedChain
from flobc.preparation.held_out import describe_no_test
from flobc.preparation.resolve import describe_settings
from flobc.protocol.best_model import BestModel, get_monitored
from flobc.protocol.blocks import Block, Decision
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.consensus.state_machine import fold_log
from flobc.protocol.trust import WEIGHT_ONE
from flobc.research.simulation.result_collector import UndecidedUpdate
from flobc.research.simulation.steering import get_training
from flobc.research.simulation.stragglers import Speeds
from flobc.text.formatting import show_count

Row = dict[str, Any]
"""One row of a table. ``pandas.DataFrame`` accepts a list of rows."""
Callback = Callable[[Row], object]
"""A function that gets the row of each finished round. If it returns True, the run ends."""


_SCENARIO_COLUMNS = ("unused", "closing", "mean_staleness", "max_staleness", "payload_bytes", "log_bytes")


def build_history_row(
    block: BlockSummary, test: TestReport | None, report: RoundReport | None, *, has_scenario: bool
) -> Row:
    """Return a row of ``RunResult.history``. ``report`` is None if an earlier process computed the round."""
    values = {} if test is None else test.values
    counts = {"accepted": block.accepted, "rejected": block.num_rejected}
    row: Row = {"height": block.height, **values, **counts, "seconds": None if report is None else report.seconds}

    if has_scenario and report is not None:
        row |= {"virtual_ms": report.virtual_ms, "awake": report.awake, "late": report.late}
        row |= {name: getattr(report.block, name) for name in _SCENARIO_COLUMNS}
    return row


@dataclass(frozen=True, eq=False, repr=False)
class RunResult:
    """What ``run`` returns. Its tables are lists of dictionaries, which ``pandas.DataFrame`` accepts.

    Attributes:
        state: The chain's last state.
        blocks: All blocks, from height 1.
        tests: The results on the test set by height. Height 0 is the untrained model.
        directory: Where the run is stored, or None if it is only in memory.
        prepared: The task, the genesis and the nodes' keys.
        stores: The log, and the stores of blocks, models and updates.
        reports: The report on each round that this process computed, by height.
        attacks: The name of each attacker's attack, by the trainer's number.
        learners: The nodes' learners, with their data.
        speeds: The virtual durations of the nodes' work.
        probes: Validation examples without and with each of the task's triggers.
        best: The certified headers that name the best model, or None if the validators measured none.
        site_nodes: The name and the keys of each site, if the trainers are sites.
        script_tests: The ``site_tests`` of a script, which only its running processes can measure.
        scenario: The YAML of the run's scenario, or None if it has none.
        virtual_ms: The time on the run's clock at its end. It starts again if a run is resumed.
        network_bytes: The bytes that a scenario's network has carried, by kind.
        trainer_bytes: How many of them all trainers together had sent and received until each block, by its height.
        undecided_updates: ``undecided`` as objects.
        deviations: Sentences on where the run differs from what its settings suggest, such as lost updates. ``run``
            also logs them as warnings.
        no_test_reason: Why the run has no test results, or an empty text.
    """

    state: ChainState
    blocks: tuple[Block, ...]
    tests: dict[int, TestReport]
    directory: Path | None
    prepared: PreparedChain
    stores: Stores
    reports: Mapping[int, RoundReport]
    attacks: Mapping[int, str]
    learners: Learners
    speeds: Speeds
    probes: Sequence[Probe] = ()
    best: BestModel | None = None
    site_nodes: tuple[SiteNodes, ...] = ()
    script_tests: Sequence[Row] = ()
    scenario: str | None = None
    virtual_ms: int = 0
    network_bytes: Mapping[str, int] = field(default_factory=dict)
    trainer_bytes: Mapping[int, int] = field(default_factory=dict)
    undecided_updates: Sequence[UndecidedUpdate] = ()
    deviations: Sequence[str] = ()
    no_test_reason: str = ""

    def __repr__(self) -> str:
        last = self._last_test
        shown = "".join(f", test {name} {value:.4f}" for name, value in (last.metrics or last.values).items())
        rounds = show_count(self.state.height, "round")
        return (
            f"<RunResult of {self.prepared.workload.name}: {rounds}{shown}, head {self.state.head_digest.hex()[:12]}>"
        )

    @property
    def settings(self) -> list[dict[str, str]]:
        """One row per parameter that the run has read: its name ``parameter``, its ``value`` and its ``source``."""
        return describe_settings(self.prepared.settings, "run" if self.scenario is None else "simulation")

    @property
    def seconds(self) -> dict[int, float]:
        """The duration of each round that this process computed, by height."""
        return {height: report.seconds for height, report in self.reports.items()}

    @property
    def test_accuracy(self) -> float | None:
        """The last model's accuracy on the test set. It is None with other metrics, or without a valid test set."""
        return self._last_test.accuracy

    @property
    def trust(self) -> dict[int, float]:
        """Each trainer's share of all trust, by the trainer's number."""
        shares = get_trust_shares(self.state)
        return {number: shares[key] for key, number in self._numbers.items() if key in shares}

    @property
    def trainer_keys(self) -> list[bytes]:
        """Each trainer's public key, by the trainer's number. Plug-ins know trainers by these keys."""
        return [identity.public_key for identity in self.prepared.trainers]

    @property
    def rule_states(self) -> dict[str, dict[Any, Any]]:
        """The certified ``context.state`` of the ``aggregator``, ``trust``, ``sync`` and ``selection`` at the end.

        Raises:
            DataError: If the run was resumed since, and has deleted this state of the aggregation rule.
        """
        pages = [self.stores.models.get(digest) for digest in self.state.head.header.rule_state]
        stored_pages = [page for page in pages if page is not None]
        if len(stored_pages) < len(pages):
            raise DataError("The state of this result's aggregation rule is gone; use the result of the resumed run.")

        params = self.state.params
        core = self.state.core
        return {
            "aggregator": decode_state(params.aggregation.rule, join_pages(stored_pages)),
            "trust": decode_state(params.trust.policy, core.trust.rule_state),
            "sync": decode_state(params.sync.scheme, core.scheme_state),
            "selection": decode_state(params.sync.selection, core.selection_state),
        }

    @cached_property
    def history(self) -> list[Row]:
        """One row per round: height, loss and metrics on the test set, accepted and rejected updates, seconds.

        With a scenario, rows also have ``virtual_ms``, ``awake``, ``late``, ``unused``, ``closing``,
        ``mean_staleness``, ``max_staleness``, ``payload_bytes`` and ``log_bytes`` (`flobc docs simulation`).
        """
        return [
            build_history_row(
                summarize_block(self.state.genesis, block),
                self.tests.get(block.height),
                self.reports.get(block.height),
                has_scenario=self.scenario is not None,
            )
            for block in self.blocks
        ]

    @cached_property
    def trainers(self) -> list[Row]:
        """One row per trainer, even if the chain never admitted it.

        Rows have the number ``trainer``, ``key``, ``trust_share``, ``mean_weight``, the numbers of ``accepted``,
        ``rejected`` and ``late`` updates, ``examples``, the mean virtual ``training_ms``, ``attack`` and ``site``.
        ``examples`` is None if the task divides its data itself.
        """
        late_counts = Counter(update.trainer for update in self.undecided_updates if update.is_late)
        site_names = {site.trainer: site.name for site in self.site_nodes}
        sizes = None if self.learners.shards is None else self.learners.shards.count_examples()
        summaries = TrainerTotals(self.blocks).summarize(self.state, self._numbers)

        return [
            {
                "trainer": number,
                **summary.to_row(),
                "late": late_counts[number],
                "examples": None if sizes is None else sizes[number],
                "training_ms": round(self.speeds.get_mean_ms(number)),
                "attack": self.attacks.get(number, ""),
                "site": site_names.get(summary.key, ""),
            }
            for number, summary in enumerate(summaries)
        ]

    @property
    def undecided(self) -> list[Row]:
        """One row per update that is in no block: ``height`` of the round, ``trainer``, ``base_height``, ``reason``.

        An update is *late* if it was ``too_stale`` before validators had decided it, or already during its training,
        which was then ``abandoned``. It is ``superseded`` if a block has used another of its trainer's updates from
        this or a later base. The other reasons are a trainer that was ``removed``, and an update that is still
        ``open``. A resumed run has only the rows since it was resumed.
        """
        return [asdict(update) for update in self.undecided_updates]

    @cached_property
    def updates(self) -> list[Row]:
        """One row per decided update.

        ``weight`` is the update's real share of the round's aggregate, from which the server optimiser computes the new
        model. ``trust`` is the trainer's share of all trust after the round. The outcome is ``accepted``, or the reason
        why the update was not used. ``treatment`` says what the aggregation rule ``rule`` did with the update (AGG-32).
        ``explanation`` says both in plain words. ``backstop`` is the level of the block's backstop.
        """
        reader = self.open_chain()

        # The trust after each round is part of the state, so the log is replayed.
        rows = []
        for step in fold_log(reader.begin(), reader.records()):
            block = step.committed
            if block is not None:
                shares = get_trust_shares(step.after)
                rows += [self._build_update_row(block, decision, shares) for decision in block.body.decisions]
        return rows

    def _build_update_row(self, block: Block, decision: Decision, trust_shares: Mapping[bytes, float]) -> Row:
        """Return the row of ``updates`` for one decision. ``trust_shares`` are those after ``block``, by public key."""
        number = self._numbers.get(decision.trainer)
        return {
            "height": block.height,
            "trainer": number,
            "score": read_score(self.state.genesis, decision),
            "weight": decision.share / WEIGHT_ONE,
            "trust": trust_shares.get(decision.trainer),
            "outcome": describe_outcome(decision),
            "treatment": decision.treatment.name.lower(),
            "explanation": explain_outcome(decision),
            "backstop": block.header.backstop.name.lower(),
            "rule": block.header.rule or None,
            "staleness": decision.staleness,
            "attack": None if number is None else self.attacks.get(number),
        }

    @cached_property
    def contribution(self) -> list[Row]:
        """The contribution statement of the whole run: one row per trainer, by rank (`flobc docs contribution`).

        ``low`` and ``high`` bound each contribution. Trainers whose intervals overlap have the same ``rank``.

        Raises:
            UsageError: If the chain does not score updates jointly.
        """
        return self.compute_contribution()

    def compute_contribution(self, first: int = 1, last: int | None = None) -> list[Row]:
        """Compute the contribution statement for a range of blocks.

        Args:
            first: The height of the first block that counts.
            last: The height of the last block that counts. Default: the newest.

        Returns:
            The same rows as ``contribution``.

        Raises:
            UsageError: If the run does not have these blocks, or does not score updates jointly.
            NotFoundError: If some of the blocks were deleted.
        """
        last = self.state.height if last is None else last
        if not 1 <= first <= last <= self.state.height:
            raise UsageError(
                f"The run has the blocks 1 to {self.state.height}; {first} to {last} is not a range of them."
            )

        statement = read_statement(self.open_chain(), first, last)
        if statement.missing:
            raise NotFoundError(describe_range(statement))

        rows = []
        for contribution in statement.contributions:
            number = self._numbers.get(contribution.trainer)
            attack = None if number is None else self.attacks.get(number)
            rows.append({"trainer": number, **describe_contribution(contribution), "attack": attack})
        return rows

    @cached_property
    def notices(self) -> list[Row]:
        """What kept happening in the last rounds: rows with ``kind``, ``cause``, ``keys`` and ``message``.

        They name trainers that lost weight or are absent, sites whose data stands out, and a backstop without progress
        (`flobc docs notices`).
        """
        annotations = Annotations(self.names, is_run=True, sites=self.site_nodes)
        return [describe_notice(notice, annotations) for notice in self.list_notices()]

    @property
    def has_converged(self) -> bool:
        """Whether the model is good and no longer improved in the last rounds (`flobc docs notices`)."""
        return bool(self._watch.find_convergence())

    def list_notices(self) -> list[Notice]:
        """Return ``notices`` as objects."""
        absent = compute_attendance(self.state.params, self.state.core).list_notices()
        return self._watch.list_notices() + absent

    @cached_property
    def _watch(self) -> NoticeWatch:
        return NoticeWatch(self.state.genesis.params, self.blocks, self.site_nodes)

    @property
    def site_table(self) -> SiteTable | None:
        """The part of ``sites`` that the blocks certify, as an object; None if the trainers are not sites."""
        return self._watch.build_table(self.state.genesis.metric_name)

    @cached_property
    def sites(self) -> list[Row]:
        """One row per site: its ``site_tests``, and what the blocks say about it (`flobc docs notices`).

        If the trainers are sites, rows have ``size``, ``is_size_agreed``, ``claimed_size``, ``share``, ``size_share``,
        ``validation_loss``, ``validation_metric``, ``is_known_to_differ``, ``finding`` and the key ``trainer``. A site
        without test examples has 0 ``examples``, and NaN as its loss and metrics.
        """
        rows = {row["site"]: row for row in self.site_tests}

        table = self.site_table
        if table is not None:
            missing_results = {"examples": 0, **dict.fromkeys(self._last_test.values, math.nan)}
            for certified_row in table.rows:
                test_row = rows.get(certified_row.site, {"site": certified_row.site, **missing_results})
                rows[certified_row.site] = test_row | asdict(certified_row)

        return [rows[site] for site in sorted(rows)]

    @property
    def shards(self) -> Shards | None:
        """The examples of each node, or None for a script or a Flower app."""
        return self.learners.loaded

    @property
    def splits(self) -> Splits | None:
        """The whole data set, or None if the task divides its data itself."""
        return None if self.learners.shards is None else self.learners.shards.splits

    @property
    def test_set(self) -> Examples | None:
        """The examples on which the models are tested, or None for a script or a Flower app."""
        return self.learners.test.examples

    @property
    def test_groups(self) -> npt.NDArray[np.str_] | None:
        """The site of each of these examples, of shape (N,), or None if the data has no groups."""
        return None if self.learners.shards is None else self.learners.shards.test_groups

    @cached_property
    def held_out_predictions(self) -> Predictions:
        """The last model's predictions for the validation rows and the test rows of a table.

        Their ``inputs`` have each row's ``part``, ``file`` and ``line``, and its cells. For other data than a table of
        a ``data:`` task, this raises UsageError.
        """
        return predict_held_out(self.learners.shards, self.vector)

    @cached_property
    def site_tests(self) -> list[Row]:
        """The last model's results on each site's test examples: rows with ``site``, ``examples``, loss and metrics.

        A site is a party's file, or a group of the data. Without groups, there are no rows. A metric is NaN if a site's
        examples do not define it, such as the AUC of a single class. A script's sites measure their validation data.
        """
        shards = self.learners.shards
        if shards is None or not len(shards.test):
            return list(self.script_tests)
        return measure_sites(shards.task, self.vector, shards.test, shards.test_groups, self._last_test.values)

    @cached_property
    def sites_alone(self) -> list[Row]:
        """The same rows as ``site_tests``, for the model that each site gets if it trains alone.

        Each site starts from the chain's first model, trains three times as long as in the run, and keeps the model
        with the lowest loss on its own validation examples. It needs no differential privacy, so in a private run it
        uses the task's own settings. The first use of this attribute does this training.
        """
        if self.learners.shards is None or not len(self.learners.shards.test):
            return []
        return measure_alone(
            self.learners.shards.task, self.vectors_alone, self.learners.shards.splits, self._last_test.values
        )

    @cached_property
    def vectors_alone(self) -> dict[str, Vector]:
        """The models of ``sites_alone`` by site, (D,) each."""
        if self.learners.shards is None:
            return {}

        task = self.learners.shards.task
        is_private = self.state.params.privacy.noise
        get_settings = task.default_settings.at_round if is_private else partial(get_training, self.state)
        settings_by_round = [get_settings(height) for height in range(self.state.height)]
        return train_sites_alone(task, self.prepared.initial_model, self.learners.shards.splits, settings_by_round)

    @cached_property
    def masks(self) -> dict[str, npt.NDArray[np.uint8]]:
        """For a segmentation, a test image of each site with its true mask and the last model's: (3, H, W) each."""
        shards = self.learners.shards
        return {} if shards is None else segment_samples(shards.task, self.vector, shards.test, shards.test_groups)

    @cached_property
    def advice(self) -> list[str]:
        """What is wrong with the last model, such as a backdoor or that it always answers the same, and what to try."""
        if idle_advice := describe_idle_updates(self.state.params, self.blocks):
            return [idle_advice]  # all else would blame the data or the model

        advice = list(describe_backdoors(self._trigger_results).values())
        if self.splits is not None:
            advice += describe_overlap(self.splits)

        if self.no_test_reason:
            advice.append(describe_no_test(self.no_test_reason))
        else:
            advice += self.learners.test.list_advice(self.vector, is_private=bool(self.state.params.privacy.noise))

        is_last_better = self.state.height in self.better_tested
        if self.best is not None and self.prepared.settings.monitor == "loss" and not is_last_better:
            advice += list_overfitting_advice(self.blocks, self.best.height)
        return advice

    @property
    def triggers(self) -> list[Row]:
        """One row for each trigger of a ``TriggerTask``: ``trigger``, ``target``, ``unmarked`` and ``marked``.

        The last two are the shares of other classes' validation examples that the last model assigns to the target,
        without and with the trigger (`flobc docs defences`).
        """
        return [asdict(result) for result in self._trigger_results]

    @cached_property
    def _trigger_results(self) -> list[TriggerResult]:
        return measure_triggers(self.learners.test, self.vector, self.probes) if self.probes else []

    @cached_property
    def names(self) -> dict[bytes, str]:
        """The names of trainers and validators by their public keys, such as ``trainer-0``."""
        return {**self.prepared.names, **self.state.core.names}

    @cached_property
    def vector(self) -> Vector:
        """The last model as one float32 vector, as the chain stores it, (D,).

        Raises:
            NotFoundError: If the model was deleted from the run's directory.
        """
        model = self.stores.models.get(self.state.head.header.model)
        if model is None:
            raise NotFoundError(f"The last model of the run in {self.directory} was deleted; export it from a copy.")
        return model

    @cached_property
    def model(self) -> Any:
        """The last model as the task's own object, ready to predict: for a torch task, a module in evaluation mode.

        Raises:
            UsageError: If the task has no such object.
        """
        return self._restore(self.vector)

    @property
    def best_height(self) -> int | None:
        """The height of the model with the validators' best ``monitor``, by default the loss; None if there is none.

        The test set has no part in this. Neither has the last model, which only a further block would measure. There
        is none if the validators have changed, because their data has too.
        """
        return None if self.best is None else self.best.height

    @property
    def better_tested(self) -> list[int]:
        """The heights of the models whose ``monitor`` on the test set is better than that of ``best_height``."""
        if self.best is None:
            return []
        monitored = get_monitored(self.state.genesis, self.prepared.settings.monitor)
        return list_better_tested(self.tests, self.best, monitored)

    @cached_property
    def best_vector(self) -> Vector:
        """The model of ``best_height``, like ``vector``.

        Raises:
            NotFoundError: If the validators have measured no model.
        """
        if self.best is None:
            raise NotFoundError("No model is best, because the validators have measured none, or have changed.")
        return read_model(self.open_chain(), self.best.height)

    @cached_property
    def best_model(self) -> Any:
        """The model of ``best_height``, like ``model``.

        Raises:
            NotFoundError: If the validators have measured no model.
            UsageError: If the task has no model object.
        """
        return self._restore(self.best_vector)

    def _restore(self, vector: Vector) -> Any:
        workload = self.prepared.workload
        if workload.exporter is None:
            raise UsageError(
                f"The task {workload.name} describes its model only as a vector of numbers; use result.vector instead."
            )
        return workload.exporter.restore_model(vector, self.state.genesis.model)

    def verify(self, *, full: bool = True) -> VerifyReport:
        """Verify the whole chain, from its genesis to its head.

        Args:
            full: Also recompute every model from its updates.

        Returns:
            What was checked. Its ``complete`` is False if something could not be checked, and its ``warnings`` say what
            and why.

        Raises:
            VerificationError: If the chain is invalid.
        """
        with explaining_changed_functions(self.state.params):
            return verify_chain(self.open_chain(), full=full)

    def open_chain(self) -> ChainReader:
        """Return the stored chain, for the functions of ``flobc.chain``."""
        if self.directory is None:
            return StoresReader(self.state.genesis, self.stores, keys=self.prepared.validators)
        return open_chain(self.directory)

    @property
    def _last_test(self) -> TestReport:
        return self.tests[max(self.tests)]

    @cached_property
    def _numbers(self) -> dict[bytes, int]:
        """Each trainer's number, by its public key."""
        return {identity.public_key: number for number, identity in enumerate(self.prepared.trainers)}
