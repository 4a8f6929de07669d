"""Steps of a release that the workflow .github/workflows/release.yaml runs.

Usage: python tools/release.py describe TAG REGISTRY
       python tools/release.py set-registry REGISTRY
"""

import re
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
VALUES = [ROOT / "charts" / chart / "values.yaml" for chart in ("flobc", "flobc-site")]
VERSIONS = {
    "flobc/version.py": r'^__version__ = "(.+)"$',
    "charts/flobc/Chart.yaml": r'^appVersion: "(.+)"$',
    "charts/flobc-site/Chart.yaml": r'^appVersion: "(.+)"$',
}
EMPTY = '  registry: ""\n'


def describe(tag: str, registry: str) -> str:
    """Return the names of a release as lines ``NAME=VALUE``. Registries accept only lower-case names.

    Raises:
        ValueError: If a file contains another version than the tag.
    """
    version = tag.removeprefix("v")
    for name, pattern in VERSIONS.items():
        match = re.search(pattern, (ROOT / name).read_text(encoding="utf-8"), re.MULTILINE)
        found = None if match is None else match[1]
        if found != version:
            raise ValueError(f"The tag is {tag}, but {name} has version {found}; correct one of them.")
    return f"version={version}\nregistry={registry.lower()}"


def set_registry(values: str, registry: str) -> str:
    """Return the chart's values with the registry from which it pulls images by default."""
    before, separator, after = values.partition(EMPTY)
    if not separator or EMPTY in after:
        raise ValueError(f"values.yaml must contain the line {EMPTY.strip()!r} once; update tools/release.py.")
    return f'{before}  registry: "{registry}"\n{after}'


def main(arguments: list[str]) -> int:
    """Run one step. Return 1 if it is impossible."""
    try:
        if arguments[0] == "describe":
            print(describe(*arguments[1:]))
        else:
            for path in VALUES:
                path.write_text(set_registry(path.read_text(encoding="utf-8"), arguments[1]), encoding="utf-8")
    except ValueError as error:
        print(error, file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
