"""What a steward sees of a site: in the browser, in commands, and in metrics."""

import html
import re
import shlex
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

from flobc.adapters.filesystem.site_requests import mark_running
from flobc.cli.main import main
from flobc.explorer.local_pages import serving_locally
from flobc.studies.results.disclosure import release
from flobc.studies.results.figures import Cell, Characteristic, Flow, SiteFigures
from flobc.studies.site.job_folder import build_failure
from flobc.studies.site.report_preview import show_figures
from flobc.studies.site.requests import Approve, Decline
from flobc.studies.site.steward_pages import StewardPages
from tests.support.memory_sites import memory_sites
from tests.support.scraping import add_up, scrape
from tests.support.studies import PASSED


@pytest.fixture
def sites(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with memory_sites(tmp_path) as sites:
        yield sites


@pytest.fixture
def address(sites):
    with serving_locally(
        StewardPages(sites["south"].files, "--dir south", Path("south")).resolve, "127.0.0.1", 0
    ) as address:
        yield address


def fetch(address, path="/", status=200, method="GET", **headers):
    with closing(HTTPConnection(address.removeprefix("http://"))) as connection:
        connection.request(method, path, headers=headers)
        response = connection.getresponse()
        assert response.status == status
        assert "default-src 'none'" in response.headers["content-security-policy"]
        return response.read().decode()


def list_conditions(site):
    samples = scrape(site.metrics)
    names = ("waiting", "check_failed", "data_changed", "reports_ignored", "stalled")
    return [name for name in names if add_up(samples, "flobc_site_study_condition", condition=name)]


def test_the_pages_command_approves_the_study(sites, address):
    sites.propose()
    assert list_conditions(sites["south"]) == ["waiting"]
    with sites.stepping():
        assert main(shlex.split(re.search(r"flobc (study approve [^<]+)", fetch(address))[1])) == 0
    assert "No study waits for you" in fetch(address)
    assert "<summary>approve</summary>" in fetch(address, "/log")
    assert list_conditions(sites["south"]) == []


def test_the_pages_command_declines_with_the_stewards_own_words(sites, address, monkeypatch):
    sites.propose()
    command = shlex.split(re.search(r"flobc (study decline [^<]+)", fetch(address))[1])
    with sites.stepping():
        assert main(command) == main([*command, "--reason", "WHY"]) == 2
        monkeypatch.setattr("sys.stdin.isatty", lambda: True)
        monkeypatch.setattr("builtins.input", lambda _: "Our patients did not agree")
        assert main(command) == 0
    sites.settle()
    assert sites["north"].get_answer(site="south") == "declined: Our patients did not agree"


def test_the_pages_command_starts_a_stopped_site(sites, address, monkeypatch):
    sites.propose()
    sites["south"].ask(Decline(sites["south"].get_view().digest, "no"))
    sites["south"].service.stop()
    started = []
    monkeypatch.setattr("os.execv", lambda _, words: started.extend(words))
    assert main(shlex.split(re.search(r"flobc (site run [^<]+)", fetch(address))[1])) == 0
    assert f"--dir={sites['south'].root}" in started
    assert main(["site", "run", "west"]) == 2, "a site that has stored nothing needs its federation"


def test_a_wait_has_its_reason(sites, address):
    sites["south"].set_policy("approve: [{max_rounds: 1, min_sites: 1, min_validators: 1, min_examples: 0}]")
    sites.propose(rounds=400)
    assert "standing consent does not cover it: the study has 400 rounds, and max_rounds is 1" in fetch(address)
    assert sites["west"].get_view().wait_reason == "a steward decides about each study on patients"


def test_a_record_is_published_only_once_the_board_has_it(sites, address):
    digest = sites.propose()
    sites.set_away(True)
    assert sites["south"].ask(Decline(digest, "no")) == ""
    assert "<td>published</td>" not in fetch(address, "/log")
    sites.set_away(False)
    sites.settle()
    assert fetch(address, "/log").count("<td>published</td>") == 1
    assert "<td>sending</td>" not in fetch(address, "/log")


def test_pages_say_how_much_has_left_the_site_after_a_stop(sites, address):
    digest = sites.propose()
    for site in sites.values():
        site.submit(Approve(digest))
    sites.settle()
    sites["south"].report(height=2)
    sites.step()
    sites["south"].ask(Decline(digest, "no"))
    for path in ("/", "/log", f"/studies/{digest.hex()[:32]}"):
        assert "no update in 2 rounds, and what the validator measured in each" in fetch(address, path)


def test_the_review_has_the_ranges_that_readers_will_derive():
    outcome = Characteristic(
        name="outcome", kind="category", cells=(Cell(name="no", count=12), Cell(name="yes", count=2))
    )
    exact = SiteFigures(
        rows="all", min_patients=5, flow=Flow(patients=14, train=0, validation=0, test=14), outcome=outcome
    )
    assert dict(show_figures(release(exact, 5, b"")))["outcome"] == "class 0: 10 to 13; class 1: fewer than 5"


def test_the_pages_are_local_read_only_and_escaped(sites, address):
    sites["south"].runner.check = build_failure("<b>one\u202etwo")
    page = fetch(address, f"/studies/{sites.propose(purpose='<b>bold').hex()[:32]}")
    assert "<b>" not in page
    assert html.escape("<b>bold") in page
    assert html.escape(r"<b>one\u202etwo") in page
    fetch(address, status=400, Host="example.org")
    fetch(address, status=405, method="POST")
    fetch(address, "/secrets.json", status=404)
    assert main(shlex.split("explorer south --host 0.0.0.0")) == 2


@pytest.mark.slow
def test_the_pages_follow_the_site_and_are_accessible(sites, address):
    browsers = pytest.importorskip("tests.support.browser")
    with browsers.open_browser() as browser, browsers.open_page(browser, address) as (page, complaints):
        page.goto("/")
        sites.propose()
        page.get_by_text("Review relapse").wait_for()
        assert not complaints
        assert not browsers.list_serious_findings(page)
        page.goto(page.get_by_text("Review relapse").get_attribute("href"))
        assert not browsers.list_serious_findings(page)


def test_an_offline_site_does_not_look_like_a_slow_steward(sites, capsys):
    """STUDY-24."""
    sites.propose()
    sites.lose("west")
    for command, expected in {
        "study show relapse": ("south waiting (online)", "west waiting (offline since", "flobc study start relapse"),
        "federation show": ("south online, with FLoBC", "west offline since"),
        "doctor": ("west is offline since", "3 of 4 online"),
    }.items():
        assert main(shlex.split(f"{command} --dir north")) == 0
        shown = " ".join(capsys.readouterr().out.split())
        assert all(words in shown for words in expected), shown
    samples = scrape(sites["north"].metrics)
    assert sorted(samples[key] for key in samples if "member_online" in str(key)) == [0, 1, 1, 1]


def test_commands_notice_at_once_that_a_site_has_ended(sites, capsys):
    sites.propose()
    with mark_running(sites["south"].root):
        assert main(shlex.split("doctor --dir south")) == 0
    for command, code in {"doctor": 1, "study start relapse": 2, "study export relapse --wait --out out": 2}.items():
        assert main(shlex.split(f"{command} --dir south")) == code
        assert "south does not run" in "".join(capsys.readouterr())


def test_a_stalled_study_is_a_metric(sites):
    digest = sites.propose()
    for site in sites.values():
        site.submit(Approve(digest))
    sites.settle()
    sites["south"].report(is_stalled=True)
    sites.step()
    assert (list_conditions(sites["south"]), list_conditions(sites["north"])) == (["stalled"], [])


def test_only_a_failed_check_keeps_its_log(sites):
    checks = {"south": PASSED, "west": build_failure("No memory.")}
    for name in checks:
        sites[name].runner.check = None
    sites.propose()
    for name, check in checks.items():
        (sites[name].directory.logs / next(iter(sites[name].runner.jobs))).mkdir(parents=True)
        sites[name].runner.check = check
    sites.settle()
    assert [name for name in checks if any(sites[name].directory.logs.iterdir())] == ["west"]
    assert "check_failed" in list_conditions(sites["west"])
