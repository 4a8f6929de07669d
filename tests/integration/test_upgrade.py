"""Real sites with Kafka: a release with another protocol version takes over one site after another."""

import faulthandler

import pytest

from flobc.protocol.versions import PROTOCOL_VERSION
from tests.releases import later_release
from tests.support.running_sites import ROOT, find_free_ports, require_programs, running_sites
from tests.support.waiting import wait_until

SITES = ("north", "south", "west")
GATED = """
import time

class Gated(SoftmaxRegression):
    def load(self, source):
        self.gate = source.directory / ".gate"
        return super().load(source)

    def train(self, vector, examples, settings, seed):
        while settings.round == 2 and not self.gate.exists():
            time.sleep(0.1)
        return super().train(vector, examples, settings, seed)

task = Gated()
"""
TERMS = "--rounds 3 --round-timeout 1h --purpose Rehearsal --dir north"
PRIVATE = f"synthetic --dataset genomes --dp-epsilon 3 {TERMS}"


def found_federation(sites, kafka):
    """Return the federation's id."""
    port = find_free_ports(2 * len(SITES))
    for number, name in enumerate(SITES):
        for dataset in ("patients", "genomes"):
            (sites.folder / "data" / name / dataset).mkdir(parents=True)
            (sites.folder / "data" / name / dataset / "rows.txt").write_text(f"the {dataset} of {name}")
        datasets = " ".join(f"--dataset {each}=data/{name}/{each}" for each in ("patients", "genomes"))
        sites.run(f"flobc site init {name} {datasets} --address 127.0.0.1:{port + 2 * number} --approve without-code")
    policy = sites.folder / "west" / "site.yaml"
    before, _, after = policy.read_text().rpartition("# epsilon: 8")
    policy.write_text(f"{before}epsilon: 8{after}")
    return sites.ask(f"flobc federation new trial */*.card --kafka {kafka}")["id"]


def start_gated(sites, study):
    """Start a study that waits in its second round."""
    digest = sites.ask(f"flobc study propose {study} code/task.py --dataset patients {TERMS}")["digest"]
    for name in SITES:
        sites.wait_for(name, study)
        sites.run(f"flobc study approve {study} --digest {digest} --dir {name}")
    sites.wait_for("north", study, lambda view: view.progress and view.progress.height == 1)


@pytest.mark.soak
def test_a_later_release_takes_over_one_site_after_another(tmp_path, kafka_address):
    """CHAIN-40, STUDY-10, STUDY-16."""
    require_programs()
    faulthandler.cancel_dump_traceback_later()
    later = f"env PYTHONPATH={later_release.write_source(tmp_path / 'later')['PYTHONPATH']} flobc"
    (tmp_path / "code").mkdir()
    (tmp_path / "code" / "task.py").write_text((ROOT / "examples" / "numpy_task.py").read_text() + GATED)
    with running_sites(tmp_path) as sites:
        identifier = found_federation(sites, kafka_address)

        def restart(name, program):
            if name in sites.processes:
                sites.processes[name].stop(60)
            sites.start(name, f"{program} site run {name} --federation trial.json --id {identifier}")

        for name in SITES:
            restart(name, "flobc")
        sites.run(f"flobc study propose private {PRIVATE}")
        sites.run("flobc study export private --out private --wait --dir north")
        sites.wait_for("west", "private", lambda view: view.files)
        spent = sites.read("west").datasets["genomes"].spent
        assert spent == pytest.approx(3, abs=0.01)
        start_gated(sites, "running")

        # The upgrade is refused and changes nothing, so the study continues.
        sites.processes["north"].stop(60)
        state = (tmp_path / "north" / "state.json").read_bytes()
        refusal = sites.run(f"{later} site run north --federation trial.json --id {identifier}", code=5)
        assert "while it runs running, so nothing was changed" in refusal
        assert f"needs FLoBC {later_release.RELEASED} " in refusal
        assert (tmp_path / "north" / "state.json").read_bytes() == state
        restart("north", "flobc")
        gates = [tmp_path / "data" / name / "patients" / ".gate" for name in SITES]
        for gate in gates:
            gate.touch()
        sites.run("flobc study export running --out running --wait --dir north")
        for gate in gates:
            gate.unlink()

        # Each site leaves the next one, and upgrades. The others continue with their release meanwhile.
        start_gated(sites, "left")
        for name in SITES:
            sites.processes[name].stop(60)
            if sites.read(name).find_study("left").sites[name].state == "running":
                sites.run(f"{later} study decline left --reason Upgrade --dir {name}")
            restart(name, later)
            if name == "north":
                sites.run(f"{later} study propose next {PRIVATE}")
                wait_until(lambda: sites.read("west").other_versions, "The proposal at an older site")
                wait_until(lambda: sites.read("north").members["west"].protocol == PROTOCOL_VERSION, "A heartbeat")
                wait_until(lambda: sites.read("west").members["north"].protocol == PROTOCOL_VERSION + 1, "A heartbeat")
                assert "but the study needs version" in " ".join(
                    sites.run(f"{later} study show next --dir north").split()
                )
                assert f"runs FLoBC {later_release.VERSION}" in sites.run("flobc study show --dir west")
            assert sites.read("west").datasets["genomes"].spent >= spent

        digest = sites.read("north").find_study("next").digest.hex()
        for name in SITES:
            if sites.wait_for(name, "next").waits_for == "steward":
                sites.run(f"{later} study approve next --digest {digest} --dir {name}")
        sites.run(f"{later} study export next --out next --wait --dir west")
        assert sites.read("west").datasets["genomes"].spent == pytest.approx(4.46, abs=0.02)
        stages = {view.name: view.stage for view in sites.read("west").studies}
        assert stages == {"next": "finished"}
        assert sites.ask(f"{later} verify next --federation {identifier}")["verified"]
        for folder in ("private", "private/model", "running"):
            assert f"needs FLoBC {later_release.RELEASED} " in sites.run(f"{later} verify {folder}", code=5)
        sites.run(f"{later} verify --full running/chain.flobc.zip", code=5)
        sites.run("flobc verify next/model", code=6)

        sites.processes["west"].stop(60)
        assert "Nothing was changed" in sites.run(
            f"flobc site run west --federation trial.json --id {identifier}", code=6
        )
