"""A task has a capability completely or not at all."""

from pathlib import Path
from types import SimpleNamespace

import pytest

import flobc
from examples.numpy_task import task as numpy_task
from flobc import UsageError
from flobc.learning.task_api.capabilities import CAPABILITIES, NotingTask, has_capability

BASIC = ("name", "default_settings", "model_info", "initial_vector", "load", "train", "evaluate")
HALVES = [(kind, missing) for kind, members in CAPABILITIES.items() if len(members) > 1 for missing in members]


def extend(*members: str) -> SimpleNamespace:
    return SimpleNamespace(**{name: getattr(numpy_task, name) for name in BASIC}, **dict.fromkeys(members, print))


@pytest.mark.parametrize("kind", CAPABILITIES, ids=lambda kind: kind.__name__)
def test_each_capability_is_found_by_its_members(kind: type) -> None:
    assert [each for each in CAPABILITIES if has_capability(extend(*CAPABILITIES[kind]), each)] == [kind]


@pytest.mark.parametrize(("kind", "missing"), HALVES)
def test_invalid_half_of_a_capability(kind: type, missing: str, tmp_path: Path) -> None:
    task = extend(*(name for name in CAPABILITIES[kind] if name != missing))
    with pytest.raises(UsageError, match=f"lacks {missing}; give it all members of {kind.__name__}"):
        flobc.run(task=task, directory=tmp_path / "run")
    assert not (tmp_path / "run").exists()


def test_invalid_half_in_a_file_that_a_service_loads(tmp_path: Path) -> None:
    source = (
        "import copy\nfrom examples import numpy_task\ntask = copy.copy(numpy_task.task)\ntask.train_many = print\n"
    )
    (tmp_path / "half_batched.py").write_text(source)
    with pytest.raises(UsageError, match="has train_many, but lacks prefers_many and evaluate_many"):
        flobc.get_task(f"{tmp_path / 'half_batched.py'}:task")


def test_asking_computes_no_property() -> None:
    class Lazy:
        @property
        def notes(self) -> list[str]:
            raise AssertionError("this may load data")

    assert has_capability(Lazy(), NotingTask)


def test_ten_capabilities_are_public() -> None:
    names = "ChainMetric Exportable Gradient LoopDeclaring Measuring Partitioned Predicting Stateful Suggesting Trigger"
    exported = {kind.__name__ for kind in CAPABILITIES if getattr(flobc, kind.__name__, None) is kind}
    assert exported == {f"{name}Task" for name in names.split()}
