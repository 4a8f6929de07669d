"""Each installation works without the extras that it lacks, and a missing extra is one sentence.

``make test-base`` checks a real installation. Here, ``None`` in ``sys.modules`` makes an import fail instead.
"""

import importlib
import re
import shlex
import subprocess
import sys
import tomllib
from importlib import metadata
from pathlib import Path

import pytest

from flobc import extras
from flobc.cli.main import main
from flobc.errors import MissingExtraError
from flobc.extras import EXTRAS, explaining_missing_extras, require_extras
from flobc.version import __version__
from tests.support.packages import IMAGE_EXTRAS
from tests.support.small_chain import build_chain

ROOT = Path(__file__).resolve().parents[2]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]


def run_with(installed: tuple[str, ...], program: str, folder: Path) -> subprocess.CompletedProcess[str]:
    """Run Python code in a process that has only these extras."""
    present = {module for extra in installed for module in EXTRAS[extra]}  # extras may share a module
    missing = [module for modules in EXTRAS.values() for module in modules if module not in present]
    start = f"import sys; sys.path[:0] = {sys.path!r}; sys.modules.update(dict.fromkeys({missing!r}))\n"
    command = [sys.executable, "-c", start + program]
    return subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)


def test_the_table_has_every_extra_and_each_of_its_packages() -> None:
    declared = {name: lines for name, lines in PROJECT["optional-dependencies"].items() if name not in ("all", "dev")}
    assert set(EXTRAS) == set(declared)
    assert PROJECT["optional-dependencies"]["all"] == [f"flobc[{','.join(sorted(set(EXTRAS) - {'flower'}))}]"]
    for extra in set(EXTRAS) - {"flower"}:  # flwr has an environment of its own
        paths = tuple(module.replace(".", "/") + "/" for module in EXTRAS[extra])
        for package in {re.split(r"[<>=\[]", line)[0] for line in declared[extra]} - {"flobc"}:
            record = metadata.distribution(package).read_text("RECORD") or ""
            assert any(line.startswith(paths) for line in record.splitlines()), package


@pytest.mark.slow
def test_the_base_reads_and_verifies_a_chain(tmp_path: Path) -> None:
    build_chain(tmp_path / "chain")
    program = """
import flobc, flobc.cli.run_execution
from flobc import Examples, Splits, Task, TrainSettings
from flobc.cli.main import main
for line in ("--help", "status chain", "chain export chain --readable --out a.flobc.zip", "verify --full a.flobc.zip"):
    assert main(line.split()) == 0, line
assert flobc.verify("chain").height == 3
for line in ("run --dir new", "up --dir new", "verify ledger:7100", "experiment sync --out new"):
    assert main(line.split()) == 2, line
"""
    run = run_with((), program, tmp_path)
    assert run.returncode == 0, run.stderr
    named = [re.search(r"\[(.*)\]'$", line)[1] for line in run.stderr.splitlines()[-4:]]
    assert named == ["torch", "services", "services", "operator,torch"]
    assert not (tmp_path / "new").exists()


@pytest.mark.slow
@pytest.mark.parametrize("role", ["trainer", "validator", "ledger", "explorer"])
def test_each_program_starts_without_torch_and_tells_its_settings(role: str, tmp_path: Path) -> None:
    """The validator's process that talks to others does not load torch either."""
    assert PROJECT["scripts"][f"flobc-{role}"] == f"flobc_{role}.__main__:main"
    program = f"import runpy; sys.argv[1:] = ['--help']; runpy.run_module('flobc_{role}', run_name='__main__')"
    run = run_with(IMAGE_EXTRAS.get(role, ("services",)), program, tmp_path)
    assert run.returncode == 0, run.stderr
    assert run.stdout.startswith(f"usage: flobc-{role}")
    page = (ROOT / "docs" / "reference" / "settings.md").read_text()
    table = re.findall(rf"^\| `(FLOBC_\w+)` \| (?:all|[^|]*{role}[^|]*) \|", page, re.MULTILINE)
    assert "FLOBC_GENESIS" in table
    assert set(table) == set(re.findall(r"FLOBC_\w+", run.stdout)), "settings.md and --help name other settings"


def test_a_service_names_all_extras_that_it_lacks(tmp_path: Path) -> None:
    run = run_with((), "import flobc_explorer.__main__", tmp_path)
    assert run.returncode == 2
    (line,) = run.stderr.splitlines()
    assert line.startswith("flobc-explorer: This needs FLoBC's extras 'services' and 'explorer'")


@pytest.mark.slow
def test_a_ledger_s_image_runs_what_the_chart_starts_in_it(tmp_path: Path) -> None:
    """``helm test``, the first scale, the init container that makes keys, and the CronJob that archives."""
    build_chain(tmp_path / "chain")
    program = """
import flobc.ops.k8s_jobs.helm_tests, flobc.ops.k8s_jobs.scale, flobc.ops.k8s_jobs.secret_generation, flobc.adapters.s3
import flobc.cli.commands.ops.genesis, flobc.cli.commands.ops.member, flobc.cli.commands.up_down, flobc.cli.main
assert flobc.cli.main.main(["ops", "member", "keygen", "key"]) == 0
sys.exit(flobc.cli.main.main(["chain", "archive", "chain", "--out", "archive"]))
"""
    run = run_with(IMAGE_EXTRAS["ledger"], program, tmp_path)
    assert run.returncode == 0, run.stderr
    assert [path.name for path in (tmp_path / "archive").iterdir()] == ["00000001-00000003.flobc.zip"]


def test_the_import_of_a_user_s_task_names_the_extra(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "needs_timm.py").write_text("import timm\n")
    monkeypatch.setitem(sys.modules, "timm", None)
    assert main(["run", "--task", str(tmp_path / "needs_timm.py"), "--dir", str(tmp_path / "run")]) == 2
    (line,) = capsys.readouterr().err.splitlines()
    assert shlex.split(line.partition("; run: ")[2])[-2:] == ["-e", f"{ROOT}[huggingface]"]
    assert not (tmp_path / "run").exists()


@pytest.mark.parametrize("name", ["no_such_package", "redis.no_such_module"])
def test_other_failed_imports_are_not_blamed_on_an_extra(name: str) -> None:
    with pytest.raises(ImportError) as caught, explaining_missing_extras():
        importlib.import_module(name)
    assert not isinstance(caught.value, MissingExtraError)


@pytest.mark.parametrize(
    ("files", "has_pip", "advice"),
    [
        (["flobc-1.dist-info"], True, "run: {python} -m pip install 'flobc[s3]=={version}'"),
        (["flobc-1.dist-info", "pyproject.toml"], True, "run: {python} -m pip install 'flobc[s3]=={version}'"),
        (["flobc-1.dist-info", "uv"], False, "run: uv pip install -p {python} 'flobc[s3]=={version}'"),
        (["flobc-1.dist-info"], False, "run: pip --python {python} install 'flobc[s3]=={version}'"),
        (["pyproject.toml"], True, "run: {python} -m pip install -e '{folder}[s3]'"),
        ([], True, "(`flobc docs task-image add-packages`)"),
    ],
)
def test_the_advice_fits_the_way_in_which_flobc_was_installed(
    files: list[str], has_pip: bool, advice: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in files:
        (tmp_path / name).touch(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(extras, "__file__", str(tmp_path / "flobc" / "extras.py"))
    monkeypatch.setitem(sys.modules, "boto3", None)
    if not has_pip:
        monkeypatch.setitem(sys.modules, "pip", None)
    with pytest.raises(MissingExtraError) as caught:
        require_extras("s3")
    expected = advice.format(python=shlex.quote(sys.executable), version=__version__, folder=tmp_path)
    assert str(caught.value).endswith(expected)
