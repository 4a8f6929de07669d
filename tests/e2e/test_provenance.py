"""Exported models in the formats of other tools, checked by these tools."""

import base64
import json
import subprocess
import sys
from pathlib import Path

import pytest

from flobc.cli.main import main
from tests.support import small_chain as chain


@pytest.fixture(scope="module")
def root(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return chain.build_chain(tmp_path_factory.mktemp("chain") / "run", rounds=2)


def write_key(folder: Path, *, curve: str = "prime256v1") -> Path:
    key = folder / "key.pem"
    subprocess.run(["openssl", "ecparam", "-name", curve, "-genkey", "-noout", "-out", key], check=True)
    subprocess.run(
        ["openssl", "ec", "-in", key, "-pubout", "-out", folder / "public.pem"], check=True, capture_output=True
    )
    return key


def verify(model: Path, public: Path) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "model_signing", "verify", "key", str(model)]
    command += ["--signature", str(model / "model.sig"), "--public_key", str(public)]
    return subprocess.run(command, capture_output=True, text=True, check=False)


@pytest.mark.slow
def test_a_signed_model(root: Path, tmp_path: Path) -> None:
    pytest.importorskip("model_signing")
    out = tmp_path / "model"
    assert main(["model", "export", str(root), "--out", str(out), "--sign", str(write_key(tmp_path)), "--quiet"]) == 0

    actual = verify(out, tmp_path / "public.pem")
    assert actual.returncode == 0, actual.stderr

    envelope = json.loads((out / "model.sig").read_text())["dsseEnvelope"]
    statement = json.loads(base64.b64decode(envelope["payload"]))
    assert statement["subject"][0]["name"] == "model"
    assert "flobc.json" in [item["name"] for item in statement["predicate"]["resources"]]

    chain.flip_byte(out / "model.safetensors", 900)
    assert verify(out, tmp_path / "public.pem").returncode != 0


def test_invalid_signing_without_its_library(
    root: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "model_signing", None)
    capsys.readouterr()
    assert main(["model", "export", str(root), "--out", str(tmp_path / "model"), "--sign", "key.pem", "--quiet"]) == 2
    assert "extra 'provenance'" in capsys.readouterr().err
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("wrong", ["curve", "text", "extension"])
def test_invalid_signing_leaves_nothing(
    wrong: str, root: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    pytest.importorskip("model_signing")
    key = write_key(tmp_path, curve="secp256k1" if wrong == "curve" else "prime256v1")
    if wrong == "text":
        key.write_text("no key")
    out = tmp_path / ("model.safetensors" if wrong == "extension" else "model")

    capsys.readouterr()
    assert main(["model", "export", str(root), "--out", str(out), "--sign", str(key), "--quiet"]) == 2
    assert ("names a file" if wrong == "extension" else "cannot sign a model") in capsys.readouterr().err
    assert {path.name for path in tmp_path.iterdir()} == {"key.pem", "public.pem"}
