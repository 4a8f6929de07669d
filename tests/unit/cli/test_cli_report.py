"""``flobc chain report`` of a run that never tested its model."""

import json
import re
from pathlib import Path

import pytest

from flobc import run
from flobc.cli.main import main


@pytest.mark.slow
def test_a_run_without_tests_has_a_dash_for_its_accuracy(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    root = tmp_path / "run"
    run(task="synthetic:examples=200", trainers=2, validators=1, rounds=1, directory=root)
    (root / "rounds.jsonl").unlink()
    assert main(["chain", "report", str(root), "--quiet"]) == 0
    fields = dict(line.split(maxsplit=1) for line in capsys.readouterr().out.replace("t a", "t_a").splitlines())
    assert fields["test_accuracy"] == "-"
    page = (root / "report" / "report.md").read_text()
    assert "None" not in page
    assert "No update was rejected." in page
    html = (root / "report" / "report.html").read_text()
    assert "No update was rejected." in html
    assert html.count("<svg") == page.count(".png)") > 0
    assert not re.findall(r'(?:src|href)="(?!#)', html.replace("xlink:href", "href")), "the page needs another file"
    assert main(["chain", "report", str(root), "--quiet", "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["test_accuracy"] is None
