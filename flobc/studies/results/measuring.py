"""Measure a site's statistics. Their counts are exact, so they must pass ``disclosure.release``."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property, partial
from pathlib import Path
from typing import Any

import numpy as np

from flobc.errors import DataError
from flobc.learning.data.chats import CHATS
from flobc.learning.data.disclosure import count_needed_for_mean
from flobc.learning.data.loaded_data import TableRows, build_data_options
from flobc.learning.data.loader import load_own
from flobc.learning.data.origin import Origin, read_origin
from flobc.learning.data.site_results import train_alone
from flobc.learning.data.table_encoding import TableEncoding, read_encoding
from flobc.learning.data.task_uri import TaskUri, has_time, list_classes, resolve
from flobc.learning.learners.port import Learner
from flobc.learning.task_api.calls import get_chain_metric, predict_outcomes
from flobc.learning.task_api.task import Examples, Indices, Outcomes, Splits, Task, TrainSettings, Vector, concatenate
from flobc.protocol.chain_metric import ChainMetric
from flobc.protocol.genesis import ModelSpec
from flobc.studies.results.cohort import (
    Cohort,
    count_classes,
    count_persons,
    describe_classes,
    describe_column,
    describe_columns,
    describe_numbers,
    find_example_cohort,
    find_table_cohort,
)
from flobc.studies.results.disclosure import SURVIVAL_CLASSES, UNNAMED_OUTCOME
from flobc.studies.results.discrete_inputs import DiscreteInputs
from flobc.studies.results.figures import (
    Characteristic,
    Estimate,
    Flow,
    Metric,
    Performance,
    Rows,
    SiteFigures,
    Withheld,
    shorten_name,
)

_MAX_CHEAP_WEIGHTS = 20_000
"""The default model of a table with up to some hundred inputs has fewer, and trains alone in seconds."""
_USUAL_METRICS = ("accuracy", "roc_auc", "r2", "concordance_index")
"""The metrics of the outcome's kind supersede a chain's metric with one of these names."""


@dataclass(frozen=True, eq=False)
class Alone:
    """How a site trains by itself for comparison: from the model ``first``, (D,), with the settings of each round."""

    first: Vector
    rounds: Sequence[TrainSettings]


def is_cheap_alone(model: ModelSpec) -> bool:
    """Return whether a site also trains alone without being asked. Convolutions are slow even with few weights."""
    is_dense = all(len(tensor.shape) <= 2 for tensor in model.tensors)
    weights = sum(int(np.prod(tensor.shape)) for tensor in model.tensors if tensor.dtype != "uint8")
    return is_dense and weights <= _MAX_CHEAP_WEIGHTS


def describe_site(options: TaskUri, directory: Path, min_patients: int) -> SiteFigures:
    """Return the flow and table 1 of a no-code study's data set. This loads no model.

    Args:
        options: The study's no-code task.
        directory: The folder in which the task finds its data set and its schema.
        min_patients: The site's threshold, which decides about winsorising and about means.

    Raises:
        DataError: If the data does not fit the task.
    """
    data_options = replace(build_data_options(options, directory), is_partial=True, is_exact=True)
    data = load_own(resolve(options.path, directory), data_options)
    return SiteData(data.splits, data.encoding, data.rows or data.persons).describe("all", min_patients)


def measure_site(
    task: Task, splits: Splits, vector: Vector | None, *, rows: Rows, min_patients: int, alone: Alone | None = None
) -> SiteFigures:
    """Return the flow, table 1, and the performance of a model.

    Args:
        task: The study's task.
        splits: What ``task.load`` has returned.
        vector: The model, (D,), or None to describe only the data.
        rows: The rows on which to measure the model.
        min_patients: The site's threshold.
        alone: How the site trains a model of its own for comparison. It does so only if it measures on test rows.

    Raises:
        DataError: If the data has changed since it was loaded, or does not fit the model.
    """
    data = SiteData(splits, *read_origin(task))
    train, validation, test = data.parts

    local_model = None
    if alone is not None and vector is not None and rows == "test" and len(train) and len(test):
        local_model = train_alone(task, alone.first, train, validation, alone.rounds)
    return data.measure(task, vector, rows, min_patients, local_model)


def measure_script(
    validator: Learner, vector: Vector, *, metric: ChainMetric | None, trained: int, min_patients: int
) -> SiteFigures:
    """Return the one metric that a validator's script gives the model (RESULTS-20).

    Args:
        validator: The site's validator.
        vector: The model, (D,).
        metric: The chain's metric. With None, the loss is measured.
        trained: The number of examples of the site's trainer.
        min_patients: The site's threshold.

    Raises:
        DataError: If the script fails.
    """
    from flobc.studies.results.performance import LOSS  # noqa: PLC0415 - scipy loads slowly

    metric = metric or LOSS
    evaluation, value = validator.evaluate_with_metric(vector, metric.name)
    num_validated = evaluation.examples

    flow = Flow(patients=trained + num_validated, train=trained, validation=num_validated, test=0)
    build_figures = partial(SiteFigures, rows="validation", min_patients=min_patients, flow=flow)
    if num_validated < count_needed_for_mean(min_patients):
        return build_figures(withheld="few_patients")
    if not math.isfinite(value):
        return build_figures(withheld="undefined")

    performance = Performance(
        kind="other",
        patients=num_validated,
        metrics={"own": Metric(model=Estimate(value=value, error=0, degrees=num_validated))},
        own_name=shorten_name(metric.name),
        is_higher_better=metric.higher_is_better,
    )
    return build_figures(performance=performance)


class SiteData:
    """The examples and patients of a data set.

    Args:
        splits: What the task has loaded.
        encoding: How a no-code task reads its data, from ``read_origin``.
        origin: Whose the examples are, from ``read_origin``.
        site: The name of one group of the data set, to describe only this group.

    Raises:
        DataError: If the examples and the table's rows disagree.
    """

    def __init__(self, splits: Splits, encoding: Mapping[str, Any], origin: Origin, site: str | None = None) -> None:
        parts = (splits.train, splits.validation, splits.test)
        chosen = [np.arange(len(part)) for part in parts]
        self.parts: Sequence[Examples] = parts
        if site is not None:
            groups = (splits.groups, splits.validation_groups, splits.test_groups)
            chosen = [np.flatnonzero(names == site) for names in groups]
            self.parts = [part[rows] for part, rows in zip(parts, chosen, strict=True)]

        self._encoding = encoding
        self._cohort: Cohort
        if isinstance(origin, TableRows):
            self._cohort = find_table_cohort(origin, self._schema, site)
        elif origin:
            self._cohort = Cohort(tuple(persons[rows] for persons, rows in zip(origin, chosen, strict=True)))
        else:
            self._cohort = find_example_cohort(parts, chosen)

        if list(map(len, self._cohort.persons)) != list(map(len, self.parts)):
            raise DataError("The table has changed since it was loaded, so its patients cannot be counted.")

    def describe(self, rows: Rows, min_patients: int) -> SiteFigures:
        """Return the flow, and as much of table 1 as the encoding explains."""
        patient_table = self._cohort.first_rows
        outcome_name = self._encoding.get("label", {}).get("name", UNNAMED_OUTCOME)

        outcome = None
        labels = None
        if classes := list_classes(self._encoding):
            labels = np.concatenate([part.labels for part in self.parts])
            persons = np.concatenate(self._cohort.persons)
            outcome = describe_classes(outcome_name, classes, labels, persons) if labels.ndim == 1 else None
        elif has_time(self._encoding):
            labels = np.concatenate([part.labels[:, 1] for part in self.parts]).astype(np.int64)
            outcome = describe_classes(outcome_name, SURVIVAL_CLASSES, labels, np.concatenate(self._cohort.persons))
        elif patient_table is not None:
            outcome = describe_column(self._schema.label.column, patient_table, min_patients)

        figures = SiteFigures(rows=rows, min_patients=min_patients, flow=self._cohort.count_flow(), outcome=outcome)
        if patient_table is None:
            return figures

        columns, num_omitted = describe_columns(patient_table, self._schema, min_patients)
        figures = figures.model_copy(update={"columns": tuple(columns), "omitted_columns": num_omitted})
        return self._cohort.add_sketches(figures, self._schema, labels)

    @cached_property
    def _schema(self) -> TableEncoding:
        """The table's schema. Other data has none."""
        return read_encoding(self._encoding, "The task")

    @cached_property
    def _discrete_inputs(self) -> DiscreteInputs | None:
        """None unless the model reads the columns of a table."""
        if self._cohort.first_rows is None or self._schema.text is not None:
            return None
        return DiscreteInputs(self._schema, self.parts, np.concatenate(self._cohort.persons), self._cohort.first_rows)

    def measure(
        self, task: Task, vector: Vector | None, rows: Rows, min_patients: int, alone: Vector | None = None
    ) -> SiteFigures:
        """Return the flow, table 1, and the performance of a model or the reason why it is withheld.

        Args:
            task: The study's task.
            vector: The model, (D,), or None to describe only the data.
            rows: The rows on which to measure the model.
            min_patients: The site's threshold.
            alone: The model that the site has trained on its own data alone, for comparison, or None.
        """
        description = self.describe(rows, min_patients)
        fields = dict(description)
        if not self._encoding:
            model = task.initial_vector(0) if vector is None else vector
            fields["outcome"] = self._describe_outcome(task, model, min_patients)

        if vector is not None:
            result = self._measure_performance(task, vector, rows, min_patients, alone)
            if isinstance(result, Performance):
                fields["performance"] = result
            else:
                fields["withheld"] = result
            if result == "few_events" and rows == "all":
                fields["expected_events"] = self._expect_events(task, vector)
        return type(description)(**fields)  # a table's statistics have a subclass with sketches

    def count_sample(self, task: Task, vector: Vector, rows: Indices) -> tuple[int, tuple[int, ...]]:
        """Return the patients in these validation rows, and those of each class, if any.

        Args:
            task: A task with code tells through its predictions what its labels mean.
            vector: The model for these predictions, (D,).
            rows: The places of the sample among the validation examples, (N,).
        """
        validation_index = 1
        sample = self.parts[validation_index][rows]
        persons = self._cohort.persons[validation_index][rows]

        labels = sample.labels if list_classes(self._encoding) else None
        if has_time(self._encoding):
            labels = sample.labels[:, 1]  # a survival label is the time, and then whether there was an event
        if not self._encoding and (outcomes := self._predict(task, vector, [sample])) and outcomes.kind != "number":
            labels = outcomes.observed[:, 1] if outcomes.kind == "survival" else outcomes.observed

        class_counts = count_classes(labels, persons, classes=0) if labels is not None and labels.ndim == 1 else []
        return count_persons(persons), tuple(filter(None, class_counts))

    def _describe_outcome(self, task: Task, vector: Vector, min_patients: int) -> Characteristic | None:
        """Return table 1's entry for the outcome of a task with code, or None if the task gives no predictions.

        Such a task has no schema, so only its predictions tell whether its labels are classes, numbers or times.
        """
        outcomes = self._predict(task, vector, self.parts)
        if outcomes is None:
            return None

        persons = np.concatenate(self._cohort.persons)
        if outcomes.kind == "survival":
            return describe_classes(UNNAMED_OUTCOME, SURVIVAL_CLASSES, outcomes.observed[:, 1], persons)
        if outcomes.kind == "number":
            first_row_of_patient = np.unique(persons, return_index=True)[1]
            return describe_numbers(UNNAMED_OUTCOME, outcomes.observed[first_row_of_patient], min_patients)
        classes = [str(number) for number in range(outcomes.predicted.shape[1])]
        return describe_classes(UNNAMED_OUTCOME, classes, outcomes.observed, persons)

    def _predict(self, task: Task, vector: Vector, parts: Sequence[Examples]) -> Outcomes | None:
        """Return the predicted and observed outcomes of all ``parts``, or None if the task gives no predictions.

        Numeric outcomes are in their original unit.
        """
        outcomes_by_part: list[Outcomes] = []
        # Begin with the test part, which is usually the smallest, in case the task turns out to give no predictions.
        for part in filter(len, reversed(parts)):
            outcomes = predict_outcomes(task, vector, part)
            if outcomes is None:
                return None
            outcomes_by_part.insert(0, outcomes)
        if not outcomes_by_part:
            return None

        kind = outcomes_by_part[0].kind
        predicted = np.concatenate([part_outcomes.predicted for part_outcomes in outcomes_by_part]).astype(float)
        observed = np.concatenate([part_outcomes.observed for part_outcomes in outcomes_by_part]).astype(
            int if kind == "classes" else float
        )
        if kind != "number":
            return Outcomes(kind, predicted, observed)

        # Undo the standardisation of a numeric outcome.
        label = self._encoding.get("label", {})
        mean, scale = self._encoding.get("target", (label.get("mean", 0.0), label.get("scale", 1.0)))
        return Outcomes(kind, mean + scale * predicted, mean + scale * observed)

    def _expect_events(self, task: Task, vector: Vector) -> Estimate | None:
        from flobc.studies.results.performance import estimate_expected_events  # noqa: PLC0415 - scipy loads slowly

        outcomes = self._predict(task, vector, self.parts)
        return None if outcomes is None else estimate_expected_events(outcomes, np.concatenate(self._cohort.persons))

    def _measure_performance(
        self, task: Task, vector: Vector, rows: Rows, min_patients: int, alone: Vector | None
    ) -> Performance | Withheld:
        """Return a model's performance, or the reason why it must be withheld.

        It has the standard metrics for the kind of outcome, if the task gives predictions. It also has the task's own
        metric, unless a standard one supersedes it. ``alone`` is the site's own model for comparison, or None.
        """
        from flobc.studies.results.performance import LOSS, OwnMetric, measure_outcomes  # noqa: PLC0415 - scipy loads slowly

        # The parts are training, validation and test. Measure only the last, or all of them.
        measured_parts = slice(2 if rows == "test" else 0, None)
        parts = list(filter(len, self.parts[measured_parts]))
        persons = np.concatenate(self._cohort.persons[measured_parts])
        if count_persons(persons) < min_patients:
            return "few_patients"

        chain_metric = get_chain_metric(task)
        outcomes = self._predict(task, vector, parts)
        standard_performance: Performance | Withheld
        fields: dict[str, Any]
        if outcomes is None:
            standard_performance = "undefined"
            fields = {"kind": "other", "patients": count_persons(persons), "metrics": {}}
            own_metric_candidates = [chain_metric, LOSS] if chain_metric else [LOSS]
        elif self._reveals_inputs(task, vector, outcomes, min_patients):
            return "few_alike"
        else:
            alone_outcomes = None if alone is None else self._predict(task, alone, parts)
            standard_performance = measure_outcomes(outcomes, persons, min_patients, alone_outcomes)
            # An own metric cannot be winsorised.
            if not isinstance(standard_performance, Performance) or standard_performance.is_winsorised:
                return standard_performance
            fields = dict(standard_performance)
            own_metric_candidates = [chain_metric] if chain_metric and chain_metric.name not in _USUAL_METRICS else []
        if not own_metric_candidates:
            return standard_performance

        # Add the first candidate for the task's own metric that the examples define.
        examples = parts[0] if len(parts) == 1 else concatenate(parts)
        with_chance = not outcomes and self._encoding.get("format") != CHATS  # answers cannot be shuffled by position
        for candidate in own_metric_candidates:
            metric = OwnMetric(task, candidate.name, examples, persons).measure(vector, alone, with_chance=with_chance)
            if metric is not None:
                fields["metrics"] = {**fields["metrics"], "own": metric}
                fields["own_name"] = shorten_name(candidate.name)
                fields["is_higher_better"] = candidate.higher_is_better
                return Performance(**fields)
        return standard_performance

    def _reveals_inputs(self, task: Task, vector: Vector, outcomes: Outcomes, min_patients: int) -> bool:
        """Return whether the metrics would be equations for a small table of discrete inputs (RESULTS-15)."""
        if self._discrete_inputs is None:
            return False
        return self._discrete_inputs.are_solvable(
            outcomes, lambda examples: self._predict(task, vector, [examples]), min_patients
        )
