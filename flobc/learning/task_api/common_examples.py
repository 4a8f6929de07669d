"""Common examples: a few examples of each class that every validator knows, and the classes' agreed shares (JOINT-3).

Theory of operation: a validator that has only some classes praises every update that favours them, so a lying validator
finds a second vote. Common examples fill these gaps (:mod:`flobc.node.reference_data`). They are chosen once, for a new
chain, and stored as the model's inputs in one file beside the genesis. The genesis holds only their digest.

They are not secret: every validator gets them, and attackers are assumed to know them.
"""

import hashlib
import io
from dataclasses import dataclass
from functools import cached_property
from typing import Any

import numpy as np
import numpy.typing as npt

from flobc.errors import DataError, UsageError
from flobc.learning.task_api.task import DatasetExamples, Examples, Indices, list_arrays, map_arrays

EXAMPLES_PER_CLASS = 20
"""Few enough for people to review. With 5, attackers that train on them cost twice as many points."""
FILE_NAME = "common-examples.npz"
"""Name of their file, which lies beside the genesis."""

_FEATURES = "features."


@dataclass(frozen=True, eq=False)
class CommonExamples:
    """The examples that all validators of a chain know.

    Attributes:
        examples: At most ``EXAMPLES_PER_CLASS`` examples of each class, as plain arrays.
        counts: One positive number for each of ``classes``, of shape (K,). Their ratios are the agreed class shares.
    """

    examples: Examples
    counts: npt.NDArray[np.int64]

    @property
    def classes(self) -> npt.NDArray[Any]:
        """The K labels, in ascending order."""
        return np.unique(self.examples.labels)

    @property
    def shares(self) -> npt.NDArray[np.float64]:
        """The agreed share of each class, of shape (K,). Their sum is 1."""
        shares: npt.NDArray[np.float64] = self.counts / self.counts.sum(dtype=np.float64)  # cannot overflow
        return shares

    @cached_property
    def digest(self) -> bytes:
        """The SHA-256 over the examples and the counts, which the genesis holds."""
        return hashlib.sha256(bytes.fromhex(self.examples.digest()) + self.counts.astype("<i8").tobytes()).digest()

    def describe(self) -> str:
        """Return a clause for people, such as ``10 examples of 2 classes, with shares from 20 % to 80 %``."""
        smallest, largest = (f"{100 * share:.3g} %" for share in (self.shares.min(), self.shares.max()))
        shares = "equal shares" if smallest == largest else f"shares from {smallest} to {largest}"
        return f"{len(self.examples)} examples of {len(self.counts)} classes, with {shares}"


def has_classes(examples: Examples) -> bool:
    """Return whether the labels are classes, at least two of them, and not real numbers, masks or sequences."""
    if not len(examples):
        return False
    if isinstance(examples, DatasetExamples) and not examples.has_single_labels():
        return False

    labels = examples.labels
    if labels[0].size != 1:
        return False
    if labels.dtype.kind == "f" and not np.isin(labels, (0, 1)).all():  # floats are classes only as yes or no
        return False

    # Whole numbers that hardly repeat are targets, such as prices. As classes, all their examples would become common.
    return 2 <= len(np.unique(labels)) <= len(labels) // 2


def choose_common_rows(pool: Examples, seed: int) -> Indices:
    """Return the ascending rows of ``pool`` that become common: ``EXAMPLES_PER_CLASS`` random ones of each class."""
    # NumPy promises the same numbers in later releases only for RandomState, and a resumed run chooses again.
    shuffled_rows = np.random.RandomState(seed % 2**32).permutation(len(pool))
    labels = pool.labels.ravel()[shuffled_rows]

    rows_by_class = [shuffled_rows[labels == label][:EXAMPLES_PER_CLASS] for label in np.unique(labels)]
    return np.sort(np.concatenate(rows_by_class))


def build_common_examples(pool: Examples, seed: int) -> CommonExamples:
    """Return common examples from a pool of examples that may be shared.

    Args:
        pool: The examples to choose from. Their class shares become the agreed ones.
        seed: Decides which examples of a class are taken.

    Raises:
        UsageError: The labels are not classes.
        DataError: The examples differ in shape.

    Examples:
        >>> build_common_examples(Examples(np.zeros((40, 3)), [0] * 32 + [1] * 8), seed=0).describe()
        '28 examples of 2 classes, with shares from 20 % to 80 %'
    """
    if not has_classes(pool):
        raise UsageError(
            "Common examples need at least two classes, and twice as many examples as classes, but these labels are "
            "not such classes; leave --common-examples out."
        )

    _, counts = np.unique(pool.labels, return_counts=True)
    chosen_examples = read_arrays(pool[choose_common_rows(pool, seed)])
    return CommonExamples(chosen_examples, counts.astype(np.int64))


def read_arrays(examples: Examples) -> Examples:
    """Return the examples as plain arrays in memory, also if they are in files or in a dataset."""
    features = examples.read_features() if isinstance(examples, DatasetExamples) else examples.features
    return Examples(map_arrays(features, np.asarray), examples.labels)


def encode_common_examples(common: CommonExamples) -> bytes:
    """Return the contents of the file ``FILE_NAME``: a compressed NumPy archive."""
    features: dict[str, Any] = {_FEATURES + name: array for name, array in list_arrays(common.examples.features)}
    file = io.BytesIO()
    np.savez_compressed(file, labels=common.examples.labels, counts=common.counts, **features)
    return file.getvalue()


def decode_common_examples(data: bytes) -> CommonExamples:
    """Return the common examples in the result of ``encode_common_examples``.

    Raises:
        DataError: The bytes are damaged.
    """
    try:
        with np.lib.npyio.NpzFile(io.BytesIO(data), allow_pickle=False) as archive:
            arrays = {name.removeprefix(_FEATURES): archive[name] for name in archive if name.startswith(_FEATURES)}
            features = arrays.get("", arrays)  # a model's only input has no name
            common = CommonExamples(Examples(features, archive["labels"]), archive["counts"])
    except Exception as error:  # the errors of zipfile and NumPy for a damaged file have no common class
        raise DataError(f"The common examples are damaged ({error}).") from error

    counts = common.counts
    has_shares = counts.dtype == np.int64 and counts.shape == common.classes.shape and (counts > 0).all()
    if not (arrays and len(counts) and has_shares and common.examples.labels.size == len(common.examples)):
        raise DataError("The common examples are damaged (they need inputs, one label each, and a share per class).")
    return common
