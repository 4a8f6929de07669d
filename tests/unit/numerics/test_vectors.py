"""The published vectors, read as another implementation would read them."""

import json
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
from blake3 import blake3

from flobc.errors import PayloadFault
from flobc.numerics.aggregation.rules import apply_rule
from flobc.numerics.codecs.chunking import decode_update, encode_update
from flobc.numerics.codecs.registry import get_codec
from flobc.numerics.codecs.steps import StepCoding
from flobc.numerics.flat_vectors import Layout
from flobc.numerics.shares import RuleSpec, Shares

FOLDER = Path(__file__).parents[2] / "vectors"
CODECS = json.loads((FOLDER / "codecs.json").read_text(encoding="utf-8"))
AGGREGATION = json.loads((FOLDER / "aggregation.json").read_text(encoding="utf-8"))
STEPS = json.loads((FOLDER / "steps.json").read_text(encoding="utf-8"))


def read_floats(text):
    return np.frombuffer(bytes.fromhex(text), "<f4")


@pytest.mark.parametrize("case", CODECS["valid"], ids=lambda case: f"{case['codec']}-{case['input']}")
def test_codecs(case):
    """AGG-8 to AGG-15."""
    delta = read_floats(case["float32"])
    size = len(delta)
    layout = Layout(case["trained"], size, size)
    encoded = encode_update(delta, layout, get_codec(case["codec"]), size, residual=np.zeros(size, np.float32))
    assert encoded.chunks[0].hex() == case["chunk"]
    assert encoded.residual.astype("<f4").tobytes().hex() == case["residual"]
    decoded = decode_update([bytes.fromhex(case["chunk"])], layout, get_codec(case["codec"]), size)
    assert decoded.update.tolist() == read_floats(case["update"]).tolist()
    assert decoded.norm == case["norm"]


@pytest.mark.parametrize("case", CODECS["invalid"], ids=lambda case: f"{case['codec']}-{case['why']}")
def test_invalid_chunks(case):
    """AGG-2, AGG-10, AGG-13."""
    count = case["count"]
    with pytest.raises(PayloadFault) as fault:
        decode_update([bytes.fromhex(case["chunk"])], Layout.uniform(count), get_codec(case["codec"]), count)
    assert fault.value.code == case["fault"]


@pytest.mark.parametrize("case", AGGREGATION["cases"], ids=lambda case: f"{case['rule']['name']}-{case['case']}")
def test_aggregation(case):
    """AGG-5 to AGG-32."""
    result = apply_rule(
        RuleSpec(**case["rule"]),
        read_floats(AGGREGATION["model"]),
        [read_floats(update) for update in AGGREGATION["updates"]],
        weights=case["weights"],
        discounts=case["discounts"],
        norms=AGGREGATION["norms"],
        keys=[bytes.fromhex(key) for key in AGGREGATION["keys"]],
        layout=Layout(**AGGREGATION["layout"]),
    )
    assert result.model.tolist() == read_floats(case["model"]).tolist()
    assert result.shares == Shares(case["rule_used"], tuple(case["shares"]), tuple(case["treatments"]))


@pytest.mark.parametrize("case", STEPS["cases"], ids=lambda case: f"{case['codec']}-{case['head']}")
def test_steps(case):
    """AGG-35, AGG-50, AGG-51, AGG-52."""
    layout = Layout(**STEPS["layout"] | {"head": case["head"]})
    coding = StepCoding(layout, get_codec(case["codec"], case["density_shift"]), layout.size)
    model = read_floats(STEPS["model"])
    residual = None
    for expected in case["steps"]:
        step, residual = coding.encode(read_floats(expected["target"]).copy(), model, residual)
        assert (step.hex(), blake3(step).hexdigest()) == (expected["step"], expected["digest"])
        assert (None if residual is None else residual.tobytes().hex()) == expected["residual"]
        model = coding.apply(model, step)
        assert model.tobytes().hex() == expected["model"]


@pytest.mark.slow
def test_files_are_what_the_script_gives():
    command = [sys.executable, str(FOLDER / "make_numerics.py"), "--check"]
    assert subprocess.run(command, check=False).returncode == 0
