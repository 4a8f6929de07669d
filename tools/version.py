"""Set the version of the next release everywhere.

Usage: python -m tools.version VERSION

A version without a tag can be set again.
"""

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from flobc.protocol.versions import PAGE_FORMAT, PROTOCOL_VERSION, RELEASE, RELEASES, Release
from flobc.version import __version__
from tools.generated import ROOT

RECORD = "flobc/protocol/versions.py"
CHANGELOG = "CHANGELOG.md"
_UNRELEASED = "## Unreleased\n"
_NAMING = ("Makefile", "README.md", "flobc/version.py", "charts/*/Chart.yaml", "charts/*/ci/*.yaml", "docs/**/*.md")
_BEFORE_VERSION = r'(__version__ = "|appVersion: "|flobc-[$\w]+:|TAG=|TAG \?= |the tag `)'
_GENERATORS = ("tools.docs", "tools.charts")


def build_record(text: str, version: str) -> str:
    """Return the text of ``RECORD`` with this source as the release ``version``.

    Raises:
        ValueError: If a later release exists, or one of the same major version has another protocol version.
    """
    earlier = {name: release for name, release in RELEASES.items() if name != version}
    if any(_parse(name) > _parse(version) for name in earlier):
        raise ValueError(f"The release {list(earlier)[-1]} is later than {version}; choose a higher version.")
    for name, release in earlier.items():
        if _parse(name)[0] == _parse(version)[0] and release.protocol != PROTOCOL_VERSION:
            raise ValueError(f"The release {name} has another protocol version; choose a new major version.")

    releases = {**earlier, version: Release(PROTOCOL_VERSION, PAGE_FORMAT)}
    lines = "".join(f'    "{name}": {release!r},\n' for name, release in releases.items())
    return re.sub(r"(?ms)^(RELEASES = \{\n).*?(?=^\})", rf"\g<1>{lines}", text, count=1)


def list_changes(version: str) -> Iterator[tuple[Path, str]]:
    """Yield each file that names the version, with its new text.

    Raises:
        ValueError: If the version is invalid or does not fit the releases, or the changelog has no section for it.
    """
    if not RELEASE.fullmatch(version):
        raise ValueError(f"{version!r} is not a version; write for example: make version VERSION=3.0.0")
    yield ROOT / RECORD, build_record((ROOT / RECORD).read_text(), version)

    changelog = (ROOT / CHANGELOG).read_text()
    heading = f"## {version}\n"
    if (_UNRELEASED in changelog) == (heading in changelog):
        raise ValueError(f"{CHANGELOG} needs exactly one of the sections Unreleased and {version}.")
    yield ROOT / CHANGELOG, changelog.replace(_UNRELEASED, heading)

    paths = [path for pattern in _NAMING for path in sorted(ROOT.glob(pattern))]
    for path in paths:
        text = re.sub(rf"{_BEFORE_VERSION}{re.escape(__version__)}\b", rf"\g<1>{version}", path.read_text())
        if path.name == "Chart.yaml":
            text = re.sub(r"(?m)^version: .*", f"version: {version}", text)
        if text != path.read_text():
            yield path, text


def _parse(version: str) -> tuple[int, ...]:
    return tuple(map(int, version.split(".")))


def _git(*words: str) -> str:
    return subprocess.run(["git", *words], cwd=ROOT, capture_output=True, text=True, check=True).stdout


def main(version: str) -> int:
    """Set the version. Return 1, with all files as they were, if that is impossible."""
    try:
        changes = dict(list_changes(version))
        if _git("tag", "--list", f"v{version}"):
            raise ValueError(f"The release {version} has a tag; choose a higher version.")
        if _git("status", "--porcelain", "--untracked-files=no"):
            raise ValueError("The repository has changes; commit them, so that the version gets its own commit.")
    except ValueError as error:
        print(error, file=sys.stderr)
        return 1

    for path, text in changes.items():
        path.write_text(text)
    for module in _GENERATORS:  # in new processes, which import the new version
        if subprocess.run([sys.executable, "-m", module], cwd=ROOT, check=False).returncode:
            _git("checkout", "--", ".")
            print(f"{module} has failed, so the version is still {__version__}.", file=sys.stderr)
            return 1

    print(f"The version is {version}. Commit it, and run make release-check.")
    return 0


if __name__ == "__main__":
    sys.exit(main("".join(sys.argv[1:])))
