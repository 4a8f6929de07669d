"""The ledger's image carries no torch, and the validator's process that talks to others does not load it."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.small_chain import build_chain

ROOT = Path(__file__).resolve().parents[3]
WITHOUT = """
import sys
for name in {missing!r}:
    sys.modules[name] = None
from flobc_{role}.__main__ import main
sys.argv = ["flobc-{role}", "--help"]
sys.exit(main())
"""


@pytest.mark.parametrize("role", ["trainer", "validator", "ledger", "explorer"])
def test_each_program_starts_without_what_its_image_lacks_and_tells_its_settings(role: str) -> None:
    """``None`` in ``sys.modules`` makes an import fail as if the package were not installed."""
    assert f'flobc-{role} = "flobc_{role}.__main__:main"' in (ROOT / "pyproject.toml").read_text()
    # models are downloaded as safetensors
    missing = ("torch", "sklearn", "scipy", "rich", *(() if role == "explorer" else ("safetensors",)))
    program = [sys.executable, "-c", WITHOUT.format(role=role, missing=missing)]
    run = subprocess.run(program, cwd=ROOT, capture_output=True, text=True, check=False)
    assert run.returncode == 0, run.stderr
    assert "FLOBC_GENESIS" in run.stdout


@pytest.mark.parametrize("role", ["trainer", "validator", "ledger", "explorer"])
def test_each_console_script_names_a_function_that_is_there(role: str) -> None:
    scripts = (ROOT / "pyproject.toml").read_text()
    assert f'flobc-{role} = "flobc_{role}.__main__:main"' in scripts
    program = [sys.executable, "-m", f"flobc_{role}", "--help"]
    run = subprocess.run(program, cwd=ROOT, capture_output=True, text=True, check=False)
    assert run.returncode == 0, run.stderr
    assert run.stdout.startswith(f"usage: flobc-{role}")
    told = set(re.findall(r"FLOBC_\w+", run.stdout))
    assert "FLOBC_GENESIS" in told
    table = re.findall(r"^\| `(FLOBC_\w+)` \|", (ROOT / "services" / role / "README.md").read_text(), re.MULTILINE)
    assert set(table) == told, "README.md and --help name other settings"


@pytest.mark.parametrize("module", ["helm_tests", "api_client"])
def test_a_ledger_s_image_runs_the_jobs_that_the_chart_starts_in_it(module: str) -> None:
    """``helm test`` verifies the chain there, and the first scale is set there."""
    missing = ("torch", "sklearn", "scipy", "rich", "safetensors", "kubernetes")
    lines = WITHOUT.split("from flobc_", maxsplit=1)[0].format(missing=missing)
    lines += f"import flobc.ops.k8s_jobs.{module}"
    run = subprocess.run([sys.executable, "-c", lines], cwd=ROOT, capture_output=True, text=True, check=False)
    assert run.returncode == 0, run.stderr


def test_a_ledger_s_image_archives(tmp_path: Path) -> None:
    """The chart's CronJob runs there."""
    chain = build_chain(tmp_path / "chain")
    missing = ("torch", "sklearn", "scipy", "rich", "safetensors", "kubernetes", "yaml", "matplotlib", "jinja2")
    lines = WITHOUT.split("from flobc_", maxsplit=1)[0].format(missing=missing)
    lines += "import flobc.adapters.s3, flobc.cli.main\n"
    lines += (
        f"sys.exit(flobc.cli.main.main(['chain', 'archive', {str(chain)!r}, '--out', {str(tmp_path / 'archive')!r}]))"
    )
    run = subprocess.run([sys.executable, "-c", lines], cwd=ROOT, capture_output=True, text=True, check=False)
    assert run.returncode == 0, run.stderr
    assert [path.name for path in (tmp_path / "archive").iterdir()] == ["00000001-00000003.flobc.zip"]


def test_a_run_needs_no_package_of_reports() -> None:
    """Pictures are an extra, so ``flobc run`` must not load matplotlib."""
    program = [sys.executable, "-c", "import sys; sys.modules['matplotlib'] = None; import flobc.cli.commands.run"]
    run = subprocess.run(program, cwd=ROOT, capture_output=True, text=True, check=False)
    assert run.returncode == 0, run.stderr


def test_keys_are_made_without_what_learning_needs() -> None:
    """An init container makes keys in the ledger's image, with little memory."""
    absent = "import sys; sys.modules.update(dict.fromkeys(['torch', 'rich', 'sklearn']))"
    program = f"{absent}; import flobc.cli.commands.genesis, flobc.cli.commands.member, flobc.cli.commands.up_down"
    run = subprocess.run([sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True, check=False)
    assert run.returncode == 0, run.stderr
