"""Time FLoBC's aggregation rules on 64 updates with 1.2 M parameters each, and print one JSON object.

Its keys end with ``_s`` (median seconds) or ``_s_min`` (fastest repeat).
"""

import argparse
import json
import statistics
import time
from collections.abc import Callable
from functools import partial

from bench.support import arrays
from flobc.numerics.aggregation.rules import apply_rule
from flobc.numerics.codecs.chunking import encode_update
from flobc.numerics.codecs.quantization import INT16
from flobc.numerics.flat_vectors import Layout, check_model
from flobc.numerics.shares import RuleSpec

CHUNK_SIZE = 1 << 17
TRIM_PPM = int(arrays.TRIM_SHARE * 1_000_000)
RULES = ("weighted_mean", "median", "trimmed_mean", "krum")

Calls = dict[str, Callable[[], object]]
Report = dict[str, float]


def time_in_turns(calls: Calls, repeats: int) -> Report:
    """Call each function once to warm up. Then time all functions in turn, ``repeats`` times."""
    times_s: dict[str, list[float]] = {key: [] for key in calls}
    for turn in range(repeats + 1):
        for key, call in calls.items():
            start = time.perf_counter()
            call()
            if turn:
                times_s[key].append(time.perf_counter() - start)

    report: Report = {}
    for key, values in times_s.items():
        report[key] = statistics.median(values)
        report[f"{key}_min"] = min(values)
    return report


def build_calls() -> Calls:
    """Return a call of each rule, all on the same updates."""
    layout = Layout.uniform(arrays.PARAMETERS)
    model = check_model(arrays.build_weights(), layout)
    updates = list(arrays.build_updates())
    examples = arrays.build_num_examples()

    apply = partial(
        apply_rule,
        layout=layout,
        weights=[2**20 * count // sum(examples) for count in examples],
        discounts=[65536] * arrays.CLIENTS,
        norms=[encode_update(update, layout, INT16, CHUNK_SIZE).norm for update in updates],
    )
    specs = [RuleSpec(name, trim_ppm=TRIM_PPM, byzantine=arrays.BYZANTINE) for name in RULES]
    return {f"{spec.name}_s": partial(apply, spec, model, updates) for spec in specs}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--json", action="store_true", help="accepted for symmetry; the output is JSON")
    parser.add_argument("--repeats", type=int, default=5)
    options = parser.parse_args()
    print(json.dumps(time_in_turns(build_calls(), options.repeats)))


if __name__ == "__main__":
    main()
