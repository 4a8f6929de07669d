"""The training page: curves, comparison with another chain, and files to download."""

import asyncio
import csv
import io
import threading
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from itertools import chain, pairwise, starmap, takewhile
from pathlib import Path
from tempfile import TemporaryDirectory

from starlette.concurrency import run_in_threadpool
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import HTMLResponse, Response, StreamingResponse

from flobc.analysis.site_tests import load_site_tests
from flobc.chain.verdict import Verdict
from flobc.errors import DataError
from flobc.explorer.request_handlers import is_own_page, read_height
from flobc.explorer.sqlite_index import Row
from flobc.explorer.state import Explorer
from flobc.explorer.svg_charts import Point, Series, draw_chart
from flobc.model_export.export import export_model
from flobc.protocol.genesis import SCORE_ONE
from flobc.protocol.trust import WEIGHT_ONE
from flobc.text.spreadsheets import iterate_sheet

MAX_COMPARED_BYTES = 8 * 2**20
MAX_COLUMNS = 50
MAX_ROWS = 100_000
"""Limits for an uploaded file. A file from an explorer reaches the limit of bytes before the limit of rows."""
MAX_COMPARISONS = 4
UPLOAD_TIMEOUT_S = 60.0
"""Number of simultaneous uploads, and the time limit for each. The number is small, because uploads are in memory."""
AWAIT_VERDICT_S = 30.0
"""A download waits this long for the verdict on the newest block."""
BLOCK_COLUMNS = (
    "height", "header", "parent", "model", "closing", "validation_loss", "validation_{metric}", "accepted", "rejected",
    "unused", "seals", "size_bytes", "vote_ms", "defect",
)  # fmt: skip
UPDATE_COLUMNS = (
    "height", "update", "trainer", "base", "k", "outcome", "score", "staleness", "weight", "size_bytes", "examples",
    "name",
)  # fmt: skip
MODEL_FILES = {
    "safetensors": "application/octet-stream",
    "vector": "application/octet-stream",
    "json": "application/json",
}


class TrainingPages:
    """Request handlers for curves and downloads."""

    def __init__(self, explorer: Explorer) -> None:
        self._explorer = explorer
        self._download_lock = threading.Lock()
        self._comparisons = asyncio.Semaphore(MAX_COMPARISONS)

    async def page(self, _: Request) -> Response:
        """Curves over the whole chain."""
        rows = self._explorer.queries.read_curve()
        updates = [Series(name, [(row["height"], row[name]) for row in rows]) for name in ("accepted", "rejected")]
        median_s = [(row["height"], row["vote_ms"] / 1000) for row in rows if row["vote_ms"] is not None]
        is_run = self._explorer.annotations.is_run
        charts = {
            "learning_charts": self._explorer.draw_learning_curves(),
            "updates_chart": draw_chart("Updates in a block", "updates", updates, from_zero=True),
            "vote_chart": draw_chart(
                "Time from a round's opening to its votes",
                "simulated seconds" if is_run else "seconds",
                [Series("median", median_s)],
            ),
        }

        step = self._explorer.queries.step
        sites = self._explorer.describe_sites(load_site_tests(self._explorer.annotations.run))
        return HTMLResponse(self._explorer.render("training.html", step=step, sites=sites, **charts))

    async def compare(self, request: Request) -> Response:
        """This chain's curves beside the curves of another chain.

        The viewer uploads the other chain's CSV, which is not stored.
        """
        if not is_own_page(request):
            raise HTTPException(403, "Only a page of this explorer may compare chains.")
        if self._comparisons.locked():
            raise HTTPException(503, "Too many comparisons are in progress; try again in a few seconds.")

        async with self._comparisons:
            metric_name = self._explorer.reader.genesis.metric_name
            other_curves = await run_in_threadpool(read_curves, await _receive_file(request), metric_name)

        charts = []
        for name, points in self._explorer.read_learning_curves().items():
            title, unit = self._explorer.curves[name]
            both_series = [Series("this chain", points), Series("the other chain", other_curves[name])]
            charts.append(draw_chart(f"{title}, this chain and the other", unit, both_series))
        return HTMLResponse(self._explorer.render("compared.html", charts=charts))

    async def blocks_csv(self, _: Request) -> Response:
        """The verified blocks as CSV, one per line. The validators' figures are those of the line's own model."""
        height, verdict = await self._await_verdict()
        rows = takewhile(lambda row: row["height"] <= height, self._explorer.queries.stream_blocks())
        columns = [name.format(metric=self._explorer.reader.genesis.metric_name) for name in BLOCK_COLUMNS]
        return _send_csv("blocks.csv", verdict, columns, starmap(describe_block_row, pairwise(chain(rows, [None]))))

    async def updates_csv(self, _: Request) -> Response:
        """The decided updates of the verified blocks as CSV, one per line."""
        height, verdict = await self._await_verdict()
        rows = takewhile(lambda row: row["height"] <= height, self._explorer.queries.stream_updates())
        names = self._explorer.annotations.names
        return _send_csv("updates.csv", verdict, UPDATE_COLUMNS, (describe_update_row(row, names) for row in rows))

    async def _await_verdict(self) -> tuple[int, Verdict]:
        """Return up to which block the chain is verified, and its verdict. A file must not outlive a page's warning."""
        explorer = self._explorer
        checked = await run_in_threadpool(explorer.check.await_height, explorer.index.height, AWAIT_VERDICT_S)
        verdict = explorer.verdict
        if checked is None or verdict is None:
            raise HTTPException(503, "The chain is still being verified; try again when this page has a verdict.")
        if verdict.state == "forged" or not checked.head:
            raise HTTPException(503 if verdict.state == "unreachable" else 502, f"{verdict.title}: {verdict.reason}")
        return checked.height, verdict

    async def model(self, request: Request) -> Response:
        """A block's model as a file: the named tensors, the float32 vector that the chain hashes, or the manifest."""
        kind = request.path_params["kind"]
        if kind not in MODEL_FILES:
            raise HTTPException(404, f"A model is available as {', '.join(MODEL_FILES)}, not as {kind[:20]}.")

        height = read_height(self._explorer, request.path_params["height"])
        # An export checks the model against its certified header, so it need not wait for the whole chain's verdict.
        verdict = self._explorer.verdict
        if verdict is not None and verdict.state == "forged":
            raise HTTPException(502, f"{verdict.title}: {verdict.reason}")
        data = await run_in_threadpool(self._read_model, height, kind)
        headers = {"content-disposition": f'attachment; filename="model-{height}.{kind}"'}
        return Response(data, headers=headers, media_type=MODEL_FILES[kind])

    def _read_model(self, height: int, kind: str) -> bytes:
        """Return a model as a file of this kind. Only one model is read at a time, because models are large."""
        if not self._download_lock.acquire(blocking=False):
            raise HTTPException(503, "Another download of a model is in progress; try again in a few seconds.")

        try:
            with (
                closing(self._explorer.reader.reopen()) as reader,
                TemporaryDirectory(prefix="flobc-model-") as folder,
            ):
                out = Path(folder) / f"model-{height}.safetensors"
                try:
                    # Do not rebuild a missing model, because that could replay the whole chain.
                    export_model(reader, out, height, rebuild=False)
                except DataError as error:
                    raise HTTPException(404, str(error)) from error
                return out.with_suffix(f".{kind}").read_bytes()
        finally:
            self._download_lock.release()


def describe_block_row(row: Row, next_row: Row | None) -> tuple[object, ...]:
    """Return a block's values, in the order of ``BLOCK_COLUMNS``. Only the next block has the figures of its model."""
    loss, metric = (None, None) if next_row is None else (next_row["loss"], next_row["metric"])
    return (
        row["height"], row["digest"].hex(), row["parent"].hex(), row["model"].hex(), row["closing"],
        _from_millionths(loss), _from_millionths(metric), row["accepted"], row["rejected"], row["unused"],
        row["seals"], row["size_bytes"], row["vote_ms"], row["defect"],
    )  # fmt: skip


def describe_update_row(row: Row, names: Mapping[bytes, str]) -> tuple[object, ...]:
    """Return an update's values, in the order of ``UPDATE_COLUMNS``."""
    return (
        row["height"], row["id"].hex(), row["trainer"].hex(), row["base"], row["k"], row["outcome"],
        _from_millionths(row["score"]), row["staleness"], row["weight"] / WEIGHT_ONE, row["size_bytes"],
        row["examples"], names.get(row["trainer"]),
    )  # fmt: skip


def read_curves(data: bytes, metric_name: str) -> dict[str, list[Point]]:
    """Return the curves in a file that ``blocks.csv`` produced.

    Raises:
        HTTPException: With status 422, if it is another kind of file or exceeds the limits.
    """
    try:
        rows = _read_rows(data.decode("utf-8-sig"))
        header = next(rows)
        height_column = header.index("height")
        # In a file of FLoBC 3.0, the columns lack the prefix, and a line has the figures of the model before its own.
        prefix, lag = ("", 1) if "loss" in header else ("validation_", 0)
        curve_columns = {"metric": header.index(prefix + metric_name), "loss": header.index(f"{prefix}loss")}

        points: dict[str, list[Point]] = {name: [] for name in curve_columns}
        for row in rows:
            for name, index in curve_columns.items():
                if row and row[index]:
                    points[name].append((int(row[height_column]) - lag, float(row[index])))
        return {name: _thin_out(sorted(curve)) for name, curve in points.items()}
    except (UnicodeDecodeError, csv.Error, StopIteration, IndexError, ValueError, OverflowError) as error:
        raise HTTPException(
            422,
            f"This is not the blocks.csv of an explorer: it must have the columns height, validation_{metric_name} "
            f"and validation_loss, and at most {MAX_COLUMNS} columns and {MAX_ROWS} rows.",
        ) from error


def _read_rows(text: str) -> Iterator[list[str]]:
    """Yield a file's rows. Raise ValueError for a row or file above the limits."""
    commas = 0  # in the current row, which may span several lines

    def read_lines() -> Iterator[str]:
        nonlocal commas
        for line in io.StringIO(text, newline=""):
            commas += line.count(",")
            if commas >= MAX_COLUMNS:  # check before the CSV reader allocates the cells
                raise ValueError(f"a row has more than {MAX_COLUMNS} cells")
            yield line

    for number, row in enumerate(csv.reader(read_lines())):
        if number > MAX_ROWS:
            raise ValueError(f"there are more than {MAX_ROWS} rows")
        commas = 0
        yield row


def _thin_out(points: list[Point]) -> list[Point]:
    """Return about 400 points of a curve. Raise ValueError if a point cannot be drawn."""
    if not all(0 <= x < 1e15 and abs(value) < 1e12 for x, value in points):
        raise ValueError("a point is out of range")
    return points[:: max(1, len(points) // 400)]


async def _receive_file(request: Request) -> bytes:
    """Return a request's body, or answer with an error if it is too large or too slow."""
    parts = []
    size = 0
    try:
        async with asyncio.timeout(UPLOAD_TIMEOUT_S):
            async for part in request.stream():
                size += len(part)
                if size > MAX_COMPARED_BYTES:
                    maximum = f"{MAX_COMPARED_BYTES >> 20} MiB"
                    raise HTTPException(413, f"The file is larger than {maximum}; shorten it.")
                parts.append(part)
    except TimeoutError as error:
        raise HTTPException(408, f"The file did not arrive within {UPLOAD_TIMEOUT_S:.0f} s; try again.") from error
    return b"".join(parts)


def _from_millionths(value: int | None) -> float | None:
    return None if value is None else value / SCORE_ONE


def _send_csv(file_name: str, verdict: Verdict, columns: Sequence[str], rows: Iterable[Sequence[object]]) -> Response:
    """Return a response that streams the rows as a CSV file to download."""
    headers = {"content-disposition": f'attachment; filename="{file_name}"', "x-flobc-verdict": verdict.state}
    return StreamingResponse(iterate_sheet(chain([columns], rows)), headers=headers, media_type="text/csv")
