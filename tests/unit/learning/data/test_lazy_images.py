"""Images for a pretrained model stay in their files, and give the same results as arrays."""

import pickle
import tracemalloc

import numpy as np
import pytest
from PIL import Image
from torch import nn

from flobc import Examples, TorchTask, TrainSettings, run
from flobc.errors import DataError
from flobc.learning.data import picture_loading, pretrained_images
from flobc.learning.data.image_folder import list_folder
from flobc.learning.data.party_files import find_nonfinite_value
from flobc.learning.data.pretrained_images import open_images
from flobc.learning.task_api.lazy_array import LazyArray
from flobc.learning.task_api.task import concatenate
from flobc.research.attacks.poisoning import Backdoor
from tests.support.pretrained import write_stripes

SIDE = 64
IMAGE_BYTES = 3 * SIDE * SIDE * 4
SETTINGS = TrainSettings(batch_size=4)


def encode(picture, side=SIDE):
    return np.asarray(picture.resize((side, side)), np.float32).transpose(2, 0, 1) / 255


def open_examples(folder):
    listed = list_folder(folder)
    return Examples({"input": open_images(listed, encode)}, np.arange(len(listed)) % 3)


def read_all(examples):
    return Examples({"input": np.asarray(examples.features["input"])}, examples.labels)


def build_model(*norm):
    return nn.Sequential(nn.Conv2d(3, 2, 8, 8), *norm, nn.Flatten(), nn.Linear(128, 3))


@pytest.fixture
def examples(tmp_path):
    return open_examples(write_stripes(tmp_path, 30))


@pytest.mark.slow
@pytest.mark.parametrize("has_norm", [False, True])
def test_training_and_scoring_equal_those_with_arrays(examples, has_norm):
    task = TorchTask("stripes", lambda: build_model(nn.BatchNorm2d(2)) if has_norm else build_model(), None, SETTINGS)
    lazy = pickle.loads(pickle.dumps(examples[np.arange(89, 0, -2)]))  # as a worker process gets its shard
    whole = read_all(examples)[np.arange(89, 0, -2)]
    vector = task.train(task.initial_vector(0), lazy, SETTINGS, seed=1).vector
    assert np.array_equal(vector, task.train(task.initial_vector(0), whole, SETTINGS, seed=1).vector)
    assert task.measure(vector, lazy) == task.measure(vector, whole)
    assert task.judge_many([vector], lazy) == task.judge_many([vector], whole)
    assert np.array_equal(*(np.concatenate(list(task.iterate_gradients(vector, each[:3]))) for each in (lazy, whole)))
    assert len({Backdoor().poison_examples(each, np.random.default_rng(0)).digest() for each in (lazy, whole)}) == 1


def test_memory_holds_a_few_batches_and_never_all_images(tmp_path):
    task = TorchTask("stripes", build_model, None, SETTINGS)
    vector = task.initial_vector(0)
    task.train(vector, open_examples(write_stripes(tmp_path, 30))[:4], SETTINGS, seed=1)  # imports what it needs
    tracemalloc.start()
    try:
        opened = open_examples(tmp_path)
        examples = concatenate([opened[:40], opened[40:]])
        assert examples.digest() == opened.digest()
        assert find_nonfinite_value(examples) is None
        task.evaluate(task.train(vector, examples, SETTINGS, seed=1).vector, examples)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < len(examples) * IMAGE_BYTES / 3


def test_a_large_folder_stays_in_its_files_for_a_new_model_too(tmp_path, monkeypatch):
    options = {"task": f"data:{write_stripes(tmp_path, 20)}", "trainers": 1, "rounds": 1, "preset": "fedavg"}
    small = run(**options)
    monkeypatch.setattr(picture_loading, "_PIXELS_IN_MEMORY", 0)
    large = run(**options)
    assert isinstance(large.splits.train.features, LazyArray)
    np.testing.assert_array_equal(large.vector, small.vector)


def test_large_photos_are_converted_once_within_a_limit(tmp_path, monkeypatch):
    monkeypatch.setattr(pretrained_images, "KEPT_BYTES", 2 * IMAGE_BYTES)
    (tmp_path / "a").mkdir()
    for index, side in enumerate((4 * SIDE - 1, 4 * SIDE, 4 * SIDE, 4 * SIDE)):
        Image.new("RGB", (side, side), (index, 0, 0)).save(tmp_path / "a" / f"{index}.png")
    images = open_images(list_folder(tmp_path), encode)
    assert (np.asarray(images)[:, 0, 0, 0] * 255).round().tolist() == [0, 1, 2, 3]
    for file in (tmp_path / "a").iterdir():
        file.unlink()
    assert np.asarray(images[1:3]).shape == (2, 3, SIDE, SIDE)
    for row in (0, 3):
        with pytest.raises(DataError, match=rf"Cannot read the image .*{row}\.png"):
            np.asarray(images[row : row + 1])


def test_the_digest_follows_the_contents_and_not_the_place(tmp_path):
    first = open_examples(write_stripes(tmp_path / "first", 2)).digest()
    assert open_examples(write_stripes(tmp_path / "second", 2)).digest() == first
    Image.new("RGB", (41, 41)).save(tmp_path / "second" / "down" / "1.png")
    assert open_examples(tmp_path / "second").digest() != first


def test_a_damaged_image_or_another_shape_is_found_before_the_training(tmp_path):
    write_stripes(tmp_path, 2)
    with pytest.raises(DataError, match=r"gives .*1\.png the shape \(3, 41, 41\), but .*0\.png \(3, 40, 40\)"):
        open_images(list_folder(tmp_path), lambda picture: encode(picture, picture.width))
    last = tmp_path / "plain" / "1.png"
    last.write_bytes(last.read_bytes()[:1000])
    with pytest.raises(DataError, match=r"Cannot read the image .*plain/1\.png \(.*truncated"):
        open_examples(tmp_path)
    last.write_text("no image")
    with pytest.raises(DataError, match=r"plain/1\.png \(its format is unknown\)"):
        open_examples(tmp_path)
