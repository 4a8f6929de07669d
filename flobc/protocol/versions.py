"""The versions of the protocol and of files, and the answer to data of another version (CHAIN-31, CHAIN-40).

A release applies only the rules of its own protocol version. It reads the chains, models and studies of all earlier
releases (``flobc.old_formats``). For what it cannot do with them, it names the source that can.
"""

import re
from typing import NamedTuple

from flobc.errors import DataError, OldVersionError, UnknownVersionError
from flobc.version import __version__

PROTOCOL_VERSION = 13
"""Raise it when a rule that can change a block differs from the last release's (CHAIN-31). See tests/chains."""

PAGE_FORMAT = 4
"""Raise it when the same reports give another results page or other tables than in the last release (RESULTS-13)."""

FORMATS = {
    "flobc-model": 2,
    "flobc-results": PAGE_FORMAT,
    "flobc-chain": 1,
    "flobc-run": 1,
    "flobc-study": 1,
    "flobc-card": 1,
    "flobc-federation": 1,
    "flobc-site": 4,
}
"""The version of each format. Raise it when an earlier release would misread a new file, or call it damaged."""

RELEASE = re.compile(r"\d{1,4}\.\d{1,4}\.\d{1,4}", re.ASCII)


class Release(NamedTuple):
    """The versions of the protocol and of the results page that a release has."""

    protocol: int
    page_format: int


RELEASES = {
    "1.0.0": Release(protocol=11, page_format=1),
    "2.0.0": Release(protocol=12, page_format=2),
    "3.0.0": Release(protocol=13, page_format=3),
}
"""All releases, oldest first. ``make version`` adds the next one."""

COMMITS = {
    1: "c66b04a88",
    2: "28d360009",
    3: "31fa09ec2",
    4: "d07d21849",
    5: "6fe245742",
    6: "4dfe27617",
    7: "90e85f67e",
    8: "577f7b42d",
    9: "32a24efb0",
    10: "10bcb80c8",
    11: "28ea0d0a",
    12: "af662738",
    13: "c3d07e7d7",
}
"""For each protocol version, a commit of this repository that has its rules."""


def has_other_version(data: bytes) -> bool:
    """Return whether these bytes begin like a genesis of another protocol version. Each version may change the rest.

    Only versions up to 255 count, because other bytes are more likely no genesis at all.
    """
    return len(data) >= 2 and data[0] == 0 and data[1] not in (0, PROTOCOL_VERSION)


def is_current_protocol(version: int) -> bool:
    """Return whether this release runs chains of this protocol version."""
    return version == PROTOCOL_VERSION


def is_readable(version: int) -> bool:
    """Return whether this release reads the data of this protocol version: its own, or that of an earlier release."""
    return is_current_protocol(version) or (version < PROTOCOL_VERSION and find_protocol_release(version) is not None)


def find_protocol_release(version: int) -> str | None:
    """Return the newest release with this protocol version, or None."""
    for name, release in reversed(RELEASES.items()):
        if release.protocol == version:
            return name
    return None


def describe_software() -> str:
    """Return the name of this software. Until its release, a new protocol version has the last release's number."""
    is_released = find_protocol_release(PROTOCOL_VERSION) is not None
    return f"FLoBC {__version__}" if is_released else f"a development version after FLoBC {__version__}"


def is_unknown(version: int) -> bool:
    """Return whether only a later release can have this protocol version."""
    return version > PROTOCOL_VERSION


def describe_protocol(version: int, release: str | None = None) -> str:
    """Return "protocol version N, which ...", with the release that another version needs.

    ``release`` is the one that the data names. It counts only if this release cannot know better.
    """
    this_software = f"this is {describe_software()} with protocol version {PROTOCOL_VERSION}"
    if is_unknown(version):
        return f"protocol version {version}, which is unknown and needs {_name_later(release)} ({this_software})"

    if find_protocol_release(version) is not None:
        return f"the old protocol version {version}, which needs {name_source(version)} ({this_software})"
    return (
        f"the old protocol version {version}, which no release has, so it needs {name_source(version)} "
        f"({this_software})"
    )


def name_source(version: int) -> str:
    """Name the release and the commit that have the rules of an earlier protocol version."""
    release = find_protocol_release(version)
    commit = COMMITS.get(version)
    if release is None:
        return "the source that wrote it" if commit is None else f"the source of commit {commit}"
    return f"FLoBC {release}" if commit is None else f"FLoBC {release} from commit {commit}"


def require_current_protocol(version: int, subject: str, release: str | None = None) -> None:
    """Check that some data has this release's protocol version.

    Args:
        version: The protocol version of the data.
        subject: How the message begins, such as "The chain in run".
        release: The release that the data names as its writer, if any.

    Raises:
        OldVersionError: The version is an earlier one.
        UnknownVersionError: The version is a later one.
    """
    if not is_current_protocol(version):
        error = UnknownVersionError if is_unknown(version) else OldVersionError
        raise error(f"{subject} has {describe_protocol(version, release)}.")


def require_rules(version: int, action: str) -> None:
    """Check that this release has the rules of data that it reads.

    Args:
        version: The protocol version of the data.
        action: What needs the rules, such as "replay its log".

    Raises:
        OldVersionError: The version is an earlier one.
    """
    if not is_current_protocol(version):
        raise OldVersionError(
            f"This chain has the old protocol version {version}, so only {name_source(version)} can {action}."
        )


def describe_format(name: str) -> dict[str, str | int]:
    """Return the keys with which a JSON file of this format begins. They are not signed."""
    return {"format": name, "version": FORMATS[name], "release": __version__}


def read_format(name: str, data: object, source: str) -> int:
    """Return the version of a file's JSON data. It is 1 if the data states none.

    Args:
        name: The expected format, a key of ``FORMATS``.
        data: The parsed JSON.
        source: The file's name, for messages.

    Raises:
        UnknownVersionError: A later release wrote the file in a later version of the format.
        DataError: The file has another format, or a version that no release can have.
    """
    keys = data if isinstance(data, dict) else {}
    version = keys.get("version", 1)
    if keys.get("format", name) != name or type(version) is not int or not 0 < version < 2**16:
        raise DataError(f"{source} does not have the format {name}")

    if version > FORMATS[name]:
        raise UnknownVersionError(
            f"{source} has version {version} of the format {name}, which is unknown and needs "
            f"{_name_later(find_release(keys))} (this is {describe_software()} with version {FORMATS[name]})."
        )
    return version


def omit_format(data: object) -> object:
    """Return a file's JSON data without the keys of ``describe_format``."""
    if not isinstance(data, dict):
        return data
    return {key: value for key, value in data.items() if key not in ("format", "version", "release")}


def find_release(data: object) -> str | None:
    """Return the release that a file's JSON data names as its writer, or None."""
    release = data.get("release") if isinstance(data, dict) else None
    return release if isinstance(release, str) and RELEASE.fullmatch(release) else None


def _name_later(release: str | None) -> str:
    """Name the release that unknown data needs. The data's own claim is of no use if it names a known release."""
    if release is None or release in RELEASES or release == __version__:
        return "a later release"
    return f"FLoBC {release} or later"
