"""What the pages add to the chain: the trainers' names, who attacks in a simulated attack, and where training ends."""

import re
import shutil
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import httpx
import pytest

from flobc import run
from flobc.analysis.site_tests import build_site_tests, save_site_tests
from flobc.chain.annotations import Annotations
from flobc.chain.offchain_metadata import find_annotations
from flobc.chain.readers import open_chain
from flobc.explorer.server import WebServer
from flobc.explorer.state import Explorer
from tests.support.explored import HOSTILE, PATIENCE_S
from tests.support.small_chain import build_task

ROUNDS, TRAINERS = 3, 4


@pytest.fixture(scope="module")
def root(tmp_path_factory: pytest.TempPathFactory) -> Path:
    place = tmp_path_factory.mktemp("noted") / "run"
    run(task=build_task(), directory=place, rounds=ROUNDS, trainers=TRAINERS, attack="nan@0.25", workers=1)
    return place


@contextmanager
def viewing(root: Path, annotations: Annotations) -> Iterator[httpx.Client]:
    explorer = Explorer(open_chain(root), is_trusted=True, annotations=annotations)
    server = WebServer(explorer)
    try:
        with httpx.Client(base_url=server.start("127.0.0.1:0"), timeout=PATIENCE_S) as client:
            until_s = time.monotonic() + PATIENCE_S
            while explorer.index.height < ROUNDS:
                assert time.monotonic() < until_s
                time.sleep(0.005)
            yield client
    finally:
        server.stop()


@pytest.mark.slow
def test_trainers_have_names_counts_and_marks(root: Path) -> None:
    reader = open_chain(root)
    blocks = [block for height in range(1, ROUNDS + 1) if (block := reader.block(height)) is not None]
    accepted = Counter(item.trainer.hex() for block in blocks for item in block.accepted)
    rejected = Counter(item.trainer.hex() for block in blocks for item in block.rejected)
    with viewing(root, find_annotations(root)) as client:
        rows = re.findall(r"<tr><td>(.*?)</tr>", client.get("/trainers").text, re.DOTALL)
        assert len(rows) == TRAINERS
        for row in rows:
            key = re.findall(r"/trainers/(\w{64})", row)[0]
            *_, taken, refused = re.findall(r'<td class="n">([^<]*)</td>', row)
            assert (int(taken), int(refused)) == (accepted[key], rejected[key])
            assert ('class="attack">nan<' in row) == (f">trainer-{TRAINERS - 1}<" in row)
        assert sum('class="attack"' in row for row in rows) == 1
        assert "This is an experiment" not in client.get("/").text
        assert f"of {ROUNDS}<" in client.get("/").text


def test_every_page_of_an_experiment_says_so_and_shows_its_texts_as_text(root: Path) -> None:
    key = next(key for key, name in open_chain(root).genesis.names.items() if name == "trainer-1")
    with viewing(root, Annotations(experiment={"trainer-1": HOSTILE})) as client:
        for path in ("/trainers", f"/trainers/{key.hex()}", f"/blocks/{ROUNDS}"):
            text = client.get(path).text
            assert text.count('<span class="attack">') == 1
            assert "&lt;script&gt;" in text
            assert "<script>alert" not in text
        for path in ("/", "/validators", "/verify", "/blocks/99"):
            assert "This is an experiment" in client.get(path).text
        assert "attack on purpose" not in client.get("/trainers").text


def test_the_training_page_shows_the_results_at_each_site(root: Path, tmp_path: Path) -> None:
    root = shutil.copytree(root, tmp_path / "run")
    together = {"site": "<west>", "examples": 20, "loss": 0.5, "roc_auc": float("nan")}
    with viewing(root, find_annotations(root)) as client:
        assert "Sites" not in client.get("/training").text
        save_site_tests(root, build_site_tests(1, [together], [together | {"roc_auc": 0.75}]))
        page = client.get("/training").text
    cells = '<td class="n">20</td><td class="n">0.5000</td><td class="n">'
    assert f"<td>&lt;west&gt;</td>{cells}-</td>" in page
    assert f"<td>&lt;west&gt; alone</td>{cells}0.7500</td>" in page
