"""Download a public data set into the data directory. If a file is missing or wrong, nothing is kept."""

import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path

from flobc.errors import DataError, UsageError
from flobc.learning.data.party_files import new_directory
from flobc.text.did_you_mean import suggest

_TIMEOUT_S = 10
"""How long a server may be silent. A download as a whole may take longer."""


@dataclass(frozen=True)
class Mirror:
    """Where a data set is published: ``url`` followed by a file's name. ``checksums`` has each file's SHA-256."""

    url: str
    checksums: Mapping[str, str]


SOURCES: dict[str, Mirror] = {
    "mnist": Mirror(
        "https://storage.googleapis.com/cvdf-datasets/mnist/",
        {
            "train-images-idx3-ubyte.gz": "440fcabf73cc546fa21475e81ea370265605f56be210a4024d2ca8f203523609",
            "train-labels-idx1-ubyte.gz": "3552534a0a558bbed6aed32b30c495cca23d567ec52cac8be1a0730e8010255c",
            "t10k-images-idx3-ubyte.gz": "8d422c7b0a1c1c79245a5bcf07fe86e33eeafee792b84584aec276f5a2dbc4e6",
            "t10k-labels-idx1-ubyte.gz": "f7ae60f92e00ec6debd23a6088c31dbd2371eca3ffa0defaefb259924204aec6",
        },
    ),
    # These are the checksums of the authors' files. The files of Debian's package have other ones.
    "fashion-mnist": Mirror(
        "http://fashion-mnist.s3-website.eu-central-1.amazonaws.com/",
        {
            "train-images-idx3-ubyte.gz": "3aede38d61863908ad78613f6a32ed271626dd12800ba2636569512369268a84",
            "train-labels-idx1-ubyte.gz": "a04f17134ac03560a47e3764e11b92fc97de4d1bfaf8ba1a3aa29af54cc90845",
            "t10k-images-idx3-ubyte.gz": "346e55b948d973a97e58d2351dde16a484bd415d4595297633bb08f03db6a073",
            "t10k-labels-idx1-ubyte.gz": "67da17c76eaffca5446c3361aaab5c3cd6d1c2608764d35dfb1850b086bf8dd5",
        },
    ),
}


def fetch_data_set(name: str, directory: Path, progress: Callable[[str], None]) -> Path:
    """Download a public data set, unless it is already there and complete.

    Args:
        name: A key of ``SOURCES``.
        directory: The data directory.
        progress: Called with one line for each step.

    Returns:
        The data set's folder, ``directory/name``.

    Raises:
        UsageError: The name is unknown.
        DataError: A file cannot be downloaded or has a wrong checksum, or the folder already holds something else.
    """
    if name not in SOURCES:
        raise UsageError(
            f"There is no data set {name!r} to fetch{suggest(name, SOURCES)} Use one of {', '.join(SOURCES)}."
        )

    mirror = SOURCES[name]
    target = directory / name
    if _holds_data_set(target, mirror):
        progress(f"{name} is in {target} already, with correct checksums")
        return target

    with new_directory(target) as temporary_folder:
        for file in mirror.checksums:
            progress(f"downloading {file}")
            _download(mirror, file, temporary_folder, target)
    progress(f"{name} is in {target}")
    return target


def _holds_data_set(target: Path, mirror: Mirror) -> bool:
    """Return whether all files are there, or False for a missing or empty folder. Anything else is refused."""
    import pooch  # noqa: PLC0415 - services that fetch nothing do not need it

    try:
        if not target.exists() or not any(target.iterdir()):
            return False
        for file, checksum in mirror.checksums.items():
            path = target / file
            if not path.is_file() or pooch.file_hash(str(path)) != checksum:
                fault = "differs from the published file" if path.is_file() else "is missing"
                raise DataError(f"{target} exists, but its {file} {fault}; move the folder away and fetch again.")
    except OSError as error:
        raise DataError(f"Cannot read {target}: {error.strerror or error}; choose another directory.") from error
    return True


def _download(mirror: Mirror, file: str, partial: Path, target: Path) -> None:
    """Download one file to the folder ``partial``, which will become ``target``."""
    import pooch  # noqa: PLC0415 - services that fetch nothing do not need it

    pooch.get_logger().setLevel(logging.WARNING)  # it would print each step a second time, also with --quiet
    url = mirror.url + file
    by_hand = f"get {', '.join(mirror.checksums)} in another way and put them into {target}"
    downloader = pooch.HTTPDownloader(timeout=_TIMEOUT_S)

    try:
        pooch.retrieve(url, f"sha256:{mirror.checksums[file]}", fname=file, path=partial, downloader=downloader)
    except OSError as error:
        if not hasattr(error, "response"):  # only errors of the network have one; the others are the disk's
            raise
        reason = "no connection" if error.response is None else f"HTTP status {error.response.status_code}"
        raise DataError(f"Cannot download {url} ({reason}); check the network, or {by_hand}.") from error
    except ValueError as error:
        raise DataError(f"The download of {url} has a wrong checksum; try again, or {by_hand}.") from error

    (partial / file).chmod(0o644)  # pooch leaves it private, but pods read data sets as another user
