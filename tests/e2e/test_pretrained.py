"""Pretrained models without code: from a table of texts or a folder of images to a folder that the usual tools read."""

import csv
import json
import shutil
import stat
from pathlib import Path

import numpy as np
import pytest
import torch

from flobc import DataSource, get_task, run
from flobc.chain.run_directory import load_genesis, load_settings
from flobc.cli.main import main
from flobc.errors import DataError, UsageError
from flobc.model_export.export import export_folder
from flobc.model_export.loaded_model import load_model
from flobc.model_export.proof import verify_model
from tests.support.pretrained import SMALLER, write_bert, write_smaller, write_stripes, write_topics

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.turn(3)]

MINILM = "sentence-transformers/all-MiniLM-L6-v2"


@pytest.fixture(autouse=True)
def _in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def transformers():
    return pytest.importorskip("transformers")


def compute_scores(model, examples):
    with torch.no_grad():
        return model.eval()(
            **{name: torch.from_numpy(np.asarray(array)) for name, array in examples.features.items()}
        ).logits


def test_texts_become_a_pipeline_in_two_commands(transformers, capfd):
    write_topics(Path("topics.csv"))
    options = f"--label topic --partition-by site --model {MINILM} --validators 1 --rounds 2 --workers 1 --dir run"
    assert main(f"run --data topics.csv {options} --steps 10 --json".split()) == 0
    shown = capfd.readouterr()
    summary = json.loads(shown.out)
    assert summary["accuracy_by_height"]["0"] < 0.6
    assert summary["test_accuracy"] > 0.9

    assert main(["model", "export", "run", "--out", "written"]) == 0
    assert not any(word in shown.err + capfd.readouterr().err for word in ("LOAD REPORT", "Loading weights"))

    folder = Path("written").rename("moved")
    answers = transformers.pipeline("text-classification", "moved")(["the judge and the jury", "pasta with cheese"])
    assert [answer["label"] for answer in answers] == ["law", "food"]
    Path("new.csv").write_text("message\nthe judge and the jury\npasta with cheese\n")
    predictions = load_model(folder).predict(Path("new.csv"))
    assert predictions.values.tolist() == ["law", "food"]
    assert predictions.probabilities["law"][0] == pytest.approx(answers[0]["score"], abs=1e-4)
    model = load_model(folder)
    for texts in (["the judge and the jury", "pasta with cheese"], {"message": predictions.inputs["message"]}):
        assert model.predict(texts).probabilities["law"] == pytest.approx(predictions.probabilities["law"])
    assert model.predict("pasta with cheese").values.tolist() == ["food"]
    adapted = pytest.importorskip("peft").AutoPeftModelForSequenceClassification.from_pretrained("moved", num_labels=3)
    tokens = transformers.AutoTokenizer.from_pretrained("moved")("pasta with cheese", return_tensors="pt")
    assert adapted(**tokens).logits.softmax(1).max().item() == pytest.approx(answers[1]["score"], abs=1e-4)

    revision = json.loads((folder / "adapter_config.json").read_text())["revision"]
    card = (folder / "README.md").read_text()
    assert len(revision) == 40
    assert f"`{MINILM}` at revision `{revision}`" in card
    assert card.startswith(f"---\nlibrary_name: transformers\nbase_model: {MINILM}\n")
    for site in summary["sites"]:
        assert f"| {site['site']} | {site['examples']} | {site['loss']:.4f} | {site['accuracy']:.4f} |" in card
    assert "| scoring | joint |" in card
    assert "no differential privacy" in card
    assert {stat.S_IMODE(file.stat().st_mode) for file in folder.iterdir()} == {Path("new.csv").stat().st_mode & 0o777}


@pytest.mark.parametrize("size", ["&size=64", pytest.param("", marks=pytest.mark.soak)], ids=["small", "own size"])
def test_images_are_learnt_on_a_backbone_of_timm(transformers, size):
    images = write_stripes(Path("images"), count=10)
    task = "data:images?model=timm/resnet18.a1_in1k"
    assert get_task(task).load(DataSource()).test.features["pixel_values"].shape[2:] == (224, 224)
    result = run(task=task + size, trainers=1, validators=1, workers=1, rounds=2, steps=8, batch_size=6)

    assert result.test_accuracy > 0.8
    export_folder(result.open_chain(), Path("out"), workload=result.prepared.workload)
    assert not verify_model(Path("out")).tensors.absent

    predictions = load_model(Path("out")).predict(images / "down" / "0.png")
    answer = transformers.pipeline("image-classification", "out")(str(images / "down" / "0.png"))[0]
    assert answer["label"] == predictions.values[0] == "down"
    assert answer["score"] == pytest.approx(predictions.probabilities["down"][0], abs=1e-4)


@pytest.mark.parametrize("is_small", [True, pytest.param(False, marks=pytest.mark.soak)], ids=["small", "whole"])
@pytest.mark.parametrize("name", SMALLER)
def test_the_export_of_other_architectures_has_the_outputs_of_the_chain(transformers, tmp_path, name, is_small):
    is_text = "gpt" in name
    model = write_smaller(name, tmp_path / "small") if is_small else name
    data = f"{write_topics(Path('topics.csv'))}?label=topic&" if is_text else f"{write_stripes(Path('images'), 5)}?"
    result = run(task=f"data:{data}model={model}", trainers=1, validators=1, rounds=1, steps=1, preset="fedavg")
    assert result.history[0]["accepted"] == 1
    export_folder(result.open_chain(), Path("out"), workload=result.prepared.workload)
    assert not verify_model(Path("out")).tensors.absent
    loader = (
        transformers.AutoModelForSequenceClassification if is_text else transformers.AutoModelForImageClassification
    )
    few = result.test_set[:2]
    expected = compute_scores(result.model, few)
    torch.testing.assert_close(compute_scores(loader.from_pretrained("out"), few), expected, atol=1e-4, rtol=1e-4)


@pytest.mark.parametrize("options", ["--label topic --class-weight law=2", "--label length --tune all"])
def test_the_file_and_the_folder_predict_like_the_chain(options):
    write_topics(Path("topics.csv"))
    write_bert(Path("bert"))
    assert main(f"run topics.csv {options} --model bert --trainers 2 --rounds 1 --preset fedavg --dir run".split()) == 0
    for out in ("folder", "file.safetensors"):
        assert main(["model", "export", "run", "--out", out]) == 0

    from_file = load_model(Path("file.safetensors")).predict(Path("topics.csv"))
    shutil.rmtree("bert")
    assert main(["model", "predict", "folder", "topics.csv", "--out", "predicted.csv"]) == 0

    rows = list(csv.DictReader(Path("predicted.csv").read_text("utf-8-sig").splitlines()))
    column = "probability law" if from_file.probabilities else "predicted length"
    expected = from_file.probabilities["law"] if from_file.probabilities else list(map(float, from_file.values))
    assert np.ptp(expected) > 0
    assert [float(row[column]) for row in rows] == pytest.approx(expected, abs=2e-5)


def test_a_party_with_only_the_schema_describes_the_same_model():
    write_topics(Path("topics.csv"))
    write_bert(Path("bert"))
    assert main(["data", "describe", "topics.csv", "--label", "topic", "--text", "message", "--out", "s.json"]) == 0
    name = "data:topics.csv?schema=s.json&model=./bert"
    with_data = get_task(name).model_info()
    Path("topics.csv").unlink()
    task = get_task(name)
    task.describe_with(DataSource())
    assert task.model_info() == with_data
    with pytest.raises(UsageError, match="needs a pretrained model"):
        get_task("data:topics.csv?schema=s.json").model_info()


def test_an_evaluation_uses_all_examples():
    write_topics(Path("topics.csv"))
    write_bert(Path("bert"))
    task = get_task("data:topics.csv?label=topic&model=./bert")
    examples = task.load(DataSource()).train
    vector = task.initial_vector(0)
    singles = [task.evaluate(vector, examples[row : row + 1]).loss for row in range(len(examples))]
    assert task.evaluate(vector, examples).loss == pytest.approx(np.mean(singles), rel=1e-5)


@pytest.mark.parametrize("tune", ["lora", "all"])
def test_every_export_scales_images_to_the_size_of_the_run(transformers, tune):
    image = write_stripes(Path("images"), count=5) / "down" / "0.png"
    options = "--model timm/resnet18.a1_in1k --image-size 40 --trainers 1 --rounds 1 --steps 2 --preset fedavg"
    assert main(f"run images {options} --tune {tune} --validators 1 --dir run".split()) == 0

    for out in ("folder", "file.safetensors"):
        assert main(["model", "export", "run", "--out", out]) == 0
    classifier = transformers.pipeline("image-classification", "folder")
    assert classifier.preprocess(str(image))["pixel_values"].shape == (1, 3, 40, 40)
    scores = {answer["label"]: answer["score"] for answer in classifier(str(image))}
    for out in ("folder", "file.safetensors"):
        assert load_model(Path(out)).predict(image).probabilities["down"][0] == pytest.approx(scores["down"], abs=1e-4)

    continued = get_task(f"data:images?model=timm/resnet18.a1_in1k&tune={tune}&start_from=file.safetensors")
    assert continued.load(DataSource()).test.features["pixel_values"].shape[2:] == (40, 40)


def test_long_texts_are_cut_and_counted():
    write_bert(Path("bert"))
    rows = "".join(f"{'soup and ' * count}rice,{count % 2}\n" for count in range(10))
    Path("long.csv").write_text(f"text,label\n{rows}")
    task = get_task("data:long.csv?model=./bert")
    assert task.load(DataSource()).train.features["input_ids"].shape == (6, 12)
    assert "texts are cut after 12 tokens; 5 reach that length" in task.notes


@pytest.mark.parametrize(
    ("name", "message"),
    [
        ("topics.csv?label=topic&model=./missing", "There is no folder .*missing with a pretrained model"),
        ("topics.csv?label=topic&model=./images", "Cannot load the pretrained model .*images"),
        ("topics.csv?label=topic&model=./bert&text=messages", "did you mean 'message'"),
        ("topics.csv?label=topic&model=./bert&drop=message", "no column of free text"),
        ("topics.csv?label=topic&text=message", "--text needs a pretrained model"),
        ("topics.csv?label=topic&model=./bert&tune=head", "must be lora or all"),
        ("topics.csv?label=topic&size=32", "is a table, so it has no images"),
        ("images?model=./bert&size=32", "sets the size of its images itself"),
        ("two.csv?model=./bert", "several columns of free text .* --text: title, body"),
        ("images?model=./bert", "Cannot load the pretrained model .*image processor"),
    ],
)
def test_invalid_model_or_text(name, message):
    write_topics(Path("topics.csv"))
    write_bert(Path("bert"))
    write_stripes(Path("images"), 5)
    Path("two.csv").write_text("title,body,label\n" + "".join(f"on {n},about {n},{n % 2}\n" for n in range(20)))
    with pytest.raises((UsageError, DataError), match=message):
        get_task(f"data:{name}").load(DataSource())


def test_a_pretrained_model_continues_from_its_exported_file(capsys):
    write_topics(Path("topics.csv"))
    write_bert(Path("bert"))
    common = "run topics.csv --trainers 2 --rounds 1 --preset fedavg --json --dir"
    assert main(f"{common} run --label topic --model bert".split()) == 0
    last = json.loads(capsys.readouterr().out)["test_loss"]
    assert main(["model", "export", "run", "--out", "first.safetensors"]) == 0

    assert main(f"{common} next --start-from first.safetensors".split()) == 0
    capsys.readouterr()
    assert main(["model", "evaluate", "next", "--height", "0", "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["sites"][0]["loss"] == last

    assert main(["model", "evaluate", "next", "--data", "topics.csv", "--partition-by", "site", "--json"]) == 0
    assert [row["examples"] for row in json.loads(capsys.readouterr().out)["sites"]] == [300, 150, 150]


def test_a_private_run_on_texts_states_its_epsilon_in_the_card(capsys):
    write_topics(Path("topics.csv"))
    write_bert(Path("bert"))
    assert main(["data", "describe", "topics.csv", "--label", "topic", "--text", "message", "--out", "s.json"]) == 0
    capsys.readouterr()
    options = "--model bert --trainers 2 --validators 1 --rounds 2 --dp-epsilon 8 --dir run --json"
    assert main(f"run topics.csv --label topic {options}".split()) == 2
    assert "needs a --schema" in capsys.readouterr().err
    assert not Path("run").exists()

    assert main(f"run topics.csv --schema s.json {options}".split()) == 0
    epsilon = json.loads(capsys.readouterr().out)["epsilon"]
    assert main(["model", "export", "run", "--out", "out"]) == 0
    assert f"at most epsilon {epsilon:.4g} at delta 1e-05" in Path("out/README.md").read_text()


def test_a_resnet_trains_privately_and_is_exported_without_its_images(transformers, capsys):
    image = write_stripes(Path("images"), count=5) / "down" / "0.png"
    shutil.copy(image, "new.png")
    options = "--model timm/resnet18.a1_in1k --image-size 32 --trainers 1 --validators 1 --rounds 1 --dp-epsilon 8"
    assert main(f"run images {options} --dir run --json".split()) == 0
    assert 0 < json.loads(capsys.readouterr().out)["epsilon"] <= 8
    assert load_settings(Path("run"), load_genesis(Path("run")).params).training.learning_rate == 1

    assert main(["model", "export", "run", "--out", "with"]) == 0
    shutil.rmtree("images")
    assert main(["model", "export", "run", "--out", "without"]) == 0
    answers = [transformers.pipeline("image-classification", folder)("new.png") for folder in ("with", "without")]
    assert answers[0] == answers[1]
    assert ["| all |" in Path(folder, "README.md").read_text() for folder in ("with", "without")] == [True, False]
