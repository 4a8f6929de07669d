"""A threshold, ONNX and MLflow's folder. The hospitals' tutorial also starts MLflow's server."""

import json
import shutil
from contextlib import chdir
from datetime import date, datetime
from pathlib import Path

import numpy as np
import onnxruntime
import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st
from PIL import Image

from flobc import DataSource, VerificationError, get_task, load_model, verify
from flobc.cli.main import main
from flobc.learning.tasks.exported_model import ExportedModel
from flobc.learning.tasks.thresholds import choose_threshold
from tests.support.pretrained import write_stripes
from tests.support.small_chain import build_chain
from tests.support.ward_table import build_rows, score_with_torch, write_rows

ROWS = build_rows(200, seed=2)
ODD_ROWS = [
    ROWS[0] | {"sex": "w", "crp": "1e6"},
    ROWS[0] | {"sex": "NA", "admitted": ""},
    ROWS[0] | {"sex": "Unknown", "arrival": ""},
    ROWS[0] | {"sex": "x", "ward": "04"},
]


@pytest.fixture(scope="module")
def served(ward, tmp_path_factory):
    folder = tmp_path_factory.mktemp("served") / "model"
    with chdir(ward):
        assert main(f"model export run --out {folder} --sensitivity 0.95 --onnx --mlflow --quiet".split()) == 0
    return folder


def feed(rows):
    """Return the inputs that the docs describe."""
    numbers = {
        "age": float,
        "crp": lambda cell: 5 if cell == "<10" else float(cell),
        "dose": float,
        "admitted": lambda cell: (datetime.strptime(cell, "%d/%m/%Y").date() - date(1970, 1, 1)).days,
        "arrival": lambda cell: int(cell[:-3]) + int(cell[-2:]) / 60,
    }
    inputs = {name: np.array([row[name] for row in rows], object) for name in ("sex", "ward", "smoker")}
    for name, read in numbers.items():
        inputs[name] = np.array([read(row[name]) if row[name] else np.nan for row in rows], np.float64)
    return inputs


def test_onnx_encodes_every_kind_of_column_and_applies_the_threshold(served):
    model = load_model(served)
    expected = model.predict(ROWS + ODD_ROWS)
    session = onnxruntime.InferenceSession(served.with_suffix(".onnx"))
    classes, probabilities = session.run(["prediction", "probabilities"], feed(ROWS + ODD_ROWS))
    np.testing.assert_allclose(probabilities.T, list(expected.probabilities.values()), atol=1e-6)
    assert classes.tolist() == expected.values.tolist()
    assert (classes == "yes").sum() > (probabilities[:, 1] > 0.5).sum()

    metadata = session.get_modelmeta().custom_metadata_map
    assert (metadata["chain"], metadata["model_digest"]) == (model.chain, model.digest)
    assert json.loads(metadata["threshold"])["probability"] == model.threshold.probability


def test_the_threshold_finds_the_wanted_share_of_the_validation_events(ward, served, capsys):
    model = load_model(served)
    splits = get_task("data:ward.csv?label=died&schema=schema.json").load(DataSource(ward))
    risks = ExportedModel(served).score_rows(splits.validation.features).softmax(1)[:, 1].numpy()
    found = risks[splits.validation.labels == 1] >= model.threshold.probability
    assert found.mean() >= 0.95 > (found.sum() - 1) / len(found)
    card = (served / "README.md").read_text()
    assert f"validation data: sensitivity {found.mean():.4f} ({found.sum()} of {len(found)})" in card
    assert "On the test data: sensitivity" in card

    assert main(["verify", str(served)]) == 0
    assert "the owner's choice, which the chain does not certify" in capsys.readouterr().out
    assert "threshold" in verify(served).files.unchecked["flobc.json"]
    # Earlier releases would ignore the threshold, so they must refuse this folder, but no other.
    assert [json.loads((each / "flobc.json").read_text())["version"] for each in (served, ward / "model")] == [2, 1]


def test_predict_and_evaluate_apply_the_threshold(served, tmp_path, capsys):
    file = write_rows(tmp_path / "new.csv", ROWS)
    assert main(["model", "predict", str(served), str(file), "--json"]) == 0
    data = json.loads(capsys.readouterr().out)
    is_alarm = np.array(data["probabilities"]["yes"]) >= load_model(served).threshold.probability
    assert data["predictions"] == np.where(is_alarm, "yes", "no").tolist()

    assert main(["model", "evaluate", str(served), "--data", str(file)]) == 0
    is_event = np.array([row["died"] == "yes" for row in ROWS])
    assert f"({is_alarm[is_event].sum()} of {is_event.sum()}), specificity" in capsys.readouterr().out


def test_a_chain_without_its_data_gets_a_threshold_from_other_rows(ward, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    shutil.copy(ward / "schema.json", tmp_path)
    assert main(["chain", "export", str(ward / "run"), "--out", "chain.flobc.zip"]) == 0
    command = ["model", "export", "chain.flobc.zip", "--out", "model", "--sensitivity", "1"]
    assert main(command) == 2
    assert "name labelled data with --validation-data" in capsys.readouterr().err

    assert main([*command, "--validation-data", str(write_rows(tmp_path / "new.csv", ROWS))]) == 0
    assert set(load_model("model").predict([row for row in ROWS if row["died"] == "yes"]).values) == {"yes"}


def test_an_exported_folder_gets_another_threshold_from_its_own_held_out_rows(ward, served, tmp_path, capsys):
    def export(source, name, share):
        options = f"--out {tmp_path / name} --sensitivity {share} --validation-data {ward / 'ward.csv'} --onnx"
        assert main(["model", "export", str(source), *options.split()]) == 0
        assert verify(tmp_path / name).verdict.state == "genuine"
        return load_model(tmp_path / name).threshold

    assert export(served, "higher", 0.5).probability > load_model(served).threshold.probability
    assert "ward.csv trained this model, so only its validation examples are used" in capsys.readouterr().err
    assert (tmp_path / "higher.onnx").is_file()
    assert export(tmp_path / "higher", "again", 0.95) == load_model(served).threshold
    assert (tmp_path / "again/README.md").read_text() == (served / "README.md").read_text()


@given(st.lists(st.tuples(st.floats(1e-9, 1), st.booleans())), st.floats(1e-9, 1), st.floats(0.01, 1))
def test_a_threshold_keeps_its_sensitivity_after_rounding(examples, event_risk, sensitivity):
    risks, is_event = map(np.array, zip(*examples, (event_risk, True), strict=True))
    threshold = choose_threshold("yes", risks, is_event, sensitivity).probability
    assert (risks[is_event] * (1 - 5e-6) >= threshold).mean() >= sensitivity - 1e-9
    lowest_found = risks[risks >= threshold].min()
    assert (risks[is_event] > lowest_found * (1 + 1e-4)).mean() < sensitivity


@pytest.mark.parametrize("damage", [{"probability": 2}, {"probability": "0.1"}, {"event": "maybe"}, {"more": 1}])
def test_invalid_threshold_in_the_manifest(served, tmp_path, damage):
    """CHAIN-37."""
    file = shutil.copytree(served, tmp_path / "model") / "flobc.json"
    manifest = json.loads(file.read_text())
    file.write_text(json.dumps(manifest | {"threshold": manifest["threshold"] | damage}))
    for read in (load_model, verify):
        with pytest.raises(VerificationError, match="the threshold needs"):
            read(file.parent)


def test_the_mlflow_model_holds_the_verified_folder_and_its_code(served):
    folder = served.with_name("model-mlflow")
    document = yaml.safe_load((folder / "MLmodel").read_text())
    flavor = document["flavors"]["python_function"]
    assert verify(folder / flavor["data"]).chain.hex() == document["metadata"]["chain"]
    assert document["metadata"]["model_digest"] == load_model(served).digest
    assert (folder / flavor["code"] / f"{flavor['loader_module'].replace('.', '/')}.py").is_file()
    assert [column["name"] for column in json.loads(document["signature"]["inputs"])] == list(ROWS[0])[:-1]

    requirements = (folder / "requirements.txt").read_text()
    assert "pyarrow>=" in requirements
    assert not any(name in requirements for name in ("torch", "flobc"))


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("{run} --out m.safetensors --onnx", "--onnx writes a folder"),
        ("{run} --out m.safetensors --sensitivity 0.9", "--sensitivity writes a folder"),
        ("{run} --out m --sensitivity 90", "above 0 and up to 1"),
        ("{run} --out m --validation-data few.csv", "add --sensitivity"),
        ("{run} --out m --sensitivity 0.9 --validation-data few.csv", "but a threshold needs 5"),
        ("{run}/../model --out m --sensitivity 0.9", "name labelled data with --validation-data"),
        ("{run}/../model --out m --onnx --height 1", "takes no --height"),
        ("{run}/../model --out {run}/../model/m --onnx", "would then no longer verify"),
        ("{run} --out taken --onnx", "taken.onnx exists already"),
        ("chain --out m --mlflow", "needs a model that was trained with --data"),
        ("chain --out m --sensitivity 0.9", "needs a model of two classes"),
    ],
)
def test_invalid_requests_write_nothing(ward, tmp_path, monkeypatch, capsys, options, message):
    monkeypatch.chdir(tmp_path)
    write_rows(tmp_path / "few.csv", ROWS[:12])
    (tmp_path / "taken.onnx").touch()
    if options.startswith("chain"):
        build_chain(tmp_path / "chain")
    before = set(tmp_path.iterdir())
    assert main(["model", "export", *options.format(run=ward / "run").split()]) == 2
    assert message in capsys.readouterr().err
    assert set(tmp_path.iterdir()) == before


def export_run(options):
    assert main(f"run {options} --trainers 2 --validators 1 --rounds 1 --dir run --quiet".split()) == 0
    assert main(["model", "export", "run", "--out", "model", "--onnx", "--quiet"]) == 0
    return onnxruntime.InferenceSession("model.onnx")


@pytest.mark.parametrize("options", ["--label days", "--label died --time days"])
def test_numbers_and_hazards_in_onnx(tmp_path, monkeypatch, options):
    """The column is called like the output, which therefore gets another name."""
    monkeypatch.chdir(tmp_path)
    rows = [
        {"prediction": row["dose"], "days": 5 + index * 37 % 101, "died": row["died"]} for index, row in enumerate(ROWS)
    ]
    file = write_rows(tmp_path / "t.csv", rows)
    session = export_run(f"--data t.csv {options}" + " --drop died" * ("died" not in options))

    model = load_model("model")
    scores = score_with_torch(Path("model"), file)[:, 0].numpy()
    label = model.encoding["label"]
    expected = np.exp(scores) if "--time" in options else scores * label["scale"] + label["mean"]
    np.testing.assert_allclose(model.predict(file).values, expected, rtol=1e-6)
    inputs = {"prediction": np.array([float(row["prediction"] or "nan") for row in rows])}
    np.testing.assert_allclose(session.run(["prediction_"], inputs)[0], expected, rtol=1e-6)


@pytest.mark.slow
def test_images_in_onnx(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write_stripes(tmp_path / "images", 20)
    session = export_run("--data images")
    _, height, width, channels = session.get_inputs()[0].shape
    images = [Image.open(file).convert("L" if channels == 1 else "RGB") for file in Path("images").glob("*/0.png")]
    pixels = np.stack([np.asarray(image.resize((width, height))) for image in images])

    expected = load_model("model").predict(list(pixels))
    classes, probabilities = session.run(None, {"images": pixels.reshape(-1, height, width, channels)})
    np.testing.assert_allclose(probabilities.T, list(expected.probabilities.values()), atol=1e-5)
    assert classes.tolist() == expected.values.tolist()
    assert b"flobc/learning" not in Path("model.onnx").read_bytes()
