"""A release: what the workflow publishes is what the released chart runs."""

import itertools
import shutil
from pathlib import Path

import pytest

from flobc.version import __version__
from tests.support.chart import CHART, ROOT, Item, get_pod, helm, load_values, yaml
from tools.release import describe, set_registry

REGISTRY = "registry.example/some-owner"


@pytest.fixture(scope="module")
def workflow() -> Item:
    loaded: Item = yaml.safe_load((ROOT / ".github" / "workflows" / "release.yaml").read_text())
    return loaded


def expand(matrix: Item) -> list[Item]:
    """The jobs of a matrix: an included entry joins the combinations of which it changes no value, or is a new job."""
    lists = {name: values for name, values in matrix.items() if name != "include"}
    jobs = [dict(zip(lists, values, strict=True)) for values in itertools.product(*lists.values())]

    alone = []
    for entry in matrix["include"]:
        fitting = [job for job in jobs if all(job[name] == entry[name] for name in lists if name in entry)]
        for job in fitting:
            job.update(entry)
        if not fitting:
            alone.append(entry)
    return jobs + alone


def list_tags(workflow: Item) -> set[str]:
    """Every image that the workflow pushes."""
    variants = expand(workflow["jobs"]["images"]["strategy"]["matrix"])
    version = dict(line.split("=") for line in describe(f"v{__version__}", REGISTRY).splitlines())["version"]
    return {f"{REGISTRY}/flobc-{each['role']}:{version}{each.get('suffix', '')}" for each in variants}


def test_a_released_chart_pulls_the_released_images(workflow: Item, tmp_path: Path) -> None:
    shutil.copytree(CHART, tmp_path / "flobc")
    values = tmp_path / "flobc" / "values.yaml"
    values.write_text(set_registry(values.read_text(), REGISTRY))
    package = helm.package(str(tmp_path / "flobc"), destination=str(tmp_path))
    with helm.Chart.load(package) as chart:
        files = chart.render({}, name="r1", namespace="prod")
    items = [
        item for name, text in files.items() if name.endswith(".yaml") for item in yaml.safe_load_all(text) if item
    ]
    for role in ("ledger", "explorer", "validator", "trainer"):
        assert get_pod(items, f"r1-flobc-{role}")["containers"][0]["image"] in list_tags(workflow)


def test_the_chart_of_a_site_is_released_with_its_image(workflow: Item) -> None:
    assert "flobc-site" in workflow["jobs"]["chart"]["strategy"]["matrix"]["chart"]
    assert f"{REGISTRY}/flobc-site:{__version__}" in list_tags(workflow)
    assert REGISTRY in set_registry((CHART.with_name("flobc-site") / "values.yaml").read_text(), REGISTRY)


def test_images_with_cuda_are_released_as_the_example_names_them(workflow: Item) -> None:
    named = load_values("gpu")["image"]["references"].values()
    released = {tag.rpartition("/")[2] for tag in list_tags(workflow)}
    assert {name.rpartition("/")[2] for name in named} <= released


def test_invalid_a_tag_of_another_version_releases_nothing() -> None:
    with pytest.raises(ValueError, match=r"The tag is v0\.0\.0, but flobc/version\.py has version"):
        describe("v0.0.0", REGISTRY)


def test_a_registry_has_no_capital_letters() -> None:
    assert describe(f"v{__version__}", "registry.example/Some-Owner").endswith(f"registry={REGISTRY}")
