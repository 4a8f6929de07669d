"""Which run ``flobc run`` resumes when no directory is given."""

from contextlib import ExitStack
from pathlib import Path

import pytest

from flobc.chain.run_directory import save_genesis_and_settings
from flobc.cli.output import Console
from flobc.cli.run_directories import claim_run
from flobc.cli.run_execution import find_unfinished
from flobc.learning.tasks.registry import get_workload
from flobc.preparation.genesis_builder import prepare_chain
from tests.support.settings import make_settings

SETTINGS = make_settings(task="synthetic:parameters=10", trainers=1, validators=1, rounds=2)


def test_a_run_that_this_release_cannot_read_is_no_health_issue(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    root = claim_run(SETTINGS.task)
    genesis = prepare_chain(SETTINGS, get_workload(SETTINGS.task)).genesis
    save_genesis_and_settings(root, SETTINGS, genesis)
    (root / "blocks").mkdir(exist_ok=True)
    with ExitStack() as lock:
        assert find_unfinished(SETTINGS, get_workload(SETTINGS.task), lock, Console(quiet=False)) == root
    (root / "genesis").write_bytes((root / "genesis").read_bytes()[:-1])
    capsys.readouterr()
    with ExitStack() as lock:
        assert find_unfinished(SETTINGS, get_workload(SETTINGS.task), lock, Console(quiet=False)) is None
    err = capsys.readouterr().err
    assert str(root) in err
    assert "A new run begins." in err
