"""Models as people bring them: each makes one chain whatever the number of workers, verifies, and leaves as it came."""

from pathlib import Path

import pytest

from tests.zoo.architectures import ZOO, list_names
from tests.zoo.measuring import compare, require_export, require_one_chain, store_row

pytestmark = pytest.mark.slow

OTHERS = [name for name in ZOO if name not in list_names(ZOO, always=True)]


def check(name: str, directory: Path) -> None:
    architecture = ZOO[name]
    if architecture.package not in ("torch", "scikit-learn"):
        pytest.importorskip(architecture.module)
    require_one_chain(architecture)
    require_export(architecture, directory)


@pytest.mark.turn(0)
@pytest.mark.e2e
@pytest.mark.parametrize("name", list_names(ZOO, always=True))
def test_a_dozen_models(name: str, tmp_path: Path) -> None:
    check(name, tmp_path)


@pytest.mark.zoo
@pytest.mark.parametrize("name", OTHERS)
def test_all_other_models(name: str, tmp_path: Path) -> None:
    check(name, tmp_path)


@pytest.mark.zoo
@pytest.mark.parametrize("name", ZOO)
def test_learns_as_plain_averaging(name: str) -> None:
    """The mean difference lies within its interval, or is too small to matter."""
    pytest.importorskip(ZOO[name].module)
    actual = compare(ZOO[name])
    store_row(name, actual)
    size = abs(sum(actual.plain) / len(actual.plain))
    assert abs(actual.difference) <= max(actual.margin, 0.03 * size)
