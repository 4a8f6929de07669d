"""Classes and statistics that are the same at all sites. They are in a file beside the script.

Theory of operation: a script takes each value from the file. If the file lacks it, the script continues with its
own value and reports a summary. The maker of a chain pools the summaries of the data that it has, writes the file, and
starts the scripts again. The file is then a part of the hashed code, so a site only reads it and releases nothing.
"""

import math
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np
import numpy.typing as npt
from pydantic import BaseModel, ConfigDict, FiniteFloat, ValidationError

from flobc.errors import DataError, UsageError
from flobc.learning.user_code.task_code import COMMON_SUFFIX

_FEWEST_VALUES = 10
"""The statistics of fewer values come close to revealing single ones."""
_DIGITS = 3
"""The digits of a deviation that are kept, and the same places of its mean. More do not help a training."""

Array = npt.NDArray[np.float64]


class Statistics(BaseModel):
    """The mean and the standard deviation of each column, and the names of the ``columns`` if they come from a table.

    Only a site's summary has the ``count`` of its values.
    """

    mean: list[FiniteFloat]
    std: list[FiniteFloat]
    columns: list[str] = []
    count: list[int] = []


class CommonValues(BaseModel):
    """The contents of the file, or a site's summaries of what the file lacks.

    A user sets ``public`` to state that the values reveal no person, so that a proposal may publish them.
    """

    model_config = ConfigDict(extra="forbid")

    public: bool = False
    classes: dict[str, list[str | int]] = {}
    statistics: dict[str, Statistics] = {}

    def list_names(self) -> list[str]:
        """Return the names of all values."""
        return [*self.classes, *self.statistics]


missing = CommonValues()
"""This process's summaries of the values that the script has asked for, but the file lacks."""


def common_classes(name: str, *data: Any) -> list[Any]:
    """Return the classes of all sites, in the order of their numbers. Call this in a script before ``federate``.

    Args:
        name: Their name in the file ``SCRIPT.common.json`` (`flobc docs scripts sites-must-agree`).
        *data: This site's labels, each of shape (N,), as texts or whole numbers. Or datasets such as the
            ``ImageFolder`` of torchvision or timm, whose examples then get the common numbers.

    Raises:
        DataError: A label is not among the common classes, or the file is damaged.

    Examples:
        >>> from flobc import common_classes
        >>> common_classes("animals", ["dog", "cat", "dog"])
        ['cat', 'dog']
    """
    sources = [getattr(argument, "reader", argument) for argument in data]
    site_labels = {label for source in sources for label in _list_labels(source)}

    path = _find_file()
    classes = read_common(path).classes.get(name)
    if classes is None:
        classes = _sort(site_labels.union(missing.classes.get(name, ())))
        missing.classes[name] = classes

    unknown_labels = _sort(site_labels.difference(classes))
    if unknown_labels:
        raise DataError(
            f"The class {unknown_labels[0]!r} is not among the {name} in {path.name}; add it there for a new chain."
        )

    for source in sources:
        if hasattr(source, "class_to_idx"):
            _renumber(source, classes)
    return list(classes)


def common_statistics(name: str, values: Any) -> tuple[Any, Any]:
    """Return a mean and a standard deviation that all sites share. Call this in a script before ``federate``.

    Args:
        name: Their name in the file ``SCRIPT.common.json`` (`flobc docs scripts sites-must-agree`).
        values: This site's training values, of shape (N, ...). NaN counts as missing. Of a table such as a
            ``DataFrame``, the names of the columns are compared too.

    Returns:
        Two arrays of shape (...), or tensors for a tensor. A constant column has the deviation 1.

    Raises:
        DataError: The file has other columns, or another order of them, or is damaged.

    Examples:
        >>> from flobc import common_statistics
        >>> common_statistics("age", [[30.0], [50.0]])
        (array([40.]), array([10.]))
    """
    is_tensor = hasattr(values, "new_tensor")
    array = np.asarray(values.detach().cpu().double() if is_tensor else values)
    shape = array.shape[1:]
    column_names = getattr(values, "column_names", getattr(values, "columns", ()))  # Arrow's attribute, or pandas'
    columns = [str(column) for column in column_names]

    path = _find_file()
    statistics = read_common(path).statistics.get(name) or missing.statistics.get(name)
    if statistics is None:
        statistics = _summarize(array.reshape(len(array), -1).astype(float), columns)
        missing.statistics[name] = statistics
    if not len(statistics.mean) == len(statistics.std) == math.prod(shape):
        raise DataError(f"{name} has {math.prod(shape)} columns here, but not in {path.name}; use the same columns.")
    _validate_columns(f"here and in {path.name}", name, columns, statistics.columns)

    dtype = array.dtype if array.dtype.kind == "f" else float
    mean = np.array(statistics.mean, dtype).reshape(shape)
    std = np.array([deviation or 1 for deviation in statistics.std], dtype).reshape(shape)
    if not is_tensor:
        return mean, std
    float_tensor = values if values.is_floating_point() else values.float()
    return float_tensor.new_tensor(mean), float_tensor.new_tensor(std)


def read_common(path: Path) -> CommonValues:
    """Return the values in a file, or none if there is no file.

    Raises:
        DataError: The file is damaged.
    """
    try:
        return CommonValues.model_validate_json(path.read_bytes()) if path.exists() else CommonValues()
    except ValidationError as error:
        raise DataError(f"{path} is damaged ({error.errors()[0]['msg']}); correct or delete it.") from error


def require_public(path: Path) -> None:
    """Check that a proposal may publish a file that an earlier command wrote (STUDY-14).

    Raises:
        DataError: The user has not marked it as public, or it is damaged.
    """
    if not read_common(path).public:
        raise DataError(
            f"All members would see {path.name}, which may come from private data; delete it, or add "
            '"public": true to it if it reveals no person.'
        )


def add_pooled(path: Path, sites: Sequence[CommonValues]) -> None:
    """Add the pooled summaries of these sites to a file, which then no longer counts as public.

    Raises:
        DataError: The sites have different columns, or too few values.
        UsageError: The file cannot be written.
    """
    common = read_common(path)
    common.public = False
    for name in sorted({name for site in sites for name in site.classes}):
        common.classes[name] = _sort({label for site in sites for label in site.classes.get(name, ())})
    for name in sorted({name for site in sites for name in site.statistics}):
        common.statistics[name] = _pool(name, [site.statistics[name] for site in sites if name in site.statistics])

    temporary_path = path.with_suffix(".part")
    try:
        temporary_path.write_text(common.model_dump_json(indent=1, exclude_defaults=True) + "\n", encoding="utf-8")
        temporary_path.replace(path)
    except OSError as error:
        raise UsageError(
            f"{path} cannot be written ({error.strerror}); create it with flobc run, and ship it with the script."
        ) from error


def _find_file() -> Path:
    return Path(getattr(sys.modules["__main__"], "__file__", "script")).with_suffix(COMMON_SUFFIX)


def _sort(labels: set[Any]) -> list[Any]:
    return sorted(labels, key=lambda label: (isinstance(label, str), label))


def _list_labels(source: Any) -> list[Any]:
    """Return the classes of an ``ImageFolder``, or else the items of ``source``, which must be texts or integers."""
    if hasattr(source, "class_to_idx") and hasattr(source, "samples"):
        return list(source.class_to_idx)

    labels = []
    for item in source:
        label = item.item() if getattr(item, "ndim", None) == 0 else item
        if not isinstance(label, str | int):
            raise DataError(
                f"flobc.common_classes got a {type(label).__name__} as a label; give it texts, whole numbers, or an "
                "ImageFolder before it is split."
            )
        labels.append(label)
    return labels


def _renumber(folder: Any, classes: Sequence[Any]) -> None:
    """Give the examples of an ``ImageFolder`` the numbers of the common classes."""
    numbers = {label: number for number, label in enumerate(classes)}
    new_by_old = {old: numbers[label] for label, old in folder.class_to_idx.items()}
    # The list is changed in place, because ``folder.imgs`` is the same list.
    folder.samples[:] = [(file, new_by_old[old]) for file, old in folder.samples]
    folder.targets = [number for _, number in folder.samples]
    folder.classes = list(classes)
    folder.class_to_idx = numbers


def _validate_columns(places: str, name: str, ours: Sequence[str], theirs: Sequence[str]) -> None:
    """Raise DataError if the column names of two tables differ. ``places`` says in the message where the tables are.

    An array has no column names, so it matches every table.
    """
    for number, (one, other) in enumerate(zip(ours, theirs, strict=False), 1):
        if one != other:
            raise DataError(
                f"Column {number} of {name} differs {places}: {one!r} and {other!r}; select the same columns in the "
                "same order at all sites."
            )


def _summarize(values: Array, columns: list[str]) -> Statistics:
    known = np.ma.masked_invalid(values)
    mean = known.mean(0).filled(0).tolist()
    std = known.std(0).filled(0).tolist()
    return Statistics(mean=mean, std=std, columns=columns, count=known.count(0).tolist())


def _pool(name: str, sites: Sequence[Statistics]) -> Statistics:
    """Return the mean and standard deviation of all sites' values together, rounded as ``_DIGITS`` describes.

    Each site counts by its number of values. Raise DataError if the columns differ, or one has too few values.
    """
    if len({len(site.count) for site in sites}) > 1:
        raise DataError(f"The sites have different numbers of columns in {name}; use the same columns.")
    columns = max((site.columns for site in sites), key=len)
    for site in sites:
        _validate_columns("between the sites", name, columns, site.columns)

    counts = np.array([site.count for site in sites])
    if counts.sum(0).min() < _FEWEST_VALUES:
        raise DataError(f"A column of {name} has fewer than {_FEWEST_VALUES} values; use more examples.")

    means = np.array([site.mean for site in sites])
    mean = np.average(means, axis=0, weights=counts)
    variances = np.square([site.std for site in sites]) + (means - mean) ** 2  # each around the common mean
    std = np.sqrt(np.average(variances, axis=0, weights=counts))
    std[std <= np.finfo(np.float32).eps * np.abs(mean)] = 1  # a constant column, apart from rounding

    decimal_places = [_DIGITS - 1 - math.floor(math.log10(deviation)) for deviation in std]
    return Statistics(
        mean=list(map(round, mean.tolist(), decimal_places, strict=True)),
        std=list(map(round, std.tolist(), decimal_places, strict=True)),
        columns=columns,
    )
