"""Three real sites with a secured Kafka: study code is isolated, budgets hold, and faults do not harm a study."""

import faulthandler
import json
import os
import re
import select
import socket
import ssl
import urllib.request
from pathlib import Path
from unittest.mock import patch

import pytest
import yaml
from safetensors.numpy import load_file

from flobc.adapters.kafka import KafkaTopic
from flobc.chain.genesis_file import load_genesis_file
from flobc.studies.site.study_export import verify_export
from flobc_site.board_link import get_board_name
from tests.support.certificates import build_authority
from tests.support.running_sites import ROOT, find_free_ports, require_programs, running_sites
from tests.support.secure_kafka import start_secure_kafka
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow
SITES = ("north", "south", "west")
PROBE = """
import json, os, pathlib, socket, time
from flobc.ports.http_proxy import HttpProxy

def can_connect(connect, address):
    try:
        connect(address).close()
    except OSError:
        return False
    return True

def can_read(path):
    try:
        return bool(pathlib.Path(path).read_bytes())
    except OSError:
        return False

class Probing(SoftmaxRegression):
    def load(self, source):
        self.gate = source.directory / ".gate"  # a hidden file does not change the data set
        others = [str(path) for path in pathlib.Path("/proc").glob("[0-9]*/environ")]
        seen = {{
            "own data": can_read(source.directory / "rows.txt"),
            "readable": [path for path in {paths!r} if can_read(path)],
            "can write data": os.access(source.directory, os.W_OK),
            "variables": [path for path in others if can_read(path) and b"SITE_ONLY" in open(path, "rb").read()],
        }}
        if os.path.exists("/study/input/plan.json"):  # the researcher's command and the check load the task too
            proxy = HttpProxy.from_url(os.environ["https_proxy"])
            seen["connects directly"] = can_connect(socket.create_connection, ("127.0.0.1", {port}))
            seen["connects by proxy"] = can_connect(proxy.connect, "127.0.0.1:{port}")
        print("probe", json.dumps(seen))

        splits = super().load(source)
        rows = (source.directory / "rows.txt").read_text()
        if rows == "made up":
            return Splits(*(Examples(part.features, (part.labels + 1) % CLASSES) for part in [splits.train] * 3))
        if "south" in rows:  # only this validator lacks a class; with two, it finds the wrong labels in every draw
            return Splits(splits.train, splits.validation[np.flatnonzero(splits.validation.labels != 2)], splits.test)
        return splits

    def train(self, vector, examples, settings, seed):
        while settings.round == 3 and not self.gate.exists():
            time.sleep(0.1)
        return super().train(vector, examples, settings, seed)

task = Probing()
"""


@pytest.fixture(scope="module")
def federation(tmp_path_factory):
    require_programs()
    faulthandler.cancel_dump_traceback_later()
    folder = tmp_path_factory.mktemp("federation")
    kafka = start_secure_kafka(folder / "kafka", build_authority(folder / "authority"), SITES)
    port = find_free_ports(2 * len(SITES))

    try:
        kafka.allow("", {"site": SITES})
        with running_sites(folder) as sites:
            for number, name in enumerate(SITES):
                for dataset in ("patients", "genomes"):
                    (folder / "data" / name / dataset).mkdir(parents=True)
                    (folder / "data" / name / dataset / "rows.txt").write_text(f"the {dataset} of {name}")
                datasets = " ".join(f"--dataset {each}=data/{name}/{each}" for each in ("patients", "genomes"))
                host = "localhost" if name == "north" else "127.0.0.1"  # nodes reach only a name through the proxy
                sites.run(
                    f"flobc site init {name} {datasets} --address {host}:{port + 2 * number} --approve without-code"
                )

            bootstrap = kafka.address.replace("127.0.0.1", "localhost")  # not the address that Kafka advertises
            made = sites.ask(
                f"flobc federation new trial */*.card --kafka sasl_ssl://{bootstrap} --kafka-ca {kafka.ca}"
            )

            for name in SITES:
                secrets = {"FLOBC_KAFKA_PASSWORD": kafka.passwords[name], "SITE_ONLY": "1"}
                sites.start(name, f"flobc site run {name} --federation trial.json --id {made['id']}", secrets)
            yield sites, kafka, made["id"], port
    finally:
        kafka.server.stop()


@pytest.fixture
def other_server():
    """Any other server on the sites' machine."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield listener


def is_serving(address):
    try:
        with urllib.request.urlopen(f"http://{address}") as answer:
            return answer.status == 200
    except OSError:
        return False


def read_probes(log: Path):
    messages = (json.loads(line)["message"] for line in log.read_text().splitlines() if line.startswith("{"))
    return [json.loads(message.removeprefix("probe ")) for message in messages if message.startswith("probe ")]


def test_isolated_code_survives_a_killed_site_and_a_flooded_board(federation, other_server):
    """STUDY-7, STUDY-8, STUDY-18, STUDY-23, STUDY-29."""
    sites, kafka, identifier, port = federation
    folder = sites.folder
    private = [f"{name}/{file}" for name in SITES for file in ("secrets.json", "state.json")]
    paths = [str(folder / path) for path in (*private, "data/south/genomes/rows.txt", "data/north/patients/rows.txt")]
    other_port = other_server.getsockname()[1]
    (folder / "code").mkdir()
    (folder / "code" / "task.py").write_text(
        (ROOT / "examples" / "numpy_task.py").read_text() + PROBE.format(paths=paths, port=other_port)
    )
    (folder / "made-up").mkdir()
    (folder / "made-up" / "rows.txt").write_text("made up")
    terms = "--data made-up --dataset patients --rounds 5 --round-timeout 1h --purpose 'Look around' --dir north"
    terms += " --common-examples from-data"
    digest = sites.ask(f"flobc study propose probe code/task.py --keep-updates {terms}")["digest"]
    for name in SITES:
        sites.wait_for(name, "probe")
        sites.run(f"flobc study approve probe --digest {digest} --dir {name}")
    sites.wait_for("south", "probe", lambda view: view.progress and view.progress.height == 2)

    expected = {"own data": True, "readable": [], "can write data": False, "variables": []}
    expected |= {"connects directly": False, "connects by proxy": False}
    for role in ("trainer", "validator"):
        assert read_probes(folder / "south/studies/probe/work" / f"{role}.log")[0] == expected
    assert all(Path(path).read_bytes() for path in paths), "outside the sandbox, all of them can be read"
    refusal = f"The study probe was refused a connection to 127.0.0.1:{other_port};"
    wait_until(lambda: refusal in (folder / "south.log").read_text(), "The refusal in the site's log")
    assert [problem[: len(refusal)] for problem in sites.read("south").problems] == [refusal]
    assert f"studies may connect to '{kafka.address}'" in (folder / "south.log").read_text()
    sites.wait_for("south", "probe", lambda view: view.progress.warnings)
    findings = " ".join(sites.run("flobc doctor --dir south", code=1).split())
    assert refusal in findings
    unused = "scores without the common examples, because they do not resemble its own"
    assert unused in findings
    assert unused in " ".join(sites.run("flobc study show probe --dir south").split())
    assert not sites.wait_for("north", "probe", lambda view: view.progress and view.progress.height).progress.warnings

    explorer = sites.wait_for("south", "probe", lambda view: view.progress.explorer).progress.explorer
    wait_until(lambda: is_serving(explorer), "The explorer's answer outside its sandbox")
    assert not is_serving(explorer.partition("/?token=")[0])

    card = json.loads((folder / "south" / "south.card").read_text())
    with socket.create_connection(("127.0.0.1", port + 2)) as connection:
        context = ssl.create_default_context(cadata=card["certificate"])
        context.set_alpn_protocols(["h2"])
        with (
            pytest.raises((ssl.SSLError, ConnectionError)),
            context.wrap_socket(connection, server_hostname="127.0.0.1") as tls,
        ):
            tls.recv(1) or tls.unwrap()  # a stranger has no certificate

    before = json.loads((folder / "south" / "state.json").read_text())
    wait_until(lambda: {each.state for each in sites.read("south").members.values()} == {"online"}, "STUDY-24")
    sites.processes["south"].kill()
    assert "south does not run" in sites.run("flobc doctor --dir south", code=1)

    with KafkaTopic(kafka.build_settings("west"), get_board_name(bytes.fromhex(identifier))) as board:
        genuine = []
        wait_until(lambda: genuine.extend(board.read(0.1)) or genuine)
        record = genuine[0].value
        for garbage in (b"garbage", record, record[:-1] + bytes([record[-1] ^ 1]), bytes(1_000_001)):
            board.append(b"", garbage).result()
    (folder / "data/south/patients/rows.txt").write_text("other patients")

    sites.start("south")
    assert json.loads((folder / "south" / "state.json").read_text()) == before
    assert sites.read("south").ignored == {"malformed": 1, "replayed": 1, "forged": 1, "oversized": 1}
    sites.wait_for("south", "probe", lambda view: view.waits_for == "steward")
    assert re.search(r"(?s)patients has\s+changed.*1 forged", sites.run("flobc doctor --dir south", code=1))
    sites.run(f"flobc study approve probe --digest {digest} --dir south")

    for name in SITES:
        (folder / "data" / name / "patients" / ".gate").touch()
    sites.run("flobc study export probe --out probe --wait --dir south")
    report = sites.ask(f"flobc verify probe/model --federation {identifier}")
    assert {trainer["name"]: trainer["rounds"] for trainer in report["trainers"]} == dict.fromkeys(
        SITES, report["height"]
    )
    results = verify_export(folder / "probe", bytes.fromhex(identifier)).results
    assert [site.name for site in results.sites if site.figures.performance] == list(SITES)
    assert len({site.figures.flow for site in results.sites}) == 1
    assert results.sites[0].figures.flow.patients == 600, "common examples are nobody's patients"
    assert load_genesis_file(folder / "probe/model/genesis").common_examples
    assert [site.name for site in results.sites if site.may_have_trained] == ["south"]
    assert sites.ask("flobc verify probe/chain.flobc.zip")["height"] == 5
    wait_until(lambda: not (folder / "south" / "studies" / "probe").exists(), "The removal of the study's keys")
    assert sites.ask("flobc verify probe")["studies"][0]["recomputed"] == dict.fromkeys(SITES, 5)
    assert sites.ask("flobc verify --full south/updates/probe.flobc.zip")["recomputed"] == [1, 2, 3, 4, 5]
    assert not select.select([other_server], [], [], 0)[0], "the study's code has reached another server"


@pytest.mark.turn(0)
def test_a_budget_holds_across_studies(federation):
    """STUDY-10, STUDY-19, STUDY-23."""
    sites, _, identifier, _ = federation
    policy = sites.folder / "west" / "site.yaml"
    before, _, after = policy.read_text().rpartition("# epsilon: 8")
    policy.write_text(f"{before}epsilon: 4{after}")
    wait_until(lambda: sites.read("west").datasets["genomes"].budget == 4)

    terms = "synthetic --dataset genomes --rounds 3 --round-timeout 1h --dp-epsilon 3 --purpose Private --dir north"
    sites.run("flobc run synthetic --rounds 1 --trainers 2 --validators 1 --workers 1 --dir run")
    sites.run("flobc model export run --out earlier")
    digest = sites.ask(f"flobc study propose first {terms} --start-from earlier")["digest"]
    for name in SITES:
        sites.wait_for(name, "first")
        sites.run(f"flobc study approve first --digest {digest} --dir {name}")
    sites.run("flobc study export first --out first --wait --dir north")

    earlier = json.loads((sites.folder / "earlier/flobc.json").read_text())["model_digest"]
    assert load_genesis_file(sites.folder / "first/model/genesis").initial_model.hex() == earlier
    assert sites.wait_for("west", "first", lambda view: view.files).validators == ("north", "south")
    assert [site.name for site in verify_export(sites.folder / "first").results.sites if site.figures is None] == [
        "west"
    ]
    assert sites.ask(f"flobc verify first/chain.flobc.zip --federation {identifier}")["epsilon"] == pytest.approx(
        3, abs=0.01
    )
    assert sites.read("west").datasets["genomes"].spent == pytest.approx(3, abs=0.01)
    assert "3 of 3 models by north, 3 of 3 models by south<" in (sites.folder / "first/results.html").read_text()
    assert not list(sites.folder.glob("*/updates/first*"))

    sites.run(f"flobc study propose second {terms}")
    view = sites.wait_for("north", "second", lambda view: view.stage == "cancelled")
    assert re.fullmatch(r"declined: .* epsilon of genomes to 4\.46\d, but its budget is 4", str(view.sites["west"]))
    assert view.reason == "the study has 2 of the 3 sites that it needs, and lacks west"
    assert sites.read("west").datasets["genomes"].spent == pytest.approx(3, abs=0.01)


WIDE = """
import dataclasses, os

class Wide(SoftmaxRegression):
    def model_info(self):
        return ModelInfo((*super().model_info().tensors, TensorInfo("unused", (250_000,), "float32", "train")))

    def initial_vector(self, seed):
        rounding = 1e-6 if "ATEN_CPU_CAPABILITY" in os.environ else 0
        unused = np.random.default_rng(seed).standard_normal(250_000) * (1 + rounding)
        return np.append(super().initial_vector(seed)[:-250_000], unused).astype(np.float32)

    def train(self, vector, examples, settings, seed):
        result = super().train(vector[:-250_000], examples, settings, seed)
        return dataclasses.replace(result, vector=np.append(result.vector, vector[-250_000:]))

    def evaluate(self, vector, examples):
        return super().evaluate(vector[: super().model_info().size], examples)

task = Wide()
"""


@pytest.mark.turn(4)
def test_a_first_model_that_only_its_proposer_builds_travels_through_its_site(federation):
    """STUDY-34: the model is too large for a proposal."""
    sites, *_ = federation
    (sites.folder / "wide").mkdir()
    (sites.folder / "wide" / "task.py").write_text((ROOT / "examples" / "numpy_task.py").read_text() + WIDE)
    terms = "wide/task.py --data wide --dataset patients --rounds 1 --round-timeout 1h --purpose Wide --dir north"
    with patch.dict(os.environ, ATEN_CPU_CAPABILITY="default"):
        digest = sites.ask(f"flobc study propose wide {terms}")["digest"]

    for name in SITES:
        sites.wait_for(name, "wide")
        sites.run(f"flobc study approve wide --digest {digest} --dir {name}")
    views = [sites.wait_for(name, "wide", lambda view: view.files and view.model) for name in SITES]
    assert "another first model" not in str(views)
    assert len({view.model for view in views}) == 1


SCRIPT = """
import os, pathlib, sys, torch, flobc
inputs = torch.randn(int(pathlib.Path(sys.argv[1]).read_text()), 4)
pathlib.Path("checkpoint").touch()
print("hardware", os.environ.get("WORLD_SIZE"), os.environ.get("CUDA_VISIBLE_DEVICES"))
model, loss, labels = torch.nn.Linear(4, 2), torch.nn.CrossEntropyLoss(), (inputs[:, 0] > 0).long()
model.register_buffer("mean", flobc.common_statistics("inputs", inputs)[0])
if "RANK" in os.environ:
    torch.distributed.init_process_group("gloo")
    model = torch.nn.parallel.DistributedDataParallel(model)
optimizer = torch.optim.SGD(model.parameters(), 0.5)
flobc.federate(model, optimizer, inputs[40:], [(inputs[:40], labels[:40])], loss=loss)
for _ in range(65):  # three rounds, so the study ends early (SYNC-27)
    optimizer.zero_grad()
    loss(model(inputs[40:]), labels[40:]).backward()
    optimizer.step()
"""


@pytest.mark.turn(1)
@pytest.mark.parametrize("names", [SITES[:1], pytest.param(SITES, marks=pytest.mark.soak)], ids=["one", "three"])
def test_a_script_runs_in_a_study_as_each_site_chooses(federation, names):
    sites, *_ = federation
    folder = sites.folder
    study = f"script-{len(names)}"
    (folder / "public").mkdir(exist_ok=True)
    (folder / "train.py").write_text(SCRIPT)
    for number, data in enumerate(("public", *(f"data/{name}/patients" for name in names)), 1):
        (folder / data / "size.txt").write_text(str(100 * number))

    launchers = {"north": "env CUDA_VISIBLE_DEVICES=7 python", "south": "torchrun --standalone --nproc-per-node 2"}
    for name, launcher in launchers.items():
        policy = folder / name / "site.yaml"
        policy.write_text(json.dumps(yaml.safe_load(policy.read_text()) | {"trainer": {"launcher": launcher}}))

    terms = f"--data public --sites {','.join(names)} --dataset patients --rounds 5 --round-timeout 1h --purpose Own"
    digest = sites.ask(f"flobc study propose {study} 'script:train.py {{data}}/size.txt' {terms} --dir north")["digest"]
    for name in names:
        sites.wait_for(name, study)
        sites.run(f"flobc study approve {study} --digest {digest} --dir {name}")
    sites.wait_for("north", study, lambda view: view.progress and view.progress.height)
    sites.run(f"flobc study export {study} --out {study} --wait --dir north")

    assert sites.ask(f"flobc verify {study}")["studies"][0]["recomputed"] == dict.fromkeys(names, 3)
    page = " ".join((folder / study / "results.html").read_text().split())
    assert f"(no interval) in {40 * len(names)} validation examples" in page  # RESULTS-20
    assert "5 rounds were planned" in page
    weight = load_file(folder / study / "model" / "model.safetensors")["weight"]
    assert weight[1, 0] - weight[0, 0] > 2
    wait_until(lambda: not any((folder / name / "studies" / study).exists() for name in names))
    expected = {("north", "trainer"): "None 7", ("north", "validator"): "None None", ("south", "trainer"): "2 None"}
    for (name, role), hardware in expected.items():
        assert (
            name not in names or f"hardware {hardware}" in (folder / name / "logs" / study / f"{role}.log").read_text()
        )
