"""What a site finds when it tries a study on its data, before it consents (STUDY-18)."""

from typing import Annotated, Literal

from pydantic import BaseModel, ConfigDict, Field

from flobc.learning.learners.site_fit import Fit
from flobc.studies.results.figures import SiteFigures
from flobc.studies.results.patient_sets import SketchedFigures

Topic = Literal["packages", "device", "model", "columns", "data", "codes", "units", "size", "training"]
"""What a check examines. Other members learn at most this one word."""
WITHOUT_VALUES: tuple[Topic, ...] = ("packages", "device", "model", "columns")
"""Findings about these depend on no patient's values."""
MAX_SENTENCE = 1000
_Digest = Annotated[str, Field(pattern="^[0-9a-f]{0,64}$")]
_Count = Annotated[int, Field(ge=0, lt=2**63)]


class _Model(BaseModel):
    model_config = ConfigDict(frozen=True, extra="forbid")


class Finding(_Model):
    """One result of a check. Its ``sentence`` may quote the data, so it stays at the site.

    An ``error`` rules out consent, a ``warning`` needs a steward, and a ``note`` only informs.
    """

    topic: Topic
    level: Literal["error", "warning", "note"]
    sentence: str = Field(max_length=MAX_SENTENCE)


class Check(_Model):
    """What a job has found. Its counts are exact, so only ``flobc.studies.rules.disclosure`` may pass anything on.

    Attributes:
        data: The digest of the data set's files, in hexadecimal.
        rows: The digest of the places of a table's eligible rows, or empty for other data.
        patients: The number of eligible patients.
        trained: The number of patients on which the site would train.
        validated: The number on which its validator would measure.
        sampled_classes: If the validator uses a sample, the patients of each class that occurs in it.
        figures: The site's statistics. There are none after an error, or if the task keeps its examples to itself.
        fit: How well the first model of a training fits the site's data, if that can be measured.
    """

    findings: tuple[Finding, ...] = ()
    data: _Digest = ""
    rows: _Digest = ""
    patients: _Count = 0
    trained: _Count = 0
    validated: _Count = 0
    sampled_classes: tuple[_Count, ...] = ()
    figures: SketchedFigures | SiteFigures | None = None
    fit: Fit | None = None

    @property
    def error(self) -> Finding | None:
        """The first finding that rules out consent."""
        return next((item for item in self.findings if item.level == "error"), None)

    @property
    def doubts(self) -> tuple[Finding, ...]:
        """The errors and warnings."""
        return tuple(item for item in self.findings if item.level != "note")


def build_failure(sentence: str) -> Check:
    """Return the check of a job that has not done its work."""
    return Check(findings=(Finding(topic="training", level="error", sentence=sentence),))


class SiteMeasurement(_Model):
    """A site's exact statistics of a study's model. They stay at the site.

    Attributes:
        figures: The statistics, or None after a failure or if the task does not expose its examples.
        failure: A sentence about the error that prevented the measurement, or an empty text.
        has_changed_data: Whether the nodes have run with more than one version of the data set.
        recomputed: How many of the study's models the site has recomputed from their updates.
    """

    figures: SiteFigures | None = None
    failure: str = Field(default="", max_length=MAX_SENTENCE)
    has_changed_data: bool = False
    recomputed: _Count = 0
