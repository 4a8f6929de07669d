"""Cut CSV text into blocks of whole rows, which :mod:`~flobc.learning.data.csv_tables` reads one by one.

pyarrow's own streaming reader waits for the next block before it returns one, and does not know a row's line.
"""

import codecs
import re
import select
import time
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

import numpy as np

from flobc.errors import DataError
from flobc.learning.data.cells import Cells, FileCells
from flobc.learning.data.code_pages import convert_to_utf8
from flobc.learning.data.csv_tables import Table, Text, build_file_table, name_columns, read_cells, read_text

_PAUSE_S = 0.02
"""If a pipe is silent for this long, its writer may be waiting for the answers to the rows so far."""
_LONGEST_WAIT_S = 1.0
_LONGEST_ROW_BYTES = 2**23
_TWO_LINES = re.compile(rb"[^\r\n][\r\n]+[^\r\n]+(\n|\r.)", re.DOTALL)
_EMPTY_ROW = b",;\t| \r\n"


def read_csv_blocks(stream: BinaryIO, path: Path, block_bytes: int, first_lines: int | None = None) -> Iterator[Table]:
    """Yield at least one table. All have the dialect and the form of numbers that the first one shows.

    Args:
        stream: The text, in any usual encoding.
        path: Its name, for messages.
        block_bytes: How much is read at once. A pipe gives less if it pauses.
        first_lines: If given, only about this many lines of each block become rows.

    Raises:
        DataError: The text is no table, or has no rows.
    """
    pieces = _decode(_read_pieces(stream, block_bytes), path)
    head = b""
    for piece in pieces:
        head += piece
        if _TWO_LINES.search(head):  # the names of the columns, and a row
            break

    end = _find_line_end(head, len(head)) or len(head)
    text = read_text(path, head[:end])
    header = name_columns(path, text.header)
    blocks = _cut(text.content + head[end:], pieces, text.delimiter, block_bytes)

    content = next(blocks, text.content)
    kept = _keep_first_rows(content, first_lines, text.delimiter)
    columns, lines = read_cells(path, text._replace(content=kept), header)
    first = build_file_table(path, dict(zip(header, columns, strict=True)), lines, text.delimiter, text.notes)
    form = first.columns[header[0]].files[0].form
    yield first

    num_lines = text.num_skipped + _count_lines(content)
    first_line = text.delimiter.join("-" * len(header)).encode() + b"\n"  # stands for the header, which is skipped
    for content in blocks:
        kept = _keep_first_rows(content, first_lines, text.delimiter)
        columns, lines = read_cells(path, Text(first_line + kept, text.delimiter, header, num_lines - 1, []), header)
        num_lines += _count_lines(content)
        cells = {name: Cells([FileCells(texts, form)]) for name, texts in zip(header, columns, strict=True)}
        yield Table(path.name, cells, Cells.repeat(path.name, len(lines)), lines)


def _read_pieces(stream: BinaryIO, size_bytes: int) -> Iterator[bytes]:
    if stream.seekable():
        yield from iter(lambda: stream.read(size_bytes), b"")
        return

    read_available = getattr(stream, "read1", stream.read)
    while piece := bytearray(read_available(size_bytes)):
        deadline = time.monotonic() + _LONGEST_WAIT_S
        while len(piece) < size_bytes and time.monotonic() < deadline and select.select([stream], [], [], _PAUSE_S)[0]:
            more = read_available(size_bytes)
            if not more:
                yield bytes(piece)
                return
            piece += more
        yield bytes(piece)


def _decode(pieces: Iterator[bytes], path: Path) -> Iterator[bytes]:
    """Yield the pieces in UTF-8, and a last line break. The first piece that is not ASCII shows the encoding."""
    decoder = None
    undecided = b""
    try:
        for piece in pieces:
            if decoder is not None:
                yield decoder.decode(piece).encode()
                continue

            content = undecided + piece
            end = max(content.rfind(b"\n"), content.rfind(b"\r"))  # after it, a letter may be incomplete
            if _is_plain(content):
                yield content
            elif _is_plain(content[: end + 1]):
                yield content[: end + 1]
                undecided = content[end + 1 :]
            else:
                _, encoding = convert_to_utf8(path, content[: end + end % 2])  # UTF-16 needs an even length
                decoder = codecs.getincrementaldecoder(encoding)()
                yield decoder.decode(content).encode()
        yield (convert_to_utf8(path, undecided)[0] if decoder is None else decoder.decode(b"", True).encode()) + b"\n"
    except UnicodeError as error:
        raise DataError(
            f"Cannot read {path} as a table: it is no text, or changes its encoding; save it as CSV with UTF-8."
        ) from error


def _is_plain(content: bytes) -> bool:
    return content.isascii() and b"\0" not in content[:4]  # UTF-16 has a zero in its first letters


def _cut(content: bytes, pieces: Iterator[bytes], delimiter: str, block_bytes: int) -> Iterator[bytes]:
    """Yield ``content`` and the further pieces as blocks of whole rows, without the empty rows at the very end."""
    while True:
        # Empty rows stay for the next block, which shows whether they are the last ones.
        end = _find_row_end(content, len(content), delimiter)
        while end and not content[(start := _find_line_end(content, end - 1)) : end].strip(_EMPTY_ROW):
            end = start
        if end:
            yield content[:end]
            content = content[end:]

        piece = next(pieces, None)
        if piece is None or len(content) > 2 * block_bytes + _LONGEST_ROW_BYTES:
            if content.strip(_EMPTY_ROW):
                yield content  # a quotation mark is not closed, and reading names its line
            if piece is None:
                return
            content = b""
        content += piece


def _keep_first_rows(content: bytes, num_lines: int | None, delimiter: str) -> bytes:
    """Return the whole rows within the first lines, or everything if there is no such row."""
    lines = re.match(rb"(?:[^\n]*+\n){%d}" % num_lines, content) if num_lines else None
    return content[: _find_row_end(content, lines.end(), delimiter) or None] if lines else content


def _find_row_end(content: bytes, limit: int, delimiter: str) -> int:
    """Return the length of the whole rows within a limit. A line break in a quoted cell ends no row."""
    end = _find_line_end(content, limit)
    if b'"' not in content:
        return end

    # A quotation mark opens a cell only at the cell's beginning. The match ends before a cell that is not closed.
    before = re.escape(delimiter).encode() + rb"\r\n"
    closed = re.compile(rb'(?:[^"]++|(?<![^%b])"[^"]*+(?:""[^"]*+)*+"|(?<=[^%b])")*+' % (before, before))
    while (match := closed.match(content, 0, min(end, content.rfind(b'"', 0, end) + 1))) and match.end() < match.endpos:
        end = _find_line_end(content, match.end())
    return end


def _find_line_end(content: bytes, limit: int) -> int:
    """Return the length of the whole lines within a limit. Old files end them with only a carriage return."""
    return content.rfind(b"\n", 0, limit) + 1 or (b"\n" not in content) * (content.rfind(b"\r", 0, limit - 1) + 1)


def _count_lines(content: bytes) -> int:
    # NumPy counts several times as fast as ``bytes.count``.
    return int(np.count_nonzero(np.frombuffer(content, np.uint8) == ord("\n"))) or content.count(b"\r")
