"""Run every check that exists, in parts. A part that has passed on the same files is not run again.

Usage: make release-check, or make release-check PARTS="soak zoo"
"""

import hashlib
import subprocess
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
TARGETS = (
    "check",
    "demo",
    "test",
    "test-slow",
    "test-base",
    "test-flower",
    "test-lowest",
    "test-machines",
    "test-newest",
    "soak",
    "zoo",
    "e2e-cluster",
)


@dataclass(frozen=True)
class Part:
    """A target of the Makefile. One that takes hours is divided into its test files."""

    target: str
    file: Path | None = None

    @property
    def name(self) -> str:
        """The name of the part and of its log."""
        return self.target if self.file is None else f"{self.target}.{self.file.parent.name}.{self.file.stem}"

    @property
    def command(self) -> list[str]:
        """The command that runs the part. A test that is skipped because a program is missing fails it."""
        files = [] if self.file is None else [f"FILES={self.file}"]
        return ["make", self.target, "SKIPS=.ci/allowed-skips.toml", *files]


def list_parts(root: Path, target: str) -> list[Part]:
    """Return the parts of a target."""
    if target == "soak":
        files = [path for path in root.glob("tests/**/test_*.py") if "mark.soak" in path.read_text()]
    elif target == "e2e-cluster":
        files = list(root.glob("tests/cluster/test_*.py"))
    else:
        return [Part(target)]
    return [Part(target, path.relative_to(root)) for path in sorted(files)]


def compute_files_digest(root: Path) -> str:
    """Return a digest of all files that git does not ignore, committed or not."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    names = subprocess.run(command, cwd=root, capture_output=True, text=True, check=True).stdout.split("\0")

    digest = hashlib.sha256()
    for name in sorted(set(names)):
        if (root / name).is_file():
            digest.update(name.encode() + hashlib.sha256((root / name).read_bytes()).digest())
    return digest.hexdigest()


def run_part(root: Path, part: Part, folder: Path) -> bool:
    """Run a part unless ``folder`` has its success, and return whether it has passed."""
    log = folder / f"{part.name}.log"
    passed = folder / f"{part.name}.passed"
    print(f"{part.name}: ", end="", flush=True)
    if passed.exists():
        print("passed before")
        return True

    start_s = time.monotonic()
    with log.open("wb") as output:
        if subprocess.run(part.command, cwd=root, stdout=output, stderr=output, check=False).returncode:
            print(f"FAILED, see {log}")
            return False

    passed.touch()
    print(f"passed in {(time.monotonic() - start_s) / 60:.1f} minutes")
    return True


def check_release(root: Path, targets: Sequence[str]) -> int:
    """Run the parts of these targets, even after a failure, and return the exit code."""
    unknown = [target for target in targets if target not in TARGETS]
    if unknown:
        print(f"There is no part {unknown[0]}; choose among: {' '.join(TARGETS)}", file=sys.stderr)
        return 2

    folder = root / "build" / "release-check" / compute_files_digest(root)[:12]
    folder.mkdir(parents=True, exist_ok=True)
    results = [run_part(root, part, folder) for target in targets for part in list_parts(root, target)]

    left_out = [target for target in TARGETS if target not in targets]
    if left_out:
        print(f"left out: {' '.join(left_out)}")
    print(f"parts: {results.count(True)} passed, {results.count(False)} failed")
    return 0 if all(results) else 1


if __name__ == "__main__":
    try:
        raise SystemExit(check_release(ROOT, sys.argv[1:] or TARGETS))
    except KeyboardInterrupt:
        raise SystemExit("interrupted; make release-check resumes with this part") from None
