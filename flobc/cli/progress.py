"""Progress of runs, simulations, experiments and chains: lines on stderr, or a live display on a terminal."""

import time
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass, field
from pathlib import Path
from types import MappingProxyType
from typing import TYPE_CHECKING, Any

from rich.console import Console as Terminal
from rich.console import Group
from rich.live import Live
from rich.progress import (
    BarColumn,
    MofNCompleteColumn,
    Progress,
    ProgressColumn,
    Task,
    TextColumn,
    TimeElapsedColumn,
    TimeRemainingColumn,
)
from rich.table import Table
from rich.text import Text

from flobc.chain.round_observers import Observer, RoundReport, TestReport, list_curves
from flobc.chain.summary import BACKSTOPS, TrainerSummary
from flobc.cli.output import BLOCK_LEGEND, Console, describe_row, is_plain, list_block_titles, show_share
from flobc.config.run_parameters import ResolvedSettings
from flobc.protocol.blocks import Backstop
from flobc.protocol.consensus.node_names import get_names
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.identity import short_id
from flobc.research.experiments.callbacks import TrialObserver
from flobc.text.formatting import show_count, show_text

if TYPE_CHECKING:
    from flobc.research.experiments.trials import ResourceUsage, Trial  # loads torch

TRAINER_TITLES = ("trainer", "key", "trust", "weight", "score", "outcome", "attack")


class PlainProgress(Observer):
    """Prints one line per round on stderr, after its model is tested."""

    def __init__(self, console: Console, opening: str) -> None:
        self._console = console
        self._opening = opening
        self._notes: Sequence[str] = ()
        self._report: RoundReport | None = None

    def on_data(self, notes: Sequence[str]) -> None:
        """Keep the notes until the opening is printed."""
        self._notes = notes

    def on_start(self, state: ChainState, rounds: int, warning: str | None) -> None:
        """Print the settings of the run, and a warning if there is one."""
        self._console.say(self._opening)
        for note in self._notes:
            self._console.say(f"  {note}")
        if warning:
            self._console.warn(warning)

    def on_round(self, report: RoundReport) -> None:
        """Keep a round until its model is tested."""
        self._flush(None)
        self._report = report

    def on_test(self, report: TestReport) -> None:
        """Print the round whose model was tested."""
        if self._report and self._report.block.height == report.height:
            self._flush(report)

    def _flush(self, test: TestReport | None) -> None:
        if self._report:
            self._console.say(describe_round(self._report, test))
        self._report = None


def describe_round(report: RoundReport, test: TestReport | None) -> str:
    """Return a round as one line. ``test`` has the results of its model, or is None if it has not been tested yet."""
    values = {} if test is None else (test.metrics or test.values)
    test_results = ", ".join(f"{name} {value:.4f}" for name, value in values.items())
    test_results = test_results or ("pending" if test is None else "-")

    block = report.block
    # The line mentions the backstop only if it has intervened in this round.
    level = Backstop[block.backstop.upper()]
    backstop = f"  backstop: {BACKSTOPS[level]}" if level else ""
    updates = f"{block.accepted} accepted, {block.num_rejected} rejected"
    if block.closing == "keys":
        updates = "masking keys recorded"
    return f"round {block.height}/{report.rounds}  {updates}  test {test_results}  {report.seconds:.1f} s{backstop}"


def describe_trainer(index: int, name: str, trainer: TrainerSummary, attack: str | None) -> dict[str, Any]:
    """Return a trainer as JSON data. ``index`` is the number by which options such as ``--attack`` name it."""
    return {
        "trainer": index,
        "name": name,
        "key": trainer.key.hex(),
        "trust": trainer.trust_share,
        "weight": trainer.last_weight,
        "score": trainer.last_score,
        "outcome": trainer.last_outcome,
        "attack": attack,
    }


def list_trainer_cells(name: str, trainer: TrainerSummary, attack: str | None) -> tuple[str, ...]:
    """Return a trainer's cells in a table whose columns are ``TRAINER_TITLES``."""
    shares = map(show_share, (trainer.trust_share, trainer.last_weight, trainer.last_score))
    return name, short_id(trainer.key), *shares, trainer.last_outcome, attack or "-"


def describe_opening(settings: ResolvedSettings, place: str, moved: Path | None, prefix: str = "") -> str:
    """Return the first line of a run.

    Args:
        settings: The run's settings.
        place: Words that say where the run is stored.
        moved: The new path of an older run that was in its directory, if any.
        prefix: Words before the numbers of nodes, such as ``a simulation of``, with a space at their end.
    """
    aside = f" (the previous run is now in {moved})" if moved else ""
    counts = ("trainer", settings.trainers), ("validator", settings.validators), ("round", settings.rounds)
    counted = ", ".join(show_count(count, name) for name, count in counts)
    return f"{settings.task}: {prefix}{counted}, seed {settings.seed}, {place}{aside}"


class TrialProgress(TrialObserver):
    """Prints one line per finished trial. With ``bars`` it moves a bar instead, and prints failed trials only."""

    def __init__(self, console: Console, bars: Progress | None = None) -> None:
        self._console = console
        self._bars = bars
        self._done = 0
        self._missing = 0

    def on_start(self, trials: int, missing: int) -> None:
        """Print the number of trials."""
        self._missing = missing
        self._console.say(f"{show_count(trials, 'trial')}, {missing} of them to compute")
        if self._bars is not None:
            self._bars.add_task("trials", total=missing)

    def on_result(self, trial: Trial, usage: ResourceUsage) -> None:
        """Print a finished trial."""
        self._advance(trial)
        if self._bars is None:
            self._console.say(f"{self._done}/{self._missing}  {trial.name}  {usage.seconds:.1f} s")

    def on_failure(self, trial: Trial, reason: str) -> None:
        """Print a failed trial."""
        self._advance(trial)
        self._console.say(f"{self._done}/{self._missing}  {trial.name}  FAILED: {reason}")

    def _advance(self, trial: Trial) -> None:
        self._done += 1
        if self._bars is not None:
            self._bars.update(self._bars.task_ids[0], advance=1, description=trial.name)


MAX_ROWS = 20
"""Number of trainers in the live display; the final summary shows all trainers."""
WINDOW = 60
"""Number of newest blocks from which the curves and the trainers' counts are computed."""
MAX_BLOCKS = 8
MAX_TRAINERS = 10
CURVE_WIDTH = 40
SCORE_WIDTH = 12
BARS = "▁▂▃▄▅▆▇█"
PLAIN_BARS = "_.-~=+*#"
"""``PLAIN_BARS`` are for terminals without Unicode."""


@dataclass(frozen=True)
class LiveConsole(Console):
    """Prints messages above a live display on the same terminal."""

    terminal: Terminal = field(default_factory=lambda: Terminal(stderr=True))

    def say(self, sentence: str) -> None:
        """Print a message."""
        self.terminal.print(show_text(sentence), highlight=False, markup=False, soft_wrap=True)


class LiveProgress(PlainProgress):
    """Prints a line per finished round. The context manager ``shown`` adds live bars and a table of trainers below."""

    def __init__(self, opening: str) -> None:
        console = LiveConsole()
        super().__init__(console, opening)
        columns = (TextColumn("{task.description}"), BarColumn(), MofNCompleteColumn(), TimeElapsedColumn())
        self._bars = Progress(*columns, console=console.terminal)
        self._rounds = self._bars.add_task("rounds", total=None)
        self._updates = self._bars.add_task("updates of this round", total=None)
        self._names: Mapping[bytes, str] = {}
        self.shown = Live(self._bars, console=console.terminal, transient=True, refresh_per_second=8)

    def on_start(self, state: ChainState, rounds: int, warning: str | None) -> None:
        """Set the length of the bar, and keep the trainers' names."""
        super().on_start(state, rounds, warning)
        self._names = get_names(state.genesis, state.core)
        self._bars.update(self._rounds, completed=min(state.height, rounds), total=rounds)

    def on_update(self, height: int, received: int, decided: int, expected: int) -> None:
        """Show how many of the round's expected updates are decided."""
        self._bars.update(self._updates, completed=decided, total=expected)

    def on_round(self, report: RoundReport) -> None:
        """Show the outcome of each trainer's update."""
        super().on_round(report)
        self._bars.update(self._rounds, completed=report.block.height)
        self._bars.reset(self._updates)
        self.shown.update(Group(build_table(report.trainers, self._names, report.attacks), self._bars))


def build_table(
    trainers: Mapping[int, TrainerSummary], names: Mapping[bytes, str], attacks: Mapping[int, str]
) -> Table:
    """Return the table of trainers. If there are too many trainers, show only those with the most trust."""
    table = Table(box=None, pad_edge=False, header_style="bold")
    for title in TRAINER_TITLES:
        table.add_column(title, justify="right" if title in ("trust", "weight", "score") else "left")

    shown_indices = list(trainers)
    if len(trainers) > MAX_ROWS:
        shown_indices = sorted(trainers, key=lambda index: (-trainers[index].trust_share, index))[:MAX_ROWS]

    for index in shown_indices:
        trainer = trainers[index]
        name = names.get(trainer.key, str(index))  # ``names`` lacks trainers that joined during the run
        style = {"accepted": "", "none": "dim"}.get(trainer.last_outcome, "red")
        table.add_row(*list_trainer_cells(name, trainer, attacks.get(index)), style=style)
    if len(shown_indices) < len(trainers):
        table.add_row(Text(f"... and {len(trainers) - len(shown_indices)} more", style="dim"))
    return table


def build_progress(console: Console, opening: str) -> tuple[Observer, AbstractContextManager[object]]:
    """Return an observer that prints a run's progress, and a context manager in which the run must execute.

    ``opening`` is the first line that the observer prints.
    """
    if console.quiet:
        return Observer(), nullcontext()
    if is_plain():
        return PlainProgress(console, opening), nullcontext()
    live = LiveProgress(opening)
    return live, live.shown


class RateColumn(ProgressColumn):
    """Shows trials per minute."""

    def render(self, task: Task) -> Text:
        """Return the rate, or an empty text before it is known."""
        return Text("" if task.speed is None else f"{60 * task.speed:.1f}/min")


@contextmanager
def open_trial_progress(console: Console) -> Iterator[TrialProgress]:
    """Yield an observer that shows an experiment's progress: a bar on a terminal, otherwise plain lines."""
    if console.quiet or is_plain():
        yield TrialProgress(console)
        return
    above = LiveConsole()
    columns = (TextColumn("{task.description}"), BarColumn(), MofNCompleteColumn(), RateColumn(), TimeRemainingColumn())
    with Progress(*columns, console=above.terminal, speed_estimate_period=600.0) as bars:
        yield TrialProgress(above, bars)


class LiveWatch:
    """Live display of a chain's newest blocks; a context manager. The last frame stays on the terminal."""

    def __init__(self, terminal: Terminal | None = None) -> None:
        self._terminal = terminal or Terminal()
        self._bars = PLAIN_BARS if self._terminal.options.ascii_only else BARS
        self._blocks: deque[dict[str, Any]] = deque(maxlen=WINDOW)
        self._seen_s: deque[float] = deque(maxlen=WINDOW)
        self._tests: dict[str, list[tuple[int, float]]] = {}
        self._live = Live(console=self._terminal, get_renderable=self.draw, refresh_per_second=2)

    def __enter__(self) -> LiveWatch:
        self._live.start()
        return self

    def __exit__(self, *exception: object) -> None:
        self._live.stop()

    def show(
        self, block: dict[str, Any], is_new: bool, tests: Mapping[int, Mapping[str, float]] = MappingProxyType({})
    ) -> None:
        """Add the next block.

        Args:
            block: The block as JSON data.
            is_new: Whether it arrived while the display was open. Only such blocks give the rate of rounds.
            tests: All test results so far, by height. They replace the earlier ones.
        """
        self._blocks.append(block)
        self._tests = list_curves(tests)
        if is_new:
            self._seen_s.append(time.monotonic())

    def draw(self) -> Group:
        """Return the current frame."""
        if not self._blocks:
            return Group(Text("No blocks yet.", style="dim"))
        return Group(self._draw_head(), self._draw_blocks(), Text(), self._draw_trainers())

    def _draw_head(self) -> Table:
        head = Table.grid(padding=(0, 2))
        head.add_row("height", str(self._blocks[-1]["height"]), self._describe_pace())
        for name, values in self._list_curves().items():
            line = Text(draw_line(values, CURVE_WIDTH, self._bars), style="cyan")
            head.add_row(Text(show_text(name)), show_share(values[-1]), line)
        head.add_row("")
        return head

    def _describe_pace(self) -> str:
        """Return the rate of rounds and the age of the newest block, from the blocks that arrived while watching."""
        arrival_times_s = self._seen_s
        rate = "-"
        age = "from before"
        if arrival_times_s:
            age = f"{time.monotonic() - arrival_times_s[-1]:.0f} s ago"
            if arrival_times_s[-1] > arrival_times_s[0]:
                rate = f"{60 * (len(arrival_times_s) - 1) / (arrival_times_s[-1] - arrival_times_s[0]):.1f}"
        return f"{rate} rounds a minute, newest {age}"

    def _list_curves(self) -> dict[str, Sequence[float | None]]:
        """Return the recent values of each validation and test metric, by the title of its curve."""
        curves: dict[str, Sequence[float | None]] = {}
        if metric_name := self._blocks[-1]["metric_name"]:
            curves[f"validation {metric_name}"] = [block["metric"] for block in self._blocks]
        curves["validation loss"] = [block["loss"] for block in self._blocks]

        for name, points in self._tests.items():
            if name != "loss":
                curves[f"test {name}"] = [value for _, value in points]
        return curves

    def _draw_blocks(self) -> Table:
        table = Table(box=None, pad_edge=False, header_style="bold", caption=BLOCK_LEGEND, caption_justify="left")
        for title in list_block_titles(self._blocks[-1]["metric_name"] or "metric"):
            table.add_column(Text(show_text(title)), no_wrap=True, overflow="ellipsis")
        for block in list(self._blocks)[-MAX_BLOCKS:]:
            table.add_row(*describe_row(block), style="yellow" if block["rejected"] else "")
        return table

    def _draw_trainers(self) -> Table:
        """Return a table of the trainers with the most updates in the recent blocks, with their outcomes and scores."""
        table = Table(box=None, pad_edge=False, header_style="bold")
        for title in ("trainer", "accepted", "rejected", "last score", "outcome", "scores"):
            table.add_column(title, no_wrap=True, overflow="ellipsis")

        decisions_by_trainer: dict[str, list[dict[str, Any]]] = {}
        for block in self._blocks:
            for decision in (*block["accepted"], *block["rejected"]):
                decisions_by_trainer.setdefault(decision["trainer"], []).append(decision)

        for key in sorted(decisions_by_trainer, key=lambda key: (-len(decisions_by_trainer[key]), key))[:MAX_TRAINERS]:
            decisions = decisions_by_trainer[key]
            num_accepted = sum(item["reason"] == "accepted" for item in decisions)
            last_decision = decisions[-1]
            scores = draw_line([item["score"] for item in decisions], SCORE_WIDTH, self._bars)
            row = (
                last_decision.get("trainer_name", key[:8]),
                str(num_accepted),
                str(len(decisions) - num_accepted),
                show_share(last_decision["score"]),
                last_decision["reason"],
                scores,
            )
            table.add_row(*row, style="" if last_decision["reason"] == "accepted" else "red")

        if len(decisions_by_trainer) > MAX_TRAINERS:
            table.add_row(Text(f"... and {len(decisions_by_trainer) - MAX_TRAINERS} more", style="dim"))
        return table


def draw_line(values: Sequence[float | None], width: int, bars: str = BARS) -> str:
    """Return the last values as a line of bars, one character for each value. A missing value is a space."""
    last_values = list(values)[-width:]
    numbers = [value for value in last_values if value is not None]
    if not numbers:
        return " " * len(last_values)

    minimum = min(numbers)
    span = max(numbers) - min(numbers)
    highest_bar = len(bars) - 1

    def draw(value: float | None) -> str:
        if value is None:
            return " "
        return bars[highest_bar // 2 if span == 0 else round(highest_bar * (value - minimum) / span)]

    return "".join(map(draw, last_values))
