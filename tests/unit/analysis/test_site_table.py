"""The table of sites: its measurements, which site stands out, and what that site is told."""

from dataclasses import replace

import numpy as np
import pytest

from flobc import TorchTask, TrainSettings, run
from flobc.analysis.lost_weight import UpdateShare
from flobc.analysis.problem_notices import list_site_notices, list_site_warnings
from flobc.analysis.site_table import BlockMeasurements, SiteTotals, list_cells
from flobc.chain.annotations import SiteNodes
from flobc.learning.task_api.task import DataSource
from flobc.learning.tasks import get_task
from flobc.learning.tasks.models import build_mlp
from flobc.protocol.params import ChainParams, set_known_to_differ, set_sizes

SITES = [SiteNodes(name, bytes([at]) * 32, bytes([9 - at]) * 32) for at, name in enumerate(("east", "north", "west"))]
WEST = SITES[2].trainer
PARAMS = ChainParams()


def build_measurements(share=1 / 3, loss=0.2, others=0.2, norm=10, claim=100):
    """Return a block's measurements with these values of west. ``others`` is the loss of the other sites."""

    def deal(role, usual, own):
        return {getattr(site, role).hex(): own if site.name == "west" else usual for site in SITES}

    return BlockMeasurements(
        height=0,
        claims=deal("trainer", 100, claim),
        shares=deal("trainer", (1 - share) / 2, share),
        norms=deal("trainer", 10, norm),
        baselines=deal("validator", 2.2, 2.2),
        losses=deal("validator", others, loss),
        metrics=deal("validator", 0.9, 0.8),
    )


def build_table(blocks, params=PARAMS, first=1):
    totals = SiteTotals()
    for height, measurements in enumerate(blocks, first):
        total_size = sum(measurements.claims.values())
        updates = {
            bytes.fromhex(key): UpdateShare(measurements.claims[key] / total_size, share, "low_trust", (2, 3))
            for key, share in measurements.shares.items()
        }
        totals.add(params, replace(measurements, height=height), updates)
    return totals.build_table(params, SITES, "accuracy")


def test_shares_are_means_over_all_steps_and_an_agreed_size_replaces_the_claim():
    no_step = replace(build_measurements(), shares={}, losses={}, metrics={})
    table = build_table(
        [build_measurements(share=0.5), build_measurements(share=0.1, loss=0.3), no_step],
        set_sizes(PARAMS, {WEST: 200}),
    )
    titles, rows = list_cells(table)
    assert titles == ["site", "size", "share", "by size", "validation loss", "validation accuracy"]
    assert rows[0] == ["east", "100 claimed", "35.0%", "25.0%", "0.2000", "0.9000"]
    assert rows[2] == ["west", "200 agreed", "30.0%", "50.0%", "0.3000", "0.8000"]
    assert table.rows[2].claimed_size == 100


def test_the_metrics_of_an_older_model_are_not_shown():
    row = build_table([build_measurements(), replace(build_measurements(), losses={}, metrics={})]).rows[0]
    assert (row.validation_loss, row.validation_metric) == (None, None)


@pytest.mark.parametrize(
    ("values", "finding"),
    [
        ({"loss": 1.3}, "misfit"),
        ({"loss": 1.1}, None),
        ({"loss": 0.1, "others": 0.001}, None),
        ({"loss": 2.6, "others": 2.1}, None),
        ({"loss": 1.3, "share": 0}, "misfit"),
        ({"share": 0}, "lost_weight"),
        ({"share": 0.2}, None),
        ({"norm": 50}, "long_first_update"),
        ({"norm": 30}, None),
        ({"norm": 50, "claim": 600, "share": 0.75}, None),
    ],
)
def test_what_stands_out(values, finding):
    assert [row.finding for row in build_table([build_measurements(**values)] * 3).rows] == [None, None, finding]


def test_a_misfit_must_repeat_and_last_and_only_block_1_has_first_updates():
    bad, good = build_measurements(loss=3), build_measurements()
    tables = [
        build_table([good, bad, bad]),
        build_table([bad] * 5 + [good]),
        build_table([build_measurements(norm=50)], first=2),
    ]
    assert [table.rows[2].finding for table in tables] == [None] * 3


@pytest.mark.parametrize(("size", "finding"), [(10, "misfit"), (500, None)])
def test_tiny_sites_with_lucky_losses_make_no_site_stand_out(size, finding):
    south = SiteNodes("south", b"t" * 32, b"v" * 32)
    measurements = build_measurements(loss=1.5)
    totals = SiteTotals()
    for height in (1, 2, 3):
        losses = {**measurements.losses, south.validator.hex(): 1.2}
        totals.add(PARAMS, replace(measurements, height=height, losses=losses), {})
    assert totals.build_table(set_sizes(PARAMS, {south.trainer: size}), [*SITES, south], "").rows[3].finding == finding


@pytest.mark.parametrize(("size", "loss", "finding"), [(100, 1.8, None), (10_000, 1.8, "misfit"), (100, 2, "misfit")])
def test_a_loss_from_few_examples_must_be_further_above_the_others(size, loss, finding):
    measurements = build_measurements(loss=loss, others=0.8, claim=size, share=size / (size + 200))
    assert build_table([measurements] * 3).rows[2].finding == finding


def test_naming_a_site_ends_the_warning_about_its_data():
    blocks = [build_measurements(loss=3)] * 3
    (warning,) = list_site_warnings(build_table(blocks))
    assert warning.startswith("The model does not fit the data of west")
    marked = build_table(blocks, set_known_to_differ(PARAMS, [WEST]))
    assert marked.rows[2].remark.startswith("known to differ; the model does not fit this site's data")
    assert list_site_warnings(marked) == []


def test_the_table_remembers_weight_that_a_site_lost_before_a_calm_end():
    calm, lost = build_measurements(), build_measurements(share=1 / 6)
    table = build_table([calm] * 5 + [lost] * 10 + [calm] * 85)
    (warning,) = list_site_warnings(table)
    assert warning.startswith(
        "The updates of west got 50% of the weight that its size would give in the rounds 6 to 15"
    )
    assert warning.endswith("start a new run or study with --known-to-differ west.")
    assert [notice.has_ended for notice in list_site_notices(table)] == [True]
    assert list_site_warnings(build_table([calm] * 5 + [lost] * 5 + [calm] * 90)) == []
    assert [notice.has_ended for notice in list_site_notices(build_table([lost] * 10))] == [False]
    assert list_site_warnings(build_table([lost] * 10 + [calm] * 10, set_known_to_differ(PARAMS, [WEST]))) == []


@pytest.mark.slow
@pytest.mark.parametrize(("mistake", "named"), [("none", []), ("labels", ["site-3"])])
def test_among_sites_with_their_own_mixes_only_shuffled_labels_are_named(mistake, named):
    """ROUND-18: each site's loss and metric are those of the last model on its own validation data."""
    splits = get_task(f"digits:size_skew=0,mistake={mistake}").load(DataSource(seed=7))
    task = TorchTask(
        "sites", lambda: build_mlp(64, (40,), 10), lambda _: splits, TrainSettings(learning_rate=0.1, batch_size=50)
    )
    result = run(task=task, trainers=4, partition="groups", validator_partition="groups", rounds=20, seed=7, workers=1)
    names = {row["trainer"]: row["site"] for row in result.sites}
    assert {names[key] for notice in result.notices for key in notice["keys"]} == set(named)
    for row in result.sites:
        own = task.evaluate(result.vector, splits.validation[np.flatnonzero(splits.validation_groups == row["site"])])
        assert (row["validation_loss"], row["validation_metric"]) == pytest.approx((own.loss, own.accuracy), abs=1e-5)


def test_of_two_sites_both_are_to_be_checked():
    table = build_table([build_measurements(loss=3)] * 3)
    assert "check both" not in list_site_warnings(table)[0]
    assert "check both" in list_site_warnings(replace(table, rows=table.rows[1:]))[0]
