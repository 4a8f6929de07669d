"""The cells of a table's column: texts that know the form of the file from which they come.

Theory of operation: the texts stay in Arrow arrays, one for each file, and a selection of rows shares them. Numbers and
dates are parsed once for each file, in its own form, and from all its rows, so no selection can change how a cell is
read. Python sees only distinct texts, and none at all in a column of plain numbers.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Any, overload

import numpy as np
import numpy.typing as npt

from flobc.learning.data.date_forms import read_dates
from flobc.learning.data.export_conventions import LIMIT
from flobc.learning.data.number_forms import LARGEST, NumberForm, Numbers, find_shown_signs, parse_number
from flobc.learning.task_api.task import Indices

_USUAL_GAPS = ("", "NA", "N/A", "n/a", "NaN", "nan", "NULL", "null", "?", ".")
_PROBED_ROWS = 100
_THREADED_ROWS = 50_000


def import_arrow() -> Any:
    """Return pyarrow with its module ``compute``. Services that read no data do not have it."""
    import pyarrow.compute  # noqa: PLC0415

    return pyarrow


def map_columns[Item, Result](
    function: Callable[[Item], Result], columns: Iterable[Item], num_rows: int
) -> list[Result]:
    """Return ``function(column)`` for each column. Long ones get threads, because Arrow and NumPy release the GIL."""
    if num_rows < _THREADED_ROWS:
        return list(map(function, columns))
    with ThreadPoolExecutor(import_arrow().cpu_count()) as threads:
        return list(threads.map(function, columns))


@dataclass(frozen=True, eq=False)
class FileCells:
    """One file's cells of a column.

    Attributes:
        texts: A chunked Arrow array of strings, as the file has them.
        form: What the file says about its numbers.
    """

    texts: Any
    form: NumberForm = NumberForm()
    _days: dict[str, Numbers] = field(default_factory=dict, init=False, repr=False)

    @cached_property
    def distinct(self) -> tuple[list[str], Indices]:
        """The distinct texts, and the place of each cell among them."""
        return _find_distinct(self.texts)

    @cached_property
    def decimal(self) -> tuple[str, str]:
        """The decimal sign of cells such as ``1.250``, and one of them if that is only a guess."""
        if self._plain_numbers is not None:
            return self._plain_numbers[1], ""
        return self.form.choose_decimal(self.distinct[0])

    @cached_property
    def numbers(self) -> Numbers:
        """The number in each cell, or NaN."""
        if self._plain_numbers is not None:
            return self._plain_numbers[0]
        values, codes = self.distinct
        return np.array(list(map(self.parse, values)), np.float64)[codes]

    @cached_property
    def bounds(self) -> Numbers:
        """The number in each cell such as ``<10``, or NaN."""
        if self._plain_numbers is not None:
            return np.full(len(self.texts), np.nan)
        values, codes = self.distinct
        return np.array([self.parse(match[2]) if match else np.nan for match in map(LIMIT.fullmatch, values)])[codes]

    def parse(self, text: str) -> float:
        """Return the number that a text would be in this column, or NaN."""
        return parse_number(text, self._signs)

    @cached_property
    def _signs(self) -> str:
        return self.form.signs[:: -1 if self.decimal[0] == "," else 1]

    def read_days(self, form: str) -> Numbers:
        """Return the date in each cell, as :func:`read_dates` reads it."""
        if form not in self._days:
            values, codes = self.distinct
            self._days[form] = read_dates(values, form)[codes]
        return self._days[form]

    @cached_property
    def _plain_numbers(self) -> tuple[Numbers, str] | None:
        """The numbers and their decimal sign, if pyarrow can read all cells and the first ones settle that sign."""
        arrow = import_arrow()
        head = self.texts.slice(0, _PROBED_ROWS).to_pylist()
        sign = "," if "," in self.form.signs and any("," in cell for cell in head) else "."
        if np.isnan([parse_number(cell, sign) for cell in head if cell not in _USUAL_GAPS]).any():
            return None

        texts = self.texts
        if self.form.signs != ".":  # a point may then separate thousands, unless the first cells show otherwise
            shown = find_shown_signs(head)
            if sign == "," and shown != {","}:
                return None
            if shown != {"."} and any(b"." in get_bytes(chunk) for chunk in texts.chunks):
                return None
        if sign == ",":
            texts = arrow.chunked_array(map(_replace_commas, texts.chunks), arrow.string())

        with suppress(arrow.ArrowInvalid):
            numbers = _cast(texts, has_gaps=not set(head).isdisjoint(_USUAL_GAPS)).to_numpy()
            is_too_large = np.abs(numbers) > LARGEST
            return np.where(is_too_large, np.nan, numbers) if is_too_large.any() else numbers, sign
        return None


def get_bytes(texts: Any) -> bytes:
    """Return the bytes that an array's texts lie in. Searching these is many times as fast as searching each text."""
    return bytes(texts.buffers()[2] or b"")


def _replace_commas(texts: Any) -> Any:
    arrow = import_arrow()
    buffers = [*texts.buffers()[:2], arrow.py_buffer(get_bytes(texts).replace(b",", b"."))]
    return arrow.Array.from_buffers(texts.type, len(texts), buffers, offset=texts.offset)


def _cast(texts: Any, *, has_gaps: bool) -> Any:
    arrow = import_arrow()
    if not has_gaps:
        with suppress(arrow.ArrowInvalid):
            return texts.cast(arrow.float64())
    is_gap = arrow.compute.is_in(texts, arrow.array(_USUAL_GAPS))
    return arrow.compute.if_else(is_gap, None, texts).cast(arrow.float64())


class Cells(Sequence[str]):
    """The cells of a column, without surrounding spaces.

    Args:
        files: The cells of each file, in the order of the rows.
        rows: The selected rows, or None for all.
    """

    def __init__(self, files: Sequence[FileCells], rows: Indices | None = None) -> None:
        self.files = tuple(files)
        self._rows = rows
        self._translations: dict[Callable[[str], str], Cells] = {}

    @classmethod
    def from_texts(cls, texts: Iterable[str], form: NumberForm = NumberForm()) -> Cells:  # noqa: B008 - it is frozen
        """Return texts as the cells of one file. Cells stay as they are."""
        if isinstance(texts, Cells):
            return texts
        arrow = import_arrow()
        return cls([FileCells(arrow.chunked_array([arrow.array(texts, arrow.string())]), form)])

    @classmethod
    def repeat(cls, text: str, count: int) -> Cells:
        """Return this many cells with one text."""
        return cls.from_texts([text]).select(np.zeros(count, np.int64))

    @classmethod
    def join(cls, columns: Sequence[Cells]) -> Cells:
        """Return the cells of several tables, one after another."""
        if len(columns) == 1:
            return columns[0]
        sizes = [sum(len(file.texts) for file in column.files) for column in columns]
        rows = [
            start + (np.arange(size) if column._rows is None else column._rows)
            for column, size, start in zip(columns, sizes, np.cumsum([0, *sizes]), strict=False)
        ]
        is_whole = all(column._rows is None for column in columns)
        return cls([file for column in columns for file in column.files], None if is_whole else np.concatenate(rows))

    def __len__(self) -> int:
        return sum(len(file.texts) for file in self.files) if self._rows is None else len(self._rows)

    @overload
    def __getitem__(self, index: int) -> str: ...
    @overload
    def __getitem__(self, index: slice) -> Cells: ...
    def __getitem__(self, index: int | slice) -> str | Cells:
        if isinstance(index, slice):
            return self.select(np.arange(*index.indices(len(self))))
        values, codes = self.distinct
        return values[int(codes[index])]

    def __iter__(self) -> Iterator[str]:
        return map(self.values.__getitem__, self.codes.tolist())

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Sequence) and list(self) == list(other)

    __hash__ = None  # type: ignore[assignment]  # like a list

    def __repr__(self) -> str:
        return repr(list(self))

    def select(self, rows: Indices) -> Cells:
        """Return the cells of these rows."""
        return Cells(self.files, rows if self._rows is None else self._rows[rows])

    @cached_property
    def distinct(self) -> tuple[list[str], Indices]:
        """The distinct texts in the order of their first cells, and the place of each cell among them."""
        if self._rows is None and len(self.files) == 1:
            return self.files[0].distinct
        arrow = import_arrow()
        texts = arrow.chunked_array([chunk for file in self.files for chunk in file.texts.chunks], arrow.string())
        if self._rows is None:
            return _find_distinct(texts)
        if not len(self._rows):
            return [], self._rows
        if len(self.files) == 1 and "distinct" in vars(self.files[0]):
            return _select_distinct(*self.files[0].distinct, self._rows)
        if self._span is not None:
            return _find_distinct(texts[self._span])
        first = self._rows.min()  # pyarrow copies all chunks before it takes rows from them
        return _find_distinct(texts.slice(first, self._rows.max() + 1 - first).take(self._rows - first))

    @cached_property
    def texts(self) -> Any:
        """The cells as a chunked Arrow array, with their surrounding spaces."""
        arrow = import_arrow()
        texts = arrow.chunked_array([chunk for file in self.files for chunk in file.texts.chunks], arrow.string())
        if self._rows is None:
            return texts
        return texts.take(self._rows) if self._span is None else texts[self._span]

    @cached_property
    def _span(self) -> slice | None:
        """The selected rows if they are consecutive, so that nothing has to be copied."""
        rows = self._rows
        is_span = (
            rows is not None and len(rows) and rows[-1] - rows[0] == len(rows) - 1 and (rows[1:] > rows[:-1]).all()
        )
        return slice(int(rows[0]), int(rows[-1]) + 1) if rows is not None and is_span else None

    @property
    def values(self) -> list[str]:
        """The distinct texts, in the order of their first cells."""
        return self.distinct[0]

    @property
    def codes(self) -> Indices:
        """A number for each cell, which only equal cells share."""
        return self.distinct[1]

    @cached_property
    def numbers(self) -> Numbers:
        """The number in each cell, or NaN. All callers share this array, so it is read-only."""
        numbers = self.gather(lambda file: file.numbers)
        numbers.flags.writeable = False
        return numbers

    @cached_property
    def distinct_numbers(self) -> tuple[Numbers, Indices]:
        """The distinct numbers in ascending order, and how many cells have each."""
        values, counts = np.unique(self.numbers, return_counts=True)
        end = len(values) - bool(len(self.word_rows))  # NaN comes last
        return values[:end], counts[:end]

    @cached_property
    def word_rows(self) -> Indices:
        """The rows whose cells have no number."""
        return np.flatnonzero(np.isnan(self.numbers))

    @property
    def words(self) -> Cells:
        """The cells that have no number."""
        return self if len(self.word_rows) == len(self) else self._words

    @cached_property
    def _words(self) -> Cells:
        return self.select(self.word_rows)

    def gather(self, read: Callable[[FileCells], npt.NDArray[Any]]) -> npt.NDArray[Any]:
        """Return one value for each cell, from a function that returns one for each cell of a file."""
        values = read(self.files[0]) if len(self.files) == 1 else np.concatenate([read(file) for file in self.files])
        return values if self._rows is None else values[self._span or self._rows]

    def map(self, function: Callable[[str], Any], dtype: type = object) -> npt.NDArray[Any]:
        """Return ``function(cell)`` for each cell. It is called only once for equal cells."""
        return np.fromiter(map(function, self.values), dtype, len(self.values))[self.codes]

    def translate(self, function: Callable[[str], str]) -> Cells:
        """Return ``function(cell)`` for each cell as cells. It is called only once for equal cells."""
        translated = list(map(function, self.values))
        if translated == self.values:
            return self
        values, places = _merge_equal(translated)
        cells = Cells.from_texts(values).select(places[self.codes])
        cells.distinct = values, places[self.codes]
        return cells

    def rewrite(self, function: Callable[[str], str]) -> Cells:
        """Like :meth:`translate`, but each cell keeps the form of its file."""
        files = [Cells.from_texts(Cells([file]).map(function).tolist(), file.form).files[0] for file in self.files]
        return Cells(files, self._rows)

    def with_decimal(self, sign: str) -> Cells:
        """Return the same cells, with the decimal sign that a schema gives to unclear ones."""
        return Cells([FileCells(file.texts, replace(file.form, declared=sign)) for file in self.files], self._rows)

    def is_ascii(self) -> bool:
        """Return whether the files of these cells have only ASCII in this column."""
        compute = import_arrow().compute
        return all(compute.all(compute.string_is_ascii(file.texts)).as_py() for file in self.files)

    def search(self, pattern: str) -> npt.NDArray[np.bool_]:
        """Return which cells contain a regular expression of RE2, in any letter case."""
        match = import_arrow().compute.match_substring_regex
        return self.gather(lambda file: match(file.texts, pattern, ignore_case=True).to_numpy())

    def translate_once(self, function: Callable[[str], str]) -> Cells:
        """Like :meth:`translate`, but keep the result for further calls with this function."""
        if function not in self._translations:
            self._translations[function] = self.translate(function)
        return self._translations[function]

    def rank(self) -> Indices:
        """Return the place of each cell among the sorted distinct texts."""
        return np.argsort(np.argsort(np.array(self.values)))[self.codes]

    def mark(self, text: str) -> npt.NDArray[np.bool_]:
        """Return which cells have this text."""
        return np.asarray(self.codes == (self.values.index(text) if text in self.values else -1))

    def count_values(self) -> Counter[str]:
        """Return how many cells have each text."""
        return Counter(dict(zip(self.values, np.bincount(self.codes).tolist(), strict=True)))


def _find_distinct(texts: Any) -> tuple[list[str], Indices]:
    encoded = texts.dictionary_encode().combine_chunks()
    values, places = _merge_equal(list(map(str.strip, encoded.dictionary.to_pylist())))
    return values, places[encoded.indices.to_numpy()]


def _select_distinct(values: list[str], codes: Indices, rows: Indices) -> tuple[list[str], Indices]:
    encoded = import_arrow().array(codes[rows]).dictionary_encode()
    return list(map(values.__getitem__, encoded.dictionary.to_numpy().tolist())), encoded.indices.to_numpy().astype(
        np.int64
    )


def _merge_equal(values: list[str]) -> tuple[list[str], Indices]:
    if len(set(values)) == len(values):
        return values, np.arange(len(values))
    places: dict[str, int] = {}
    codes = np.array([places.setdefault(value, len(places)) for value in values], np.int64)
    return list(places), codes
