"""Public data in the shape of a study: a few unequal sites, each of which trains and validates on its own examples.

``digits:sites=4`` is a table with 64 columns, and ``fashion-mnist:sites=4`` has images of 14x14 pixels. Models and
training are those of a no-code study, so these tasks measure its defaults.

For example, run ``flobc run digits:sites=4,differ=classes --compare-alone``.
"""

from dataclasses import dataclass, replace
from functools import partial
from typing import NamedTuple

import numpy as np
import numpy.typing as npt

from flobc.errors import UsageError
from flobc.learning.data.partitioning import BY_SITE
from flobc.learning.data.site_results import RepeatedExamples
from flobc.learning.task_api.capabilities import Suggestions
from flobc.learning.task_api.task import DataSource, Examples, Indices, Splits, Vector
from flobc.learning.tasks import fashion_variants
from flobc.learning.tasks.default_training import HIDDEN, IMAGE_LEARNING_RATE, SETTINGS, suggest_training
from flobc.learning.tasks.image_classification import load_digits
from flobc.learning.tasks.models import build_image_cnn, build_mlp
from flobc.learning.tasks.public_data import PublicDataTask

DIFFERENCES = ("nothing", "labels", "classes", "inputs", "outcome")
MISTAKES = ("none", "codes", "units", "labels", "absent")
MAX_SITES = 9
"""With more, the smallest site of the digits has hardly any examples to validate on."""

_CLASSES = 10
_COMMON_CLASSES = 8
"""A trained first model knows only these. With ``differ=classes``, so do all sites but the last."""
_OUTCOME = {"digits": 8, "fashion-mnist": 6}
"""The class that is the rare outcome. Eights and shirts are easily confused with other classes."""
DATA_SETS = tuple(_OUTCOME)
_LABELS_ALPHA = 0.5
"""The usual skew in papers on federated learning, such as NIID-Bench."""
_IMAGES = 7_500
"""This many training images give each site hundreds to thousands, as hospitals have."""
_VALIDATION_IMAGES = 1_200
"""A fifth as many as the sites train on, about as in a study."""
_TESTS = 4_000
"""The digits are repeated to reach this number, so that each site is tested on most examples of its classes."""
_UNIT_FACTOR = 10
"""As millimetres for centimetres."""
_EARLIER_SHARE = 5
"""One in this many training examples belongs to no site. The trained first model has learnt from these."""
_EARLIER_STEPS = 300
"""Several passes over these examples."""


@dataclass(frozen=True)
class SiteOptions:
    """How the sites differ. A value out of range raises UsageError.

    Attributes:
        sites: Their number.
        size_skew: Site k, counted from 1, has a size of about 1 / k ** size_skew. With ``differ=labels``, sizes also
            depend much on the drawn mixes. With ``differ=classes``, the last site always has a fifth of the examples.
        differ: ``nothing``; ``labels``: each site has its own mix; ``classes``: the last site has two classes that no
            other has; ``inputs``: its images are rotated; ``outcome``: the label says whether an example has one
            class in ten, whose frequency differs by site. Half of the test examples then have this outcome.
        trained: Whether the first model has learnt eight of the ten classes from other examples.
        mistake: What is wrong in one site's training and validation examples. ``codes``: each label has the code of
            the next class; ``units``: inputs are ten times too large before they are standardised; ``labels``: they
            are shuffled; ``absent``: there are none, for comparison. The test set then
            has only the other sites' examples.
        mistaken_site: The site with the mistake, counted from 0; -1 is the last one.
    """

    sites: int = 4
    size_skew: float = 1.0
    differ: str = "labels"
    trained: bool = False
    mistake: str = "none"
    mistaken_site: int = -1

    def __post_init__(self) -> None:
        if not 2 <= self.sites <= MAX_SITES:
            raise UsageError(f"This task has 2 to {MAX_SITES} sites, not {self.sites}.")
        if not 0 <= self.size_skew <= 10:
            raise UsageError(f"size_skew must be from 0 to 10, not {self.size_skew:g}.")
        if self.differ not in DIFFERENCES:
            raise UsageError(f"Sites cannot differ in {self.differ!r}; use {', '.join(DIFFERENCES)}.")
        if self.trained and self.differ == "outcome":
            raise UsageError("The trained first model predicts classes, not an outcome; leave trained out.")

        if self.mistake not in MISTAKES:
            raise UsageError(f"There is no mistake {self.mistake!r}; use {', '.join(MISTAKES)}.")
        if not -1 <= self.mistaken_site < self.sites:
            raise UsageError(f"mistaken_site must be from 0 to {self.sites - 1}, not {self.mistaken_site}.")
        if self.mistake == "none" and self.mistaken_site != -1:
            raise UsageError("mistaken_site has no effect without a mistake; add one, such as mistake=codes.")


class SimulatedSites(PublicDataTask):
    """A task whose examples belong to a few unequal sites.

    Args:
        name: The task's name, with its options.
        data_set: ``digits`` or ``fashion-mnist``.
        options: How the sites differ.

    Raises:
        UsageError: The data set is another one.
    """

    has_public_data = True

    def __init__(self, name: str, data_set: str, options: SiteOptions) -> None:
        if data_set not in _OUTCOME:
            raise UsageError(f"The task {data_set} has no options; for sites, use {' or '.join(_OUTCOME)}.")

        outputs = 2 if options.differ == "outcome" else _CLASSES
        if data_set == "digits":
            build_model = partial(build_mlp, 64, HIDDEN, outputs)
            settings = SETTINGS
        else:
            build_model = partial(build_image_cnn, outputs, channels=1, height=14, width=14)
            settings = replace(SETTINGS, learning_rate=IMAGE_LEARNING_RATE)

        super().__init__(name, build_model, partial(_load_sites, data_set, options), settings)
        self._data_set = data_set
        self._options = options

    @property
    def mistaken_site(self) -> str | None:
        """The name of the site with the mistake, or None."""
        options = self._options
        return None if options.mistake == "none" else f"site-{options.mistaken_site % options.sites}"

    def suggest_settings(self, trainers: int) -> Suggestions:
        """Return a trainer and a validator for each site."""
        return Suggestions(
            {
                **super().suggest_settings(trainers).values,
                "trainers": self._options.sites - 1 if self._options.mistake == "absent" else self._options.sites,
                "partition": "groups",
                "validator_partition": BY_SITE,
            },
            without_privacy=suggest_training(is_table=self._data_set == "digits"),
        )

    def initial_vector(self, seed: int) -> Vector:
        """Return the first model, of shape (D,), which is trained if the options say so."""
        vector = super().initial_vector(seed)
        if not self._options.trained:
            return vector

        train = _load_pooled(self._data_set, self.trial_source).train
        earlier_rows = np.flatnonzero(train.labels[: len(train) // _EARLIER_SHARE] < _COMMON_CLASSES)
        return self.train(
            vector, train[earlier_rows], replace(self.default_settings, steps=_EARLIER_STEPS), seed
        ).vector


def _load_pooled(data_set: str, source: DataSource) -> Splits:
    """Return standardised examples, with features of shape (N, 1, H, W)."""
    if data_set != "digits":
        images = fashion_variants.small.load_splits(source)
        return Splits(images.train[:_IMAGES], images.validation[:_VALIDATION_IMAGES], images.test)

    digits = load_digits(source)
    pixels = np.asarray(digits.train.features)
    parts = (digits.train, digits.validation, digits.test)
    return Splits(*(Examples((part.features - pixels.mean(axis=0)) / pixels.std(), part.labels) for part in parts))


class _Part(NamedTuple):
    """The examples for training, validation or test, and the number of each one's site."""

    examples: Examples
    owners: Indices


def _load_sites(data_set: str, options: SiteOptions, source: DataSource) -> Splits:
    """Give each example to one site. Together, the sites have the same examples for every seed."""
    pooled_parts = _choose_examples(data_set, options, source)

    rng = np.random.Generator(np.random.PCG64(source.seed))
    shares = _draw_shares(options, rng)
    parts = [_Part(examples, _draw_owners(examples.labels, shares, rng)) for examples in pooled_parts]
    if options.differ == "inputs":
        parts = [_rotate(part, options.sites - 1) for part in parts]

    train, validation, test = parts
    mistaken_site = options.mistaken_site % options.sites
    if options.mistake == "absent":
        train, validation, test = (_leave_out(part, mistaken_site) for part in parts)
    elif options.mistake != "none":
        train = _add_mistake(train, mistaken_site, options.mistake, rng)
        validation = _add_mistake(validation, mistaken_site, options.mistake, rng)
        test = _leave_out(test, mistaken_site)

    names = np.array([f"site-{site}" for site in range(options.sites)])
    return Splits(
        train.examples,
        validation.examples,
        RepeatedExamples(test.examples.features, test.examples.labels),
        groups=names[train.owners],
        validation_groups=names[validation.owners],
        test_groups=names[test.owners],
    )


def _choose_examples(data_set: str, options: SiteOptions, source: DataSource) -> list[Examples]:
    """Return the training, validation and test examples of all sites together."""
    pooled = _load_pooled(data_set, source)
    train = pooled.train[len(pooled.train) // _EARLIER_SHARE :]
    validation = pooled.validation
    test = pooled.test

    strata = [np.arange(len(test))]
    if options.differ == "outcome":
        train, validation, test = (
            Examples(part.features, (part.labels == _OUTCOME[data_set]).astype(np.int64))
            for part in (train, validation, test)
        )
        # Both outcomes get half of the test set. Otherwise "never" would be right in 90 %.
        strata = [np.flatnonzero(test.labels == label) for label in (0, 1)]

    repeated_rows = np.concatenate([np.resize(rows, _TESTS // len(strata)) for rows in strata])
    return [train, validation, test[repeated_rows]]


def _draw_shares(options: SiteOptions, rng: np.random.Generator) -> npt.NDArray[np.float64]:
    """Return each site's share of each class, of shape (classes, sites). Each row sums to 1."""
    weights = np.ones((_CLASSES, options.sites))
    if options.differ == "labels":
        weights = rng.dirichlet([_LABELS_ALPHA] * _CLASSES, options.sites).T
    elif options.differ == "classes":
        weights[:_COMMON_CLASSES, -1] = 0
        weights[_COMMON_CLASSES:, :-1] = 0
    elif options.differ == "outcome":
        odds = rng.permutation(np.geomspace(1, 5, options.sites))  # up to five times those of another site
        weights = np.stack([weights[0], odds])

    weights /= np.arange(1, options.sites + 1) ** options.size_skew
    shares: npt.NDArray[np.float64] = weights / weights.sum(axis=1, keepdims=True)
    return shares


def _draw_owners(labels: Indices, shares: npt.NDArray[np.float64], rng: np.random.Generator) -> Indices:
    """Return the site of each example. Every site gets at least one."""
    owners: Indices = rng.multinomial(1, shares[labels]).argmax(axis=1)
    for site, label in enumerate(shares.argmax(axis=0)):
        owners[np.flatnonzero(labels == label)[site]] = site
    return owners


def _leave_out(part: _Part, site: int) -> _Part:
    others = np.flatnonzero(part.owners != site)
    return _Part(part.examples[others], part.owners[others])


def _add_mistake(part: _Part, site: int, mistake: str, rng: np.random.Generator) -> _Part:
    """Return the examples with one site's mistake: shifted ``codes``, shuffled ``labels``, or wrong ``units``."""
    is_wrong = part.owners == site
    pixels = np.array(part.examples.features)
    labels = np.array(part.examples.labels)

    if mistake == "codes":
        labels[is_wrong] = (labels[is_wrong] + 1) % (labels.max() + 1)
    elif mistake == "labels":
        labels[is_wrong] = rng.permutation(labels[is_wrong])
    else:
        zero = pixels.min(axis=0)  # where standardising has put a raw value of 0
        pixels[is_wrong] = zero + _UNIT_FACTOR * (pixels[is_wrong] - zero)
    return _Part(Examples(pixels, labels), part.owners)


def _rotate(part: _Part, site: int) -> _Part:
    is_rotated = part.owners == site
    pixels = np.array(part.examples.features)
    pixels[is_rotated] = np.rot90(pixels[is_rotated], axes=(2, 3))
    return _Part(Examples(pixels, part.examples.labels), part.owners)
