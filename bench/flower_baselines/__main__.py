"""Train Flower's baselines FedProx, FedAvgM and FedBN with Flower and on a chain, and print the test accuracies.

The baselines come from a checkout of https://github.com/adap/flower, and their code is not changed. Their configuration
makes them small, and they get a part of Fashion-MNIST (Debian: dataset-fashion-mnist) in place of their own data. A
wrapper seeds their random generators, so both sides start from the same model and draw the same batches.

The first call creates an environment with Flower, torch and TensorFlow in .bench/baselines.
"""

import argparse
import itertools
import os
import subprocess
import sys
import sysconfig
from pathlib import Path

from bench.peers.environment import ENVIRONMENT, PeerError, ensure_environment
from bench.support.machine import format_machine, get_machine

FOLDER = Path(__file__).resolve().parent
NAMES = ("fedprox", "fedavgm", "fedbn")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("checkout", type=Path, help="the folder of Flower's repository")
    parser.add_argument("--only", choices=NAMES, action="append")
    parser.add_argument("--side", choices=("flower", "chain"), action="append", help="default: both")
    parser.add_argument("--seeds", type=int, nargs="+", default=[0], help="both sides draw the same random numbers")
    parser.add_argument("--options", default="", help="further options for flobc run, such as '--preset fedavg'")
    options = parser.parse_args()

    folders = [options.checkout.resolve() / "baselines" / name for name in options.only or NAMES]
    for folder in folders:
        if not folder.is_dir():
            raise SystemExit(f"There is no folder {folder}; give the folder of Flower's repository.")

    try:
        python = ensure_environment(ENVIRONMENT.with_name("baselines"), FOLDER / "requirements.txt")
    except PeerError as error:
        raise SystemExit(str(error)) from error

    # FLoBC's own dependencies come last on the search path, also in the processes that Flower starts.
    packages = sysconfig.get_path("purelib", vars={"base": str(python.parents[1])})
    Path(packages, "flobc.pth").write_text(f"{FOLDER.parents[1]}\n{sysconfig.get_path('purelib')}\n", encoding="utf-8")
    environment = os.environ | {"PATH": f"{python.parent}{os.pathsep}{os.environ['PATH']}"}

    print(format_machine(get_machine()), flush=True)
    for folder in folders:
        for seed, side in itertools.product(options.seeds, options.side or ["flower", "chain"]):
            command = [python, "-m", "bench.flower_baselines.runs", folder, side, str(seed), *options.options.split()]
            if subprocess.run(command, env=environment, check=False).returncode:
                return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
