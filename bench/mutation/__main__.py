"""Count how many random mutants of the consensus rules and the roles the tests kill.

A *mutant* is the code with one small change, such as ``<`` for ``<=``. A test *kills* it by failing. The command prints
each survivor, and a person must judge whether it behaves like the original. It works on a temporary copy of the
checkout. To try some survivors against more tests, repeat the seed with ``--only``, ``--tests`` and ``--seconds``.
"""

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from bench.peers.environment import ENVIRONMENT, ROOT, PeerError, ensure_environment

PACKAGES = ("flobc/protocol/consensus", "flobc/protocol/roles")
TESTS = ("tests/unit/protocol",)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m bench mutation", description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="decides which mutants are drawn")
    parser.add_argument("--count", type=int, default=200, help="how many mutants are drawn")
    parser.add_argument("--only", type=int, nargs="+", default=[], metavar="NUMBER", help="try only these of them")
    parser.add_argument("--tests", nargs="+", default=TESTS, metavar="PATH", help="the files or folders of the tests")
    parser.add_argument("--seconds", type=float, default=60, help="CPU time of tests after which a mutant has survived")
    return parser.parse_args()


def copy_checkout(copy: Path) -> None:
    """Copy all files of the checkout that git does not ignore into the folder ``copy``."""
    command = ["git", "ls-files", "--cached", "--others", "--exclude-standard"]
    for name in subprocess.check_output(command, cwd=ROOT, text=True).splitlines():
        if (ROOT / name).is_file():
            (copy / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, copy / name)


def main() -> None:
    """Draw the mutants in cosmic-ray's own environment, and try them in the project's."""
    options = parse_options()
    try:
        python = ensure_environment(ENVIRONMENT.with_name("mutation"), Path(__file__).with_name("requirements.txt"))
    except PeerError as error:
        raise SystemExit(str(error)) from None

    with tempfile.TemporaryDirectory(prefix="flobc-mutants-") as folder:
        copy_checkout(Path(folder))
        environment = {**os.environ, "PYTHONPATH": folder, "PYTHONHASHSEED": "0"}

        draw = [python, "-m", "bench.mutation.draw", str(options.seed), str(options.count), *map(str, options.only)]
        mutants = subprocess.check_output(draw, cwd=folder, env=environment)

        # The tests need the project's packages, so they take only coverage.py from the other environment.
        coverage_folder = next(python.parents[1].glob("lib/*/site-packages"))
        trials = [sys.executable, "-m", "bench.mutation.trials", coverage_folder, str(options.seconds), *options.tests]
        process = subprocess.run(trials, input=mutants, cwd=folder, env=environment, check=False)
        raise SystemExit(process.returncode)


if __name__ == "__main__":
    main()
