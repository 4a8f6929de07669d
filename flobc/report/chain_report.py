"""Write a report about one chain: a page with pictures, and the same data as CSV and JSON."""

import itertools
import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from itertools import pairwise, starmap
from pathlib import Path
from typing import Any

from flobc.adapters.filesystem.text_files import load_json
from flobc.analysis import contribution, contribution_statement
from flobc.analysis.absences import compute_attendance, list_known_trainers
from flobc.analysis.problem_notices import NoticeWatch, list_sentences
from flobc.analysis.sample_masks import SampleMasks, load_masks
from flobc.analysis.site_table import SiteTable, describe_cells, list_cells
from flobc.analysis.site_tests import SiteTests, load_site_tests
from flobc.chain.annotations import Annotations
from flobc.chain.block_checks import read_certified_block
from flobc.chain.machine_info import describe_machine
from flobc.chain.privacy_spent import compute_spending, read_spending
from flobc.chain.readers import ChainReader
from flobc.chain.round_observers import Progress
from flobc.chain.summary import (
    BACKSTOPS,
    BlockSummary,
    TrainerSummary,
    TrainerTotals,
    explain_outcome,
    get_trust_shares,
    summarize_block,
)
from flobc.chain.update_readers import describe_readers
from flobc.chain.validator_changes import list_changes
from flobc.chain.verification import describe_old_rules
from flobc.errors import DataError
from flobc.protocol.blocks import Backstop, Block
from flobc.protocol.chain_metric import ChainMetric
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.consensus.state_machine import fold_log
from flobc.protocol.genesis import Genesis, get_chain_id
from flobc.protocol.versions import PROTOCOL_VERSION, is_current_protocol
from flobc.report.html import build_html
from flobc.report.plots import AxisLabels, Line, Panel, draw_bars, draw_lines, draw_masks
from flobc.report.writer import build_json, build_rows_csv, write_files
from flobc.study_proof.stored_study import read_annotations
from flobc.text.formatting import build_table, escape_markdown

SIMULATION_RESULTS_FILE = "results.json"
"""Name of the file in which a simulation stores its results, in the same directory as the chain."""
_HIGHER_IS_BETTER = {"loss": False, "perplexity": False, "accuracy": True, "dice": True, "r2": True}
"""Whether higher is better, for the test results that tasks have without being the chain's metric."""
_SECOND_MS = 1000
MAX_TRAINERS = 20
"""Largest number of trainers in the table and in the picture. The CSV and JSON files list all trainers."""

_Curves = list[tuple[str, Sequence[float | None]]]
"""The name of each line of a chart, with its value at each block, or None where it has none."""


@dataclass(frozen=True)
class ChainSummary:
    """All data of the report.

    Attributes:
        chain: The chain id, in hex.
        head: The digest of the newest header, in hex.
        task: The task's name in the genesis.
        metric: The metric that validators certify, if the genesis names one.
        validators: The number of validators at the head.
        scheme: The synchronisation scheme at the head.
        policy: The trust policy at the head.
        rule: The aggregation rule at the head.
        readers: Which parties can read the updates, in words.
        blocks: One row per block.
        trainers: One row per trainer, sorted by name.
        outcomes: How many updates had each outcome, the most common first.
        notices: Sentences about problems that the chain shows.
        statement: The trainers' contributions, or a sentence that says why this chain has none.
        annotations: The names of nodes, sites and attacks.
        trust: Each trainer's share of all trust after each block, with None before it joined.
        epsilons: The privacy budget that each trainer spent, if the chain uses differential privacy.
        virtual_ms: For a simulation, the virtual time at which each block was certified, by height.
        sites: The test results at each site, if the run stored them.
        masks: Sample masks of a segmentation, if the run stored them.
        site_table: What the chain shows of each site.
        validator_changes: The heights of the blocks that appointed other validators.
        study_facts: Names and values that describe a study. The caller adds them, because they need more than the log.
        protocol: The chain's protocol version.
    """

    chain: str
    head: str
    task: str
    metric: ChainMetric | None
    validators: int
    scheme: str
    policy: str
    rule: str
    readers: str
    blocks: tuple[BlockSummary, ...]
    trainers: tuple[TrainerSummary, ...]
    outcomes: dict[str, int]
    notices: tuple[str, ...]
    statement: contribution.Statement | str
    annotations: Annotations
    trust: dict[bytes, list[float | None]]
    epsilons: dict[bytes, float]
    virtual_ms: dict[int, int]
    sites: SiteTests | None = None
    masks: SampleMasks | None = None
    site_table: SiteTable | None = None
    study_facts: tuple[tuple[str, str], ...] = ()
    protocol: int = PROTOCOL_VERSION
    validator_changes: tuple[int, ...] = ()

    @property
    def is_replayed(self) -> bool:
        """Whether the log was replayed. Without that, trust and the log's size are unknown."""
        return is_current_protocol(self.protocol)

    def get_name(self, key: bytes) -> str:
        """Return a trainer's name, or else the beginning of its key."""
        return self.annotations.get_name(key)


@dataclass(frozen=True)
class _BlockChart:
    """A chart over the heights of the chain. ``name`` is its file's, and ``factor`` converts values to ``unit``.

    ``attacks`` has the attack of each attacker's curve, by the curve's name.
    """

    name: str
    title: str
    unit: str
    curves: _Curves
    factor: int = 1
    attacks: Mapping[str, str] = field(default_factory=dict)


class _LogReplay:
    """Replays a chain's log, and adds up what the report says about its blocks.

    Attributes:
        state: The state after the records that were read so far.
        start_height: The height at which the log begins. The blocks up to this height are not counted.
        block_summaries: One summary for each block in the log.
        trust_shares: For each of these blocks, every trainer's share of all trust after it.
    """

    def __init__(
        self, genesis: Genesis, state: ChainState, tests: dict[int, dict[str, float]], annotations: Annotations
    ) -> None:
        self._genesis = genesis
        self._tests = tests
        self.state = state
        self.start_height = state.height

        self.block_summaries: list[BlockSummary] = []
        self.trust_shares: list[dict[bytes, float]] = []
        self.trainer_totals = TrainerTotals()
        self.outcome_counts: Counter[str] = Counter()
        self.contribution_totals = contribution.ContributionTotals(genesis)
        self.notice_watch = NoticeWatch(state.params, sites=annotations.sites)

    def read_log(self, reader: ChainReader, progress: Progress | None) -> None:
        """Apply all records of the log, and count each block that they commit."""
        bytes_since_last_block = 0
        for step in fold_log(self.state, reader.records()):
            bytes_since_last_block += len(step.record)
            self.state = step.after
            if step.is_recovery and not self.block_summaries:
                self.start_height = self.state.height  # the blocks before the recovery were lost with their log

            block = step.committed
            if block is not None:
                self._add_block(block, bytes_since_last_block)
                self.trust_shares.append(get_trust_shares(self.state))
                bytes_since_last_block = 0
                if progress is not None:
                    progress(block.height, reader.height)

    def read_blocks(self, reader: ChainReader, progress: Progress | None) -> None:
        """Count the stored blocks of a chain whose log only an earlier release can replay."""
        for height in range(reader.first, reader.height + 1):
            block = read_certified_block(reader, height)
            self._add_block(block, log_bytes=0)
            self.state = replace(reader.light_client.build_state(block, self.state.core), head=block)
            if progress is not None:
                progress(height, reader.height)

    def _add_block(self, block: Block, log_bytes: int) -> None:
        self.block_summaries.append(summarize_block(self._genesis, block, log_bytes, self._tests.get(block.height)))
        self.trainer_totals.add(block)
        self.outcome_counts.update(map(explain_outcome, block.body.decisions))
        self.notice_watch.add(block)
        self.contribution_totals.add(contribution.estimate_block(block, self._genesis.version))


def _describe_notices(watch: NoticeWatch, state: ChainState, annotations: Annotations) -> tuple[str, ...]:
    has_rules = is_current_protocol(state.genesis.version)
    absent = compute_attendance(state.params, state.core).list_notices() if has_rules else []
    return tuple(list_sentences(watch.list_notices() + absent, annotations))


def read_summary(reader: ChainReader, path: Path | None, progress: Progress | None = None) -> ChainSummary:
    """Replay a chain's log and return the data of its report. An earlier protocol version's comes from its blocks.

    Args:
        reader: The chain, with its whole log.
        path: Where the chain is stored, to find the names and results beside it. None for a chain at ledgers.
        progress: Called after each block with the number of finished blocks and of all blocks.

    Raises:
        DataError: If the chain is damaged, or its log lacks the records of the newest blocks.
    """
    genesis = reader.genesis
    first_state = reader.begin()
    tests = reader.tests()
    annotations = read_annotations(reader, path)

    replay = _LogReplay(genesis, first_state, tests, annotations)
    has_rules = is_current_protocol(genesis.version)
    if has_rules:
        replay.read_log(reader, progress)
    else:
        replay.read_blocks(reader, progress)
    state = replay.state
    _require_whole_log(reader, state.height)

    trainer_keys = annotations.sort_by_name(state.core.trainers if has_rules else list_known_trainers(reader))
    return ChainSummary(
        chain=get_chain_id(genesis).hex(),
        head=state.head_digest.hex(),
        task=genesis.task,
        metric=genesis.metric,
        validators=len(state.validators),
        validator_changes=tuple(list_changes(reader.light_client.reconfigurations)),
        scheme=state.params.sync.scheme,
        policy=state.params.trust.policy,
        rule=state.params.aggregation.rule,
        readers=describe_readers(genesis, reader.light_client.reconfigurations),
        blocks=tuple(replay.block_summaries),
        trainers=tuple(replay.trainer_totals.summarize(state, trainer_keys)),
        outcomes=dict(replay.outcome_counts.most_common()),
        notices=_describe_notices(replay.notice_watch, state, annotations),
        statement=_build_statement(replay.contribution_totals, state, replay.start_height),
        annotations=annotations,
        trust={key: [shares.get(key) for shares in replay.trust_shares] for key in trainer_keys},
        epsilons=compute_spending(state) if has_rules else read_spending(reader),
        virtual_ms={} if path is None else _load_virtual_times(path),
        sites=load_site_tests(annotations.run),
        site_table=replay.notice_watch.build_table(genesis.metric_name),
        masks=load_masks(annotations.run),
        protocol=genesis.version,
    )


def _build_statement(
    totals: contribution.ContributionTotals, state: ChainState, start_height: int
) -> contribution.Statement | str:
    """Return the trainers' contributions, or a sentence that says why this chain has none.

    The blocks up to ``start_height`` are not in the log, so the statement lists them as missing.
    """
    obstacle = contribution.find_obstacle(state.params)
    if obstacle:
        return obstacle
    return totals.build_statement(first=1, last=state.height, missing=range(1, start_height + 1))


def _require_whole_log(reader: ChainReader, log_height: int) -> None:
    if log_height < reader.height:
        raise DataError(
            f"{reader.name} has {reader.height} blocks, but its log ends at height {log_height}; use a copy of "
            "the chain with the whole log."
        )


def _load_virtual_times(path: Path) -> dict[int, int]:
    """Return when each block of a simulation was certified, in virtual milliseconds; empty for other chains."""

    def read(results: Any) -> dict[int, int]:
        return {int(row["height"]): int(row["virtual_ms"]) for row in results["rounds"]}

    if not path.is_dir():
        return {}
    return load_json(path / SIMULATION_RESULTS_FILE, read, "delete it, or repeat the simulation") or {}


def write_chain_report(summary: ChainSummary, output: Path, command: str) -> None:
    """Write the report about a chain.

    ``report.html`` is one page with everything. ``report.md`` is the same page with pictures in files. The data are in
    ``blocks.csv``, ``trainers.csv`` and ``report.json``.

    Args:
        summary: The result of ``read_summary``.
        output: The directory for the files, which is created if needed.
        command: The command line that the page names as its origin.
    """
    output.mkdir(parents=True, exist_ok=True)

    pictures = [
        *_draw_masks(summary.masks, output),
        *_draw_sites(summary.sites, output),
        *_draw_block_charts(summary, output),
    ]
    picture_names = [name for _, name in pictures] + _draw_contributions(summary, output)
    svgs = {name: (output / f"{name}.svg").read_text() for name in picture_names}

    blocks = [block.to_row() | {"virtual_ms": summary.virtual_ms.get(block.height)} for block in summary.blocks]
    trainers = [_build_trainer_row(summary, trainer) for trainer in summary.trainers]
    if not summary.is_replayed:
        blocks = [row | {"log_bytes": None} for row in blocks]
        trainers = [row | {"trust_share": None} for row in trainers]
    page = _build_page(summary, pictures, command)

    texts = {
        "blocks.csv": build_rows_csv(list(starmap(_align_with_model, pairwise([*blocks, {}])))),
        "trainers.csv": build_rows_csv(trainers),
        "report.json": build_json(_build_json_content(summary, blocks, trainers)),
        "report.md": page,
        "report.html": build_html(f"Chain {summary.chain[:12]}", page, svgs),
    }
    write_files(output, texts)


def _align_with_model(row: Mapping[str, Any], next_row: Mapping[str, Any]) -> dict[str, Any]:
    """Return a block's row with the validators' figures of its own model, which only the next block states."""
    aligned: dict[str, Any] = {}
    for name, value in row.items():
        aligned |= {f"validation_{name}": next_row.get(name)} if name in ("metric", "loss") else {name: value}
    return aligned


def _build_trainer_row(summary: ChainSummary, trainer: TrainerSummary) -> dict[str, Any]:
    return {
        "name": summary.get_name(trainer.key),
        "attack": summary.annotations.attacks.get(trainer.key, ""),
        **trainer.to_row(),
        "epsilon": summary.epsilons.get(trainer.key),
    }


def _build_json_content(
    summary: ChainSummary, blocks: list[dict[str, Any]], trainers: list[dict[str, Any]]
) -> dict[str, Any]:
    """Return the content of ``report.json``: the rows of the CSV files, and everything else that the page shows."""
    curves = [summary.trust[trainer.key] for trainer in summary.trainers]
    data: dict[str, Any] = {
        "chain": summary.chain,
        "head": summary.head,
        "task": summary.task,
        "validators": summary.validators,
        "scheme": summary.scheme,
        "policy": summary.policy,
        "rule": summary.rule,
        "readers": summary.readers,
        "blocks": blocks,
        "trainers": [row | {"trust": curve} for row, curve in zip(trainers, curves, strict=True)],
        "sites": None if summary.sites is None else asdict(summary.sites),
        "site_table": None if summary.site_table is None else asdict(summary.site_table),
        "outcomes": summary.outcomes,
        "notices": summary.notices,
    }

    if summary.study_facts:
        data["study_facts"] = dict(summary.study_facts)
    if isinstance(summary.statement, str):
        data["statement"] = None
    else:
        data["statement"] = contribution_statement.describe_statement(summary.statement)
    return data


def choose_trainers(summary: ChainSummary) -> list[TrainerSummary]:
    """Return the trainers to show. If there are too many, return those with the most and those with the least trust."""
    if len(summary.trainers) <= MAX_TRAINERS:
        return list(summary.trainers)
    ranked = sorted(summary.trainers, key=lambda trainer: (-trainer.trust_share, -trainer.mean_weight))
    half = MAX_TRAINERS // 2
    return [*ranked[:half], *ranked[-half:]]


def _draw_block_charts(summary: ChainSummary, output: Path) -> Iterator[tuple[str, str]]:
    """Write each chart that has data as PNG and SVG. Yield the chart's title and its file name without suffix."""
    charts = (
        _build_metric_chart(summary.blocks, summary.validator_changes),
        _build_trust_chart(summary),
        _build_outcome_chart(summary.blocks),
        _build_bytes_chart(summary),
        _build_time_chart(summary),
    )

    for chart in charts:
        lines = []
        for name, values in chart.curves:
            points = {height: chart.factor * value for height, value in enumerate(values, 1) if value is not None}
            if points:
                attack = chart.attacks.get(name, "")
                lines.append(Line(name, list(points), list(points.values()), is_marked=bool(attack), remark=attack))

        if lines:
            labels = AxisLabels(chart.title, "height", chart.unit, whole_x=True)
            draw_lines(labels, [Panel("", tuple(lines))], output / chart.name)
            yield chart.title, chart.name


def _build_metric_chart(rows: Sequence[BlockSummary], changes: Sequence[int]) -> _BlockChart:
    """Return the chart of the main metric on the test set, and as the validators measured it if they did."""
    metric = choose_metric(rows)
    curves: _Curves = [("test set, after the block", [row.test.get(metric) for row in rows])]
    if any(row.metric_name == metric for row in rows):
        for start, end in itertools.pairwise((0, *changes, rows[-1].height)):
            name = f"other validators' median, from block {start + 1}" if start else "validators' median, before it"
            curves.append((name, [row.metric if start < row.height <= end else None for row in rows]))

    file_name = re.sub(r"[^A-Za-z0-9_]+", "-", metric)  # a task can choose any name
    title = f"{_to_words(metric).capitalize()} by block"
    if metric == "accuracy":
        return _BlockChart(file_name, title, "accuracy (%)", curves, factor=100)
    return _BlockChart(file_name, title, _to_words(metric), curves)


def _build_trust_chart(summary: ChainSummary) -> _BlockChart:
    keys = [trainer.key for trainer in choose_trainers(summary)]
    curves: _Curves = [(summary.get_name(key), summary.trust[key]) for key in keys]
    attacks = {summary.get_name(key): attack for key, attack in summary.annotations.attacks.items()}
    return _BlockChart("trust", "Trust by block", "share of all trust (%)", curves, factor=100, attacks=attacks)


def _build_outcome_chart(rows: Sequence[BlockSummary]) -> _BlockChart:
    curves: _Curves = [("accepted", [row.accepted for row in rows])]
    if any(row.unused for row in rows):
        curves.append(("unused", [row.unused for row in rows]))
    for reason in sorted({reason for row in rows for reason in row.rejected}):
        curves.append((_to_words(reason), [row.rejected.get(reason, 0) for row in rows]))

    return _BlockChart("updates", "Updates by outcome", "updates per block", curves)


def _build_bytes_chart(summary: ChainSummary) -> _BlockChart:
    curves: _Curves = [("updates' payload", [row.payload_bytes / 1000 for row in summary.blocks])]
    if summary.is_replayed:
        curves.append(("log", [row.log_bytes / 1000 for row in summary.blocks]))
    return _BlockChart("bytes", "Bytes by block", "kB per block", curves)


def _build_time_chart(summary: ChainSummary) -> _BlockChart:
    """Return the chart of each round's duration. Only a simulation has the curve of virtual time."""
    certified_ms = [summary.virtual_ms.get(row.height) for row in summary.blocks]
    intervals_s = [
        None if now_ms is None else (now_ms - (last_ms or 0)) / _SECOND_MS
        for last_ms, now_ms in itertools.pairwise([0, *certified_ms])
    ]

    curves: _Curves = [
        ("until the last decided update had its median vote", [row.decided_s for row in summary.blocks]),
        ("between two certificates (virtual)", intervals_s),
    ]
    return _BlockChart("time", "Time by block", "s", curves)


def _draw_masks(masks: SampleMasks | None, output: Path) -> Iterator[tuple[str, str]]:
    """Write the picture of a segmentation's masks, if there are any. Yield its title and name."""
    if masks is not None:
        title = f"Masks of test examples, by the model of block {masks.height}"
        draw_masks(title, masks.pictures, output / "masks")
        yield title, "masks"


def _draw_sites(sites: SiteTests | None, output: Path) -> Iterator[tuple[str, str]]:
    """Write the picture of the first sites' results, if there are any. Yield its title and name."""
    if sites is None or not sites.metrics:
        return

    metric = _choose_site_metric(sites)
    shown_results = [result for result in sites.results if metric in result.values][: 2 * MAX_TRAINERS]

    title = f"{_to_words(metric).capitalize()} at each site"
    bar_names = tuple(f"{result.site}, {result.model}" for result in shown_results)
    labels = AxisLabels(title, x=_to_words(metric), y="", names=bar_names)
    values = [result.values[metric] for result in shown_results]
    # The model that the sites trained together gets the first colour, and each site's own model the second.
    colours = ["C0" if result.model == "together" else "C1" for result in shown_results]
    draw_bars(labels, values, errors=None, path=output / "sites", colours=colours)
    yield title, "sites"


def _choose_site_metric(sites: SiteTests) -> str:
    """Return a metric that every site has. A small site may have no AUC, and would be missing from the picture."""
    for name in ("roc_auc", "dice", *sites.metrics):
        if name != "loss" and all(name in result.values for result in sites.results):
            return name
    return "loss"


def _build_sites(table: SiteTable | None, tests: SiteTests | None) -> list[str]:
    if table is None and tests is None:
        return []
    return ["## Sites", "", describe_cells(table, tests), "", *build_table(*list_cells(table, tests)), ""]


def _list_named_contributions(summary: ChainSummary) -> list[tuple[str, contribution.Contribution]]:
    """Return the contributions to show, each with the name of its trainer."""
    if isinstance(summary.statement, str):
        return []
    shown = contribution_statement.choose_extremes(summary.statement.contributions)
    return [(summary.get_name(item.trainer), item) for item in shown]


def _draw_contributions(summary: ChainSummary, output: Path) -> list[str]:
    """Write the picture of the contributions if there are any. Return the names of the pictures that were written."""
    named_contributions = _list_named_contributions(summary)
    if not named_contributions:
        return []

    unit = "fall of the validators' loss, with intervals"
    labels = AxisLabels("Contribution by trainer", unit, "", tuple(name for name, _ in named_contributions))
    values = [entry.value for _, entry in named_contributions]
    margins = [entry.margin or 0.0 for _, entry in named_contributions]
    draw_bars(labels, values, margins, output / "contribution")
    return ["contribution"]


def _describe_contributions(summary: ChainSummary) -> list[str]:
    """Return the Markdown lines of the section on contributions, or the sentence that says why there are none."""
    if isinstance(summary.statement, str):
        return [summary.statement]

    named_contributions = _list_named_contributions(summary)
    lines = [contribution_statement.describe_range(summary.statement)]
    if named_contributions:
        rows = [contribution_statement.list_cells(entry, name) for name, entry in named_contributions]
        meaning = contribution_statement.describe_meaning(summary.protocol)
        lines += ["", meaning, "", *build_table(contribution_statement.TITLES, rows)]
        lines += ["", contribution_statement.describe_intervals(summary.statement)]
        lines += ["", "![Contribution by trainer](contribution.png)"]

    num_hidden = len(summary.statement.contributions) - len(named_contributions)
    if num_hidden:
        lines += ["", f"{num_hidden} more trainers are in `report.json`."]
    return lines


def _build_page(summary: ChainSummary, pictures: Sequence[tuple[str, str]], command: str) -> str:
    """Return the whole report as Markdown. ``pictures`` has each picture's title and its file name without suffix."""
    lines = [f"# Chain {summary.chain[:12]}", "", *_build_summary(summary), ""]
    if summary.annotations.study is None:
        lines += ["The chain does not certify test results, or the names of sites and attacks.", ""]
    if summary.study_facts:
        lines += ["## Study", "", *(f"- {name}: {escape_markdown(value)}" for name, value in summary.study_facts), ""]
    if summary.notices:
        lines += ["## Notices", "", *(f"- {sentence}" for sentence in summary.notices), ""]

    lines += _build_sites(summary.site_table, summary.sites)
    lines += _build_outcomes(summary)
    lines += _build_rounds(summary)
    lines += ["## Trainers", "", *_describe_trainers(summary), ""]
    lines += ["## Contributions", "", *_describe_contributions(summary), ""]
    for title, name in pictures:
        lines += [f"## {title}", "", f"![{title}]({name}.png)", "", f"[as SVG]({name}.svg)", ""]

    method = "It replays the log. To verify the chain itself, use `flobc verify --full`."
    if not summary.is_replayed:
        method = f"It reads the blocks. {describe_old_rules(summary.protocol)}"
    lines += [
        "## How this page was made",
        "",
        f"- Command: `{command}`. {method}",
        "- Files: `blocks.csv` has one line per block, and `trainers.csv` has one line per trainer. `report.json` "
        "contains the data of both files, and each trainer's trust after each block.",
        f"- Machine: {describe_machine()}",
    ]
    return "\n".join(lines) + "\n"


def choose_metric(rows: Sequence[BlockSummary]) -> str:
    """Return the metric that the report shows: the chain's, unless the test results have only others."""
    tested_metrics = [name for row in rows for name in row.test if name != "loss"]
    chain_metric = (rows[0].metric_name if rows else None) or "loss"
    return chain_metric if chain_metric in tested_metrics or not tested_metrics else tested_metrics[0]


def _describe_study(annotations: Annotations) -> list[tuple[str, str]]:
    study = annotations.study
    if study is None:
        return []
    members = ", ".join(f"{member.name} ({member.roles})" for member in study.members)
    return [("study", f"{study.name}, of the federation {study.federation}"), ("members", members)]


def _build_summary(summary: ChainSummary) -> list[str]:
    """Return the Markdown lines of the table at the top of the page, with the chain's settings and totals."""
    rows = [
        *_describe_study(summary.annotations),
        ("task", summary.task),
        ("trainers, validators", f"{len(summary.trainers)}, {summary.validators}"),
        ("synchronisation, trust, rule", f"{summary.scheme}, {summary.policy}, {summary.rule}"),
        ("updates", summary.readers),
        ("blocks", str(len(summary.blocks))),
        ("head", f"`{summary.head}`"),
        *_describe_tests(summary),
        ("updates accepted", str(sum(row.accepted for row in summary.blocks))),
        ("payload in all", f"{sum(row.payload_bytes for row in summary.blocks):,} bytes"),
        ("log in all", f"{sum(row.log_bytes for row in summary.blocks):,} bytes" if summary.is_replayed else "-"),
    ]

    virtual_ms = summary.virtual_ms.get(summary.blocks[-1].height) if summary.blocks else None
    if virtual_ms is not None:
        rows.append(("virtual time", f"{virtual_ms / _SECOND_MS:.1f} s"))
    return build_table(("what", "found"), rows)


def _describe_tests(summary: ChainSummary) -> list[tuple[str, str]]:
    """Return the summary's rows about the last and the best test result."""
    metric = choose_metric(summary.blocks)
    tested_blocks = [row for row in summary.blocks if metric in row.test]
    number_format = ".2%" if metric == "accuracy" else ".4f"
    last_text = f"{tested_blocks[-1].test[metric]:{number_format}}" if tested_blocks else "not measured"

    chain_metric = summary.metric
    higher_is_better = _HIGHER_IS_BETTER.get(metric)
    if chain_metric and chain_metric.name == metric:
        higher_is_better = chain_metric.higher_is_better

    best_text = "-"
    if tested_blocks and higher_is_better is not None:
        choose_best = max if higher_is_better else min
        best_row = choose_best(tested_blocks, key=lambda row: row.test[metric])
        best_text = f"{best_row.test[metric]:{number_format}} after block {best_row.height}"

    return [(f"test {_to_words(metric)} of the last model", last_text), ("best", best_text)]


def _build_outcomes(summary: ChainSummary) -> list[str]:
    """Return the Markdown section that counts updates by outcome, and blocks by backstop if any block needed one."""
    outcome_rows = [(name, str(count)) for name, count in summary.outcomes.items()]
    lines = ["## What happened to the updates", "", *build_table(("outcome", "updates"), outcome_rows), ""]

    backstop_counts = Counter(Backstop[row.backstop.upper()] for row in summary.blocks)
    if any(level != Backstop.NONE for level in backstop_counts):
        backstop_rows = [(BACKSTOPS[level], str(count)) for level, count in sorted(backstop_counts.items())]
        lines += [*build_table(("backstop", "blocks"), backstop_rows), ""]
    return lines


def _build_rounds(summary: ChainSummary) -> list[str]:
    """Return the Markdown sections that count how rounds closed and why updates were rejected."""
    closing_counts = Counter(row.closing for row in summary.blocks)
    closing_rows = [(_to_words(name), str(count)) for name, count in sorted(closing_counts.items())]
    lines = ["## How rounds closed", "", *build_table(("closed by", "blocks"), closing_rows), ""]

    rejection_counts: Counter[str] = Counter()
    for row in summary.blocks:
        rejection_counts.update(row.rejected)
    reason_rows = [(_to_words(reason), str(count)) for reason, count in sorted(rejection_counts.items())]

    lines += ["## Why updates were rejected", ""]
    if reason_rows:
        lines += build_table(("reason", "updates"), reason_rows)
    else:
        lines.append("No update was rejected.")
    return [*lines, ""]


def _to_words(identifier: str) -> str:
    return identifier.replace("_", " ")


def _label(summary: ChainSummary, key: bytes) -> str:
    attack = summary.annotations.attacks.get(key)
    return f"{summary.get_name(key)} ({attack})" if attack else summary.get_name(key)


def _describe_trainers(summary: ChainSummary) -> list[str]:
    """Return the Markdown lines of the table of trainers, with a note on the trainers that it leaves out."""
    rows = []
    for trainer in choose_trainers(summary):
        cells = [
            _label(summary, trainer.key),
            f"`{trainer.key.hex()[:16]}`",
            f"{trainer.trust_share:.2%}" if summary.is_replayed else "-",
            f"{trainer.mean_weight:.2%}",
            str(trainer.accepted),
            str(trainer.rejected),
        ]
        if trainer.key in summary.epsilons:
            cells.append(f"{summary.epsilons[trainer.key]:.4g}")
        rows.append(cells)

    titles = ["trainer", "key", "trust at the end", "mean weight", "accepted", "rejected", "spent epsilon"]
    if rows:
        titles = titles[: len(rows[0])]  # only a chain with differential privacy has the last column
    lines = build_table(titles, rows)

    num_hidden = len(summary.trainers) - len(rows)
    if num_hidden > 0:
        lines += ["", f"{num_hidden} more, between the most and the least trusted, are in `trainers.csv`."]
    return lines
