"""The names of ``flobc`` are documented completely, and the examples in their docstrings work."""

import doctest
import inspect
import pkgutil
import re
from collections.abc import Callable
from pathlib import Path

import pytest

import flobc
from flobc.cli.commands import init
from flobc.errors import UsageError
from flobc.learning.task_api.capabilities import CAPABILITIES

ROOT = Path(__file__).resolve().parents[2]
NAMES = [name for name in flobc.__all__ if name != "__version__"]
MAIN = ("run", "verify", "Task", "TorchTask", "Examples", "Splits", "TrainSettings")
BASES = ("Attack", "OmniscientAttack", "ValidatorAttack", "FalseVotes")
WITHOUT_ARGUMENTS = (
    *BASES,
    "Vector",
    "Task",
    "RunSettings",
    "FlobcError",
    "UsageError",
    "DataError",
    "VerificationError",
    "VersionError",
    "get_data_directory",
)
"""Base classes, types, errors, a function without arguments, and the settings that parameters.md lists."""
INTERFACES = [kind.__name__ for kind in CAPABILITIES]
ABOUT_INTERNALS = ("docs/development", "docs/concepts/how-it-works.md", "docs/reference/api.md")


@pytest.mark.parametrize("name", NAMES)
def test_the_examples_work(name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    text = "" if name == "Vector" else inspect.getdoc(getattr(flobc, name))
    output: list[str] = []
    example = doctest.DocTestParser().get_doctest(text or "", {}, name, None, 0)
    result = doctest.DocTestRunner().run(example, out=output.append)
    assert not result.failed, "".join(output)
    assert result.attempted or name not in MAIN


@pytest.mark.parametrize("name", [name for name in NAMES if name not in (*WITHOUT_ARGUMENTS, *INTERFACES)])
def test_every_argument_is_described(name: str) -> None:
    public = getattr(flobc, name)
    heading = "Args|Attributes"
    expected = list(inspect.signature(public).parameters)
    if inspect.isclass(public) and issubclass(public, flobc.Context):  # its keywords are its attributes
        heading = "Attributes"
        expected = [each for each in public.__annotations__ if each not in inspect.get_annotations(public.__base__)]

    section = re.search(rf"(?ms)^(?:{heading}):\n(.*?)(?:^$|\Z)", inspect.getdoc(public) or "")
    assert section is not None
    assert re.findall(r"(?m)^    \**(\w+): ", section[1]) == expected


def test_the_reference_has_every_name() -> None:
    listed = re.findall(r"(?m)^::: [\w.]+\.(\w+)$", (ROOT / "docs" / "reference" / "api.md").read_text())
    assert sorted(listed) == sorted(NAMES)


def find_internal_names(text: str) -> set[str]:
    """Return the modules, imports and capabilities in code or prose that are not public."""
    modules = "|".join(module.name for module in pkgutil.iter_modules(flobc.__path__))
    names = re.findall(rf"(?<![\w./-])flobc\.({modules}|[A-Z][a-z]\w*|\w+(?=\())\b", text)
    names += re.findall(r"(?:from|import) (flobc[._][\w.]+)", text)
    for imported in re.findall(r"from flobc import (\([^)]*\)|[\w, ]+)", text):
        names += re.findall(r"(\w+)(?: as \w+)?", imported)
    names += [name for name in INTERFACES if name in text]
    return set(names) - set(flobc.__all__)


@pytest.mark.parametrize(
    "text", ["from flobc.old import x", "from flobc import (\n run,\n node)", "see `flobc.node.seeds`", "`SerialTask`"]
)
def test_an_internal_name_is_found(text: str) -> None:
    assert find_internal_names(text)


def test_guides_examples_and_templates_use_only_public_names() -> None:
    """A study's code is hashed, so its author cannot edit an import after a module has moved."""
    patterns = ("README.md", "services/README.md", "charts/*/README.md", "docs/**/*.md", "examples/**/*")
    texts = {
        str(file.relative_to(ROOT)): file.read_text()
        for pattern in patterns
        for file in ROOT.glob(pattern)
        if file.suffix in (".md", ".py", ".ipynb", ".yaml")
    }
    texts |= {name: text for name, text in vars(init).items() if name.isupper() and isinstance(text, str)}
    found = {name: find_internal_names(text) for name, text in texts.items() if not name.startswith(ABOUT_INTERNALS)}
    assert {name: internal for name, internal in found.items() if internal} == {}


def test_invalid_name() -> None:
    assert not hasattr(flobc, "train")


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda: flobc.run("digits"), "to name a task"),  # type: ignore[arg-type]
        (lambda: flobc.run(task=5), "task cannot be of the type int"),  # type: ignore[arg-type]
        (lambda: flobc.run(callbacks=None), "callbacks must be a function"),  # type: ignore[arg-type]
        (lambda: flobc.run(scenario={}, task="digitz"), "digitz"),
        (lambda: flobc.verify(["a", "b"]), "give several as"),  # type: ignore[arg-type]
    ],
)
def test_an_argument_of_the_wrong_kind_gets_a_sentence(call: Callable[[], object], message: str) -> None:
    with pytest.raises(UsageError, match=message):
        call()
