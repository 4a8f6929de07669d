"""CHAIN-30: what the digest of a task's code depends on, and what it does not."""

import hashlib
import importlib
import py_compile
import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from flobc.errors import DataError, UsageError
from flobc.learning.tasks.registry import get_agreed_workload
from flobc.learning.user_code.task_code import compute_code_digest, find_task_code, guess_torch_use, validate_same_code
from flobc.preparation.resolve import resolve
from flobc.protocol.genesis import validate_genesis
from tests.support.dialogue import build_genesis

FILES = {
    "task.py": "import os, flobc\nfrom parts.model import build\n\ndef load():\n    import reading\n",
    "reading.py": "import task\n",
    "parts/__init__.py": "",
    "parts/model.py": "from . import layers\nfrom .deep.sizes import WIDTH\n",
    "parts/layers.py": "",
    "parts/deep/sizes.py": "from ..shared import *\nWIDTH = 3\n",
    "parts/shared.py": "",
    "requirements.txt": "peft==0.22.0\n-r more/base.txt\n",
    "more/base.txt": "scipy >= 1.14\n",
}
FLOWER = {
    "pyproject.toml": '[project]\ndependencies = ["flwr"]\n[tool.flwr.app.components]\nclientapp = "app.client:app"\n',
    "app/client.py": "from app.model import Net\n",
    "app/model.py": "",
}


def write(folder: Path, files: dict[str, str]) -> Path:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(text.encode())
    return folder


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(write(tmp_path / "mine", FILES))
    return tmp_path / "mine"


def test_the_digest_is_that_of_the_specified_listing(tmp_path: Path) -> None:
    write(tmp_path, {"b.py": "import a\n", "a.py": "", "requirements.txt": "z  ==1 # why\n\nc \\\n  >2\n"})
    first = hashlib.sha256(b"").hexdigest()
    second = hashlib.sha256(b"import a\n").hexdigest()
    listing = f"{first}  a.py\n{second}  b.py\nc >2\nz ==1\n"
    assert compute_code_digest(str(tmp_path / "b.py")) == hashlib.sha256(listing.encode()).digest()


@pytest.mark.parametrize("name", FILES)
def test_each_imported_file_and_each_requirement_counts(folder: Path, name: str) -> None:
    before = compute_code_digest("task.py")
    write(folder, {name: FILES[name] + "more\n"})
    assert compute_code_digest("task.py") not in (before, b"")


@pytest.mark.parametrize(
    "changes",
    [
        {"test_task.py": "import task\n", "parts/unused.py": "not Python at all"},
        {"patients.csv": "a,b\n", "__pycache__/task.cpython-311.pyc": "x", ".venv/lib/os.py": ""},
        {"flobc/__init__.py": ""},
        {name: text.replace("\n", "\r\n") for name, text in FILES.items()},
        {"requirements.txt": "# pinned\nscipy >= 1.14\n\npeft==0.22.0  # for LoRA\n"},
    ],
)
def test_nothing_else_counts(folder: Path, changes: dict[str, str]) -> None:
    before = compute_code_digest("task.py")
    write(folder, changes)
    assert compute_code_digest("task.py") == before


def test_neither_the_path_nor_the_form_of_the_name_counts(folder: Path, tmp_path: Path) -> None:
    elsewhere = shutil.copytree(folder, tmp_path / "other" / "place")
    names = ("task.py", "task.py:task", "task:task", "../mine/task.py", str(elsewhere / "task.py"))
    assert len({compute_code_digest(name) for name in names}) == 1


def test_an_installed_package_does_not_include_its_libraries(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    files = {"clinic/__init__.py": "", "clinic/tasks.py": "import library, clinic.data\n", "clinic/data.py": ""}
    checkout = find_task_code("clinic.tasks:scans", write(tmp_path / "checkout", files))
    monkeypatch.syspath_prepend(write(tmp_path / "site-packages", files | {"library.py": ""}))
    assert checkout is not None
    assert compute_code_digest("clinic.tasks:scans") == checkout.compute_digest()


@pytest.mark.parametrize("name", FLOWER)
def test_a_flower_app_is_its_project_and_what_its_components_import(tmp_path: Path, name: str) -> None:
    task = f"flower:{write(tmp_path, FLOWER)} rounds=3"
    before = compute_code_digest(task)
    write(tmp_path, {name: FLOWER[name] + "# changed\n"})
    assert compute_code_digest(task) not in (before, b"")


@pytest.mark.parametrize("name", ["digits", "mnist:mlp", "data:a.csv?label=b", "iris", "my task: v2", "missing.py"])
def test_a_task_without_code_of_its_own_has_no_digest(folder: Path, name: str) -> None:
    write(folder, {"mnist.py": "", "data.py": ""})
    assert compute_code_digest(name) == b""


def test_invalid_code_that_differs_or_is_missing(folder: Path) -> None:
    genesis = replace(build_genesis(), task="task.py", code=compute_code_digest("task.py"))
    validate_same_code(genesis.task, genesis.code)
    write(folder, {"parts/layers.py": "DROPOUT = 0.5\n"})
    with pytest.raises(UsageError, match=f"task.py differ from the chain's .* {genesis.code.hex()[:12]} in the"):
        validate_same_code(genesis.task, genesis.code)
    with pytest.raises(UsageError, match="none in the genesis"):  # a chain cannot name code without its digest
        validate_same_code(genesis.task, b"")
    (folder / "task.py").unlink()
    with pytest.raises(UsageError, match=r"task task\.py is not in .*mine; start in"):
        validate_same_code(genesis.task, genesis.code)


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"reading.py": "def ("}, "reading.py is not valid Python"),
        ({"more/base.txt": "-r ../requirements.txt\n"}, "includes itself"),
        ({"more/base.txt": "-r gone.txt\n"}, "Cannot read .*gone.txt"),
    ],
)
def test_invalid_files(folder: Path, changes: dict[str, str], words: str) -> None:
    write(folder, changes)
    with pytest.raises(DataError, match=words):
        compute_code_digest("task.py")


def test_invalid_length_of_the_digest() -> None:
    with pytest.raises(UsageError, match="has 5 bytes"):
        validate_genesis(replace(build_genesis(), code=b"short"))


@pytest.mark.parametrize(
    ("name", "file"),
    [
        ("my-task:task", "my-task.py"),
        ("data:", "data.py"),
        ("agreed.py", "agreed/__init__.py"),
        ("built:t", "built.pyc"),
    ],
)
def test_invalid_code_outside_the_digest_never_runs(tmp_path, monkeypatch, name, file):
    monkeypatch.chdir(tmp_path)
    Path("agreed.py").touch()
    agreed = compute_code_digest(name)
    source = Path(file).with_suffix(".py")
    source.parent.mkdir(exist_ok=True)
    source.write_text("open('ran', 'w').close()")
    if file.endswith(".pyc"):
        py_compile.compile(str(source), file)
        source.unlink()
    importlib.invalidate_caches()
    with pytest.raises(UsageError):
        get_agreed_workload(name, agreed)
    assert not Path("ran").exists()


@pytest.mark.parametrize(
    "name", ["/srv/b.csv", "a/../../b.csv", "a.csv?schema=%2E%2E/s.json", "a.csv?model=/srv/m", "a.csv?start_from=~/m"]
)
def test_invalid_path_outside_the_data(name):
    """CHAIN-36: nodes refuse it, and so no system is created with it."""
    with pytest.raises(UsageError, match="outside their data"):
        get_agreed_workload(f"data:{name}", b"")
    with pytest.raises(UsageError, match="outside their data"):
        resolve({"task": f"data:{name}"}, purpose="system")


@pytest.mark.parametrize(
    ("task", "uses_torch"),
    [
        ("digits:mlp", True),
        ("synthetic", False),
        ("examples.language_model:task", True),
        ("examples.numpy_task:task", False),  # its docstring mentions torch
        ("script:no-file", False),
    ],
)
def test_the_launcher_guesses_which_tasks_use_torch(task: str, uses_torch: bool) -> None:
    assert guess_torch_use(task) == uses_torch
