"""The commands ``site``, ``federation`` and ``study``, with sites whose board is in memory."""

import json
import random
import re
import shlex
import stat
from contextlib import ExitStack, chdir
from dataclasses import replace
from pathlib import Path

import pytest

from flobc.adapters.filesystem.key_files import load_key_file
from flobc.adapters.grpc import TlsSettings
from flobc.adapters.grpc.ledger_server import LedgerServer
from flobc.analysis.site_table import SiteRow, SiteTable
from flobc.chain.genesis_file import load_genesis_file
from flobc.cli.main import main
from flobc.node.log_monitor import describe_split_seals
from flobc.preparation.resolve import resolve
from flobc.protocol.roles.log_divergence import SplitSeals
from flobc.protocol.versions import PROTOCOL_VERSION
from flobc.studies.rules.checks import Check, Finding
from flobc.studies.site.doctor_checks import examine_site
from flobc.studies.site.public_files import read_study
from flobc.studies.site.requests import Approve
from flobc.study_proof.proposals import SCHEMA
from tests.support import services
from tests.support.memory_sites import STANDING, memory_sites
from tests.support.studies import CODE, GENESIS, NAMES, PASSED
from tests.support.waiting import wait_until

EXAMPLE = (Path(__file__).parents[3] / "examples" / "numpy_task.py").read_text()
TERMS = "--dataset patients --purpose Test --dir north"


@pytest.fixture
def flobc(capsys, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def run(command, code=0):
        capsys.readouterr()
        actual = main(shlex.split(command))
        out, err = capsys.readouterr()
        assert actual == code, out + err
        if code == 2:
            assert len([line for line in err.splitlines() if not line.startswith("warning")]) == 1, err
        return out if "--json" in command else out + err

    return run


@pytest.fixture
def sites(tmp_path):
    with memory_sites(tmp_path) as sites, sites.stepping():
        yield sites


def show(flobc, sites, study, options=""):
    wait_until(lambda: sites["south"].overview.find_study(study) is not None)
    return flobc(f"study show {study} --dir south {options}")


def approve(flobc, sites, study):
    return flobc(re.search(r"Consent with: flobc (.*)", show(flobc, sites, study))[1])


def write_table():
    draw = random.Random(1).gauss
    people = [(draw(60, 10), draw(80, 12)) for _ in range(200)]
    rows = [f"{age:.1f},{weight:.1f},{'yes' if age + weight > 140 else 'no'}" for age, weight in people]
    Path("table.csv").write_text("\n".join(["age,weight,relapse", *rows]) + "\n")


def test_a_card_is_public_and_has_no_path(flobc, tmp_path):
    write_table()
    flobc("site init south --dataset patients=table.csv --address south.example.org:7000 --approve without-code")
    assert "table.csv" not in Path("south/south.card").read_text()
    assert stat.S_IMODE(Path("south/secrets.json").stat().st_mode) == 0o600
    first = Path("south/south.card").read_text()
    with Path("south/site.yaml").open("a") as policy:
        policy.write("  genomes: {path: /genomes}\n")
    flobc("site card south")
    before, after = json.loads(first), json.loads(Path("south/south.card").read_text())
    assert (after["key"], after["address"], after["datasets"]) == (
        before["key"],
        before["address"],
        ["genomes", "patients=200"],
    )


@pytest.mark.parametrize(
    ("command", "words"),
    [
        ("site init South", "is not a name"),
        ("site init ../south", "is not a name"),
        ("site init south --dataset patients", "lacks the name or the path"),
        ("site init south --dataset patients=missing.csv", "There is no file or folder"),
        ("site init south --dataset a=. --dataset a=.", "the same name"),
        ("site init south --size patients=5", "not a data set of this site"),
        ("site init south --dataset a=. --size a=0", "The size of a must be"),
        ("site init south --address south", "is not HOST:PORT"),
        ("site run south --federation f.json --id " + "0" * 64, "create a site with"),
        ("federation new f missing.card --kafka k:1", "Cannot read"),
        ("study show", "No site has run here"),
        ("study show --dir a --release b", "give one of them"),
        ("study approve relapse --digest 4f0c", "32 or more"),
        ("study propose a --dataset b --purpose c --trainers 3", "the sites that consent are the members"),
    ],
)
def test_invalid_command_writes_nothing(flobc, tmp_path, command, words):
    assert words in flobc(command, code=2)
    assert not list(tmp_path.iterdir())


def test_invalid_cards_and_ids(flobc):
    for name in ("north", "south"):
        flobc(f"site init {name}")
    assert "listed twice" in flobc("federation new f north/north.card north/north.card --kafka k:1", code=2)
    assert "is not HOST:PORT" in flobc("federation new f north/north.card --kafka http://k:1", code=2)
    assert "is no card" in flobc("federation new f north/secrets.json --kafka k:1", code=2)
    Path("forged.card").write_text(Path("south/south.card").read_text().replace('"south"', '"west"'))
    assert "changed after it was signed" in flobc("federation new f forged.card --kafka k:1", code=2)
    assert "lost or stolen" in flobc("federation new f north/north.card south/south.card --kafka k:1")
    assert "never overwritten" in flobc("federation new f north/north.card --kafka k:1", code=2)


@pytest.mark.slow
def test_a_steward_sees_the_label_the_columns_and_the_budget(flobc, sites):
    write_table()
    sites["south"].set_policy("epsilon: 8")
    assert "--schema" in flobc(
        f"study propose relapse --data table.csv --label relapse --dp-epsilon 3.25 {TERMS}", code=2
    )
    flobc("data describe table.csv --label relapse --out public.json")
    flobc(f"study propose relapse --data table.csv --schema public.json --schema-is-public --dp-epsilon 3.25 {TERMS}")
    shown = show(flobc, sites, "relapse")
    assert re.search(r"outcome +relapse, with the event 'yes'\nreads +age, weight\n", shown)
    assert "epsilon 3.25 at delta 1e-05; the data set is at 0, and 3.25 with this study; its budget is 8" in shown
    assert f"{SCHEMA}:" in show(flobc, sites, "relapse", "--code")


def test_a_steward_sees_new_code_and_then_its_differences(flobc, sites):
    Path("code").mkdir()
    Path("code/first_task.py").write_text(EXAMPLE)
    flobc(f"study propose first code/first_task.py --learning-rate 0.037 --sizes north=900 {TERMS}")
    shown = show(flobc, sites, "first")
    code = json.loads(show(flobc, sites, "first", "--json"))["code"]
    assert all(words in shown for words in (code, "learning_rate 0.037", "north 900", "class SoftmaxRegression:"))
    assert "Without a terminal" in flobc("study approve first --dir south", code=2)
    assert "another digest" in flobc(f"study approve first --digest {'0' * 32} --dir south", code=2)
    assert approve(flobc, sites, "first").startswith("south consents to first.\n")

    Path("code/first_task.py").write_text(EXAMPLE.replace("CLASSES = 3\n", "CLASSES = 3  # \u202e\x1b[2K\n"))
    flobc(f"study propose second code/first_task.py --learning-rate 0.5 {TERMS}")
    shown = show(flobc, sites, "second")
    assert "learning_rate is 0.5, and was 0.037" in shown
    assert "  -CLASSES = 3\n  +CLASSES = 3  # \\u202e\\x1b[2K\n" in shown
    assert "def train" not in shown
    assert "def train" in show(flobc, sites, "second", "--code")

    flobc("study stop first --reason Sorry --dir north")
    wait_until(lambda: sites["south"].overview.find_study("first").stage == "cancelled")
    flobc("study decline first --reason 'The code is wrong' --dir south")
    assert "def train" in show(flobc, sites, "second"), "no approval is left to compare with"


@pytest.mark.slow
def test_the_command_that_the_doctor_names_continues_a_study_whose_chain_has_ended(flobc, tmp_path, monkeypatch):
    """CHAIN-56, STUDY-19: no site has reported the model, so standing consent is not enough."""
    write_table()
    with memory_sites(tmp_path, STANDING) as sites, sites.stepping(), ExitStack() as stack:
        flobc(f"study propose relapse --data table.csv --label relapse --rounds 9 {TERMS}")
        wait_until(lambda: "relapse" in sites["north"].runner.running)
        files = sites["north"].root / "studies" / "relapse" / "input" / "files"
        chain = train_study(sites, "relapse", 2, tmp_path, monkeypatch)

        tls = TlsSettings(files / "grpc_ca", files / "grpc_certificate", files / "grpc_key")
        proof = (files / "study").read_bytes()
        ledger = LedgerServer(chain.genesis, chain.blocks, chain.states, chain.open_models(), tls, study=proof)
        stack.callback(ledger.stop, 0)
        problem = describe_split_seals(SplitSeals(3, (2, 2), 3, is_final=True))
        sites["north"].report(height=2, ledger=ledger.start("127.0.0.1:0"), problems=(problem,), is_stalled=True)
        wait_until(lambda: sites["north"].get_view().progress.is_stalled)

        findings = examine_site(sites["north"].overview, sites.now_s)
        (command,) = [finding.fix for finding in findings if finding.message == problem]
        assert "every steward must decide" in flobc(f"{command.removeprefix('flobc ')} --dir north")

        wait_until(lambda: (view := sites["south"].get_view("relapse-2")) and view.waits_for == "steward")
        old, new = (
            read_study(sites["south"].files, sites["south"].overview, sites["south"].get_view(name)).proposal
            for name in ("relapse", "relapse-2")
        )
    assert (new.start_digest, new.rounds) == (chain.blocks.get(2).header.model, 7)
    assert (new.schema, new.seed) == (old.schema, old.seed)


def train_study(sites, name, height, folder, monkeypatch):
    """Return the stopped nodes of a started study of ``table.csv``, after they have trained up to ``height``."""
    inputs = [site.root / "studies" / name / "input" for site in sites.values()]
    wait_until(lambda: all(name in site.runner.running for site in sites.values()))
    genesis = load_genesis_file(inputs[0] / "files" / "genesis")
    keys = {f"{role}s": [load_key_file(path / f"{role}.key") for path in inputs] for role in ("trainer", "validator")}

    settings, task = resolve({"task": "data:table.csv?label=relapse", "trainers": 4, "validators": 4})
    prepared = replace(services.prepare_chain(settings, task), genesis=genesis, **keys)
    monkeypatch.setattr(services, "prepare_chain", lambda *_: prepared)
    chain = services.ServiceSimulation(settings, folder)
    try:
        chain.pause_at(height)
        chain.start()
        chain.wait_for_height(height)
    finally:
        chain.stop()
    return chain


def test_reviewing_and_approving_runs_no_code(flobc, tmp_path):
    """The proposal's code would end the process."""
    with memory_sites(tmp_path) as sites:
        sites.propose(files=CODE)
        with sites.stepping():
            assert "This code must not run" in show(flobc, sites, "relapse")
            approve(flobc, sites, "relapse")


@pytest.mark.parametrize(
    ("options", "words"),
    [
        ("--dataset patient", "did you mean 'patients'"),
        ("--sites north,nowhere", "nowhere is not a member with the data set"),
        ("--min-sites 5", "only 4 sites are invited"),
        ("--min-validators 5", "the minimum of validators"),
        ("--sizes nowhere=5", "only invited sites"),
        ("--sizes north=5 --preset fedavg", "need --weight-by examples"),
        ("--known-to-differ nowhere", "only invited sites that train can be known to differ"),
        ("--known-to-differ north --scoring none", "only with --scoring joint"),
        ("--sizes north", "The size of north must be"),
        ("--label relapse", "has no effect on the task"),
        ("--majority-ratio 50%", "has no effect"),
    ],
)
def test_invalid_proposal(flobc, sites, options, words):
    assert words in flobc(f"study propose relapse synthetic {TERMS} {options}", code=2)
    assert not sites["north"].overview.studies


def test_an_answer_is_final_and_all_members_see_it(flobc, sites):
    flobc(f"study propose relapse synthetic {TERMS}")
    show(flobc, sites, "relapse")
    assert "wait for its end" in flobc("study export relapse --out model --dir south", code=2)
    flobc("study decline relapse --reason 'Not our field' --dir south")
    assert "(declined: Not our field)" in flobc(f"study approve relapse --digest {'0' * 32} --dir south", code=2)
    wait_until(lambda: "declined: Not our field" in flobc("study show relapse --dir west"))
    assert re.search(r"relapse +north +patients +proposed +waiting", flobc("study show --dir west"))
    flobc("study stop relapse --reason Sorry --dir north")
    assert "cancelled: Sorry" in flobc("study export relapse --out model --wait --dir north", code=2)


def test_a_stopped_site_takes_only_a_refusal(flobc, tmp_path):
    with memory_sites(tmp_path) as sites:
        sites.propose()
        sites["south"].service.stop()
        assert "does not run" in flobc(f"study approve relapse --digest {'0' * 32} --dir south", code=2)
        assert "does not run" in flobc("doctor --dir south", code=1)
        with chdir("south"):
            assert "does not run" in flobc("doctor", code=1)
        assert "declines first when it starts" in flobc("study decline relapse --reason No --dir south")
        sites["south"].start()
        sites.settle()
        assert sites["north"].get_answer(site="south") == "declined: No"


def test_three_of_four_members_admit_a_fifth(flobc, sites):
    """STUDY-2."""
    key = json.loads(flobc("site init centre --json"))["key"]
    shown = flobc("federation change --add centre/centre.card --dir north")
    assert f"adds centre (key {key[:32]}" in shown
    digest = re.search(r"change (\w{32})", shown)[1]
    for name, members in (("east", 4), ("south", 5)):
        wait_until(lambda name=name: sites[name].overview.changes)
        assert len(json.loads(flobc(f"federation approve {digest} --dir {name} --json"))["members"]) == members
    assert "nothing would change" in flobc("federation change --add centre/centre.card --dir south", code=2)
    assert "has no member 'nowhere'" in flobc("federation change --remove nowhere --dir south", code=2)


def test_members_see_rounded_sizes_before_they_accept_the_id(flobc):
    """STUDY-15."""
    Path("table.csv").write_text("age,relapse\n" + "60,yes\n" * 204)
    assert "has about 200 examples" in flobc("site init north --dataset patients=table.csv")
    assert "but the card states 600" in flobc("site init south --dataset patients=table.csv --size patients=600")
    assert "no size for patients" in flobc("site init west --dataset patients=table.csv --size patients=none")
    for command in ("federation new f north/north.card south/south.card --kafka k:1", "federation show f.json"):
        assert "north 200 (25.0%), south 600 (75.0%)" in flobc(command)
    Path("west/other.csv").write_text(Path("table.csv").read_text())
    with Path("west/site.yaml").open("a") as policy:
        policy.write("  open: {path: ../table.csv}\n  private: {path: other.csv, epsilon: 3}\n")
    assert json.loads(flobc("site card west --json"))["sizes"] == {"patients": 0, "open": 200, "private": 0}


def test_sizes_count_once_the_members_approve_them(flobc, sites):
    """STUDY-9, STUDY-15."""
    for name, size in zip(NAMES, (100, 200, 600, 100), strict=True):
        flobc(f"site card {name} --size patients={size}")
    change = "federation change " + " ".join(f"--add {name}/{name}.card" for name in NAMES)
    shares = "east 100 (10.0%), north 200 (20.0%), south 600 (60.0%), west 100 (10.0%)"
    assert f"the sizes of patients become {shares}" in flobc(f"{change} --dir south")
    assert "states its size on a new card" in flobc(f"study propose early synthetic {TERMS}")
    assert json.loads(show(flobc, sites, "early", "--json"))["sizes"] == {}

    for name in ("east", "north"):
        flobc(f"{change} --dir {name}")
    sites["east"].set_policy(STANDING)
    for name, option, words in (
        ("larger", "--sizes north=9000", "the members approved north 200"),
        ("claimed", "--sizes none", "a claim counts at most as the median"),
        ("plain", "--preset fedavg", "one false claim can control the model"),
        ("differing", "--known-to-differ west", "west; such a site keeps its weight"),
        ("two", "--sites north,south", "scores protect nobody"),
        ("three", "--sites north,south,west", "a good score from a second one"),
        ("usual", "", shares),
    ):
        flobc(f"study propose {name} synthetic {option} {TERMS}")
        assert words in show(flobc, sites, name)

    wait_until(lambda: (view := sites["east"].overview.find_study("usual")) and view.check)
    views = sites["east"].overview.studies
    assert [view.name for view in views if str(view.sites.get("east")) == "consented"] == ["usual"]

    write_table()
    Path("south/site.yaml").write_text("datasets: {patients: {path: ../table.csv}}")
    wait_until(lambda: "table.csv" in sites["south"].overview.model_dump_json())
    for command in ("study show usual", "doctor"):
        assert "about 200 examples here, but its approved size is 600" in flobc(f"{command} --dir south")


def test_a_running_study_shows_its_table_and_the_claims_that_are_far_from_a_size(flobc, tmp_path):
    rows = tuple(
        SiteRow(name, name.encode().hex(), 1000, True, claim, 0.2, 0.25, 0.5, None, False, finding)
        for name, claim, finding in (("east", 60, None), ("north", 600, "misfit"), ("west", 6000, None))
    )
    with memory_sites(tmp_path) as sites:
        digest = sites.propose(sizes=dict.fromkeys(NAMES, 1000))
        for site in sites.values():
            site.submit(Approve(digest))
        sites.settle()
        sites["south"].report(height=4, site_table=SiteTable(1, 4, rows, "accuracy"))
        sites.step()
        shown = flobc("study show relapse --dir south")
    assert re.findall(r"(\w+) reports \d+ training", shown) == ["east", "west"]
    assert re.search(r"(?m)^north +1000 agreed +20.0% +25.0% +0.5000 +the model does not fit", shown)
    assert shown.count("The model does not fit the data of north") == 1


def test_a_failed_check_is_followed_by_the_ways_out(flobc, tmp_path):
    with memory_sites(tmp_path) as sites:
        south = sites["south"]
        south.runner.check = Check(findings=(Finding(topic="columns", level="error", sentence="It has no age."),))
        sites.propose()
        sites.settle()
        advice = f"Fix this before you consent, or run: flobc study decline relapse --dir {south.root}"
        assert advice in show(flobc, sites, "relapse")
        assert "Fix this" not in flobc("study show relapse --dir west")
        south.runner.check = PASSED
        with sites.stepping():
            assert "south consents to relapse" in approve(flobc, sites, "relapse")


def test_studies_that_cannot_be_read_are_named_and_hide_nothing(flobc, tmp_path, monkeypatch):
    """STUDY-16."""
    with memory_sites(tmp_path, STANDING) as sites:
        sites.propose()
        south = sites["south"]
        assert south.ask(Approve(sites.propose("waiting", files=CODE))) == ""
        assert list(south.runner.running) == ["relapse"]
        for site in sites.values():
            site.stop()
        monkeypatch.setattr("flobc.protocol.versions.PROTOCOL_VERSION", PROTOCOL_VERSION + 1)
        for site in sites.values():
            site.start()
        sites.settle()
        sites.propose("newer", genesis=replace(GENESIS, version=PROTOCOL_VERSION + 1))
        assert list(south.runner.running) == ["newer"]
        assert (south.overview.problems, south.overview.ignored, south.overview.obstacle) == ((), {}, None)
        assert not (south.root / "studies" / "relapse").exists()
        words = f"the old protocol version {PROTOCOL_VERSION}, which"
        listed = flobc("study show --dir south")
        assert listed.count(words) == 1, "only the proposal that had not started"
        assert re.search("relapse +north +patients +stopped", listed)
        assert words in flobc("study show waiting --dir south", code=5)
        assert "because this site no longer runs protocol version" in flobc("study show relapse --dir south")


def test_a_series_is_reviewed_approved_and_stopped_as_one(flobc, sites):
    digest = flobc(f"study propose cv synthetic --leave-one-site-out {TERMS}").split()[0]
    assert "only measures" in show(flobc, sites, "cv-west")
    assert re.findall(r"only measures +(\w+)", flobc("study show cv --dir south")) == list(NAMES)
    flobc(f"study approve cv --digest {digest} --dir south")
    assert [view.waits_for for view in sites["south"].overview.studies] == [None, "turn", "turn", "turn"]
    assert "already a study cv" in flobc(f"study propose cv synthetic {TERMS}", code=2)
    assert flobc("study stop cv --reason Sorry --dir north").count("is cancelled") == 4


def test_a_dry_run_shows_the_schema_and_the_sites_counts_and_publishes_nothing(flobc, sites):
    write_table()
    Path("north/site.yaml").write_text("datasets: {patients: {path: ../table.csv}}")
    wait_until(lambda: "table.csv" in sites["north"].overview.model_dump_json())
    eligible = sum(float(row.split(",")[0]) >= 55 for row in Path("table.csv").read_text().split()[1:])
    shown = flobc(f"study propose overview --label relapse --where 'age>=55' --rounds 0 --dry-run {TERMS}")
    assert '"name": "weight"' in shown
    assert re.search(f"patients +excluded: not eligible {200 - eligible}; .*; included {eligible};", shown)
    assert not sites.read_board()
    assert "--epochs has no effect" in flobc(f"study propose overview --rounds 0 --epochs 2 {TERMS}", code=2)
    assert "--label" in flobc(f"study propose overview --rounds 0 {TERMS}", code=2)


@pytest.mark.parametrize("count", [3, 4])
def test_a_founder_is_told_if_one_lost_key_would_freeze_the_members(flobc, count):
    for name in NAMES[:count]:
        flobc(f"site init {name}")
    cards = " ".join(f"{name}/{name}.card" for name in NAMES[:count])
    assert ("lost or stolen" in flobc(f"federation new trial {cards} --kafka localhost:9092")) == (count == 3)


def test_a_steward_approves_only_the_conflicts_that_the_review_has_shown(flobc, sites):
    """STUDY-27."""
    masked = f"synthetic --secure-aggregation {TERMS}"
    assert "would undo --secure-aggregation" in flobc(f"study propose cv {masked} --leave-one-site-out", 2)
    assert "Stewards must decide" not in flobc(f"study propose all {masked}")
    flobc(f"study propose most {masked} --hold-out west")
    review = " ".join(show(flobc, sites, "most").split())
    assert "models go to every member of oncology (east, north, south, west) and Kafka's operator" in review
    approve(flobc, sites, "all")
    assert "covers its conflicts" in flobc(re.search(r"Consent with: flobc (.*)", review)[1], 2)
    assert re.search(
        r"conflict all has other sites, .* above all of west", " ".join(show(flobc, sites, "most").split())
    )
    assert "south consents to most" in approve(flobc, sites, "most")
    account = "masked sums of patients all (east, north, south, west); most (east, north, south)"
    assert account in " ".join(flobc("study show --dir south").split())
