"""STUDY-11: three sites consent and train, and an auditor knows only the federation's id."""

import json
import shutil
from contextlib import closing
from dataclasses import replace

import pytest

from flobc.chain.readers import open_chain
from flobc.cli.main import main
from flobc.errors import DataError, VerificationError
from flobc.model_export.export import export_folder
from flobc.model_export.proof import verify_model
from flobc.protocol.configuration import get_first_configuration
from flobc.study_proof.documents import encode_document
from flobc.study_proof.proof import validate_configuration
from tests.support.small_chain import flip_byte
from tests.support.studies import (
    CARDS,
    FEDERATION,
    NAMES,
    Sites,
    build_proposal,
)
from tests.support.study_chain import export_study


@pytest.fixture(scope="module")
def models(tmp_path_factory):
    """The folders of heights 2 and 3 of a study with 2 rounds."""
    root = tmp_path_factory.mktemp("study")
    export_study(root / "chain.zip", 3, rounds=2)
    with closing(open_chain(root / "chain.zip")) as reader:
        for height in (2, 3):
            export_folder(reader, root / str(height), height)
    return root


@pytest.fixture
def folder(models, tmp_path):
    return shutil.copytree(models / "2", tmp_path / "model")


def require_refused(folder, words):
    with pytest.raises(VerificationError, match=words):
        verify_model(folder, federation_id=FEDERATION.id)


def test_a_model_verifies_by_names(folder, capsys):
    assert main(["verify", str(folder), "--federation", FEDERATION.id.hex(), "--json"]) == 0
    answer = json.loads(capsys.readouterr().out)
    assert answer["study"]["consented"] == list(NAMES[:3])
    assert {item["name"]: item["rounds"] for item in answer["trainers"]} == dict.fromkeys(NAMES[:3], 2)
    assert [row["site"] for row in answer["site_table"]["rows"] if row["validation_loss"]] == list(NAMES[:3])
    assert answer["warnings"] == []
    assert main(["verify", str(folder), "--federation", "ab" * 32]) == 3


def test_invalid_code_or_consent(folder):
    flip_byte(folder / "study" / "task.py", 0)
    require_refused(folder, "task.py' is not the code")
    file = folder / "study.json"
    text = file.read_text()
    consent = next(item["body"] for item in json.loads(text)["consents"] if item["site"] == CARDS["south"].key.hex())
    for old, new, words in (
        (consent, f"{consent[:-1]}1", "consent of south"),
        (b"must not".hex(), b"must now".hex(), "its code and settings"),
        ('"south"', '"mouth"', "not the expected"),
        (CARDS["south"].key.hex(), "00", "damaged"),
    ):
        file.write_text(text.replace(old, new))
        require_refused(folder, words)
    file.unlink()
    require_refused(folder, "no study.json")


def test_invalid_use_of_consents(models, folder):
    require_refused(models / "3", "rounds up to 2")
    sites = Sites()
    sites.propose(build_proposal(), NAMES)
    study = sites.conclude().started
    (folder / "study.json").write_bytes(encode_document(sites.states["south"].participations[0].proof))
    require_refused(folder, "another chain")
    first = get_first_configuration(study.genesis)
    validate_configuration(study, replace(first, validators=first.validators[1:]))
    for change in ({"training": "{}"}, {"validators": first.validators[:1]}, {"validators": study.genesis.trainers}):
        with pytest.raises(DataError):
            validate_configuration(study, replace(first, **change))
