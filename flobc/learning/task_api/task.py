"""The interface of a learning task: one object that knows a model, its data, and how to train and score it.

The interface uses flat float32 vectors, so a task can be written with any library. Any object with the methods of
:class:`Task` can be trained by a federation.
"""

import copy
import hashlib
import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property, partial
from math import isnan, nan, prod
from pathlib import Path
from typing import Any, Literal, Protocol, runtime_checkable

import numpy as np
import numpy.typing as npt

from flobc.errors import DataError, UsageError
from flobc.learning.task_api.dataset_items import (
    Loader,
    MapDataset,
    is_dataset,
    list_sampled,
    read_item,
    split_item,
    validate_complete,
)
from flobc.learning.task_api.dataset_seeds import fix_transforms, restoring_defaults
from flobc.learning.task_api.lazy_array import LazyArray
from flobc.learning.task_api.train_settings import TrainSettings as TrainSettings  # noqa: PLC0414 - a part of what a task is
from flobc.protocol.chain_metric import ACCURACY
from flobc.protocol.genesis import TensorKind, place_tensors

logger = logging.getLogger(__name__)

Vector = npt.NDArray[np.float32]
"""A model as the chain stores it: all its tensors in one float32 array of shape (D,)."""
Indices = npt.NDArray[np.int64]
Features = npt.NDArray[Any] | LazyArray | Mapping[str, npt.NDArray[Any] | LazyArray]
"""Features are one array, or several arrays by name. The model gets named arrays as keyword arguments."""

_INPUTS = 0
_LABEL = 1
"""The places in the result of ``DatasetExamples.read``."""


@dataclass(frozen=True)
class TensorInfo:
    """One named tensor of a model.

    Args:
        name: Its name in exported files.
        shape: Its shape. A complex tensor has an additional last dimension of 2, for real and imaginary part.
        dtype: Its type in the model's library, such as ``float32``.
        kind: ``train`` tensors are learnt. ``buffer`` and ``variance`` tensors are running statistics; they are
            aggregated too, and variances are never negative. ``frozen`` tensors never change and are not sent.
        digest: Only for ``frozen`` tensors: the result of ``compute_tensor_digest``, which makes sure that all parties
            use the same values.
        sketch: Only for a ``frozen`` tensor that is computed, so that its last bits depend on the machine: sums by
            which parties compare it instead. FLoBC sets this for torch modules.
        values: The little-endian elements of such a tensor, if the chain stores them for exports.
    """

    name: str
    shape: tuple[int, ...]
    dtype: str
    kind: TensorKind
    digest: bytes = b""
    sketch: bytes | None = field(default=None, repr=False)
    values: bytes = field(default=b"", repr=False)

    @property
    def size(self) -> int:
        """Number of elements."""
        return prod(self.shape)


def compute_tensor_digest(dtype: str, shape: tuple[int, ...], contents: bytes | memoryview | Iterator[bytes]) -> bytes:
    """Return a tensor's SHA-256 (CHAIN-19).

    The hash is computed over dtype and shape in ASCII, such as ``float32[3,4]``, followed by the elements.

    Args:
        dtype: The type in the model's library, such as ``float32``.
        shape: The shape, as in ``TensorInfo``.
        contents: The elements as little-endian bytes, whole or in pieces.
    """
    hasher = hashlib.sha256(f"{dtype}[{','.join(map(str, shape))}]".encode())
    pieces = contents if isinstance(contents, Iterator) else [contents]
    for piece in pieces:
        hasher.update(piece)
    return hasher.digest()


@dataclass(frozen=True)
class ModelInfo:
    """The tensors of a model. The chain stores a model as one float32 vector of all tensors that are not ``frozen``.

    Args:
        tensors: The tensors, in the order in which they lie in the vector.
        embeddings: The names of trained tensors with a row for each word or id. A new chain warns that its models
            reveal which of these occur (`flobc docs privacy`).
        learning_rate: A rate that suits this model. A new chain takes it instead of the task's default.
        files: The name and digest of each file of an exported folder that the chain certifies, such as a tokenizer.
        constants: The name and a digest of 32 bytes of each further value that all parties must share.

    Examples:
        >>> from flobc import ModelInfo, TensorInfo
        >>> weight = TensorInfo("weight", (3, 2), "float32", "train")
        >>> ModelInfo((weight, TensorInfo("bias", (3,), "float32", "train"))).size
        9
    """

    tensors: tuple[TensorInfo, ...]
    embeddings: tuple[str, ...] = ()
    learning_rate: float | None = None
    files: tuple[tuple[str, bytes], ...] = ()
    constants: tuple[tuple[str, bytes], ...] = ()

    @cached_property
    def size(self) -> int:
        """Length of the flat vector."""
        return sum(tensor.size for tensor in self.tensors if tensor.kind != "frozen")

    @cached_property
    def total_size(self) -> int:
        """Number of elements in all tensors, frozen ones included."""
        return sum(tensor.size for tensor in self.tensors)

    @cached_property
    def layout(self) -> tuple[tuple[TensorInfo, int, int], ...]:
        """Each tensor of the vector with its range ``[start, stop)``."""
        return place_tensors(self.tensors)

    def require_vector(self, vector: Vector) -> None:
        """Check that an array is a vector of this model.

        Args:
            vector: An array that should be float32 of shape (D,), where D is ``size``.

        Raises:
            UsageError: It has another dtype or shape.
        """
        if vector.dtype != np.float32 or vector.shape != (self.size,):
            raise UsageError(
                f"This model is a float32 vector of {self.size} values, but a {vector.dtype} array of shape "
                f"{vector.shape} was given; use the task with which the chain was created."
            )


@dataclass(frozen=True, eq=False)
class Examples:
    """Labelled examples. Indexing with a slice or an array of indices gives ``Examples`` again.

    Args:
        features: One array of shape (N, ...), or several by name, such as token ids and attention mask. The model gets
            named arrays as keyword arguments. Lists and tensors are converted to arrays. An array may be a
            :class:`~flobc.learning.task_api.lazy_array.LazyArray`.
        labels: Class numbers of shape (N,), or targets of shape (N, ...).

    Raises:
        DataError: The arrays differ in length, or the examples differ in shape.

    Examples:
        >>> from flobc import Examples
        >>> examples = Examples([[0.0, 1.0], [1.0, 0.0], [1.0, 1.0]], [1, 1, 0])
        >>> len(examples), examples[:2].features.shape
        (3, (2, 2))
    """

    features: Features
    labels: npt.NDArray[Any]

    def __post_init__(self) -> None:
        features: Features
        if isinstance(self.features, Mapping):
            features = {name: _as_array(array, f"features {name!r}") for name, array in self.features.items()}
        else:
            features = _as_array(self.features, "features")
        object.__setattr__(self, "features", features)
        object.__setattr__(self, "labels", _as_array(self.labels, "labels"))

        for name, array in list_arrays(features):
            if len(array) != len(self.labels):
                where = f" in {name!r}" if name else ""
                raise DataError(
                    f"Every example needs one label, but there are {len(array)} examples{where} "
                    f"and {len(self.labels)} labels; check the data."
                )

    def __len__(self) -> int:
        return len(self.labels)

    def __getitem__(self, indices: Indices | slice) -> Examples:
        return Examples(map_arrays(self.features, lambda array: array[indices]), self.labels[indices])

    def digest(self) -> str:
        """Return the SHA-256, in hex, over all arrays with their names, dtypes and shapes."""
        hasher = hashlib.sha256()
        for name, array in (*list_arrays(self.features), ("", self.labels)):
            hasher.update(f"{name}{array.dtype.str}{array.shape}".encode())
            hasher.update(np.ascontiguousarray(array.checksums if isinstance(array, LazyArray) else array).data)
        return hasher.hexdigest()


class DatasetExamples(Examples):
    """Examples that stay in a dataset. A ``TorchTask`` reads them a batch at a time, and indexing reads nothing.

    ``Splits`` wraps datasets itself, so use this class only to say which entries are the label and the inputs.

    Args:
        dataset: A torch ``Dataset``, or anything else with a length and numbered items. Or a ``DataLoader``, whose
            ``collate_fn``, workers and ``WeightedRandomSampler`` are then used.
        label: The label's name in a dictionary or object, or its place in a tuple. The default is the second of a
            pair, ``label`` or ``labels`` of a dictionary, and ``y`` of a graph.
        inputs: The names or places of the model's inputs. The default is all others, except texts and metadata.

    Attributes:
        loader: The ``DataLoader``, or None.
        indices: The numbers of these examples in the dataset, of shape (N,).
        weights: The sampler's weight of each item of the whole dataset, or None.
        part: ``train``, ``validation`` or ``test``. Only training examples get new random transforms in each read.
        split_item: Gets an item or a batch, and returns its inputs and its label.

    Raises:
        DataError: The dataset is a stream, or its sampler does more than shuffle or weight.

    Examples:
        >>> from flobc import DatasetExamples
        >>> items = [{"id": number, "scan": [0.5, 0.1], "grade": number % 2} for number in range(4)]
        >>> DatasetExamples(items, label="grade", inputs=["scan"])[1:].labels.tolist()
        [1, 0, 1]
    """

    def __init__(self, dataset: Any, label: str | int | None = None, inputs: Sequence[str | int] = ()) -> None:
        self.loader: Any = dataset if hasattr(dataset, "batch_sampler") else None
        self.dataset = dataset if self.loader is None else dataset.dataset
        if not is_dataset(self.dataset):
            raise DataError(
                f"The data should be Examples or a dataset with numbered items, but is a {type(self.dataset).__name__}"
                ". Put arrays into flobc.Examples, and read a stream with flobc.collect_examples."
            )
        validate_complete(self.dataset)

        indices = range(len(dataset)) if self.loader is None else list_sampled(self.loader)
        self.indices = np.array(indices, np.int64)
        self.weights: Any = None if self.loader is None else getattr(self.loader.sampler, "weights", None)
        self.part = "train"
        self.split_item = partial(split_item, label=label, inputs=[inputs] if isinstance(inputs, str) else inputs)

    def __repr__(self) -> str:
        return f"{len(self)} examples of {type(self.dataset).__name__}"

    def __len__(self) -> int:
        return len(self.indices)

    def __getitem__(self, indices: Indices | slice) -> DatasetExamples:
        return self.with_indices(self.indices[indices])

    @property
    def is_held_out(self) -> bool:
        """Whether these are validation or test examples."""
        return self.part != "train"

    def with_indices(self, indices: Indices) -> DatasetExamples:
        """Return other examples of the same dataset.

        Args:
            indices: Their numbers in the whole dataset, not among these examples. Shape (N,).
        """
        examples = copy.copy(self)
        examples.indices = indices
        for cached_name in ("features", "labels"):
            vars(examples).pop(cached_name, None)
        return examples

    def _as_part(self, part: str) -> DatasetExamples:
        """Return the same examples as the ``train``, ``validation`` or ``test`` part of ``Splits``."""
        examples = self[:]
        examples.part = part
        return examples

    @cached_property
    def labels(self) -> npt.NDArray[Any]:
        """All labels, of shape (N, ...). For them, each example is read once with fixed transforms.

        Raises:
            DataError: An example cannot be read, or the labels cannot become one array.
        """
        rows = self._read_rows(_LABEL)
        first_label = rows[0] if rows else None
        targets = first_label if isinstance(first_label, list | tuple) else [first_label]
        if any(isinstance(target, Mapping) for target in targets):
            raise DataError(
                f"The labels of {self!r} are dictionaries, but partitions by labels and attacks on data need one array "
                "of them; leave these out, or give Splits groups and use --partition groups."
            )

        labels: npt.NDArray[Any] = _as_array(rows, "labels")
        return labels

    @cached_property
    def features(self) -> Features:
        """All inputs in memory, of shape (N, ...), for code that needs arrays, such as attacks on data.

        Raises:
            DataError: An example cannot be read, or the inputs differ in shape.
        """
        logger.warning("%r are needed as arrays, so they are read into memory, and transformed only once.", self)
        if self.weights is not None and not self.is_held_out:
            logger.warning("The weights of the DataLoader's sampler do not apply to these arrays.")
        return self.read_features()

    def read_features(self) -> Features:
        """Return the inputs as arrays of shape (N, ...), without a warning. This is meant for a few examples.

        Raises:
            DataError: An example cannot be read, or the inputs differ in shape.
        """
        return stack_inputs(self._read_rows(_INPUTS))

    def has_single_labels(self) -> bool:
        """Return whether the first label is one number, unlike a mask or a sequence."""
        with suppress(DataError):  # an item may hold several crops; training reports any real fault
            return self[:1].labels.size == 1
        return False

    def _read_rows(self, place: int) -> list[Any]:
        with restoring_defaults():
            return [self._to_row(self.read(index)[place]) for index in self.indices.tolist()]

    def read(self, index: int) -> tuple[Any, Any]:
        """Read one item with fixed transforms. This seeds the default generators.

        Args:
            index: The item's number in the whole dataset, not among these examples.

        Returns:
            Its inputs and its label. With a ``DataLoader``, they are collated as a batch of one.

        Raises:
            DataError: The item cannot be read, or has no label.
        """
        # All nodes must find the same labels, or their partitions would overlap.
        fix_transforms([self.dataset, getattr(self.loader, "collate_fn", None)], index)
        item = read_item(self.dataset, index)
        return self.split_item(item if self.loader is None else self.loader.collate_fn([item]))

    def _to_row(self, value: Any) -> Any:
        """Return an item's inputs or label as arrays, without the batch dimension that a ``collate_fn`` has added."""
        if isinstance(value, Mapping):
            return {name: self._to_row(each) for name, each in value.items()}
        if not hasattr(value, "__array__"):
            return value

        is_batch_of_one = self.loader is not None and len(value) == 1
        # A copy, because a view would keep the whole item in memory.
        return np.asarray(value[0] if is_batch_of_one else value).copy()


def stack_inputs(rows: Sequence[Any]) -> Features:
    """Return the inputs of N single examples as arrays of shape (N, ...).

    Raises:
        DataError: The examples differ in shape, or have several inputs without names.
    """
    first_row = rows[0] if rows else None
    if isinstance(first_row, Mapping):
        return {name: _as_array([np.asarray(row[name]) for row in rows], f"features {name!r}") for name in first_row}
    if isinstance(first_row, tuple) and any(map(np.ndim, first_row)):
        raise DataError(
            "Several inputs in arrays need names; let the dataset return them as a dictionary, or give it to Splits as "
            "it is."
        )
    features: Features = _as_array([np.asarray(row) for row in rows], "features")
    return features


def list_arrays(features: Features) -> list[tuple[str, npt.NDArray[Any] | LazyArray]]:
    """Return the arrays of features, ordered by name; a single array has an empty name."""
    return sorted(features.items()) if isinstance(features, Mapping) else [("", features)]


def map_arrays(features: Features, change: Callable[[Any], Any]) -> Features:
    """Return the features with ``change`` applied to each array."""
    if isinstance(features, Mapping):
        return {name: change(array) for name, array in features.items()}
    changed: Features = change(features)
    return changed


def describe_features(features: Features) -> str:
    """Return the shape of one example, or of each of its arrays by name, as text."""
    if isinstance(features, Mapping):
        return ", ".join(f"{name} {array.shape[1:]}" for name, array in features.items())
    return str(features.shape[1:])


def concatenate(parts: Sequence[Examples]) -> Examples:
    """Return the examples of all parts, in order. Parts of one dataset stay in it, and are not read."""
    dataset_parts = [part for part in parts if isinstance(part, DatasetExamples)]
    if len(dataset_parts) == len(parts) and all(part.dataset is dataset_parts[0].dataset for part in dataset_parts):
        return dataset_parts[0].with_indices(np.concatenate([part.indices for part in dataset_parts]))

    arrays_by_part = [dict(list_arrays(part.features)) for part in parts]
    features = {name: _join([part[name] for part in arrays_by_part]) for name in arrays_by_part[0]}
    labels = np.concatenate([part.labels for part in parts])
    return Examples(features if isinstance(parts[0].features, Mapping) else features[""], labels)


def _join(arrays: Sequence[Any]) -> Any:
    if all(isinstance(array, LazyArray) and array.read is arrays[0].read for array in arrays):
        return arrays[0].join(arrays[1:])
    return np.concatenate(arrays)


def _as_array(values: Any, name: str) -> Any:
    """Return the values as an array with one row per example. ``name`` says what they are, for the error."""
    if isinstance(values, LazyArray):
        return values
    if isinstance(values, np.ndarray) and values.ndim and values.dtype != object:
        return values

    if not isinstance(values, Mapping):
        with suppress(TypeError, ValueError, RuntimeError):
            converted = np.asarray(values)
            if converted.ndim and converted.dtype != object:
                return converted

    raise DataError(
        f"The {name} should be an array with one row per example, but this {type(values).__name__} cannot become "
        f"one. {_suggest_conversion(values)}"
    )


def _suggest_conversion(values: Any) -> str:
    if isinstance(values, Mapping):
        return "Put all targets into one array, or give Splits a dataset (`flobc docs own-model several-targets`)."
    if isinstance(values, Sequence | np.ndarray):
        return (
            "All examples need the same shape; pad the shorter ones "
            "(`flobc docs own-model examples-of-different-sizes`)."
        )
    return "Give a dataset to Splits as it is, and read a stream with flobc.collect_examples."


@dataclass(frozen=True, eq=False, init=False)
class Splits:
    """Disjoint parts of a data set. Each is ``Examples``, a torch ``Dataset`` or a ``DataLoader``.

    Args:
        train: What trainers learn from. It is divided among them by ``partition``.
        validation: What validators score updates on. It is divided among them by ``validator_partition``.
        test: What the results that people see are measured on. It has no effect on the chain.
        groups: The group of each training example, such as its hospital, for ``partition="groups"``. Shape (N,).
        validation_groups: The same for ``validator_partition="groups"``.
        test_groups: The same for the accuracy at each site.

    Raises:
        DataError: A part is none of these, or the groups do not have one name for each example.

    Examples:
        >>> from flobc import Examples, Splits
        >>> examples = Examples([[0.1], [0.2], [0.3], [0.4]], [0, 1, 0, 1])
        >>> splits = Splits(examples[:2], examples[2:3], examples[3:], groups=["north", "south"])
        >>> splits.groups.tolist()
        ['north', 'south']
    """

    train: Examples
    validation: Examples
    test: Examples
    groups: npt.NDArray[np.str_] | None
    validation_groups: npt.NDArray[np.str_] | None
    test_groups: npt.NDArray[np.str_] | None

    def __init__(
        self,
        train: Examples | MapDataset | Loader,
        validation: Examples | MapDataset | Loader,
        test: Examples | MapDataset | Loader,
        *,
        groups: npt.ArrayLike | None = None,
        validation_groups: npt.ArrayLike | None = None,
        test_groups: npt.ArrayLike | None = None,
    ) -> None:
        for name, examples in (("train", train), ("validation", validation), ("test", test)):
            part = examples if isinstance(examples, Examples) else DatasetExamples(examples)
            if isinstance(part, DatasetExamples):
                part = part._as_part(name)
            object.__setattr__(self, name, part)

        self._set_groups("groups", groups, "training", len(self.train))
        self._set_groups("validation_groups", validation_groups, "validation", len(self.validation))
        self._set_groups("test_groups", test_groups, "test", len(self.test))

    def _set_groups(self, name: str, groups: npt.ArrayLike | None, part: str, num_examples: int) -> None:
        group_names = None if groups is None else np.asarray(groups).astype(np.str_)
        if group_names is not None and group_names.shape != (num_examples,):
            raise DataError(
                f"The {name} should name the group of each {part} example, so {num_examples} names, but have the shape "
                f"{group_names.shape}."
            )
        object.__setattr__(self, name, group_names)


@dataclass(frozen=True)
class Evaluation:
    """What a task's ``evaluate`` returns.

    Args:
        loss: The mean loss of an example. It may be negative, or NaN.
        accuracy: The share of correct answers, from 0 to 1, or NaN if the task has none.
        examples: The number of examples.
    """

    loss: float
    accuracy: float
    examples: int

    def get_metric(self, name: str) -> float:
        """Return the accuracy if ``name`` means it, and otherwise NaN."""
        return self.accuracy if name == ACCURACY.name else nan

    def list_metrics(self) -> dict[str, float]:
        """Return ``loss``, and ``accuracy`` if the task has one."""
        return {"loss": self.loss} | ({} if isnan(self.accuracy) else {"accuracy": self.accuracy})


@dataclass(frozen=True, eq=False)
class TrainResult:
    """What a task's ``train`` returns.

    Args:
        vector: The trained model, float32 of shape (D,).
        examples: The number of examples that were used.
        loss: Their mean loss during training.
        steps: How many steps the loop has taken, if it asks ``should_stop`` after each. A training that cannot be
            stopped counts as one step.
    """

    vector: Vector
    examples: int
    loss: float
    steps: int = 1


@dataclass(frozen=True, eq=False)
class Outcomes:
    """What a model predicts for each example, and what was observed.

    Args:
        kind: ``classes``, ``number`` or ``survival``.
        predicted: A logit for each class, (N, C); a number, (N,); or the logarithm of a relative hazard, (N,).
        observed: Class numbers, (N,); numbers, (N,); or the time and then 1 for an event or 0 if censored, (N, 2).

    Examples:
        >>> import numpy as np
        >>> from flobc import Outcomes
        >>> Outcomes("classes", np.log([[0.9, 0.1], [0.3, 0.7]]), np.array([0, 1])).predicted.shape
        (2, 2)
    """

    kind: Literal["classes", "number", "survival"]
    predicted: npt.NDArray[Any]
    observed: npt.NDArray[Any]


@dataclass(frozen=True)
class DataSource:
    """Where a task finds its data. FLoBC passes it to the task's ``load``.

    Args:
        directory: The folder of data sets, which ``data_dir`` sets.
        seed: The run's seed, for data that is generated or divided at random.

    Examples:
        >>> from flobc import DataSource, get_task
        >>> get_task("digits").load(DataSource()).test.features.shape
        (270, 1, 8, 8)
    """

    directory: Path | None = None
    seed: int = 0


@runtime_checkable
class Task(Protocol):
    """A model, its data, its training and its evaluation, in any library. For torch, ``TorchTask`` implements this.

    A task is any object with these members; it need not inherit from this class. A model is a float32 vector of shape
    (D,). Every method is a pure function: equal arguments give bit-identical results. Methods may be called from
    several threads at once, and never change their arguments.

    Examples:
        This task learns the mean of its labels, in plain numpy:

        >>> import numpy as np
        >>> from flobc import Evaluation, Examples, ModelInfo, TensorInfo, TrainResult, TrainSettings
        >>> from flobc import run, split_three_ways
        >>> class Mean:
        ...     name = "mean"
        ...     default_settings = TrainSettings(learning_rate=0.5)
        ...
        ...     def model_info(self):
        ...         return ModelInfo((TensorInfo("mean", (1,), "float32", "train"),))
        ...
        ...     def initial_vector(self, seed):
        ...         return np.zeros(1, dtype=np.float32)
        ...
        ...     def load(self, source):
        ...         labels = np.random.default_rng(source.seed).normal(3.0, 0.1, 400)
        ...         return split_three_ways(Examples(np.zeros((400, 1)), labels), validation=80, test=80)
        ...
        ...     def train(self, vector, examples, settings, seed):
        ...         trained = vector + np.float32(settings.learning_rate * (examples.labels.mean() - vector[0]))
        ...         return TrainResult(trained, len(examples), self.evaluate(vector, examples).loss)
        ...
        ...     def evaluate(self, vector, examples):
        ...         return Evaluation(float(np.mean((examples.labels - vector[0]) ** 2)), np.nan, len(examples))
        >>> round(float(run(task=Mean(), trainers=2, preset="fedavg").vector[0]), 1)
        3.0
    """

    @property
    def name(self) -> str:
        """A short name, for people and for the genesis."""

    @property
    def default_settings(self) -> TrainSettings:
        """Training settings that work well for this task."""

    def model_info(self) -> ModelInfo:
        """Return the tensors of the model."""

    def initial_vector(self, seed: int) -> Vector:
        """Return the untrained model.

        Args:
            seed: The source of all random numbers. All parties get the same one.

        Returns:
            A float32 vector of shape (D,).
        """

    def load(self, source: DataSource) -> Splits:
        """Return the data set.

        Args:
            source: Where the data is.

        Returns:
            All training, validation and test examples. FLoBC divides the first two among the nodes.

        Raises:
            DataError: The data is missing or malformed.
        """

    def train(self, vector: Vector, examples: Examples, settings: TrainSettings, seed: int) -> TrainResult:
        """Train a model on one trainer's examples.

        Args:
            vector: The model to start from, float32 of shape (D,).
            examples: The trainer's shard.
            settings: How long to train, and with which optimizer.
            seed: The source of all random numbers. Only the trainer can compute it, so others cannot subtract noise
                that the task adds. ``get_public_seed(seed)`` is the same in every run with the same seed.

        Returns:
            The trained model, with the number of its examples and their mean loss.
        """

    def evaluate(self, vector: Vector, examples: Examples) -> Evaluation:
        """Score a model.

        Args:
            vector: The model, float32 of shape (D,).
            examples: A validator's shard, or the test set.

        Returns:
            The mean loss, by which validators compare models, and the accuracy.
        """
