"""The statistics that one site reports, in fixed, bounded and finite fields (RESULTS-2).

All counts refer to patients, and None stands for a hidden one. Another site may have written the statistics, so every
assumption of the results page is checked here.

The code calls them *figures*, like the field of a signed report, whose name is part of a stored format.
"""

import zlib
from typing import Annotated, Literal, Self

from pydantic import AfterValidator, BaseModel, ConfigDict, Field, ValidationError, model_validator

from flobc.errors import DataError

LONGEST_NAME = 64
MOST_COLUMNS = 200
MOST_CELLS = 1200
MOST_CLASSES = 100
_MOST_BYTES = 600_000
"""Statistics at all the limits above stay below this size, which fits into one Kafka record."""
MOST_GROUPS = 10
"""Calibration plots usually show tenths."""
LARGEST = 1e40
"""It is above every float32, and its fourth power, which pooling needs, is finite."""
EXCLUSIONS = "(exclusions)"
"""The name of the part of a report with the numbers of excluded patients."""

Rows = Literal["test", "all", "validation"]
"""What a site has measured. Only a script, which has no test set, measures its validation rows."""
OutcomeKind = Literal["binary", "classes", "number", "survival", "other"]
MetricName = Literal[
    "auc", "accuracy", "r2", "c_index", "own", "mae", "brier", "slope", "observed_expected", "mean_error"
]
Withheld = Literal["", "few_patients", "few_alike", "few_events", "undefined"]
"""Why a site has no metrics. Only ``few_events`` depends on the outcomes, and so can bias those of the other sites."""
METRICS: dict[OutcomeKind, tuple[MetricName, ...]] = {
    "binary": ("auc", "own", "brier", "slope", "observed_expected"),
    "classes": ("accuracy", "own", "brier", "slope", "observed_expected"),
    "number": ("r2", "own", "mae", "slope", "mean_error"),
    "survival": ("c_index", "own", "slope"),
    "other": ("own",),
}
"""The metrics of each kind of outcome. The first is the main one."""
_RANGES: dict[MetricName, tuple[float, float]] = {
    "auc": (0, 1),
    "accuracy": (0, 1),
    "c_index": (0, 1),
    "brier": (0, 2),
    "r2": (-LARGEST, 1),
    "mae": (0, LARGEST),
    "observed_expected": (0, LARGEST),
}


def shorten_name(text: str) -> str:
    """Return a name that fits into the statistics.

    If it must be changed, a checksum keeps it apart from similar names.
    """
    if len(text) <= LONGEST_NAME and text.isprintable():
        return text

    checksum = f"… {zlib.crc32(text.encode(errors='replace')):08x}"
    return "".join(each if each.isprintable() else " " for each in text[: LONGEST_NAME - len(checksum)]) + checksum


def _require(condition: bool, rule: str) -> None:
    if not condition:
        raise ValueError(rule)


def _validate_name(text: str) -> str:
    _require(text.isprintable(), "a name must be printable")
    return text


Name = Annotated[str, Field(max_length=LONGEST_NAME), AfterValidator(_validate_name)]
Count = Annotated[int, Field(ge=0, le=10**10)]
Positive = Annotated[int, Field(ge=1, le=10**10)]
Number = Annotated[float, Field(ge=-LARGEST, le=LARGEST)]
Spread = Annotated[float, Field(ge=0, le=LARGEST)]


class _Fields(BaseModel):
    model_config = ConfigDict(frozen=True, strict=True, extra="forbid", allow_inf_nan=False)


class Flow(_Fields):
    """The flow of patients. ``patients`` are eligible and have an outcome; they are divided into the three parts.

    ``has_repeated_rows``: some patient has several rows. ``has_shared_patients``: some patient with a test row also
    has a row in another part.
    """

    patients: Count | None
    train: Count | None
    validation: Count | None
    test: Count | None
    ineligible: Count | None = 0
    without_outcome: Count | None = 0
    has_repeated_rows: bool = False
    has_shared_patients: bool = False

    def count_measured(self, rows: Rows) -> int | None:
        """Return the patients in these rows, or None if their number is hidden."""
        return {"test": self.test, "all": self.patients, "validation": self.validation}[rows]


class Cell(_Fields):
    """The patients with one value. A hidden count ``is_few``, or else it is hidden to protect one that is."""

    role: Literal["value", "other", "known", "missing"] = "value"
    name: Name = ""
    count: Count | None
    is_few: bool = False


class Moments(_Fields):
    """A mean and a standard deviation, rounded to ``decimals``, in the column's unit; for dates, days since 1970."""

    mean: Number
    deviation: Spread
    decimals: Annotated[int, Field(ge=-50, le=50)]
    is_winsorised: bool = False


class Characteristic(_Fields):
    """A column of the data in table 1. Each patient is in exactly one of its cells."""

    name: Name
    kind: Literal["category", "number", "date"]
    cells: Annotated[tuple[Cell, ...], Field(min_length=1, max_length=MOST_CELLS)]
    moments: Moments | None = None

    @model_validator(mode="after")
    def _validate(self) -> Self:
        _require(len({(cell.role, cell.name) for cell in self.cells}) == len(self.cells), "values must differ")
        roles = [cell.role for cell in self.cells]
        _require(self.kind == "category" or roles == ["known", "missing"], "numbers must be known or missing")
        return self


class Estimate(_Fields):
    """A value, its standard ``error``, and the ``degrees`` of freedom of that. An error of 0 gives no interval."""

    value: Number
    error: Spread
    degrees: Positive


class Metric(_Fields):
    """A metric of the model, and by how much it exceeds that of the constant answer and of the site's own model."""

    model: Estimate
    minus_constant: Estimate | None = None
    minus_alone: Estimate | None = None


class RiskGroup(_Fields):
    """A point of the calibration plot. ``smallest_cell``: its patients with or without an event, whichever is less."""

    patients: Positive
    smallest_cell: Count
    predicted: Number
    observed: Estimate


class Performance(_Fields):
    """How a model does on the measured ``patients``.

    ``events`` of them are in the outcome's cell number ``event_class``. Of several classes, this is the one that the
    constant answer names. ``own_name`` and ``is_higher_better`` describe the metric ``own``.
    """

    kind: OutcomeKind
    patients: Positive
    events: Count | None = None
    event_class: Count | None = None
    metrics: dict[MetricName, Metric]
    groups: Annotated[tuple[RiskGroup, ...], Field(max_length=MOST_GROUPS)] = ()
    own_name: Name = ""
    is_higher_better: bool | None = None
    is_winsorised: bool = False

    @property
    def informative_patients(self) -> int:
        """The patients with or without the event, whichever are fewer. If no events are stated, all patients."""
        return self.patients if self.events is None else min(self.events, self.patients - self.events)

    @model_validator(mode="after")
    def _validate(self) -> Self:
        allowed_metrics = METRICS[self.kind]
        _require(
            allowed_metrics[0] in self.metrics and set(self.metrics) <= set(allowed_metrics),
            "the metrics must fit the outcome",
        )
        _require((self.events or 0) <= self.patients, "events must not outnumber patients")
        for name, metric in self.metrics.items():
            low, high = _RANGES.get(name, (-LARGEST, LARGEST))
            _require(low <= metric.model.value <= high, f"{name} must be from {low:g} to {high:g}")
        return self


class SiteFigures(_Fields):
    """All that a site reports.

    Attributes:
        rows: The rows on which ``performance`` was measured.
        min_patients: The site's threshold. A smaller count is hidden.
        flow: How many patients were excluded, and how the others were divided.
        outcome: The outcome in table 1, which describes all ``flow.patients``.
        columns: The model's inputs in table 1.
        omitted_columns: How many columns of a wide table did not fit into table 1.
        performance: The model's metrics, if it has any.
        withheld: If a model was given but has no metrics, the reason.
        expected_events: A site with too few events still states these, because they depend on no outcome.
        withheld_parts: The columns, or :data:`EXCLUSIONS`, that could be subtracted from an earlier report.
    """

    rows: Rows
    min_patients: Positive
    flow: Flow
    outcome: Characteristic | None = None
    columns: Annotated[tuple[Characteristic, ...], Field(max_length=MOST_COLUMNS)] = ()
    omitted_columns: Count = 0
    performance: Performance | None = None
    withheld: Withheld = ""
    expected_events: Estimate | None = None
    withheld_parts: Annotated[tuple[Name, ...], Field(max_length=MOST_COLUMNS + 1)] = ()

    @model_validator(mode="after")
    def _validate(self) -> Self:
        """Check that the flow, table 1 and the metrics describe the same patients, and stay within the size limits."""
        flow = self.flow
        patients = flow.patients or 0
        _require(all((part or 0) <= patients for part in (flow.train, flow.validation, flow.test)), "parts must fit")

        _require(sum(len(column.cells) for column in self.columns) <= MOST_CELLS, "table 1 must have fewer cells")
        _require(self.outcome is None or len(self.outcome.cells) <= MOST_CLASSES, "there must be fewer classes")
        _require(len({column.name for column in self.columns}) == len(self.columns), "columns must differ")
        for column in filter(None, (self.outcome, *self.columns)):
            counts = [cell.count for cell in column.cells]
            # The patients that the shown cells leave over must be in hidden cells.
            num_not_shown = patients - sum(filter(None, counts))
            _require(
                patients > 0 and (num_not_shown > 0 if None in counts else num_not_shown == 0),
                "cells must add up to the patients",
            )

        _require(not self.expected_events or 0 <= self.expected_events.value <= patients, "expected events must fit")
        num_measured = flow.count_measured(self.rows)
        _require(self.performance is None or self.performance.patients == num_measured, "the flow must fit the metrics")
        return self


def parse_figures(text: str | bytes) -> SiteFigures:
    """Return the statistics that ``model_dump_json`` wrote.

    Raises:
        DataError: If the text is too large or malformed. The message quotes nothing of it.
    """
    if len(text) > _MOST_BYTES:
        raise DataError(f"The statistics have {len(text)} bytes, but at most {_MOST_BYTES} are allowed.")
    try:
        return SiteFigures.model_validate_json(text)
    except ValidationError as error:
        raise DataError(f"The statistics are malformed ({error.errors()[0]['msg']}).") from None
