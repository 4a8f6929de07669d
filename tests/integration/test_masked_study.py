"""Four real sites train with secure aggregation on a real Kafka, and one of them is killed within a round."""

import faulthandler
import zipfile
from contextlib import closing

import pytest

from flobc.chain.readers import open_chain
from tests.support.running_sites import ROOT, find_free_ports, require_programs, running_sites
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.turn(3)]
SITES = ("east", "north", "south", "west")
ROUNDS = 8
GATED = """
import time

class Gated(SoftmaxRegression):
    def load(self, source):
        self.gate = source.directory / ".gate"  # a hidden file does not change the data set
        return super().load(source)

    def train(self, vector, examples, settings, seed):
        if settings.round >= 3 and not self.gate.exists():
            print("at the gate", flush=True)
            while not self.gate.exists():
                time.sleep(0.1)
        return super().train(vector, examples, settings, seed)

task = Gated()
"""


def test_a_study_finishes_without_a_killed_site_and_anyone_recomputes_its_models(kafka_address, tmp_path):
    """MASK-3, MASK-11, MASK-13, STUDY-10, STUDY-23."""
    require_programs()
    faulthandler.cancel_dump_traceback_later()
    port = find_free_ports(2 * len(SITES))
    (tmp_path / "code").mkdir()
    (tmp_path / "code" / "task.py").write_text((ROOT / "examples" / "numpy_task.py").read_text() + GATED)

    with running_sites(tmp_path) as sites:
        for number, name in enumerate(SITES):
            (tmp_path / "data" / name).mkdir(parents=True)
            (tmp_path / "data" / name / "rows.txt").write_text(f"the patients of {name}")
            sites.run(f"flobc site init {name} --dataset patients=data/{name} --address 127.0.0.1:{port + 2 * number}")
        identifier = sites.ask(f"flobc federation new trial */*.card --kafka {kafka_address}")["id"]
        for name in SITES:
            sites.start(name, f"flobc site run {name} --federation trial.json --id {identifier}")

        terms = f"--dataset patients --rounds {ROUNDS} --round-timeout 15s --purpose Hide --dir north"
        terms += " --keep-updates --min-validators 4 --min-sites 3"
        digest = sites.ask(f"flobc study propose hidden code/task.py --secure-aggregation {terms}")["digest"]
        sites.wait_for("west", "hidden")
        review = " ".join(sites.run("flobc study show hidden --dir west").split())
        assert "two sums of this study can reveal a site's update, because a sum may lack a site" in review

        for name in SITES:
            sites.wait_for(name, "hidden")
            sites.run(f"flobc study approve hidden --digest {digest} --dir {name}")
        review = " ".join(sites.run("flobc study show hidden --dir west").split())
        assert "masked: only sums of at least 3 are readable, unless 2 validators collude, or 2 trainers " in review

        log = tmp_path / "west/studies/hidden/work/trainer.log"
        sites.wait_for("west", "hidden", lambda view: view.progress)
        wait_until(lambda: log.exists() and "at the gate" in log.read_text(), "West's training")
        sites.processes["west"].kill()
        for name in SITES[:3]:
            (tmp_path / "data" / name / ".gate").touch()
        sites.wait_for("north", "hidden", lambda view: view.files)
        export = tmp_path / "north/updates/hidden.flobc.zip"
        wait_until(export.exists, "The auditor's file")
        report = sites.ask(f"flobc verify --full {export} --federation {identifier}")

    assert report["recomputed"] == list(range(1, ROUNDS + 1))
    with zipfile.ZipFile(export) as archive:
        assert "secrets.json" not in archive.namelist()
    with closing(open_chain(export)) as reader:
        opened = [block.body for height in range(3, ROUNDS + 1) if (block := reader.block(height)).body.unmasking]
    seeds = opened[-1].unmasking.seeds
    assert (len(opened[-1].decisions), len(seeds.added + seeds.subtracted)) == (3, 6), "West's masks were removed"
