"""Which extras the images have, and which packages an extra installs."""

import re
import tomllib
from collections.abc import Iterable
from importlib import metadata
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).resolve().parents[2]
_PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
_STAGE = re.compile(r"(?m)^FROM \S+ AS (\w+)-packages\n((?:.+\n)+)")

IMAGE_EXTRAS = {
    image: tuple(re.findall(r"--extra (\w+)", commands))
    for image, commands in _STAGE.findall((ROOT / "services" / "Dockerfile").read_text())
}
"""The extras of each image. Trainers and validators share those of ``learner``."""


def list_packages(extras: Iterable[str]) -> set[str]:
    """Return the names of all packages that FLoBC with these extras needs, by the metadata of the installed ones."""
    visited: set[tuple[str, str]] = set()
    pending = [("flobc", extra) for extra in ("", *extras)]
    while pending:
        package, extra = pending.pop()
        if (package, extra) in visited:
            continue
        visited.add((package, extra))
        for requirement in _list_requirements(package, extra):
            pending += [(canonicalize_name(requirement.name), each) for each in ("", *requirement.extras)]

    return {package for package, _ in visited} - {"flobc"}


def _list_requirements(package: str, extra: str) -> list[Requirement]:
    if package == "flobc":  # its installed metadata may be older than pyproject.toml
        lines = _PROJECT["optional-dependencies"][extra] if extra else _PROJECT["dependencies"]
    else:
        lines = metadata.requires(package) or []

    requirements = map(Requirement, lines)
    return [each for each in requirements if each.marker is None or each.marker.evaluate({"extra": extra})]
