"""Time a round with secure aggregation, in turn with a default round and with Flower's SecAgg+.

There are ten trainers and 1.2 M parameters, and almost no training. Flower runs twice: with masks between all clients,
as FLoBC has them, and with only four neighbours for each client, which is faster and withstands fewer colluders.
"""

import argparse
import json
import statistics
import subprocess
from functools import partial

from bench.peers.environment import ROOT, ensure_environment
from bench.speed import rounds
from flobc import api
from flobc.chain.machine_info import describe_machine
from flobc.host.process_memory import keep_freed_memory
from flobc.protocol.encoding import encode

FLOWER_ROUNDS = 4
FLOWER_WARM_UP = 2


def time_flobc(options: argparse.Namespace, **changes: bool) -> float:
    """Return the median seconds of a round."""
    return statistics.median(rounds.measure(options, **changes)[0])


def time_flower(options: argparse.Namespace, shares: int) -> float:
    """Return the median seconds of a round in which each client shares masks with ``shares`` - 1 others."""
    sizes = {"clients": options.trainers, "parameters": options.parameters, "shares": shares}
    sizes |= {"rounds": FLOWER_ROUNDS, "warm-up": FLOWER_WARM_UP}
    command = [str(ensure_environment()), "-m", "bench.peers.flower_secure_aggregation"]
    command += [f"--{name}={value}" for name, value in sizes.items()]
    output = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=True).stdout
    return json.loads(output.splitlines()[-1])["round_s"]


def count_bits(options: argparse.Namespace) -> float:
    """Return how many bits for each weight a real masked update has, with its header."""
    result = api.run(rounds.build_settings(options, "default"), secure_aggregation=True, rounds=2)
    header = result.state.head.body.headers[0]
    return 8 * (header.size_bytes + len(encode(header))) / result.state.genesis.model.size


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--passes", type=int, default=3)
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--warm-up", type=int, default=rounds.WARM_UP, help="rounds that do not count")
    parser.add_argument("--parameters", type=int, default=rounds.PARAMETERS)
    parser.add_argument("--trainers", type=int, default=rounds.TRAINERS)
    options = parser.parse_args()

    keep_freed_memory()  # as the command line does
    sides = {
        "FLoBC, secure aggregation": partial(time_flobc, options, secure_aggregation=True),
        "FLoBC, default": partial(time_flobc, options),
        "Flower SecAgg+, all neighbours": partial(time_flower, options, options.trainers),
        "Flower SecAgg+, 4 neighbours": partial(time_flower, options, 5),
    }
    passes = [[measure() for measure in sides.values()] for _ in range(options.passes)]

    medians_s = [statistics.median(column) for column in zip(*passes, strict=True)]
    for name, round_s in zip(sides, medians_s, strict=True):
        print(f"{name:32} {round_s:7.3f} s a round; secure aggregation takes {medians_s[0] / round_s:.2f} of it")
    print(f"A trainer sends {count_bits(options):.3f} bits per weight.\n{describe_machine()}")


if __name__ == "__main__":
    main()
