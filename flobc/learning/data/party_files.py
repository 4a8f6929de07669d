"""Read a party's own data from ``.npz`` and ``.csv`` files, and split a data set into one file per party."""

import errno
import json
import logging
import os
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from hashlib import sha256
from pathlib import Path
from typing import Any

import numpy as np
import numpy.typing as npt

from flobc.errors import DataError, UsageError
from flobc.extras import explaining_missing_extras
from flobc.learning.data.csv_tables import normalise_labels, read_csv
from flobc.learning.data.partitioning import ShardScheme, split_examples
from flobc.learning.task_api.dataset_items import describe_item, read_item
from flobc.learning.task_api.lazy_array import LazyArray
from flobc.learning.task_api.task import DatasetExamples, Examples, Indices, list_arrays

logger = logging.getLogger(__name__)

_SEARCHED_ITEMS = 16
"""A service waits for the search, so it reads only about a batch of a dataset."""


def find_nonfinite_value(examples: Examples, rows: Indices | None = None) -> str | None:
    """Return the place of the first value that is not finite, or None. Only the given ``rows`` are searched.

    Raises:
        DataError: A dataset cannot be read, or is too long to tell.
    """
    if isinstance(examples, DatasetExamples):
        return _find_nonfinite_item(examples if rows is None else examples[rows])

    for name, values in (("features", examples.features), ("labels", examples.labels)):
        parts: Mapping[str, Any] = values if isinstance(values, Mapping) else {"": values}
        for part, array in parts.items():
            index = None if isinstance(array, LazyArray) else _find_place(np.asarray(array), rows)
            if index is not None:
                subject = f"{name} {part!r}" if part else name
                return f"{subject} have {np.asarray(array)[index]} in {_describe_place(index)} (counted from 0)"
    return None


def _describe_place(index: tuple[int, ...]) -> str:
    row, *columns = index
    return f"row {row}, column {', '.join(map(str, columns))}" if columns else f"row {row}"


def _find_nonfinite_item(examples: DatasetExamples) -> str | None:
    for index in examples.indices[:_SEARCHED_ITEMS].tolist():
        if not _is_finite(read_item(examples.dataset, index)):
            return f"{describe_item(examples.dataset, index)} has a value that is not finite"
    if len(examples) > _SEARCHED_ITEMS:
        raise DataError(f"only the first {_SEARCHED_ITEMS} examples of a dataset are searched, and these are finite")
    return None


def _is_finite(item: Any) -> bool:
    """Return whether all numbers in a dataset's item are finite, also those in nested mappings, lists and tuples."""
    if isinstance(item, Mapping):
        return all(map(_is_finite, item.values()))
    if isinstance(item, list | tuple):
        return all(map(_is_finite, item))
    if hasattr(item, "isfinite"):  # a torch tensor
        return bool(item.isfinite().all())
    if isinstance(item, np.ndarray | np.generic | float):
        return _find_place(np.atleast_1d(item), rows=None) is None
    return True


def _find_place(array: npt.NDArray[Any], rows: Indices | None) -> tuple[int, ...] | None:
    """Return the indices of the first value that is not finite, or None."""
    if array.dtype.kind not in "fc":
        return None

    searched_rows = array if rows is None else array[rows]
    nonfinite_indices = np.flatnonzero(~np.isfinite(searched_rows))
    if len(nonfinite_indices) == 0:
        return None

    row, *other_indices = (int(index) for index in np.unravel_index(nonfinite_indices[0], searched_rows.shape))
    return (row if rows is None else int(rows[row]), *other_indices)


MANIFEST_NAME = "manifest.json"
_FORMAT = "flobc-shards-1"
_FEATURE_PREFIX = "features."
"""Prefix of array names in an archive whose examples have several named features."""


@dataclass(frozen=True)
class PartyFile:
    """Describes one party's file: its name, its number of examples, and a digest.

    The digest is that of the examples (:meth:`Examples.digest`), or for a table the SHA-256 of the file.
    """

    file: str
    examples: int
    digest: str


@dataclass(frozen=True)
class Manifest:
    """Describes the files that :func:`split_to_directory` wrote, so that they can be checked and created again."""

    scheme: str
    seed: int
    source_digest: str
    parties: tuple[PartyFile, ...]


@explaining_missing_extras()
def read_examples(path: Path | str, label: str = "label") -> Examples:
    r"""Read examples from a file of numbers.

    Args:
        path: A ``.npz`` file with the arrays ``features`` (N, ...) and ``labels`` (N,), or a ``.csv`` file.
        label: The column of a ``.csv`` file that holds the labels.

    Returns:
        The examples. Labels that are whole numbers are int64, and all others float32.

    Raises:
        DataError: The file is missing, unreadable, empty or ragged, or contains values that are not finite.

    Examples:
        >>> from pathlib import Path
        >>> from flobc import read_examples
        >>> _ = Path("points.csv").write_text("x,y,label\n0.5,1,0\n2,3,1\n")
        >>> read_examples("points.csv").features.shape
        (2, 2)
    """
    path = Path(path)
    if path.suffix.lower() not in (".npz", ".csv"):
        raise DataError(f"Cannot read {path}: expected a .npz or .csv file, found the ending {path.suffix!r}.")
    if not path.is_file():
        raise DataError(f"There is no file {path}; check the path.")

    examples = read_npz(path) if path.suffix.lower() == ".npz" else read_csv(path, label)
    if len(examples) == 0:
        raise DataError(f"{path} holds no examples; give at least one.")

    nonfinite_place = find_nonfinite_value(examples)
    if nonfinite_place is not None:
        raise DataError(
            f"{path} holds a value that is not finite: {nonfinite_place}; fill it in, or remove the example."
        )
    return examples


def read_npz(path: Path) -> Examples:
    """Read the arrays ``features`` (N, ...) and ``labels`` (N,) of a numpy archive. Pickled objects are rejected.

    Arrays named ``features.NAME`` are separate features with these names. They keep their dtype, because token ids must
    stay whole numbers.

    Raises:
        DataError: The file is damaged, or lacks these arrays.
    """
    try:
        contents = np.load(path, allow_pickle=False)
        if not isinstance(contents, np.lib.npyio.NpzFile):
            raise ValueError("it is one array, not an archive of several")
        with contents as archive:
            names = archive.files
            wanted_names = [
                name for name in names if name in ("features", "labels") or name.startswith(_FEATURE_PREFIX)
            ]
            arrays = {name: archive[name] for name in wanted_names}
    except Exception as error:  # the errors of zipfile and NumPy for a damaged file have no common class
        raise DataError(f"Cannot read {path} as a numpy archive of plain numbers: {error}.") from error

    named_features = {
        name.removeprefix(_FEATURE_PREFIX): array for name, array in arrays.items() if name.startswith(_FEATURE_PREFIX)
    }
    if "labels" not in arrays or not ("features" in arrays or named_features):
        raise DataError(
            f"{path} should hold the arrays features and labels, but holds {', '.join(sorted(names)) or 'nothing'}."
        )
    for name, array in arrays.items():
        if array.ndim == 0 or array.dtype.kind not in "fiub":
            raise DataError(f"The array {name} of {path} should hold numbers, one row per example, not {array.dtype}.")

    labels = normalise_labels(arrays["labels"])
    feature_names = map(_name_array, named_features) if named_features else ["features"]
    unused_names = sorted(set(names) - {"labels", *feature_names})
    if unused_names:
        logger.warning("Left out of %s: the arrays %s.", path, ", ".join(unused_names))

    if named_features:
        return Examples(named_features, labels)
    warn_of_rounding(f"the features of {path}", arrays["features"])
    return Examples(arrays["features"].astype(np.float32, copy=False), labels)


def warn_of_rounding(name: str, values: npt.NDArray[Any]) -> None:
    """Warn if a cast to float32 would change values by 1 or more, as it does with timestamps and ids.

    Args:
        name: A description of the values, for the warning.
        values: An array of any shape.
    """
    max_exact_integer = 2**24  # float32 holds every whole number up to this one
    if values.dtype == np.float32 or values.size == 0:
        return
    if -max_exact_integer <= float(values.min()) <= float(values.max()) <= max_exact_integer:
        return

    with np.errstate(over="ignore", invalid="ignore"):
        num_rounded = np.count_nonzero(np.abs(values.astype(np.float32) - values) >= 1)
    if num_rounded:
        logger.warning(
            "The cast to float32 rounds %d large values in %s; subtract their mean first.", num_rounded, name
        )


def _name_array(feature: str) -> str:
    return _FEATURE_PREFIX + feature if feature else "features"


def require_new(out: Path) -> None:
    """Check that ``out`` does not exist or is an empty directory.

    Raises:
        UsageError: It is anything else.
    """
    if out.exists() and (not out.is_dir() or any(out.iterdir())):
        raise UsageError(f"{out} exists already; choose a new directory or remove it first.")


@contextmanager
def new_directory(out: Path) -> Iterator[Path]:
    """Context manager: yield a temporary directory, and rename it to ``out`` after the block.

    If the block fails, the temporary directory is removed. Of two processes, only the first to finish gets ``out``.

    Raises:
        UsageError: Another process has written to ``out`` meanwhile.
        DataError: The directory cannot be written.
    """
    try:
        out.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(prefix=f".{out.name}-", dir=out.parent, ignore_cleanup_errors=True) as partial:
            folder = Path(partial, out.name)  # it has its final name already, because a signature states that name
            folder.mkdir(0o755)
            yield folder
            os.replace(folder, out)
    except OSError as error:
        if error.errno in (errno.ENOTEMPTY, errno.EEXIST) and error.filename2 is not None:
            raise UsageError(f"Another process has written {out} meanwhile, so it is left as it is.") from error
        raise DataError(f"Cannot write {out}: {error.strerror or error}; choose another directory.") from error


def split_to_directory(source: Examples | Path, out: Path, parties: int, scheme: ShardScheme, seed: int) -> Manifest:
    """Write ``party-1.npz``, ``party-2.npz`` and so on, and a manifest. If anything fails, ``out`` is not created.

    Args:
        source: The examples, or a file for :func:`read_examples`.
        out: The new directory.
        parties: The number of files.
        scheme: How to divide the examples.
        seed: Determines all random draws.

    Returns:
        The manifest that was written.

    Raises:
        UsageError: ``out`` exists and is not empty, or the data cannot be divided by ``scheme``.
    """
    require_new(out)
    examples = source if isinstance(source, Examples) else read_examples(source)
    shards = split_examples(examples, parties, scheme, seed)

    names = [f"party-{number}.npz" for number in range(1, parties + 1)]
    files = tuple(PartyFile(name, len(shard), shard.digest()) for name, shard in zip(names, shards, strict=True))
    manifest = Manifest(str(scheme), seed, examples.digest(), files)

    with new_directory(out) as temporary_folder:
        for name, shard in zip(names, shards, strict=True):
            feature_arrays: dict[str, Any] = {_name_array(key): array for key, array in list_arrays(shard.features)}
            np.savez_compressed(temporary_folder / name, labels=shard.labels, **feature_arrays)
        _write_manifest(manifest, temporary_folder)
    return manifest


def write_parties(
    source: Path,
    out: Path,
    shards: Iterable[Indices],
    write: Callable[[Indices, Path], None],
    *,
    suffix: str,
    scheme: ShardScheme,
    seed: int,
) -> Manifest:
    """Write each party's rows of a text file into a file of its own, and return the manifest that was written too.

    Args:
        source: The file that is divided.
        out: The new directory. If anything fails, it is not created.
        shards: The rows of each party.
        write: Writes some rows to a path.
        suffix: The ending of the files.
        scheme: How the rows were divided.
        seed: The seed of that division.
    """
    files = []
    with new_directory(out) as temporary_folder:
        for number, rows in enumerate(shards, 1):
            path = temporary_folder / f"party-{number}{suffix}"
            write(rows, path)
            files.append(PartyFile(path.name, len(rows), sha256(path.read_bytes()).hexdigest()))

        manifest = Manifest(str(scheme), seed, sha256(source.read_bytes()).hexdigest(), tuple(files))
        _write_manifest(manifest, temporary_folder)
    return manifest


def _write_manifest(manifest: Manifest, folder: Path) -> None:
    """Write a manifest as JSON beside the files that it describes."""
    text = json.dumps({"format": _FORMAT, **asdict(manifest)}, indent=2)
    (folder / MANIFEST_NAME).write_text(text + "\n", encoding="utf-8")
