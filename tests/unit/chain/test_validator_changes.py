"""A change of validators is named wherever losses from both sides of it meet (CHAIN-35)."""

from contextlib import closing
from pathlib import Path

from flobc.chain.best_model import list_best
from flobc.chain.readers import open_chain
from flobc.chain.rebuild_ledger import rebuild
from flobc.explorer.state import Explorer
from flobc.report.chain_report import read_summary
from tests.releases.checks import flobc
from tests.releases.samples import unpack_sample
from tests.support.stepped_chain import build_ledger_stores
from tests.support.waiting import wait_until

CHAIN = Path(__file__).parents[2] / "chains" / "reconfiguration.flobc.zip"
STAYING = "validator-1, validator-2, validator-3, validator-4"
DEPARTED = "leaves out the data of 1 of the first 5 validators (validator-0)"


def test_invalid_best_of_a_whole_chain_is_answered_with_that_of_each_period(tmp_path):
    answer = flobc("model", "export", CHAIN, "--height", "best", "--out", tmp_path / "model", code=2)
    assert f"height 1, validators' loss 1.0841, on the data of validator-0, {STAYING}; or " in answer
    assert f"height 4, validators' loss 0.9180, on the data of {STAYING}." in answer
    assert not (tmp_path / "model").exists()


def test_cards_and_the_status_say_on_whose_data_a_loss_was_measured(tmp_path):
    cards = []
    for height in (1, 4):
        flobc("model", "export", CHAIN, "--height", height, "--out", tmp_path / str(height))
        cards.append((tmp_path / str(height) / "README.md").read_text())
    assert f"on the data of validator-0, {STAYING}: loss 1.0841" in cards[0]
    assert f"on the data of {STAYING}: loss 0.9180" in cards[1]
    assert [DEPARTED in text for text in (*cards, flobc("status", CHAIN))] == [False, True, True]


def test_a_rebuilt_ledger_keeps_the_best_model_of_each_period():
    with closing(open_chain(CHAIN)) as reader:
        former, _ = list_best(reader)
        stores = build_ledger_stores(reader.genesis)
        rebuild(reader, stores)
    assert list(stores.index.list_former_best().values()) == [former.block.header.model]


def test_curves_mark_the_change():
    with closing(open_chain(CHAIN)) as reader:
        (change,) = read_summary(reader, None).validator_changes
        assert reader.block(change).header.validators != reader.block(change + 1).header.validators

    explorer = Explorer(open_chain(CHAIN), True)
    explorer.start()
    try:
        wait_until(lambda: explorer.follower.condition.word == "live", "the index")
        charts = explorer.draw_learning_curves()
    finally:
        explorer.close()
    assert [f"other validators from height {change} on" in chart for chart in charts] == [True, True]


def test_an_export_says_if_the_results_page_describes_another_model(tmp_path, monkeypatch):
    run = unpack_sample("3.0.0", tmp_path) / "run"
    options = ("model", "export", run, "--out", tmp_path / "model.safetensors", "--force", "--reveal-persons")
    assert "results.html" not in flobc(*options)

    monkeypatch.setattr("flobc.analysis.delivered_model.choose_height", lambda _: 2)
    assert "results.html describes model 2; for that one, add --height 2" in flobc(*options)
