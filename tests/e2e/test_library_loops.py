"""Lightning, Keras and transformers train in their own loops, and get the weights that they get alone."""

from __future__ import annotations

import gc
from collections import Counter
from dataclasses import replace
from importlib import import_module
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from torch import nn
from torch.utils.checkpoint import checkpoint
from torch.utils.data import DataLoader

from flobc import (
    DatasetExamples,
    DataSource,
    Examples,
    FlobcError,
    PersonalizedTask,
    Splits,
    TorchTask,
    TrainSettings,
    run,
)
from flobc.learning.privacy.secret_seed import SecretSeed
from flobc.learning.task_api.model_spec import build_model_spec
from flobc.learning.task_api.train_settings import decode_train_settings

pytestmark = pytest.mark.slow

SMALL = {"trainers": 2, "validators": 1, "workers": 1, "task_noise": "seeded"}


@pytest.fixture
def keras(monkeypatch, tmp_path):
    monkeypatch.setenv("KERAS_BACKEND", "torch")
    monkeypatch.setenv("KERAS_HOME", str(tmp_path))
    return import_module("keras")


def test_keras_predicts_what_the_run_reports(keras, tmp_path):
    task = import_module("examples.keras_task").task
    result = run(task=task, rounds=2, **SMALL)
    task.save_folder(result.vector, result.state.genesis.model, tmp_path)
    for model in (result.model, keras.saving.load_model(tmp_path / "model.keras")):
        answers = model.predict(result.test_set.features, batch_size=300, verbose=0).argmax(1)
        assert np.mean(answers == result.test_set.labels) == pytest.approx(result.test_accuracy)
    assert result.test_accuracy > 0.8
    assert {tensor.kind for tensor in task.model_info().tensors} == {"train", "buffer", "variance"}


@pytest.mark.parametrize("normalization", ["BatchNormalization", "Identity"])
def test_a_step_equals_that_of_keras(keras, normalization):
    """A model without compile gets the task's loss and settings, and keeps its regularizers and statistics."""

    def build():
        layers = keras.layers
        hidden = layers.Dense(8, "tanh", kernel_regularizer=keras.regularizers.L2(0.1))
        return keras.Sequential([keras.Input((64,)), hidden, getattr(layers, normalization)(), layers.Dense(10)])

    task = replace(import_module("examples.keras_task").task, build_model=build)
    examples = task.load(DataSource()).train[:32]
    spec = build_model_spec(task.model_info(), 1024)
    assert not task.model_info().has_own_optimizer
    starts = [task.initial_vector(seed) for seed in (1, 2)]
    results = task.train_many(starts, [examples] * 2, TrainSettings(), [0, 0])
    for start, result in zip(starts, results, strict=True):
        expected = task.restore_model(start, spec)
        expected.compile(keras.optimizers.SGD(0.1), keras.losses.SparseCategoricalCrossentropy(from_logits=True))
        expected.train_on_batch(examples.features, examples.labels)
        found = task.restore_model(result.vector, spec)
        for ours, theirs in zip(found.get_weights(), expected.get_weights(), strict=True):
            np.testing.assert_allclose(ours, theirs, atol=1e-5)
    together = [each.loss for each in task.evaluate_many(starts, examples)]
    assert together == pytest.approx([task.evaluate(start, examples).loss for start in starts], rel=1e-5)


def test_the_noise_of_keras_follows_the_seed(keras):
    def build():
        return keras.Sequential([keras.Input((64,)), keras.layers.GaussianNoise(1.0), keras.layers.Dense(10)])

    task = replace(import_module("examples.keras_task").task, build_model=build)
    example = task.load(DataSource()).train[:1]
    first, again, other = (task.train(task.initial_vector(0), example, TrainSettings(), seed) for seed in (1, 1, 2))
    assert first.vector.tolist() == again.vector.tolist() != other.vector.tolist()


def test_lightning_trains_its_module_and_refuses_what_it_does_not_apply():
    task = import_module("examples.lightning_task").task
    assert run(task=task, rounds=2, epochs=2, **SMALL).test_accuracy > 0.8
    for options, message in (
        ({"weight_decay": 0.1}, "--weight-decay has no effect"),
        ({"learning_rate": 0.1}, "--learning-rate has no effect"),
        ({"optimizer": "sgd"}, "--optimizer has no effect"),
        ({"warmup_rounds": 2}, "--warmup-rounds has no effect"),
        ({"dp_epsilon": 8, "task_noise": "secret"}, "training_step"),
    ):
        with pytest.raises(FlobcError, match=message):
            run(task=task, rounds=1, **SMALL | options)


@pytest.mark.parametrize(
    ("package", "options"),
    [("pytorch_lightning", {}), ("lightning", {"proximal_mu": 2}), ("lightning", {"clip_norm": 0.1})],
)
def test_a_module_of_lightning_trains_with_its_own_step_and_batches(package, options):
    class Module(import_module(package).LightningModule):
        def __init__(self):
            super().__init__()
            self.layer = nn.Linear(2, 1)

        def forward(self, image):
            return self.layer(image)

        def training_step(self, batch, _index):
            loss = nn.functional.l1_loss(self(batch["image"]), batch["label"])
            self.log("loss", loss, batch_size=len(batch["file"]))
            return loss

        def validation_step(self, *_):
            self.log("val_loss", 0.0)

        def configure_optimizers(self):
            optimizer = torch.optim.SGD(self.parameters(), 0.03)
            scheduler = torch.optim.lr_scheduler.ReduceLROnPlateau(optimizer)
            return {"optimizer": optimizer, "lr_scheduler": scheduler, "monitor": "val_loss"}

    rows = np.random.default_rng(0).standard_normal((8, 3), np.float32)
    examples = DatasetExamples([{"image": row[:2], "label": row[2:], "file": "scan"} for row in rows])
    settings, start = TrainSettings(batch_size=2, **options).at_round(0), np.ones(3, np.float32)
    plain = TorchTask("plain", lambda: nn.Linear(2, 1), None, loss=nn.L1Loss())
    expected = plain.train(start, examples, replace(settings, learning_rate=0.03), 0).vector
    task = TorchTask("own", Module, None, loss="mse")
    with pytest.raises(FlobcError, match=r"ReduceLROnPlateau(?s:.*)val_dataloaders"):
        task.train(start, examples, settings, 0)
    task = replace(task, fit_options={"val_dataloaders": DataLoader([0.0])})
    for _ in range(2):
        np.testing.assert_allclose(task.train(start, examples, settings, 0).vector, expected, atol=1e-6)


def test_keras_takes_several_inputs_from_a_dataset(keras):
    def build():
        inputs = [keras.Input((3,), name="scan"), keras.Input((2,), name="table")]
        return keras.Model(inputs, keras.layers.Dense(2)(keras.layers.Concatenate()(inputs)))

    task = TorchTask("fusion", build, None)
    row = np.arange(5.0)
    by_place, by_name = (
        task.train(task.initial_vector(0), DatasetExamples([(inputs, 0), (inputs, 1)]), TrainSettings(), 0).vector
        for inputs in ((row[:3], row[3:]), {"scan": row[:3], "table": row[3:]})
    )
    np.testing.assert_array_equal(by_place, by_name)


def test_the_genesis_states_the_rate_with_which_lightning_trains(tmp_path, caplog):
    example = import_module("examples.lightning_task")
    used = []

    def build_task(rate):
        class Recording(torch.optim.SGD):
            def step(self, closure):
                used.append(self.param_groups[0]["lr"])
                return closure()

        class Module(example.Classifier):
            def configure_optimizers(self):
                return Recording(self.parameters(), rate)

            def on_train_end(self):
                self.layers[0].bias.data += 0.01

        return TorchTask("own", Module, example.load, TrainSettings(batch_size=600))

    genesis = run(task=build_task(0.03), rounds=1, directory=tmp_path, **SMALL).state.genesis
    assert {decode_train_settings(genesis.training).learning_rate} == set(used) == {0.03}
    assert decode_train_settings(genesis.training).optimizer == "own"
    assert caplog.text.count("learning rate 0.03 of the model's own optimizer") == 1
    assert run(task=build_task(0.03), directory=tmp_path, rounds=2).state.height == 2
    with pytest.raises(FlobcError, match=r"own learning rate is 0\.05"):
        run(task=build_task(0.05), directory=tmp_path, rounds=3)


@pytest.mark.parametrize("is_trained", [True, False])
def test_the_trained_embeddings_of_keras_are_listed(keras, is_trained):
    def build():
        words = keras.layers.Embedding(9, 2, trainable=is_trained)
        return keras.Sequential([keras.Input((3,), dtype="int64"), words, keras.layers.Dense(2)])

    assert TorchTask("words", build, None).model_info().embeddings == ("weights.0.embeddings",) * is_trained


ROWS = np.random.default_rng(0).standard_normal((24, 4), np.float32)
TABLE = Examples(ROWS, (ROWS[:, 0] > 0).astype(int))
TOKENS = np.random.default_rng(0).integers(3, 9, (24, 5))
TEXTS = Examples({"input_ids": TOKENS}, (TOKENS[:, 1] > 5).astype(int))


def split(examples):
    """Validators have fewer examples than trainers, so a test can tell their trainings apart."""
    return lambda _: Splits(examples, examples[:16], examples[:16])


def run_interrupted(task, directory):
    """Run three rounds with one trainer, the last with a new task. Return the first and the last model."""
    options = SMALL | {"trainers": 1, "preset": "fedavg", "codec": "float32", "directory": directory}
    first = run(task=task, rounds=2, **options).prepared.initial_model
    result = run(task=replace(task), rounds=3, directory=directory)
    assert decode_train_settings(result.state.genesis.training).optimizer == "own"
    return task.restore_model(first, result.state.genesis.model).train(), result.model


def assert_same_weights(found, expected):
    torch.testing.assert_close(found.state_dict(), expected.state_dict(), atol=2e-5, rtol=0)


def train_rounds(task, examples, seeds):
    vectors, state = [task.initial_vector(0)], b""
    for height, seed in enumerate(seeds):
        result, state = task.train_with_state(
            vectors[-1], examples, task.default_settings.at_round(height), seed, state
        )
        vectors.append(result.vector)
    return vectors


class Replay:
    """Gives a library the batches that the trainer got in each epoch."""

    def __init__(self, seen):
        size = len(seen) // 5  # each of the two runs begins with a trial round
        self.batches = iter(seen[size : 3 * size] + seen[4 * size :])

    def __len__(self):
        return 3

    def __iter__(self):
        return (next(self.batches) for _ in range(3))


def define_lightning(seen=None):
    class Module(import_module("lightning").LightningModule):
        def __init__(self):
            super().__init__()
            self.body = nn.Sequential(nn.Linear(8, 8), nn.Dropout(0.3), nn.Tanh())
            self.head = nn.Linear(8, 2)
            self.register_buffer("steps", torch.tensor(0), persistent=False)

        def forward(self, rows):
            return self.head(checkpoint(self.body, rows, use_reentrant=False))

        def on_train_epoch_start(self):
            if self.current_epoch == 0:
                torch.manual_seed(5)
            if self.current_epoch == 3:
                self.body[0].bias.requires_grad_(False)

        def on_before_batch_transfer(self, batch, _index):
            if seen is not None and self.trainer.training and self.trainer.num_training_batches == 3:
                seen.append([each.clone() for each in batch])
            return batch[0].mul_(2), batch[1]

        def on_after_batch_transfer(self, batch, _index):
            rows = batch[0].repeat(1, 2)
            return rows + 0.1 * torch.randn_like(rows) if self.trainer.training else rows, batch[1]

        def training_step(self, batch):
            self.steps += 1
            loss = nn.functional.cross_entropy(self(batch[0]), batch[1]) * (1 + self.steps / 10)
            self.log("age", float(self.current_epoch))
            return loss

        def configure_optimizers(self):
            optimizer = torch.optim.Adam(self.parameters(), 0.02)
            kinds = torch.optim.lr_scheduler
            decay = kinds.CosineAnnealingLR(optimizer, self.trainer.estimated_stepping_batches)
            return [optimizer], [
                kinds.LinearLR(optimizer, 0.1, total_iters=3),
                {"scheduler": decay, "interval": "step"},
                {"scheduler": kinds.ReduceLROnPlateau(optimizer, factor=0.7, patience=1), "monitor": "age"},
            ]

    return Module


@pytest.mark.parametrize(("epochs", "limit"), [(1, {"max_epochs": 3}), (2, {"max_epochs": 6}), (2, {"max_steps": 12})])
def test_three_rounds_equal_one_training_of_lightning(tmp_path, epochs, limit):
    seen = []
    options = {**limit, "accumulate_grad_batches": 2, "gradient_clip_val": 0.5}
    settings = TrainSettings(learning_rate=0.02, batch_size=8, epochs=epochs)
    task = TorchTask("own", define_lightning(seen), split(TABLE), settings, fit_options=options)
    alone, federated = run_interrupted(task, tmp_path / "run")
    quiet = {"logger": False, "enable_checkpointing": False, "enable_progress_bar": False, "accelerator": "cpu"}
    import_module("lightning").Trainer(**options, **quiet).fit(alone, Replay(seen))
    assert_same_weights(federated, alone)


def test_evaluations_apply_the_batch_hooks_of_lightning():
    task = TorchTask("own", define_lightning(), split(TABLE), fit_options={"max_epochs": 1})
    vector = task.initial_vector(0)
    model = task.restore_model(vector, build_model_spec(task.model_info(), 1024))
    expected = nn.functional.cross_entropy(model(2 * torch.tensor(ROWS).repeat(1, 2)), torch.tensor(TABLE.labels))
    pairs = list(zip(ROWS, TABLE.labels, strict=True))
    for examples in (TABLE, Splits(pairs, pairs, pairs).test):
        assert [each.loss for each in task.evaluate_many([vector] * 2, examples)] == pytest.approx(
            [expected.item()] * 2
        )


def test_lightning_refuses_by_name_and_says_when_it_has_ended(caplog):
    callbacks = import_module("lightning.pytorch.callbacks")
    task = TorchTask("own", define_lightning(), split(TABLE))
    for options, name in (
        ({}, "max_epochs"),
        ({"devices": 2}, "devices"),
        ({"precision": "bf16-true"}, "precision"),
        ({"max_epochs": 9, "callbacks": callbacks.WeightAveraging()}, "WeightAveraging"),
    ):
        with pytest.raises(FlobcError, match=name):
            train_rounds(replace(task, fit_options=options), TABLE, [0])
    for options in ({"max_epochs": 2}, {"max_epochs": 9, "callbacks": callbacks.EarlyStopping("age", patience=1)}):
        vectors = train_rounds(replace(task, fit_options=options), TABLE, range(3))
        assert vectors[1].tolist() != vectors[2].tolist() == vectors[3].tolist()
    assert "has reached its max_epochs" in caplog.text


def test_a_personalized_task_keeps_its_optimizer_too():
    arguments = ("own", define_lightning(), split(TABLE))
    whole = train_rounds(TorchTask(*arguments, fit_options={"max_epochs": 3}), TABLE, range(3))
    task = PersonalizedTask(*arguments, fit_options={"max_epochs": 3}, local_layers=["head"])
    shared = train_rounds(task, TABLE, range(3))[-1]
    np.testing.assert_array_equal(shared, np.concatenate([whole[-1][:72], whole[0][72:]]))
    assert np.isfinite(task.evaluate(shared, TABLE).loss)


def test_three_rounds_equal_one_training_of_keras(keras, tmp_path):
    seen = []

    class Scale(keras.Layer):
        def build(self, shape):
            self.factor = self.add_weight(shape=shape[-1:], initializer="ones")

        def call(self, inputs):
            return keras.remat(keras.ops.tanh)(inputs * self.factor)

    class Model(keras.Sequential):
        def train_step(self, data):
            if self.history.params["steps"] == 3:
                seen.append(data)
            logs = super().train_step(data)
            with torch.no_grad():
                self.shrinking.apply([self.layers[0].kernel.value.clone()], [self.layers[0].kernel])
            return {**logs, "age": float(self.optimizer.iterations)}

    def build():
        layers = keras.layers
        first = layers.Dense(8, kernel_constraint=keras.constraints.MaxNorm(0.9), kernel_regularizer="l2")
        hidden = [Scale(), layers.Dropout(0.2, seed=3), layers.SpectralNormalization(layers.Dense(8))]
        model = Model([keras.Input((4,)), first, *hidden, layers.Dense(2, "softmax")])
        model.compile(keras.optimizers.Adam(0.002), "sparse_categorical_crossentropy")
        warm_up = keras.optimizers.schedules.CosineDecay(0.0, 9, warmup_target=0.003, warmup_steps=4)
        model.shrinking = keras.optimizers.SGD(warm_up, momentum=0.9)
        return model

    callbacks = [
        keras.callbacks.LearningRateScheduler(lambda epoch, rate: rate * (1 + epoch)),
        keras.callbacks.ReduceLROnPlateau("age", 0.5, patience=1, mode="min"),
    ]
    loss = keras.losses.SparseCategoricalCrossentropy()
    options = {"callbacks": callbacks, "class_weight": {0: 1.0, 1: 1.5}}
    task = TorchTask("own", build, split(TABLE), TrainSettings(batch_size=8), loss, fit_options=options)
    alone, federated = run_interrupted(task, tmp_path / "run")
    rows, labels, _ = (torch.cat(parts).numpy() for parts in zip(*Replay(seen).batches, strict=True))
    alone.fit(rows, labels, batch_size=8, steps_per_epoch=3, epochs=3, verbose=0, shuffle=False, **options)
    torch.testing.assert_close(federated.get_weights(), alone.get_weights(), atol=2e-5, rtol=0)
    with pytest.raises(FlobcError, match=r"differential privacy.*Keras"):
        task.require_gradients()


def test_a_validator_gets_a_direction_from_a_warm_up_that_begins_at_zero(keras):
    callbacks = [keras.callbacks.LearningRateScheduler(lambda epoch: epoch / 100)]
    task = replace(import_module("examples.keras_task").task, fit_options={"callbacks": callbacks})
    examples = task.load(DataSource()).train[:8]
    first, trained = train_rounds(task, examples, [0])
    reference = task.train(first, examples, task.default_settings, 0).vector
    assert trained[:99].tolist() == first[:99].tolist() != reference[:99].tolist()


def build_transformers_task(directory, settings, seen, **arguments):
    transformers = import_module("transformers")
    gc.freeze()  # each training collects garbage, and would visit all of the library's objects

    class Shrinking(transformers.TrainerCallback):
        def on_step_end(self, args, state, control, model, **_):
            model.classifier.weight.data *= 1 - state.global_step / 1000

    def build():
        sizes = {"hidden_size": 8, "intermediate_size": 8, "num_hidden_layers": 1, "num_attention_heads": 1}
        config = transformers.BertConfig(vocab_size=9, max_position_embeddings=5, initializer_range=0.3, **sizes)
        return transformers.BertForSequenceClassification(config)

    def build_trainer(model, dataset):
        seen[len(dataset)] = list(dataset)
        given = transformers.TrainingArguments(
            str(directory),
            per_device_train_batch_size=4,
            gradient_accumulation_steps=2,
            learning_rate=0.003,
            adam_epsilon=1e-4,
            warmup_steps=4,
            gradient_checkpointing=True,
            use_cpu=True,
            report_to=[],
            **arguments,
        )
        return transformers.Trainer(model, given, train_dataset=dataset, callbacks=[Shrinking()])

    return TorchTask("texts", build, split(TEXTS), settings, loss="model", build_trainer=build_trainer)


@pytest.mark.parametrize("steps", [None, 2])
def test_three_rounds_equal_one_training_of_transformers(tmp_path, steps):
    seen = {}
    settings = TrainSettings(batch_size=4, epochs=None if steps else 1, steps=steps)
    task = build_transformers_task(tmp_path / "alone", settings, seen, max_steps=3 * (steps or 3))
    alone, federated = run_interrupted(task, tmp_path / "run")
    task.build_trainer(alone, seen[len(TEXTS)]).train()
    assert_same_weights(federated, alone)


def test_a_trainer_of_transformers_keeps_its_noise_secret_and_refuses_by_name(tmp_path):
    task = build_transformers_task(tmp_path, TrainSettings(batch_size=4), {}, num_train_epochs=2)
    one, other = (
        train_rounds(task, TEXTS, [SecretSeed(0, bytes([key]) * 32) for key in keys]) for keys in ((1, 2, 3), (1, 4))
    )
    assert one[1].tolist() == other[1].tolist()
    assert one[3].tolist() == one[2].tolist() != other[2].tolist()
    for options, name in (({"batch_size": 2}, "--batch-size"), ({"proximal_mu": 1}, "--proximal-mu")):
        with pytest.raises(FlobcError, match=name):
            run(task=task, rounds=1, **SMALL, **options)
    with pytest.raises(FlobcError, match="stored checkpoint"):
        task.train_with_state(one[0], TEXTS, task.default_settings, 0, b"damaged")


@pytest.mark.parametrize("library", ["lightning", "keras", "transformers"])
def test_invalid_micro_batches_in_the_loop_of_a_library(keras, tmp_path, library):
    settings = TrainSettings(batch_size=4, steps=1, micro_batch_size=2)
    if library == "transformers":
        task = build_transformers_task(tmp_path, settings, {})
    else:
        task = replace(import_module(f"examples.{library}_task").task, default_settings=settings)
    with pytest.raises(FlobcError, match="--micro-batch-size has no effect"):
        run(task=task, rounds=1, **SMALL)


def assert_rounds_equal_one_training(task, examples):
    """Three rounds of an epoch give the weights of one round of three epochs."""
    whole = replace(task, default_settings=replace(task.default_settings, epochs=3))
    np.testing.assert_allclose(
        train_rounds(task, examples, [0] * 3)[-1], train_rounds(whole, examples, [0])[-1], atol=1e-5
    )


@pytest.mark.parametrize("place", ["attribute", "dictionary", "buffer", "callback", "optimizer", "mode"])
def test_a_warm_up_that_lightning_does_not_know_continues(place, caplog):
    lightning = import_module("lightning")

    class Annealing(lightning.Callback):
        epochs = 0

        def on_train_epoch_start(self, trainer, module):
            self.epochs += place == "callback"
            module.factor = self.epochs

    class Module(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.automatic_optimization = False
            self.layers = nn.Sequential(nn.BatchNorm1d(4), nn.Linear(4, 2))
            self._beta = 0.1
            self.counts = self.layers.shared = Counter()
            self.register_buffer("scale", torch.zeros(2), persistent=False)

        def forward(self, rows):
            return self.layers(rows)

        def training_step(self, batch):
            self._beta += place == "attribute"
            self.scale += place == "buffer"
            self.counts["steps"] += place == "dictionary"
            loss = nn.functional.cross_entropy(self(batch[0]), batch[1])
            self.manual_backward(loss * (self._beta + self.scale[0] + self.factor + self.layers.shared["steps"]))
            for optimizer in self.optimizers():
                optimizer.param_groups[0]["lr"] *= 1 + (place == "optimizer")
                optimizer.step()
                optimizer.zero_grad()
            if place == "mode" and self.current_epoch == 0:
                self.layers[0].eval()

        def configure_optimizers(self):
            return [torch.optim.SGD(layer.parameters(), 0.1, 0.9) for layer in self.layers]

    assert_rounds_equal_one_training(
        TorchTask("own", Module, split(TABLE), fit_options={"callbacks": Annealing()}), TABLE
    )
    assert "starts each round without" not in caplog.text


@pytest.mark.parametrize("is_saved", [True, False])
def test_a_counter_that_starts_anew_is_named(is_saved, caplog):
    class Module(define_lightning()):
        def __init__(self):
            super().__init__()
            self.schedule = SimpleNamespace(counts={"steps": 0})

        def on_train_batch_end(self, *_):
            self.schedule.counts["steps"] += 1

        def on_save_checkpoint(self, checkpoint):
            checkpoint["counts"] = dict(self.schedule.counts) if is_saved else {}

        def on_load_checkpoint(self, checkpoint):
            self.schedule.counts.update(checkpoint["counts"])

    train_rounds(TorchTask("own", Module, split(TABLE), fit_options={"max_epochs": 2}), TABLE, range(2))
    assert ("without what training has changed in schedule" in caplog.text) != is_saved


@pytest.mark.parametrize("place", ["attribute", "dictionary", "callback", "variable", "accumulation", "frozen"])
def test_a_warm_up_that_keras_does_not_know_continues(keras, place, caplog):
    class Model(keras.Sequential):
        beta = 1

        def compute_loss(self, *arguments, **options):
            self.beta += place == "attribute"
            self.counts["steps"] += place == "dictionary"
            self.count.assign_add(int(place == "variable"))
            return super().compute_loss(*arguments, **options) * (
                self.beta + self.counts["steps"] + int(self.count.value)
            )

    class Freezing(keras.callbacks.Callback):
        def __init__(self):
            super().__init__()
            self.counts = {"epochs": 0}

        def on_epoch_end(self, epoch, logs=None):
            self.counts["epochs"] += 1
            if (place, self.counts["epochs"]) in (("frozen", 1), ("callback", 2)):
                self.model.layers[0].trainable = False

    def build():
        model = Model([keras.layers.Dense(3), keras.layers.Dense(2, "softmax")])
        model.count = model.add_weight(shape=(), initializer="zeros", dtype="int32", trainable=False)
        model.counts = {"steps": 0}
        model.build((None, 4))
        optimizer = keras.optimizers.SGD(0.1, 0.5, gradient_accumulation_steps=2 if place == "accumulation" else None)
        model.compile(optimizer, "sparse_categorical_crossentropy")
        return model

    loss = keras.losses.SparseCategoricalCrossentropy()
    task = TorchTask("own", build, split(TABLE), loss=loss, fit_options={"callbacks": Freezing()})
    assert_rounds_equal_one_training(task, TABLE)
    assert "starts each round without" not in caplog.text


def test_a_callback_of_transformers_keeps_its_numbers(tmp_path):
    class Counting(import_module("transformers").TrainerCallback):
        steps = 0

        def on_step_end(self, args, state, control, model, **_):
            self.steps += 1
            model.classifier.bias.data += self.steps

    def build_trainer(model, dataset):
        trainer = task.build_trainer(model, dataset)
        trainer.add_callback(Counting())
        return trainer

    task = build_transformers_task(tmp_path, TrainSettings(batch_size=4), {})
    assert_rounds_equal_one_training(replace(task, build_trainer=build_trainer), TEXTS[:8])
