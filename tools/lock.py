"""Resolve the dependencies in pyproject.toml and write the lock files in requirements/.

There is one resolution, with hashes, for every supported platform and Python. It is split into three files, because
`tools/setup.py` installs them one after another. Users and the services' images get their own subsets:

    uv.txt      the installer, fetched by pip
    torch.txt   the ordinary torch and torchvision wheels, and the GPU libraries that only they need
    lock.txt    everything else, including torch's pure-Python dependencies
    user.txt, learner.txt, ledger.txt, explorer.txt, site.txt: FLoBC with the extras in `PARTS`, without torch itself

`flower.txt` is a second resolution, with flwr and without the development tools. It lists only the packages that the
first resolution lacks or has in another version, because `.venv-flower` takes all others from `.venv`.

Usage: python tools/lock.py [--upgrade]
"""

import re
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
REQUIREMENTS = ROOT / "requirements"
FILES = ("uv.txt", "lock.txt", "torch.txt")
ONLY_FOR_TORCH = ("torch==", "torchvision==", "triton", "nvidia-", "cuda-")
PARTS = {
    "user.txt": ("data", "explorer", "operator", "results", "services", "torch"),  # all that the README shows
    "learner.txt": ("data", "services", "torch", "tracing"),
    "ledger.txt": ("s3", "services", "tracing"),
    "explorer.txt": ("explorer", "services"),
    "site.txt": ("data", "explorer", "kubernetes", "results", "services", "torch", "tracing"),
}
UNLOCKED = ("flower",)
"""Extras that do not fit the other ones: flwr needs an older protobuf than the development tools."""
HEADER = "# Written by `make lock` from pyproject.toml; do not edit by hand.\n"


def resolve(previous: str, upgrade: bool) -> str:
    """Resolve all dependencies. Without `upgrade`, keep the versions in `previous` where possible."""
    with tempfile.TemporaryDirectory() as directory:
        output = Path(directory) / "all.txt"
        output.write_text(previous)
        command = ["uv", "pip", "compile", "--quiet", "--universal", "--python-version", "3.11"]
        command += ["--generate-hashes", "--no-header", "--no-annotate"]
        command += [f"--extra={extra}" for extra in list_extras()]
        command += ["--upgrade"] if upgrade else []
        subprocess.run([*command, "--output-file", output, ROOT / "pyproject.toml"], check=True)
        return output.read_text()


def list_extras() -> list[str]:
    """Return the extras that are locked."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    return [extra for extra in project["optional-dependencies"] if extra not in UNLOCKED]


def resolve_part(resolution: str, *extras: str) -> str:
    """Resolve FLoBC with these extras to the versions in `resolution`. Leave out torch."""
    with tempfile.TemporaryDirectory() as directory:
        whole = Path(directory) / "all.txt"
        output = Path(directory) / "part.txt"
        whole.write_text(resolution)
        output.write_text(resolution)
        command = ["uv", "pip", "compile", "--quiet", "--universal", "--python-version", "3.11"]
        command += ["--generate-hashes", "--no-header", "--no-annotate", "--constraint", str(whole)]
        command += [f"--extra={extra}" for extra in extras]
        subprocess.run([*command, "--output-file", output, ROOT / "pyproject.toml"], check=True)
        return split(output.read_text())["lock.txt"]


def resolve_flower(resolution: str, previous: str) -> str:
    """Resolve FLoBC with flwr. Return the requirements that `resolution` does not contain in the same version.

    Versions of `resolution` are kept where possible, and for the other packages those of `previous`.
    """
    with tempfile.TemporaryDirectory() as directory:
        output = Path(directory) / "flower.txt"
        output.write_text(resolution + previous)
        command = ["uv", "pip", "compile", "--quiet", "--universal", "--python-version", "3.11"]
        command += ["--generate-hashes", "--no-header", "--no-annotate"]
        command += [f"--extra={extra}" for extra in ("data", "flower", "services")]
        subprocess.run([*command, "--output-file", output, ROOT / "pyproject.toml"], check=True)
        requirements = re.findall(r"(?m)^\w.*\n(?: .*\n)*", output.read_text())
    locked = set(re.findall(r"(?m)^\w\S*", resolution))
    return HEADER + "".join(each for each in requirements if each.split()[0] not in locked)


def file_for(requirement: str) -> str:
    """Return the name of the lock file that must contain a requirement."""
    name = requirement.partition("==")[0]
    if name == "uv":
        return "uv.txt"
    return "torch.txt" if requirement.startswith(ONLY_FOR_TORCH) else "lock.txt"


def split(resolution: str) -> dict[str, str]:
    """Split a resolution into the texts of the lock files.

    The hashes of a requirement are in the indented lines after it.
    """
    texts = dict.fromkeys(FILES, HEADER)
    target = "lock.txt"
    for line in resolution.splitlines(keepends=True):
        if line.startswith("#"):
            continue
        if not line.startswith(" "):
            target = file_for(line)
        texts[target] += line
    return texts


def main(arguments: list[str]) -> None:
    """Rewrite the lock files."""
    previous = "".join((REQUIREMENTS / name).read_text() for name in FILES if (REQUIREMENTS / name).exists())
    REQUIREMENTS.mkdir(exist_ok=True)
    resolution = resolve(previous, "--upgrade" in arguments)
    texts = split(resolution)
    texts |= {name: resolve_part(resolution, *extras) for name, extras in PARTS.items()}
    flower = REQUIREMENTS / "flower.txt"
    keeps_flower = flower.exists() and "--upgrade" not in arguments
    texts[flower.name] = resolve_flower(resolution, flower.read_text() if keeps_flower else "")
    for name, text in texts.items():
        (REQUIREMENTS / name).write_text(text)
        print(f"{name}: {sum(line[0] not in '# ' for line in text.splitlines())} packages")


if __name__ == "__main__":
    main(sys.argv[1:])
