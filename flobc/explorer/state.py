"""The state behind all pages: the chain's source, its index, its verdict and its health."""

import functools
import math
import shlex
import time
from collections.abc import Callable, Collection, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from markupsafe import Markup

from flobc.analysis.absences import Absence, compute_attendance
from flobc.analysis.advice import Advice, list_advice
from flobc.analysis.convergence import ChainCommands, describe_convergence
from flobc.analysis.delivered_model import choose_height
from flobc.analysis.directory_commands import find_commands
from flobc.analysis.health import Health, judge_health
from flobc.analysis.site_table import describe_cells, list_cells
from flobc.analysis.site_tests import SiteTests
from flobc.chain.annotations import NO_ANNOTATIONS, Annotations, SiteNodes
from flobc.chain.offchain_metadata import find_last_height
from flobc.chain.readers import ChainReader
from flobc.chain.round_observers import list_curves
from flobc.chain.validator_changes import list_changes
from flobc.chain.verdict import Verdict
from flobc.errors import FlobcError
from flobc.explorer.chain_check import ChainCheck, OpenSegments, reopen_whole
from flobc.explorer.live_indexer import MISSING_BODY, EventBroadcaster, FollowerStatus, Indexer, find_defect
from flobc.explorer.pulse_watch import PulseWatch
from flobc.explorer.queries import Queries
from flobc.explorer.sqlite_index import Index, Row
from flobc.explorer.standings import MemberStanding, describe_member
from flobc.explorer.statements import list_loss_advice
from flobc.explorer.svg_charts import HEIGHT, TALL_HEIGHT, Point, Series, build_environment, draw_chart
from flobc.ports.pulse import STOPPED
from flobc.ports.telemetry import SILENCE, Meter
from flobc.protocol.blocks import Block
from flobc.protocol.chain_metric import ROC_AUC
from flobc.protocol.configuration import Configuration
from flobc.protocol.genesis import SCORE_ONE, get_chain_id, has_scores
from flobc.protocol.joint_scoring import count_doubted
from flobc.protocol.names import is_numbered
from flobc.protocol.parameter_fields import PPM
from flobc.protocol.quorum import get_quorum
from flobc.protocol.versions import is_current_protocol, name_source
from flobc.study_proof.participation import describe_delivered
from flobc.version import __version__

BLOCK_CACHE_SIZE = 32
BLOCK_CACHE_TTL_S = 5.0
"""Size of the cache for blocks with bodies, and how long an entry is valid."""
SHARE_ROWS = 12
SHARE_COLUMNS = 50
"""This many trainers and rounds fit beside the learning curve, and on a phone."""
NUM_LATEST_ROWS = 8
MAX_DRAWN = 400
"""A curve of test results has about this many points."""


class Headline(NamedTuple):
    """The value of a metric for the model of ``height``, and the data on which it was measured."""

    metric: str
    value: float
    height: int
    data: str


class Explorer:
    """The state that all viewers share.

    Args:
        reader: The chain's source. ``close`` closes it.
        is_trusted: Whether the genesis comes from the operator and not from the ledgers.
        directory: Where the index is stored. By default, it is in a temporary directory.
        meter: Gets the explorer's metrics.
        annotations: What trainers do on purpose, the height at which training ends, and the chain's study. The
            chain's own names replace these.
        open_segments: Opens the chain as ``flobc verify`` would. By default, the reader is opened again.
        is_stopped: Says whether the chain's ledgers were stopped on purpose, if that can be known.

    Raises:
        UsageError: If the directory cannot be used.
    """

    def __init__(
        self,
        reader: ChainReader,
        is_trusted: bool,
        directory: Path | None = None,
        meter: Meter = SILENCE,
        annotations: Annotations = NO_ANNOTATIONS,
        *,
        open_segments: OpenSegments | None = None,
        is_stopped: Callable[[], bool] = lambda: False,
    ) -> None:
        self.reader = reader
        self.meter = meter
        self._annotations = annotations
        self._client = reader.light_client
        self._place = shlex.quote(str(annotations.run or reader.name))  # how a command names the chain

        genesis = reader.genesis
        name = genesis.metric_name
        title = "AUC" if genesis.metric == ROC_AUC else name[0].upper() + name[1:]
        self.curves = {"metric": (title, name), "loss": ("Loss", "mean loss")}
        """The curves of training, with title and unit."""
        # A median of AUCs can be far from the AUC of all rows together.
        self._validated_on = "validators' data, as their median" if genesis.metric == ROC_AUC else "validators' data"

        self.index = Index(genesis, directory)
        self.queries = Queries(self.index)
        self.follower = Indexer(reader, self.index, self._on_change, annotations.sites)
        self.check = ChainCheck(open_segments or partial(reopen_whole, reader), self._on_news, meter)
        self._pulses = PulseWatch(lambda: STOPPED if is_stopped() else reader.read_pulse(), self._on_news)
        self.hub = EventBroadcaster(self.render_event, lambda viewers: meter.set("flobc_web_viewers", viewers))
        meter.set("flobc_web_viewers", 0)

        self._templates = build_environment()
        self._templates.tests["numbered"] = is_numbered
        self._templates.globals |= {
            "chain": get_chain_id(genesis),
            "genesis": genesis,
            "has_scores": has_scores(genesis),
            "metric_title": title,
            "get_quorum": get_quorum,
            "count_doubted": count_doubted,
            "PPM": PPM,
            "is_trusted": is_trusted,
            "old_source": None if is_current_protocol(genesis.version) else name_source(genesis.version),
            "study": annotations.study,
            "source_name": reader.name,
            "place": self._place,
            "is_served": reader.is_served,
            "version": __version__,
        }

        self._get_block = functools.lru_cache(BLOCK_CACHE_SIZE)(self._fetch_block)
        self._live_html = Markup()
        self._live_cache_key: object = None
        self._delivered: tuple[int, str] | None = None

    @property
    def annotations(self) -> Annotations:
        """The given annotations, with the names that the chain has given so far."""
        return replace(self._annotations, names={**self._annotations.names, **self.follower.names})

    @property
    def configuration(self) -> Configuration:
        """The validators and params that are in force after the newest indexed block."""
        return self._client.get_configuration(self.index.height + 1)

    def list_trainers(self) -> Collection[bytes]:
        """Return the chain's trainers. Without a state, these are the first ones and all with an update."""
        core = self.follower.core
        if core is not None:
            return core.trainers
        return {*self.reader.genesis.trainers, *self.queries.list_trainers_with_updates()}

    def start(self) -> None:
        """Start to follow the chain."""
        self.follower.start()
        self._pulses.start()

    def close(self) -> None:
        """Stop following, and close the source and the index."""
        self.hub.close()
        self.check.stop()
        self._pulses.stop()
        self.reader.close()
        self.follower.stop(5.0)
        self.index.close()

    @property
    def verdict(self) -> Verdict | None:
        """The verifier's verdict, or None until it is known. A block that was invalid when it was indexed counts."""
        result = self.check.result
        verdict = None if result is None else result.verdict
        broken_rows = self.queries.list_broken() if verdict is None or verdict.state != "forged" else ()
        for height, defect in broken_rows:
            if not defect.startswith(MISSING_BODY):
                return Verdict("forged", f"height {height} breaks {defect}")
        if broken_rows and verdict is not None and verdict.state == "genuine":
            return Verdict("partial", f"these pages lack the body of block {broken_rows[0]['height']}")
        return verdict

    @property
    def health(self) -> Health | None:
        """The chain's health, or None while the explorer connects or catches up."""
        pulse = self._pulses.answer
        condition = self.follower.condition
        if isinstance(pulse, str):
            return Health("unreachable", pulse)
        is_stopped = pulse is not None and not pulse.is_running
        if condition.trouble is not None and not (is_stopped and self.reader.is_served):
            return Health("unreachable", condition.trouble)
        if pulse is None or condition.word == "catching up":
            return None

        is_converged = self.follower.findings.is_converged
        rounds = self._find_rounds()
        return judge_health(pulse, self.configuration.params, condition.height, rounds, is_converged=is_converged)

    def _find_rounds(self) -> int | None:
        """Return the height at which training ends. A run can be extended while its pages are open."""
        if self._annotations.run is not None:
            with suppress(FlobcError):
                return find_last_height(self._annotations.run)
        return self._annotations.rounds

    def is_training(self) -> bool:
        """Return whether blocks arrive, so that the last ones describe the present."""
        health = self.health
        return health is not None and health.round_s is not None

    def render(self, template: str, **values: Any) -> str:
        """Return a page as HTML. Somebody looks at it, so the verdict is renewed if that is due."""
        self.check.renew()
        result = self.check.result
        return self._templates.get_template(template).render(
            condition=self.follower.condition,
            configuration=self.configuration,
            annotations=self.annotations,
            verdict=self.verdict,
            verified_height=0 if result is None else result.height,
            health=self.health,
            **values,
        )

    def _get_live_inputs(self) -> object:
        health = self.health
        return self.index.version, self.follower.condition, health and (health.state, health.round_s)

    def render_live(self) -> Markup:
        """Return the part of the overview that changes with the chain. It is rendered only once per change."""
        inputs = self._get_live_inputs()
        if inputs != self._live_cache_key:
            template = "live.html" if self.annotations.study is None else "study.html"
            self._live_html = Markup(self.render(template, **self._describe_overview()))
            self._live_cache_key = inputs
        return self._live_html

    def render_event(self) -> object:
        """Return the data of an event that announces a new state."""
        condition = self.follower.condition
        return {"height": condition.height, "condition": condition.word, "html": self.render_live()}

    def read_block(self, height: int) -> Block | None:
        """Return a block with its body, or None. It may come from a cache of the last few seconds.

        Raises:
            TransientError: If the source cannot be reached.
            DataError: If the source's data is damaged.
        """
        try:
            # The current period is part of the cache's key, so that entries expire when the next period begins.
            return self._get_block(height, time.monotonic() // BLOCK_CACHE_TTL_S)
        except LookupError:
            return None

    def _fetch_block(self, height: int, _period: float) -> Block:
        """Return a block from the source. A missing one raises LookupError, because errors are not cached."""
        block = self.reader.read_block(height)
        if block is None:
            raise LookupError(height)
        return block

    def find_defect(self, block: Block, height: int) -> str | None:
        """Return what is wrong with ``block``, or None. This includes defects found when the block was indexed."""
        parent_row = self.queries.read_block(height - 1) if height > 1 else None
        if parent_row is not None:
            parent_digest = parent_row["digest"]
        elif height == 1:
            parent_digest = self._client.head_digest  # this client stays at the genesis
        else:  # without its parent, the certificate alone proves a block
            parent_digest = block.header.parent

        defect = find_defect(self._client, block, parent_digest, height)
        if defect is None:
            indexed_row = self.queries.read_block(height)
            defect = None if indexed_row is None else indexed_row["defect"]
        return defect

    def read_learning_curves(self) -> dict[str, list[Point]]:
        """Return the points of each curve in ``curves``.

        The loss and metric in a block belong to the model of the previous block.
        """
        rows = self.queries.read_curve()
        return {
            name: [(row["height"] - 1, row[name] / SCORE_ONE) for row in rows if row[name] is not None]
            for name in self.curves
        }

    def draw_learning_curves(self, height: int = HEIGHT) -> list[Markup]:
        """Return the charts of the chain's metric, of the task's other metrics and of the loss, in this order."""
        curves = self.read_learning_curves()
        test_series = {}
        for name, points in list_curves(self.reader.read_tests()).items():
            step = max(1, len(points) // MAX_DRAWN)
            # Thinned from the end, to keep the newest point.
            test_series[name] = Series("test set, not certified", points[::-step][::-1])

        changes = list_changes(self.reader.light_client.reconfigurations)

        def draw(curve: str, name: str) -> Markup:
            series = [Series("validators' median", curves[curve]), test_series.pop(name, Series("test set", ()))]
            return draw_chart(*self.curves[curve], series, height=height, changes=changes)

        metric_charts = [draw("metric", self.reader.genesis.metric_name)] if curves["metric"] else []
        loss_chart = draw("loss", "loss")
        # ``draw`` has removed the test curves that it shows.
        other_charts = [
            draw_chart(f"{name} on the test set, not certified", name, [series], height=height)
            for name, series in test_series.items()
            if series.points
        ]
        return [*metric_charts, *other_charts, loss_chart]

    def list_advice(self, parties: Collection[bytes]) -> list[Advice]:
        """Return what to do about the notices that concern one of ``parties``."""
        notices = [notice for notice in self.follower.findings.notices if any(key in parties for key in notice.parties)]
        return list_advice(notices, self.annotations)

    def find_absences(self) -> dict[bytes, Absence]:
        """Return the absences by trainer; none if the source has given no state."""
        core = self.follower.core
        absences = () if core is None else compute_attendance(self.configuration.params, core).absences
        return {absence.trainer: absence for absence in absences}

    def find_small_shares(self) -> set[bytes]:
        """Return the trainers whose last updates got far less weight than their size would give."""
        notices = (
            notice for notice in self.follower.findings.notices if notice.kind == "lost_weight" and not notice.has_ended
        )
        return {key for notice in notices for key in notice.parties}

    def describe_sites(self, tests: SiteTests | None = None) -> dict[str, Any]:
        """Return the values for the table of sites, with a run's test results."""
        table = self.follower.findings.site_table
        titles, rows = list_cells(table, tests)
        return {"titles": titles, "rows": rows, "meaning": describe_cells(table, tests)}

    def describe_health(self) -> dict[str, Any]:
        """Return the values for the page about health, and for its summary on the overview."""
        changed_at = max(list_changes(self._client.reconfigurations), default=0)
        notices = self.follower.findings.notices
        return {
            "blocks": self.queries.list_blocks(count=NUM_LATEST_ROWS).rows,
            "sealing": self._client.get_configuration(self.index.height),
            "totals": self.queries.read_totals(),
            "notices": list_advice(notices, self.annotations)
            + list_loss_advice(self.index, self.queries.read_curve(), changed_at),
            "noticed": {key for notice in notices for key in notice.parties},
            "convergence": self._describe_convergence(),
        }

    def _describe_convergence(self) -> list[str]:
        """Return the text for a converged model in parts, of which every second one is a command; else nothing."""
        # The text says how to continue or end the training, which this release cannot do for an old chain.
        if not is_current_protocol(self.reader.genesis.version) or not self.follower.findings.is_converged:
            return []

        run = self.annotations.run
        commands = find_commands(run) if run is not None else ChainCommands(self._place)
        if not self.is_training():
            commands = replace(commands, ending="")
        return describe_convergence(self.index.height, commands, self.annotations).split("`")

    def _describe_overview(self) -> dict[str, Any]:
        """Return the template values for the part of the overview page that changes with the chain."""
        health = self.describe_health()
        trainers = self.list_trainers()
        delivered = self._find_delivered()
        return {
            **health,
            "trainers": len(trainers),
            "updates": self.queries.list_latest_updates(NUM_LATEST_ROWS),
            "members": self._list_members(),
            "sites": self.describe_sites(),
            "headline": self._find_headline(health["blocks"])
            if delivered is None
            else self._read_headline(delivered[0]),
            "delivered": "" if delivered is None else delivered[1],
            "learning_charts": self.draw_learning_curves(TALL_HEIGHT),
            **self._describe_shares(trainers, health["noticed"]),
        }

    def _find_delivered(self) -> tuple[int, str] | None:
        """Return the height of the model that a finished study delivers, and a clause about it; otherwise None."""
        if self.annotations.study is not None and self.index.height == self.annotations.rounds and not self._delivered:
            # The page already says if the source is unreachable or invalid.
            with suppress(FlobcError), closing(self.reader.reopen()) as reader:
                self._delivered = (choose_height(reader), describe_delivered(reader))
        return self._delivered

    def _read_headline(self, height: int) -> Headline | None:
        """Return the validators' metric of the model of this height, which the next block states."""
        row = self.queries.read_block(height + 1)
        if row is None or row["metric"] is None:
            return None
        return Headline(self.curves["metric"][0], row["metric"] / SCORE_ONE, height, self._validated_on)

    def _describe_shares(self, trainers: Collection[bytes], noticed_trainers: Collection[bytes]) -> dict[str, Any]:
        """Return the template values for the grid of each trainer's share of the weight in each round.

        The grid has at most ``SHARE_ROWS`` trainers. Up to half of its rows go first to trainers with a notice.
        """
        sorted_trainers = self.annotations.sort_by_name(trainers)
        priority_trainers = [key for key in sorted_trainers if key in noticed_trainers][: SHARE_ROWS // 2]
        shown_trainers = list(dict.fromkeys([*priority_trainers, *sorted_trainers]))[:SHARE_ROWS]

        newest_height = self.index.height
        step = max(1, math.ceil(newest_height / SHARE_COLUMNS))
        heights = range(newest_height, 0, -step)[::-1]

        shares = self.queries.read_shares([key for key in sorted_trainers if key in shown_trainers], heights)
        largest = max((share for row in shares.values() for share in row.values()), default=0)
        return {"shares": shares, "heights": heights, "largest_share": largest}

    def _list_members(self) -> list[tuple[SiteNodes, MemberStanding]]:
        """Return each site of the chain's study with its standing. A chain without a study has none."""
        study = self.annotations.study
        if study is None:
            return []

        core = self.follower.core
        absences = self.find_absences()
        small_share_trainers = self.find_small_shares()

        standings = []
        for member in study.members:
            standing = describe_member(
                member,
                core,
                absence=absences.get(member.trainer),
                outcomes=self.queries.list_recent_outcomes(member.trainer),
                has_small_share=member.trainer in small_share_trainers,
                missed=self.queries.count_missed(member.trainer),
                is_training=self.is_training(),
                departure=study.departures.get(member.name, ""),
            )
            standings.append((member, standing))
        return standings

    def _find_headline(self, blocks: Sequence[Row]) -> Headline | None:
        """Return the metric of the newest measured model. Validators measure a model only in the round after it."""
        tests = list_curves(self.reader.read_tests())
        chain_title, chain_metric = self.curves["metric"]
        # The chain's own metric comes first, unless the test set has results only for others.
        tested = [name for name, points in tests.items() if points and name != "loss"]
        name = chain_metric if chain_metric in tested or not tested else tested[0]
        title = chain_title if name == chain_metric else name

        candidates = [
            Headline(title, value, height, "test set, not certified") for height, value in tests.get(name, ())
        ]
        for row in blocks:
            if name == chain_metric and row["metric"] is not None:
                candidates.append(Headline(title, row["metric"] / SCORE_ONE, row["height"] - 1, self._validated_on))
        return max(candidates, key=lambda headline: headline.height, default=None)

    def _on_news(self) -> None:
        if self._get_live_inputs() != self._live_cache_key:
            self.hub.notify()

    def _on_change(self, condition: FollowerStatus) -> None:
        self.hub.notify()
        self.meter.set("flobc_height", condition.height)
        self.meter.set("flobc_ready", float(condition.word == "live"))
        if condition.target is not None:
            self.meter.set("flobc_web_blocks_behind", max(0, condition.target - condition.height))
