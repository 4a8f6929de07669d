"""Write the language-neutral vectors of spec/AGG.md: codecs, aggregation rules, server optimisers and steps.

Usage: python tests/vectors/make_numerics.py [--check]
With --check nothing is written; the exit code is 1 when a file differs from what the code gives.
"""

import argparse
import json
import sys
from dataclasses import asdict, replace
from pathlib import Path

import numpy as np

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parents[1]))

from flobc.errors import PayloadFault  # noqa: E402
from flobc.numerics.aggregation.rules import apply_rule  # noqa: E402
from flobc.numerics.codecs.chunking import decode_update, encode_update  # noqa: E402
from flobc.numerics.codecs.registry import CODEC_NAMES, get_codec  # noqa: E402
from flobc.numerics.codecs.steps import StepCoding  # noqa: E402
from flobc.numerics.flat_vectors import Layout, build_candidate  # noqa: E402
from flobc.numerics.server_optimizers import Moments, OptimizerSpec, apply_optimizer  # noqa: E402
from flobc.numerics.shares import RuleSpec  # noqa: E402
from flobc.protocol.merkle import compute_step_digest  # noqa: E402

# values, and how many of them are learnt parameters; the others are running statistics
CODEC_INPUTS = {
    "zeros": ([0.0, 0.0, -0.0], 3),
    "small": ([3e-6, -3e-6, 6e-8, 2.98e-8, -8.95e-8], 5),
    "ties": ([0.00390625 + 2.0**-23, 0.00390625 + 3 * 2.0**-24, -0.01], 3),
    "large": ([6.4e9, -6.4e9, 0.5, -0.001], 4),
    "nearly nothing": ([2.0**-96, -(2.0**-97)], 2),
    "some zeros": ([0.0, 0.5, -0.0, -0.375, 0.001, 0.0], 6),
    "one outlier": ([1e-5] * 70 + [40.0], 71),
    "two blocks": ([0.002] * 256 + [1.5, -0.25, 0.0078125], 259),
    "running statistics": ([0.25, -0.125, 9000.0, 6.4e9, 0.01], 2),
}
INVALID_CHUNKS = [
    ("int16", 2, "01000200008e00", "a byte too many"),
    ("int16", 2, "00400040ff", "exponent 255"),
    ("int16", 2, "0040004020", "exponent 32"),
    ("int16", 2, "008000008e", "mantissa -32768"),
    ("int16", 2, "ff3f00008e", "a shorter form exists"),
    ("int16", 2, "0040000000", "exponent 0 and a number"),
    ("sign", 4, "0000803f1100", "an unused bit among the levels"),
    ("sign", 4, "003f803f0110", "an unused bit among the signs"),
    ("sign", 4, "000000000100", "a high coordinate without a level"),
    ("sign", 4, "0000803f0102", "a negative 0"),
    ("sign", 4, "003f803f0f00", "an unused low level"),
    ("sign", 4, "803f00000000", "only the low level"),
    ("sign", 4, "803f803f0100", "equal levels"),
    ("sign", 4, "0000007f0100", "level 2^127"),
    ("sign", 4, "0000ff0f0100", "a level below 2^-95"),
    ("sign", 4, "000080bf0100", "a negative level"),
    ("sparse", 16, "0000803f0300", "two entries in one slot"),
    ("sparse", 16, "0000803f0210", "position 16"),
    ("sparse", 32, "0000803f035304", "positions 1 and 3 the other way round"),
    ("sparse", 16, "0000803f0150", "an unused bit"),
    ("sparse", 16, "003f803f0110", "an unused low level"),
    ("sparse", 16, "803f00000100", "only the low level"),
    ("sparse", 32, "803f803f034104", "equal levels"),
    ("sparse", 16, "0000007f0110", "level 2^127"),
    ("sparse", 16, "0000ff0f0110", "a level below 2^-95"),
    ("sparse", 16, "000080bf0110", "a negative level"),
    ("float32", 1, "0000c07f", "NaN"),
    ("float32", 1, "000080ff", "minus infinity"),
    ("float32", 1, "0000007f", "2^127"),
    ("float32", 1, "ffff7f00", "a subnormal number"),
]
MODEL = [0.0, 1.0, -70000.0, 0.015625, 4000.0, 0.5]
TRAINED = 3
SIGNED = 5
UPDATES = [
    [0.001, 50.0, -0.5, 2.0**-20, 7000.0, -0.125],
    [0.00101, 60.0, -0.6, -(2.0**-20), -7.0, -0.75],
    [0.00099, 70.0, -0.7, 0.012345, 8.0, -0.8],
    [64000.0, -64000.0, 64000.0, -5.0, 123456.0, -0.9],
    [0.001, 55.0, -0.55, 2.0**-20, 9.0, -1.0],
]
SETTINGS = {
    "equal weights": ([209715] * 5, [65536] * 5),
    "weights": ([300000, 200000, 100000, 50000, 0], [65536] * 5),
    "discounts": ([200000, 200000, 200000, 200000, 200000], [65536, 65536, 32768, 1, 0]),
}
RULES = [
    {"name": "weighted_mean"},
    {"name": "median"},
    {"name": "trimmed_mean", "trim_ppm": 250_000},
    {"name": "krum", "byzantine": 1},
    {"name": "multi_krum", "byzantine": 0, "selected": 2},
    {"name": "krum", "byzantine": 2},
    {"name": "geometric_median"},
    {"name": "centered_clipping"},
    {"name": "norm_clip"},
    {"name": "excess_filter", "byzantine": 1},
]


def build_codecs() -> dict[str, object]:
    """One chunk per input and codec; and chunks that must be refused."""
    valid = []
    for label, (values, trained) in CODEC_INPUTS.items():
        delta = np.array(values, np.float32)
        layout = Layout(trained, len(values), len(values))
        for codec in CODEC_NAMES:
            zero = np.zeros(len(delta), np.float32)
            encoded = encode_update(delta, layout, get_codec(codec), len(delta), residual=zero)
            assert encoded.residual is not None
            valid.append(
                {
                    "input": label,
                    "codec": codec,
                    "trained": trained,
                    "float32": encode_floats(delta),
                    "chunk": encoded.chunks[0].hex(),
                    "update": encode_floats(decode_update(encoded.chunks, layout, get_codec(codec), len(delta)).update),
                    "norm": encoded.norm,
                    "residual": encode_floats(encoded.residual),
                }
            )

    invalid = []
    for codec, count, data, why in INVALID_CHUNKS:
        try:
            decode_update([bytes.fromhex(data)], Layout.uniform(count), get_codec(codec), count)
        except PayloadFault as fault:
            invalid.append({"codec": codec, "count": count, "chunk": data, "why": why, "fault": fault.code})
        else:
            raise SystemExit(f"{codec} chunk {data} should be refused ({why}) and was not.")
    return {"spec": "AGG-8 to AGG-18", "valid": valid, "invalid": invalid}


def encode_floats(values: np.ndarray) -> str:
    return values.astype("<f4").tobytes().hex()


def build_aggregation() -> dict[str, object]:
    """Every rule on the same updates under three sets of weights and discounts."""
    updates = np.array(UPDATES, np.float32)
    layout = Layout(TRAINED, SIGNED, len(MODEL))
    norms = [encode_update(update, layout, get_codec("float32"), layout.size).norm for update in updates]
    keys = [bytes([9 - i]) * 32 for i in range(len(UPDATES))]

    cases = []
    for label, (weights, discounts) in SETTINGS.items():
        for parameters in RULES:
            result = apply_rule(
                RuleSpec(**parameters),
                np.array(MODEL, np.float32),
                updates,
                weights=weights,
                discounts=discounts,
                norms=norms,
                keys=keys,
                layout=layout,
            )
            cases.append(
                {
                    "case": label,
                    "rule": parameters,
                    "weights": weights,
                    "discounts": discounts,
                    "rule_used": result.shares.rule_used,
                    "shares": list(result.shares.values),
                    "treatments": list(result.shares.treatments),
                    "model": encode_floats(result.model),
                }
            )

    return {
        "spec": "AGG-5 to AGG-32",
        "layout": {"trained": TRAINED, "signed": SIGNED, "size": len(MODEL)},
        "model": encode_floats(np.array(MODEL, np.float32)),
        "updates": [encode_floats(update) for update in updates],
        "norms": norms,
        "keys": [key.hex() for key in keys],
        "cases": cases,
    }


def build_optimizers() -> dict[str, object]:
    """Every server optimiser for as many steps as there are updates. ``plain`` is the model that a rule has given."""
    layout = Layout(TRAINED, SIGNED, len(MODEL))
    cases = []
    variants = [(name, formula) for name in ("adam", "yogi") for formula in ("reddi", "flower", "kingma")]
    for name, formula in [("momentum", "reddi"), ("nesterov", "reddi"), *variants]:
        optimizer = OptimizerSpec(name, 0.7, 0.9, 0.99, 0.001, formula)
        parent = np.array(MODEL, np.float32)
        moments = Moments()
        steps = []
        for update in UPDATES:
            plain = build_candidate(parent, np.array(update, np.float32), layout)
            model = plain.copy()
            moments = apply_optimizer(optimizer, parent, model, moments, layout)
            vectors = [encode_floats(vector) for vector in moments.vectors]
            steps.append({"plain": encode_floats(plain), "model": encode_floats(model), "moments": vectors})
            parent = model
        cases.append({"optimizer": asdict(optimizer), "steps": steps})
    model = encode_floats(np.array(MODEL, np.float32))
    return {"spec": "AGG-40 to AGG-44", "layout": asdict(layout), "model": model, "cases": cases}


def build_steps() -> dict[str, object]:
    """Each codec for as many steps as there are updates. The target is the model plus the update."""
    layout = Layout(TRAINED, SIGNED, len(MODEL))
    without_head = [(name, 0) for name in CODEC_NAMES]

    cases = []
    for name, head in [*without_head, ("sign", 2)]:
        coding = StepCoding(replace(layout, head=head), get_codec(name, 1), layout.size)
        model = np.array(MODEL, np.float32)
        residual = None
        steps = []
        for update in UPDATES:
            target = build_candidate(model, np.array(update, np.float32), layout)
            step, residual = coding.encode(target.copy(), model, residual)
            model = coding.apply(model, step)
            steps.append(
                {
                    "target": encode_floats(target),
                    "step": step.hex(),
                    "digest": compute_step_digest(step).hex(),
                    "model": encode_floats(model),
                    "residual": None if residual is None else encode_floats(residual),
                }
            )
        cases.append({"codec": name, "density_shift": 1, "head": head, "steps": steps})

    first = encode_floats(np.array(MODEL, np.float32))
    return {"spec": "AGG-35 and AGG-50 to AGG-52", "layout": asdict(layout), "model": first, "cases": cases}


def render(document: dict[str, object]) -> str:
    """Give JSON with one entry a line, so that a change shows as the lines it changed."""
    lines = []
    for name, value in document.items():
        if isinstance(value, list) and value and isinstance(value[0], dict):
            entries = ",\n    ".join(json.dumps(entry) for entry in value)
            lines.append(f'  "{name}": [\n    {entries}\n  ]')
        else:
            lines.append(f'  "{name}": {json.dumps(value)}')
    return "{\n" + ",\n".join(lines) + "\n}\n"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--check", action="store_true", help="compare instead of writing")
    options = parser.parse_args()

    documents = {
        "codecs.json": build_codecs(),
        "aggregation.json": build_aggregation(),
        "optimizers.json": build_optimizers(),
        "steps.json": build_steps(),
    }

    differing = []
    for name, document in documents.items():
        path = HERE / name
        text = render(document)
        if not options.check:
            path.write_text(text, encoding="utf-8")
        elif not path.exists() or path.read_text(encoding="utf-8") != text:
            differing.append(name)

    if differing:
        print(f"{' and '.join(differing)} differ from what the code gives; see whether the change is meant.")
    return 1 if differing else 0


if __name__ == "__main__":
    sys.exit(main())
