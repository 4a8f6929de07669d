"""A file far above its limit is refused with one sentence, before it is read."""

import os
import tracemalloc
import zipfile

import pytest

from flobc.cli.main import main
from flobc.host.documents import MAX_DOCUMENT_BYTES
from tests.releases.samples import ALL, unpack_sample

LARGE_BYTES = 600_000_000


def refuse(command, capsys):
    tracemalloc.start()
    try:
        code = main(command.split())
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert code in (2, 3)
    assert peak_bytes < MAX_DOCUMENT_BYTES
    return capsys.readouterr().err.splitlines()[-1]


@pytest.fixture(autouse=True)
def sample(tmp_path, monkeypatch):
    monkeypatch.chdir(unpack_sample(ALL[-1], tmp_path).parent)
    main(["verify", "results"])  # imports are slow while memory is traced


@pytest.mark.parametrize(
    ("name", "command"),
    [
        ("model/flobc.json", "verify model"),
        ("model/flobc.json", "run --task synthetic --start-from model"),
        ("model/genesis", "verify model"),
        ("results/flobc-results.json", "verify results"),
        ("results/study.json", "verify results"),
        ("results/reports/east.json", "verify results"),
        ("results/model/study.json", "verify results/model"),
        ("stored/outcome/flobc.json", "run --data stored/patients.csv --start-from stored/outcome"),
        ("stored/system/system.json", "status stored/system"),
    ],
)
def test_invalid_size_of_a_document(name, command, capsys):
    os.truncate(name, LARGE_BYTES)
    assert f"has {LARGE_BYTES} bytes, more than the" in refuse(command, capsys)


def test_invalid_size_of_a_vector(capsys):
    os.truncate("model/flobc.vector", LARGE_BYTES)
    assert "is not the certified model" in refuse("verify model", capsys)


@pytest.mark.parametrize("command", ["verify", "status"])
def test_invalid_size_of_an_exports_manifest(command, capsys):
    with zipfile.ZipFile("large.zip", "w") as export:
        export.writestr("manifest.json", b" " * (MAX_DOCUMENT_BYTES + 1))
    assert "manifest.json has 67108865 bytes, more than the" in refuse(f"{command} large.zip", capsys)
