"""CHAIN-37, CHAIN-38: an auditor has only a model's folder. The forger also rewrites the manifest's list of files."""

import json
import shutil
from contextlib import closing
from pathlib import Path

import numpy as np
import pytest
from safetensors.numpy import save_file

from flobc.chain.privacy_spent import read_spending
from flobc.chain.readers import open_chain
from flobc.cli.main import main
from flobc.errors import DataError, VerificationError
from flobc.learning.frameworks.tensor_files import TensorReport, compare_tensors
from flobc.learning.task_api.model_files import compute_file_digest
from flobc.learning.task_api.task import compute_tensor_digest
from flobc.model_export.export import export_folder
from flobc.model_export.proof import hash_files, verify_model
from flobc.protocol.genesis import ModelSpec, TensorSpec
from tests.support.small_chain import flip_byte

CHAINS = Path(__file__).parents[2] / "chains"


def export(name, out, height=None):
    with closing(open_chain(CHAINS / f"{name}.flobc.zip")) as reader:
        export_folder(reader, out, height)
    return out


@pytest.fixture(scope="module")
def genuine(tmp_path_factory):
    return export("reconfiguration", tmp_path_factory.mktemp("proof") / "model")


@pytest.fixture
def folder(genuine, tmp_path):
    return shutil.copytree(genuine, tmp_path / "model")


def rewrite_manifest(folder, **changes):
    manifest = json.loads((folder / "flobc.json").read_text())
    (folder / "flobc.json").write_text(json.dumps(manifest | {"files": hash_files(folder)} | changes))


def test_the_command_accepts_only_the_expected_chain(genuine, capsys):
    chain = json.loads((genuine / "flobc.json").read_text())["chain"]
    assert main(["verify", str(genuine), "--chain-id", chain]) == 0
    output = capsys.readouterr()
    assert all(words in output.out for words in ("by size", "reconfigured", "no differential privacy", "README.md"))
    assert main(["verify", str(genuine)]) == 0
    assert "Anyone can make a chain" in capsys.readouterr().err
    assert main(["verify", str(genuine), "--chain-id", "ab" * 32]) == 3
    assert main(["verify", str(genuine), "--full"]) == 2


def test_epsilon_is_right_or_absent(tmp_path):
    folder = export("private", tmp_path / "last")
    with closing(open_chain(CHAINS / "private.flobc.zip")) as reader:
        assert verify_model(folder).history.epsilon == max(read_spending(reader).values())
    assert verify_model(export("private", tmp_path / "first", 0)).history.epsilon == 0
    (folder / "flobc.blocks").write_bytes(b"")
    rewrite_manifest(folder)
    assert verify_model(folder).history.epsilon is None


@pytest.mark.parametrize(
    ("file", "offset", "named"),
    [
        ("model.safetensors", -4, "the tensor '.*' in model.safetensors"),
        ("model.safetensors", 8, "model.safetensors is damaged"),
        ("flobc.vector", 0, "flobc.vector is not"),
        ("flobc.blocks", 50, "seal"),
        ("flobc.blocks", 0, "flobc.blocks is damaged"),
        ("genesis", 7, "chain"),
    ],
)
def test_invalid_byte(folder, file, offset, named):
    flip_byte(folder / file, offset)
    rewrite_manifest(folder)
    with pytest.raises(VerificationError, match=named):
        verify_model(folder)


@pytest.mark.parametrize(
    ("changes", "named"),
    [
        ({"certificate": []}, "0 seals"),
        ({"reconfigurations": []}, "CHAIN-17"),
        ({"task": "other"}, "field task"),
        ({"header": 7}, "damaged"),
        ({"files": {}}, "was added"),
        ({"has_converted_tensors": True}, "cannot be compared"),
    ],
)
def test_invalid_manifest(folder, changes, named):
    rewrite_manifest(folder, **changes)
    with pytest.raises(VerificationError, match=named):
        verify_model(folder)


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("pytorch_model.bin", ""),
        ("model.fp16.safetensors", ""),
        ("chat_template.jinja", ""),
        ("model.safetensors.index.json", '{"weight_map": {"a": ".other"}}'),
        ("config.json", '{"transformers_weights": ".other"}'),
    ],
)
def test_invalid_added_file(folder, name, text):
    (folder / name).write_text(text)
    rewrite_manifest(folder)
    with pytest.raises(VerificationError, match=name):
        verify_model(folder)


@pytest.mark.parametrize("name", ["base/model.safetensors", "adapter_model.safetensors"])
def test_invalid_place_of_a_full_model(folder, name):
    (folder / "base").mkdir()
    (folder / "model.safetensors").rename(folder / name)
    rewrite_manifest(folder)
    with pytest.raises(VerificationError, match=name):
        verify_model(folder)


def test_an_adapters_digest_covers_the_revision_of_its_base(tmp_path):
    file = tmp_path / "adapter_config.json"
    file.write_text('{"revision": "a"}')
    first = compute_file_digest(file)
    file.write_text('{"revision": "b"}')
    assert compute_file_digest(file) != first


def test_invalid_link(folder, genuine):
    (folder / "more").symlink_to(genuine)
    with pytest.raises(VerificationError, match="'more' is a symbolic link"):
        verify_model(folder)


def test_invalid_exchanged_changed_or_missing_tensors(tmp_path):
    vector = np.float32([0.1, 0.2, 0.3, 0.4])
    base = np.arange(3)
    frozen = TensorSpec("base", (3,), "int64", "frozen", compute_tensor_digest("int64", (3,), base.tobytes()))
    spec = ModelSpec((*(TensorSpec(name, (2,), "float16", "train") for name in "ab"), frozen), 4, 4)
    a, b = vector.astype(np.float16).reshape(2, 2)

    def compare(**tensors):
        save_file(tensors, tmp_path / "model.safetensors")
        return compare_tensors(tmp_path, spec, vector)

    assert compare(a=a, b=b, base=base) == TensorReport(3, (), ())
    assert compare(a=a, b=b, tied=a) == TensorReport(3, ("tied",), ("base",))
    for name, forged in (("a", b), ("base", base + 1), ("b", b.reshape(1, 2)), ("more", a + b)):
        with pytest.raises(DataError, match=f"tensor '{name}' in"):
            compare(**{"a": a, "b": b, name: forged})
    with pytest.raises(DataError, match="'b' is missing"):
        compare(a=a, renamed=b)


@pytest.mark.slow
@pytest.mark.parametrize("dtype", ["bfloat16", "float16", "float64", "int64", "bool", "complex64"])
def test_values_are_rounded_as_torch_does(tmp_path, dtype):
    torch = pytest.importorskip("torch")
    vector = np.float32([1 + 2**-8, 1 + 3 * 2**-8, -2.7, 0, 1e-40, 0.1])  # the first two are ties in bfloat16
    values = torch.from_numpy(vector).view(3, 2)
    tensor = torch.view_as_complex(values) if dtype == "complex64" else values.to(getattr(torch, dtype))
    pytest.importorskip("safetensors.torch").save_file({"a": tensor}, tmp_path / "model.safetensors")
    assert compare_tensors(tmp_path, ModelSpec((TensorSpec("a", (3, 2), dtype, "train"),), 6, 6), vector).checked == 1
