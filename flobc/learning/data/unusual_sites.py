"""Find the sites that the members should name as known to differ, before any training (STUDY-28).

Theory of operation: no single validator protects an update, so a site can lose its weight if no other site has data
like its own. This module compares only class counts, means and standard deviations, which a study's reports already
have. A run computes the same from its shards. The result is advice, because a site with a mistake looks the same.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import Any

import numpy as np
import numpy.typing as npt

from flobc.learning.data.partitioning import find_classes
from flobc.learning.task_api.task import Examples, Indices

_FEWEST_EXAMPLES = 20
"""A smaller site may differ from the others by chance."""
_OWN_CLASS_RATIO = 100
"""A class is a site's own if it is this many times as frequent there as at the other sites together."""
_OWN_CLASS_SHARE = 0.5
"""An unusual site has this share of its examples in own classes. At 0.2, one in ten ordinary federations had one."""
_FAR_DEVIATIONS = 2.0
"""Means are far apart at this many standard deviations. Sites with their own mix of labels reached 1."""
_FAR_SCALE_RATIO = 8.0
"""Standard deviations are far apart if one is this many times the other. Outliers alone often make it 3."""
_RESCALED_SHARE = 0.2
"""This share of the inputs must have such deviations. Rarely used pixels alone gave ordinary sites less than 0.1."""
_MEASURED_ROWS = 256
"""This many rows give a mean to 0.06 standard deviations."""


@dataclass(frozen=True, eq=False)
class SiteStatistics:
    """What is compared of a site. All sites have the same C classes and F inputs, and either number may be 0.

    Attributes:
        examples: The number of its examples.
        class_counts: The examples of each class, of shape (C,). All are 0 if they are unknown.
        means: The mean of each input, of shape (F,), or NaN if it is unknown.
        deviations: The standard deviations, likewise.
    """

    examples: int
    class_counts: npt.NDArray[np.float64]
    means: npt.NDArray[np.float64]
    deviations: npt.NDArray[np.float64]


def compute_site_statistics(examples: Examples, rows: Mapping[str, Indices]) -> dict[str, SiteStatistics]:
    """Return the statistics of each site. Lazy arrays are not read, and tokens and yes-or-no inputs are left out.

    Args:
        examples: The examples of all sites.
        rows: The indices of each site's examples, by its name.
    """
    labels = examples.labels
    has_classes = isinstance(labels, np.ndarray) and labels.ndim == 1 and labels.dtype.kind in "iub"
    classes = find_classes(labels) if has_classes else None

    features = examples.features
    if not isinstance(features, np.ndarray) or features.dtype.kind != "f":
        features = np.empty((len(examples), 0))  # no inputs to compare

    # Inputs of only 0 and 1 are left out. They may encode categories, such as a site's own wards, which always differ.
    sample = _sample_inputs(features, np.arange(len(features)))
    is_binary = ((sample == 0) | (sample == 1)).all(axis=0)

    statistics = {}
    for name, site_rows in rows.items():
        class_counts = np.zeros(0) if classes is None else np.bincount(classes[site_rows], minlength=classes.max() + 1)
        inputs = _sample_inputs(features, site_rows)[:, ~is_binary]
        statistics[name] = SiteStatistics(
            examples=len(site_rows),
            class_counts=class_counts.astype(np.float64),
            means=inputs.mean(axis=0),
            deviations=inputs.std(axis=0),
        )
    return statistics


def find_unusual_sites(sites: Mapping[str, SiteStatistics]) -> dict[str, str]:
    """Return a clause for each unusual site, by its name, that says how it differs from all others.

    The result is empty if half of the sites or more differ, because naming them all would leave the model without
    protection.
    """
    compared_sites = {name: site for name, site in sites.items() if site.examples >= _FEWEST_EXAMPLES}
    total_counts = np.sum([site.class_counts for site in compared_sites.values()], axis=0)

    clauses = {}
    for name, site in compared_sites.items():
        others = (other for other in compared_sites.values() if other is not site)
        if _has_own_classes(site.class_counts, total_counts - site.class_counts):
            clauses[name] = f"{name} has mostly classes that the other sites hardly have"
        elif _has_far_inputs(site, others):
            clauses[name] = f"{name} has inputs far from those of every other site"
    return clauses if 2 * len(clauses) < len(compared_sites) else {}


def advise_known_to_differ(clauses: Mapping[str, str], named_sites: Collection[str]) -> str | None:
    """Return a clause that proposes ``--known-to-differ``, or None if it already names all unusual sites.

    Args:
        clauses: How each unusual site differs, by its name.
        named_sites: The sites that are known to differ already.
    """
    reasons = [clause for name, clause in clauses.items() if name not in named_sites]
    if not reasons:
        return None

    names = ",".join(sorted({*named_sites, *clauses}))
    return (
        f"{', and '.join(reasons)}; such a site can lose its weight, so check its data, and if that is right, use "
        f"--known-to-differ {names}"
    )


def _sample_inputs(features: npt.NDArray[Any], rows: Indices) -> npt.NDArray[np.float64]:
    """Return the inputs of at most ``_MEASURED_ROWS`` evenly spaced ``rows``, of shape (rows, F)."""
    sample_rows = rows[:: 1 + len(rows) // _MEASURED_ROWS]
    return features[sample_rows].reshape(len(sample_rows), -1).astype(np.float64)


def _has_own_classes(counts: npt.NDArray[np.float64], other_counts: npt.NDArray[np.float64]) -> bool:
    """Return whether at least ``_OWN_CLASS_SHARE`` of a site's examples have classes that the others hardly have."""
    if not (counts.any() and other_counts.any()):
        return False

    frequencies = counts / counts.sum()
    is_own = frequencies > _OWN_CLASS_RATIO * other_counts / other_counts.sum()
    return bool(frequencies[is_own].sum() >= _OWN_CLASS_SHARE)


def _has_far_inputs(site: SiteStatistics, others: Iterable[SiteStatistics]) -> bool:
    """Return whether one mean, or several standard deviations, are far from those of each other site."""
    is_shifted = np.ones(len(site.means), dtype=bool)
    is_rescaled = is_shifted.copy()
    for other in others:
        smaller, larger = np.sort([site.deviations, other.deviations], axis=0)
        pooled_deviations = np.sqrt((smaller**2 + larger**2) / 2)
        distances = np.abs(site.means - other.means)

        # An input that is constant at both sites, such as the site's number, does not count as shifted.
        is_shifted &= (pooled_deviations > 0) & (distances > _FAR_DEVIATIONS * pooled_deviations)
        is_rescaled &= larger > _FAR_SCALE_RATIO * smaller

        has_many_rescaled = is_rescaled.sum() > max(1, _RESCALED_SHARE * len(is_rescaled))
        if not (is_shifted.any() or has_many_rescaled):
            return False
    return True
