"""With secure aggregation, commands, pages and metrics show no number that validators cannot measure."""

import csv
import json
import re
from contextlib import closing

import httpx

from flobc.adapters.prometheus import Metrics
from flobc.chain.readers import open_chain
from flobc.chain.summary import TrainerTotals
from flobc.cli.main import main
from flobc.explorer.server import WebServer
from flobc.explorer.state import Explorer
from flobc.protocol.consensus.state_machine import fold_log
from flobc.report.chain_report import read_summary
from flobc.runtime.chain_metrics import ChainMetrics
from tests.chains.make_chains import FOLDER
from tests.support.scraping import scrape
from tests.support.waiting import wait_until

CHAIN = FOLDER / "masked.flobc.zip"


def test_commands_state_no_score_and_no_bound_on_a_trainer(capsys):
    assert main(["chain", "blocks", str(CHAIN), "--height", "2", "--json"]) == 0
    assert {item["score"] for item in json.loads(capsys.readouterr().out)["accepted"]} == {None}
    assert main(["status", str(CHAIN), "--json"]) == 0
    status = json.loads(capsys.readouterr().out)
    assert status["influence"].startswith("no limit, because")
    assert "score_metric" not in status


def test_reports_and_metrics_state_no_score():
    metrics = Metrics()
    with closing(open_chain(CHAIN)) as reader:
        assert read_summary(reader, CHAIN).readers.startswith("masked, and not scored")
        gauges = ChainMetrics(metrics, reader.begin())
        for step in fold_log(reader.begin(), reader.records()):
            gauges.on_record(step)
    assert {item.last_score for item in TrainerTotals().summarize(step.after, step.after.core.trainers)} == {None}
    names = {name for name, _ in scrape(metrics)}
    assert "flobc_weight_top_share_ratio" in names
    assert "flobc_score_ratio" not in names


def test_the_explorer_shows_no_score_and_counts_no_round_of_keys_as_missed():
    reader = open_chain(CHAIN)
    blocks = [reader.require_block(height) for height in range(1, reader.height + 1)]
    (trainer, *_) = set.intersection(*({item.trainer for item in block.accepted} for block in blocks[1:]))
    update, validator = blocks[1].accepted[0].update.hex(), reader.genesis.validators[0].hex()

    explorer = Explorer(reader, True)
    server = WebServer(explorer)
    try:
        with httpx.Client(base_url=server.start("127.0.0.1:0")) as client:
            wait_until(lambda: explorer.index.height == len(blocks), "the index")
            assert "The updates are masked, and not scored" in client.get("/").text

            lists = ("/", "/blocks/2", "/trainers", "/validators")
            for path in (*lists, f"/updates/{update}", f"/trainers/{trainer.hex()}", f"/validators/{validator}"):
                page = client.get(path).raise_for_status().text
                assert not re.search(r"[> ]0\.0000<|cosine|changes nothing|combined score", page), path
            assert {row["score"] for row in csv.DictReader(client.get("/updates.csv").text.splitlines())} == {""}
            assert explorer.queries.count_missed(trainer) == (0, len(blocks))
    finally:
        server.stop()
