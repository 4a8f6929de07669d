"""Which sites are proposed as known to differ before a training (STUDY-28)."""

import numpy as np
import pytest

from flobc.config.parameters import read_values
from flobc.learning.data.unusual_sites import advise_known_to_differ, compute_site_statistics, find_unusual_sites
from flobc.learning.task_api.task import Examples
from flobc.preparation.data_shards import list_data_notes
from flobc.preparation.node_learners import open_learners
from flobc.preparation.resolve import resolve
from tests.support.studies import GENESIS


def find(*sites):
    """Return the unusual ones of sites that are given as their class counts and the mean of their one input."""
    labels = [np.repeat(np.arange(len(counts)), counts) for counts, _ in sites]
    owners = np.repeat(np.arange(len(sites)), list(map(len, labels)))
    inputs = np.random.default_rng(0).normal(np.array([mean for _, mean in sites])[owners])
    wards = owners == 0
    examples = Examples(np.column_stack([inputs, wards]), np.concatenate(labels))
    rows = {str(site): np.flatnonzero(owners == site) for site in range(len(sites))}
    return list(find_unusual_sites(compute_site_statistics(examples, rows)))


USUAL = ((300, 300, 0), 0)


@pytest.mark.parametrize(
    ("sites", "unusual"),
    [
        pytest.param([USUAL, USUAL, ((0, 0, 50), 0)], ["2"], id="own class"),
        pytest.param([USUAL, ((300, 300, 3), 0), ((10, 10, 50), 0)], ["2"], id="nearly own class"),
        pytest.param([USUAL, USUAL, ((50, 50, 0), 3)], ["2"], id="far input"),
        pytest.param([USUAL, USUAL, ((5, 100, 0), 1)], [], id="own mix"),
        pytest.param([((9000, 9000, 0), 0), ((15, 15, 0), 0), ((15, 15, 0), 0)], [], id="huge site"),
        pytest.param([USUAL, USUAL, ((0, 0, 10), 3)], [], id="tiny site"),
        pytest.param([USUAL, USUAL, USUAL, ((0, 0, 50), 3), ((0, 0, 50), 3)], [], id="two alike"),
        pytest.param([((50, 0, 0), 0), ((0, 50, 0), 0), ((0, 0, 50), 0)], [], id="all differ"),
    ],
)
def test_a_site_is_unusual_if_no_other_is_like_it(sites, unusual):
    assert find(*sites) == unusual


def test_the_option_keeps_the_sites_that_are_named_already():
    assert advise_known_to_differ({"west": "west differs"}, ["east"]).endswith("--known-to-differ east,west")


@pytest.mark.parametrize(
    ("differ", "values", "is_proposed"),
    [
        ("classes", {}, True),
        ("inputs", {}, True),
        ("labels", {}, False),
        ("outcome", {}, False),
        ("classes", {"known_to_differ": "site-3"}, False),
        ("classes", {"trust": "none"}, False),
    ],
)
def test_a_run_with_sites_proposes_the_option(differ, values, is_proposed):
    settings, task = resolve(read_values({"task": f"digits:sites=4,differ={differ}", **values}))
    notes = list_data_notes(settings, open_learners(settings, task), GENESIS)
    assert [note.split()[-1] for note in notes if "--known-to-differ" in note] == ["site-3"] * is_proposed
