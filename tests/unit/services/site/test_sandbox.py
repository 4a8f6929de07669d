"""What a harmless program can see in a study's real sandbox."""

import json
import os
import shutil
import socket
import subprocess
import sys
from contextlib import closing

import pytest

from flobc.adapters.kafka import KafkaSettings
from flobc.errors import UsageError
from flobc.ports.sites import PORTS, Assignment
from flobc.studies.site.directory import SiteDirectory, create_site
from flobc.studies.site.study_folder import StudyFolder
from flobc.study_proof.documents import encode_document
from flobc_site.__main__ import main
from flobc_site.proxy import SiteProxy
from flobc_site.sandbox import LocalRunner
from flobc_site.sandbox_network import SandboxNetwork
from flobc_site.tunnels import Tunnels
from tests.support.running_sites import find_free_ports, require_programs
from tests.support.site_network import echo, serve, write_plan
from tests.support.studies import FEDERATION
from tests.support.waiting import wait_until

LIST_FILES = """
import json, os, sys
found = {}
for top in sys.argv[1:]:
    for folder, _, names in os.walk(top):
        for name in names:
            try:
                found[os.path.join(folder, name)] = open(os.path.join(folder, name)).read()
            except OSError:
                pass
print(json.dumps(found))
"""


@pytest.fixture(autouse=True)
def _programs():
    require_programs()


def build_proxy(directory):
    return SiteProxy(directory, lambda: KafkaSettings("kafka:9092"))


def build_sandbox(root, datasets, readable=(), secrets=(), validation=None):
    create_site(root, "south", "", {name: str(path) for name, path in datasets.items()}, 1)
    directory = SiteDirectory(root)
    with directory.policy.open("a") as file:
        if validation:
            file.write(f"    validation: {validation}\n")  # of the last data set
        file.write(f"readable: {json.dumps(list(map(str, readable)))}\n")
    for name in ("relapse", "other"):
        StudyFolder(directory.studies / name).create()
        (directory.studies / name / "input").mkdir()
        (directory.studies / name / "input" / "trainer.key").write_text(name)
    data = {"train/patients": str(datasets["patients"])}
    assignment = Assignment("relapse", directory.studies / "relapse", 0, None, data, has_code=True)
    return LocalRunner(directory, build_proxy(directory), secrets).build_sandbox(assignment, directory.load_policy())


def write(path):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(path.name)
    return path


def read_files(sandbox, *folders):
    command = [*sandbox, sys.executable, "-c", LIST_FILES, *map(str, folders)]
    return json.loads(subprocess.run(command, capture_output=True, check=True).stdout)


def test_a_study_sees_one_file_under_the_name_of_its_data_set(tmp_path):
    datasets = {"patients": write(tmp_path / "data" / "2026.csv"), "genomes": write(tmp_path / "data" / "genomes.csv")}
    assert read_files(build_sandbox(tmp_path / "south", datasets), "/study/data", "/study/input", tmp_path) == {
        "/study/data/train/patients/patients.csv": "2026.csv",
        "/study/input/trainer.key": "relapse",
    }


def test_secrets_stay_hidden_inside_a_data_set_or_a_readable_folder(tmp_path):
    patients = write(tmp_path / "patients" / "rows.csv").parent
    datasets = {
        "patients": patients,
        "genomes": write(patients / "genomes" / "genomes.csv").parent,
        "scores": write(tmp_path / "scores.csv"),
    }
    write(tmp_path / "model.txt")
    (patients / "link").symlink_to(datasets["scores"])
    sandbox = build_sandbox(patients / "south", datasets, [tmp_path], [write(tmp_path / "password")])
    seen = {name: text for name, text in read_files(sandbox, "/study/data", tmp_path).items() if text}
    assert seen == {"/study/data/train/patients/rows.csv": "rows.csv", str(tmp_path / "model.txt"): "model.txt"}


@pytest.mark.parametrize(
    "place", ["/study/input/x", "/study/data/train/patients/x", f"{sys.prefix}/x", "/study/work/x"]
)
def test_a_study_writes_only_into_its_own_folder(tmp_path, place):
    sandbox = build_sandbox(tmp_path / "south", {"patients": write(tmp_path / "patients" / "rows.csv").parent})
    done = subprocess.run([*sandbox, "touch", place], capture_output=True, check=False)
    assert (done.returncode == 0) == (place == "/study/work/x")


@pytest.mark.parametrize(
    ("policy", "warning"),
    [("sandbox: none", "approved code can read the site's key"), ("", "declines all studies with code")],
)
def test_a_site_warns_without_a_sandbox_and_refuses_a_wrong_id(policy, warning, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    directory = SiteDirectory(tmp_path / "south")
    create_site(directory.root, "south", "", {"patients": str(write(tmp_path / "rows.csv"))}, 1)
    directory.policy.write_text(directory.policy.read_text() + policy)
    (tmp_path / "federation").write_bytes(encode_document(FEDERATION))
    for name in ("nice", "redis-server", "valkey-server"):
        if program := shutil.which(name):
            (tmp_path / name).symlink_to(program)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(sys, "argv", ["flobc-site", "--dir", "south", "--federation", "federation", "--id", "00" * 32])
    with pytest.raises(SystemExit, match=r"^2$"):
        main()
    first, second = capsys.readouterr().err.splitlines()
    assert warning in first
    assert second.startswith("flobc-site: The federation file cannot be used")


@pytest.mark.slow
def test_other_validation_data_stays_hidden_inside_a_readable_folder(tmp_path):
    datasets = {name: write(tmp_path / f"{name}.csv") for name in ("patients", "genomes")}
    shared = write(tmp_path / "shared" / "model.txt").parent
    sandbox = build_sandbox(tmp_path / "south", datasets, [shared], validation=write(shared / "held-out.csv"))
    assert [text for text in read_files(sandbox, shared).values() if text] == ["model.txt"]


CONNECT_AND_SERVE = """
import json, os, socket, sys
for address in sys.argv[1:]:
    host, port = address.split(":")
    print(socket.socket().connect_ex((host, int(port))) == 0)
ports = json.loads(os.environ["STUDY_PORTS"])
listeners = {name: socket.create_server(("127.0.0.1", port)) for name, port in ports.items()}
print("ready", flush=True)
for name, listener in listeners.items():
    listener.accept()[0].sendall(name.encode() * 500_000)
sys.stdin.read()
"""


@pytest.mark.parametrize("is_job", [False, True])
def test_a_sandbox_has_only_the_connections_that_the_site_forwards(tmp_path, is_job):
    sandbox = build_sandbox(tmp_path / "south", {"patients": write(tmp_path / "rows.csv")})
    directory = SiteDirectory(tmp_path / "south")
    port = find_free_ports(4)
    own = f"127.0.0.1:{port}"
    assignment = Assignment("relapse", directory.studies / "relapse", 0, port, {}, has_code=True, is_job=is_job)
    proxy = build_proxy(directory)

    with closing(Tunnels()) as servers:
        validator, other = (serve(servers, echo) for _ in range(2))
        metrics = {"FLOBC_METRICS": f"127.0.0.1:{port + 1}"}
        write_plan(assignment.folder, listen=own, validators=(own, validator), environment=metrics)
        network = SandboxNetwork(assignment, proxy)
        command = [*sandbox, *network.entry, sys.executable, "-c", CONNECT_AND_SERVE, validator, other, "192.0.2.1:9"]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "pass_fds": [network.inner.fileno()]}

        with closing(network), subprocess.Popen(command, env=os.environ | network.environment, **pipes) as process:
            try:
                lines = [process.stdout.readline().decode().strip() for _ in range(4)]
                assert lines == [str(not is_job), "False", "False", "ready"]
                ports = json.loads(network.environment[PORTS])
                assert list(ports.values())[:4] == ([] if is_job else list(range(port, port + 4)))
                for name, number in ports.items():
                    with socket.create_connection(("127.0.0.1", number)) as client, client.makefile("rb") as file:
                        assert file.read() == name.encode() * 500_000
            finally:
                process.kill()

    (refusal,) = proxy.list_refusals()
    assert "was refused a connection without the site's proxy" in refusal
    socket.create_server(("127.0.0.1", port)).close()


def test_a_port_that_is_taken_is_named(tmp_path):
    with closing(Tunnels()) as servers:
        taken = serve(servers, echo)
        write_plan(tmp_path, listen=taken, validators=(taken,))
        assignment = Assignment("relapse", tmp_path, 0, None, {}, has_code=True)
        with pytest.raises(UsageError, match=f"cannot listen on {taken} for the validator"):
            SandboxNetwork(assignment, build_proxy(SiteDirectory(tmp_path)))


def test_a_study_stops_when_its_data_is_replaced_by_another_file(tmp_path, monkeypatch):
    """STUDY-18."""
    rows = write(tmp_path / "rows.csv")
    build_sandbox(tmp_path / "south", {"patients": rows})
    directory = SiteDirectory(tmp_path / "south")
    assignment = Assignment(
        "relapse", directory.studies / "relapse", 0, None, {"train/patients": str(rows)}, has_code=False
    )
    write_plan(assignment.folder, listen=None, validators=())
    runner = LocalRunner(directory, build_proxy(directory))
    # Like a supervisor, cat ends when its input is closed.
    monkeypatch.setattr(runner, "build_sandbox", lambda *_: ["sh", "-c", "cat"])

    runner.start(assignment)
    assert "relapse" in runner.list_started()
    write(tmp_path / "new.csv").replace(rows)
    wait_until(lambda: not runner.list_started())
