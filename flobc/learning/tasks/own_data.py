"""The task ``data:PATH?label=COLUMN``: learn from a user's own table, images or arrays, without any code.

The options after ``?`` are separated by ``&``; :class:`~flobc.learning.data.task_uri.TaskUri` lists them. The path is
searched in the data directory, and then in the working directory.

The model has a frozen tensor with the encoding of the data as text. The genesis holds its digest, so a party that
encodes its data in another way cannot start, and an exported model says itself how to use it.
"""

import logging
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch import nn

from flobc.errors import DataError, UsageError
from flobc.learning.data.chats import CHATS
from flobc.learning.data.data_files import TABLES, describe_left_out
from flobc.learning.data.division import Division
from flobc.learning.data.loaded_data import DataOptions, LoadedData, TableRows, build_data_options
from flobc.learning.data.loader import load_own
from flobc.learning.data.schema_files import read_schema
from flobc.learning.data.table_description import UNBALANCED, find_most_frequent
from flobc.learning.data.table_encoding import read_encoding
from flobc.learning.data.task_uri import (
    CHAT_KIND,
    ENCODING,
    IMAGE_MODELS,
    TABLE_MODELS,
    TEXT_MODEL,
    TUNINGS,
    TaskUri,
    format_encoding,
    has_text,
    has_time,
    is_pretrained,
    list_classes,
    require_private_encoding,
    resolve,
)
from flobc.learning.frameworks.pytorch.batches import Batch
from flobc.learning.frameworks.pytorch.model_factory import find_other_frozen, read_vector
from flobc.learning.frameworks.pytorch.objectives import OBJECTIVES, Objective
from flobc.learning.frameworks.pytorch.reported_metrics import R2, Array, Metrics, Scorer
from flobc.learning.frameworks.pytorch.task import TorchTask
from flobc.learning.task_api.capabilities import Suggestions
from flobc.learning.task_api.task import (
    DataSource,
    Examples,
    ModelInfo,
    Splits,
    Vector,
    compute_tensor_digest,
    concatenate,
)
from flobc.learning.tasks.default_training import (
    HIDDEN,
    IMAGE_LEARNING_RATE,
    NUMBER_LEARNING_RATE,
    SETTINGS,
    suggest_training,
)
from flobc.learning.tasks.export_files import load_exported_tensors, read_exported_encoding
from flobc.learning.tasks.models import build_image_cnn, build_mlp, build_resnet18, build_softmax
from flobc.learning.tasks.pretrained import IMAGES, TEXTS, PretrainedModel, arrange_batches, choose_settings
from flobc.learning.tasks.rare_classes import (
    build_ranking_metrics,
    build_weighted_objective,
    compute_class_weights,
    describe_missed_classes,
    score_mean_auc,
)
from flobc.learning.tasks.survival import CONCORDANCE, COX
from flobc.protocol.chain_metric import ACCURACY, ROC_AUC, ChainMetric
from flobc.text.did_you_mean import suggest

logger = logging.getLogger(__name__)


def _compute_absolute_error(scale: float, _estimator: Any, scores: Array, labels: Array) -> float:
    """Return the mean absolute error in the label's own unit. ``scale`` is the one that standardised the label."""
    return scale * float(np.abs(scores - labels).mean(dtype=np.float64))


class DataTask(TorchTask):
    """A task whose model, loss and encoding follow from the data that it loads.

    Args:
        options: The path of the data, and what the user says about it. Nothing is read until it is needed.

    Attributes:
        notes: Sentences about the data that was loaded.
    """

    def __init__(self, options: TaskUri) -> None:
        settings = choose_settings(options.tune) if is_pretrained(options.model) else SETTINGS
        super().__init__(str(options), self.build_for_encoding, self.read_splits, settings)

        self._pretrained: PretrainedModel | None = None
        self._kept_encoding: Mapping[str, Any] | None = None  # an encoding that is not derived from the data
        self._expected_digest = b""
        self._division = Division()
        self.options = options
        self._data: LoadedData | None = None
        self._table: tuple[Path, DataOptions] | None = None
        self._class_weights: tuple[float, ...] = ()
        self.notes: tuple[str, ...] = ()

    def suggest_settings(self, trainers: int) -> Suggestions:
        """Return the settings that suit the model."""
        options = self.options
        if is_pretrained(options.model):  # it converges in a few rounds, and momentum overshoots
            return Suggestions({"server_optimizer": "none"})

        # Settings are chosen before any data is read, so only the name can tell.
        is_table = bool(options.label or options.schema) or options.path.lower().endswith(TABLES)
        return Suggestions(without_privacy=suggest_training(is_table=is_table))

    def complete_model_info(self, info: ModelInfo) -> ModelInfo:
        """Add a learning rate, if the data needs a lower one than the default."""
        return replace(info, learning_rate=_choose_learning_rate(self.get_encoding()))

    def get_objective(self) -> Objective:
        """Return the loss for the encoding's outcome, with the class weights of the loaded data."""
        if self._class_weights:
            return build_weighted_objective(self._class_weights)
        return choose_objective(self.get_encoding())

    def get_encoding(self) -> Mapping[str, Any]:
        """Return how the data is encoded, and the name of the model.

        This comes from an existing model or the schema, if there is one, and otherwise from the data.

        Raises:
            DataError: The data is needed, but cannot be loaded.
        """
        with self.module_pool.lock:
            known_encoding = self.find_known_encoding(self.trial_source)
            if known_encoding is not None:
                return known_encoding

            if self._data is None and self.options.schema:
                encoding = read_schema(resolve(self.options.schema, self.trial_source.directory)).to_json()
            else:
                if self._data is None:
                    self.load(self.trial_source)
                assert self._data is not None
                encoding = self._data.encoding

            return self._add_model(encoding)

    def _add_model(self, encoding: Mapping[str, Any]) -> dict[str, Any]:
        full_encoding = {**encoding, "model": self._choose_model(encoding)}
        if is_pretrained(self.options.model):
            full_encoding["tune"] = self.options.tune or TUNINGS[0]
            if self.options.size:
                full_encoding["image_size"] = int(self.options.size)
        return full_encoding

    def get_chain_metric(self) -> ChainMetric:
        """Return one metric of :func:`choose_metrics`. The encoding decides, because a party may have no data.

        Raises:
            UsageError: The user has chosen one, but the data has no classes.
        """
        encoding = self.get_encoding()
        classes = list_classes(encoding)
        if classes:
            # With rare events, every model has nearly the same accuracy.
            default = ROC_AUC if len(classes) == 2 and "columns" in encoding else ACCURACY
            return ChainMetric(self.options.metric or default.name, higher_is_better=True)

        if self.options.metric:
            raise UsageError(f"The metric {self.options.metric} needs a label with classes; leave it out.")
        return CONCORDANCE if has_time(encoding) else R2

    def keep_encoding(self, encoding: Mapping[str, Any]) -> None:
        """Use an earlier result of :meth:`get_encoding`, instead of deriving one from the data."""
        self._kept_encoding = encoding

    def keep_division(self, division: Division) -> None:
        """Continue an earlier division. Call this before the data is loaded."""
        self._division = division

    def get_division(self) -> Division:
        """Return the division, with the parts of the data if that is loaded."""
        return self._division

    def expect_encoding(self, digest: bytes) -> None:
        """Derive the encoding and the division of FLoBC 3.0, if only that gives a chain's tensor ``encoding``."""
        self._expected_digest = digest

    def _load_for_chain(self, path: Path, options: DataOptions) -> tuple[LoadedData, DataOptions]:
        """Return the data as the task's chain has read it, and the options with which it did."""
        if not self._expected_digest or options.encoding is not None or options.schema is not None:
            return load_own(path, options), options

        # The nodes of a system store no encoding, so only its digest in the genesis tells how they have derived it.
        earlier_options = replace(options, is_exact=True, division=Division(divides_rows=True))
        for candidate in (options, earlier_options):
            with suppress(DataError):
                data = load_own(path, candidate)
                contents = format_encoding(self._add_model(data.encoding))
                if compute_tensor_digest("uint8", (len(contents),), contents) == self._expected_digest:
                    return data, candidate
        return load_own(path, options), options

    def find_known_encoding(self, source: DataSource) -> Mapping[str, Any] | None:
        """Return the encoding that was kept or that the model to start from has, or None."""
        if self._kept_encoding is None and self.options.start_from:
            path = resolve(self.options.start_from, source.directory)
            exported_encoding = read_exported_encoding(path)
            _require_same_model(self.options, exported_encoding, path)
            self._kept_encoding = exported_encoding
        return self._kept_encoding

    def initial_vector(self, seed: int) -> Vector:
        """Return an untrained model of shape (D,), or the exported one that the task starts from."""
        if not self.options.start_from:
            return super().initial_vector(seed)

        info = self.model_info()
        module = self.module_pool.factory.build_anew(seed=0)
        load_exported_tensors(resolve(self.options.start_from, self.trial_source.directory), module)

        name = find_other_frozen(module, info)
        if name is not None:
            raise UsageError(f"{self.options.start_from} has another {name} than its pretrained model has now.")
        return read_vector(module, info)

    def find_exported_tokenizer(self) -> Any:
        """Return a tokenizer that cuts texts where the training does. Images keep the model's own processor."""
        return self._pretrained.tokenizer if self._pretrained is not None and has_text(self.get_encoding()) else None

    def find_pretrained(self, source: DataSource) -> PretrainedModel | None:
        """Return the pretrained model that the options name, or None. A folder is searched in the ``source``."""
        with self.module_pool.lock:
            if self._pretrained is None and is_pretrained(self.options.model):
                size = int(self.options.size or (self.find_known_encoding(source) or {}).get("image_size", 0))
                self._pretrained = PretrainedModel(self.options.model, source.directory, size)
            return self._pretrained

    def require_gradients(self) -> None:
        """Check that the task can train privately, and also that no example affects how the others are encoded.

        A pretrained model prepares each image or chat by itself.

        Raises:
            UsageError: The model predicts survival, or the encoding would be derived from the data.
        """
        if self.options.time or (self.options.schema and has_time(self.get_encoding())):
            raise UsageError(
                "Survival cannot be trained with differential privacy, because Cox's loss compares patients with each "
                "other; predict the event within a fixed time instead, or train without privacy."
            )

        if not is_pretrained(self.options.model) or "columns" in self.get_encoding():
            require_private_encoding(self.options)
        super().require_gradients()

    def arrange_batches(
        self, module: nn.Module, batches: Iterable[Batch], per_pass: int, *, draws: bool
    ) -> Iterable[Batch]:
        """Group a pretrained model's texts by length, and give its images the fastest layout."""
        if not is_pretrained(self.options.model):
            return batches
        return arrange_batches(batches, TEXTS if has_text(self.get_encoding()) else IMAGES, per_pass)

    def load_trial_examples(self) -> Examples:
        """Return a few examples. A party with only the encoding for a pretrained model gets made-up ones."""
        try:
            return super().load_trial_examples()
        except DataError:
            pretrained = self.find_pretrained(self.trial_source)
            has_encoding = self.options.schema or self.find_known_encoding(self.trial_source)
            if pretrained is None or not has_encoding:
                raise

        # The data is missing here, but the encoding is known, so make up two examples.
        encoding = self.get_encoding()
        classes = list_classes(encoding)
        labels = np.arange(2) if classes else np.arange(2, dtype=np.float32)
        self._weigh_classes(encoding, labels)

        if has_text(encoding):
            return Examples(pretrained.encode_texts(np.array(["a text", "a longer text"])), labels)
        return Examples({"pixel_values": np.random.default_rng(0).normal(size=(2, *encoding["shape"]))}, labels)

    def read_splits(self, source: DataSource) -> Splits:
        """Load and encode the user's data. Also choose the class weights and metrics that fit it, and collect notes."""
        options = self.options
        data_options = build_data_options(options, source.directory)
        data_options = replace(data_options, encoding=self.find_known_encoding(source), division=self._division)
        pretrained = self.find_pretrained(source)
        if pretrained is not None:
            data_options = replace(data_options, encode_picture=pretrained.encode_picture)

        path = resolve(options.path, source.directory)
        data, data_options = self._load_for_chain(path, data_options)
        if data.encoding["format"] == CHATS:
            raise UsageError(f"{path.name} holds chats; add kind={CHAT_KIND} to the task's name, or use --data.")
        self._choose_model(data.encoding)  # refuses a model that cannot read this data

        with self.module_pool.lock:
            if pretrained is not None and has_text(data.encoding):
                data = _tokenize(data, pretrained)
            if self._data is None:  # a task may load its data several times
                for warning in (*describe_left_out(path), *data.warnings):
                    logger.warning("%s", warning)

            self._data = replace(data, training=None, rows=None)
            self._division = replace(data_options.division, parts=data.parts, persons=data.persons)
            self._table = None if data.rows is None else (path, replace(data_options, encode_picture=None))

            labels = data.splits.train.labels
            self.metrics, notes = choose_metrics(data.encoding, labels, with_auc=options.metric == ROC_AUC.name)
            weight_notes = self._weigh_classes(data.encoding, labels)
            self.notes = (*data.notes, *weight_notes, *notes, *self.describe_start())
        return data.splits

    def read_examples(self, source: DataSource, path: Path) -> Examples:
        """Return all examples of another file or folder in the data's format, encoded like the task's own.

        Raises:
            DataError: It cannot be read, or does not fit the encoding.
        """
        self.describe_with(source)
        encoding = self.get_encoding()
        pretrained = self.find_pretrained(source)

        # These columns only divide the data, so the file need not have them.
        options = replace(self.options, partition_by="", group_by="", split_by="", validation_share="", test_share="")
        data_options = replace(build_data_options(options, source.directory), encoding=encoding)
        if pretrained is not None:
            data_options = replace(data_options, encode_picture=pretrained.encode_picture)

        splits = load_own(path, data_options).splits
        examples = concatenate([splits.train, splits.validation, splits.test])
        if pretrained is None or not has_text(encoding):
            return examples
        with self.module_pool.lock:
            return Examples(pretrained.encode_texts(np.asarray(examples.features)), examples.labels)

    def describe_start(self) -> Iterator[str]:
        """Yield a note about the exported model from which the task starts, if there is one."""
        options = self.options
        if options.start_from and self._division.known_parts:
            yield f"starts from {options.start_from}, whose training examples stay out of the test"
        elif options.start_from:
            yield f"starts from {options.start_from}; test examples on which it was trained flatter it"

    def read_rows(self) -> TableRows | None:
        """Read the loaded table again, or return None for other data. Its texts are too large to keep in each node."""
        return None if self._table is None else load_own(*self._table).rows

    def _weigh_classes(self, encoding: Mapping[str, Any], labels: Array) -> list[str]:
        """Choose the class weights for these training labels, and return notes about them."""
        if not self.options.class_weight:
            return []

        classes = list_classes(encoding)
        weights = compute_class_weights(self.options.class_weight, classes, labels)
        if weights != self._class_weights:  # balanced weights depend on the data, which may be loaded again
            self._class_weights = weights
            self.discard_parts()

        shown = [f"{name} {weight:.3g}" for name, weight in zip(classes, weights, strict=True)]
        return [f"class weights in the loss: {', '.join(shown[:10])}{', ...' if len(shown) > 10 else ''}"]

    def list_advice(self, vector: Vector, test: Examples, *, is_private: bool = False) -> Sequence[str]:
        """Return a warning if the model ``vector``, of shape (D,), misses a class or is no better than a constant."""
        classes = list_classes(self.get_encoding())
        missed_warnings = []
        if classes and len(test) and test.labels.ndim == 1:
            is_weighted = bool(self.options.class_weight)
            correct_per_class = self.prepare_parts(test).evaluator.compare_with_constant(vector, test).count_found()
            missed_warnings = describe_missed_classes(
                correct_per_class, test.labels, classes, is_weighted=is_weighted, is_private=is_private
            )
        return missed_warnings or super().list_advice(vector, test)

    def _choose_model(self, encoding: Mapping[str, Any]) -> str:
        """Return the name of the model, which must be able to read data with this encoding."""
        requested_model = self.options.model
        if is_pretrained(requested_model) and "columns" in encoding and not has_text(encoding):
            raise UsageError(
                f"The schema has no text for {requested_model}; write one with flobc data describe --text COLUMN."
            )
        if is_pretrained(requested_model):
            return requested_model

        if has_text(encoding):
            raise UsageError(f"The schema has a text, which needs a pretrained model, such as --model {TEXT_MODEL}.")
        models = IMAGE_MODELS if len(encoding.get("shape", ())) == 3 else TABLE_MODELS
        if requested_model not in ("", *models):
            raise UsageError(
                f"This data has no model {requested_model!r}{suggest(requested_model, models)} Use "
                f"{', '.join(models)}, or a pretrained model as OWNER/NAME."
            )

        default = "linear" if has_time(encoding) else models[0]
        return requested_model or default

    def build_for_encoding(self) -> nn.Module:
        """Return the first model for the task's encoding."""
        return build_module(self.get_encoding(), self.find_pretrained(self.trial_source))


def _require_same_model(options: TaskUri, exported: Mapping[str, Any], path: Path) -> None:
    """Check that the options ask for the model and the tuning with which the export at ``path`` was trained."""
    if is_pretrained(exported["model"]):
        if path.is_dir():
            raise UsageError(f"{path} is a folder for transformers; start from an export as a .safetensors file.")
        if options.model != exported["model"] or (options.tune or TUNINGS[0]) != exported.get("tune"):
            raise UsageError(
                f"{path.name} was trained with model {exported['model']} and tune {exported['tune']}; give the same."
            )
    elif options.model not in ("", exported["model"]) or exported.get("tune") is not None:
        raise UsageError(f"{path.name} was trained with model {exported['model']}; give the same.")


def _choose_learning_rate(encoding: Mapping[str, Any]) -> float | None:
    if is_pretrained(encoding["model"]) or has_time(encoding):
        return None
    if not list_classes(encoding):
        return NUMBER_LEARNING_RATE
    return None if encoding["model"] in TABLE_MODELS else IMAGE_LEARNING_RATE


def _tokenize(data: LoadedData, pretrained: PretrainedModel) -> LoadedData:
    """Return the data with tokens instead of texts, and with a note if texts are cut."""
    texts = {name: getattr(data.splits, name) for name in ("train", "validation", "test")}
    inputs = {name: pretrained.encode_texts(part.features) for name, part in texts.items()}
    parts: dict[str, Any] = {name: Examples(inputs[name], part.labels) for name, part in texts.items()}
    notes = pretrained.describe_cuts(inputs.values())
    return replace(data, splits=replace(data.splits, **parts), notes=(*data.notes, *notes))


def choose_objective(encoding: Mapping[str, Any]) -> Objective:
    """Return the loss for the encoding's outcome, without class weights."""
    if has_time(encoding):
        return COX
    return OBJECTIVES["cross_entropy" if list_classes(encoding) else "mse"]


def choose_metrics(encoding: Mapping[str, Any], labels: Array, *, with_auc: bool = False) -> tuple[Metrics, list[str]]:
    """Return the metrics that fit these labels, and notes about them. ``with_auc`` is for more than two classes."""
    if has_time(encoding):
        return {CONCORDANCE.name: CONCORDANCE.name}, [f"{CONCORDANCE.name} is Harrell's C; guessing gives 0.5"]

    classes = list_classes(encoding)
    if not classes:
        scale = encoding["target"][1] if "target" in encoding else encoding["label"].get("scale", 1.0)
        note = "r2 is 1 for a perfect model and 0 for the mean of the labels; mae is the mean error in the label's unit"
        return {"r2": "r2", "mae": partial(_compute_absolute_error, scale)}, [note]
    if not len(labels) or labels.ndim != 1:
        return (), []

    share, frequent_class = find_most_frequent(labels)
    metrics: dict[str, str | Scorer] = {"accuracy": "accuracy"}
    notes = []
    if share > UNBALANCED:
        metrics["balanced_accuracy"] = "balanced_accuracy"
    if len(classes) == 2:
        rare_class = 1 - frequent_class
        metrics |= build_ranking_metrics(rare_class)
        notes.append(f"average_precision is that of {classes[rare_class]!r}; guessing gives {1 - share:.4f}")
    elif with_auc:
        metrics[ROC_AUC.name] = score_mean_auc
        notes.append(f"{ROC_AUC.name} is the mean of each class against all others")
    return metrics, notes


def build_module(encoding: Mapping[str, Any], pretrained: PretrainedModel | None = None) -> nn.Module:
    """Return the first model for data with this encoding, which it holds as the tensor ``encoding``."""
    if pretrained is None:
        module = _build_untrained(encoding)
    else:
        outputs = list_classes(encoding) or [encoding["label"]["name"]]
        module = pretrained.build_module(TEXTS if has_text(encoding) else IMAGES, outputs, encoding["tune"])
    return add_encoding(module, encoding)


def add_encoding(module: nn.Module, encoding: Mapping[str, Any]) -> nn.Module:
    """Return the module with the frozen tensor ``encoding``."""
    module.register_buffer(ENCODING, torch.frombuffer(bytearray(format_encoding(encoding)), dtype=torch.uint8))
    return module


def _build_untrained(encoding: Mapping[str, Any]) -> nn.Module:
    shape = encoding["shape"] if "shape" in encoding else [read_encoding(encoding, "The task").width]
    outputs = len(list_classes(encoding)) or 1  # a number or a hazard is a single output
    size = int(np.prod(shape))

    if encoding["model"] == "cnn":
        return build_image_cnn(outputs, *shape)
    if encoding["model"] == "resnet18":
        return build_resnet18(outputs, shape[0])
    return build_softmax(size, outputs) if encoding["model"] == "linear" else build_mlp(size, HIDDEN, outputs)
