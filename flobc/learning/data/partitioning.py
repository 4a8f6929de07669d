"""Divide examples among parties, evenly or unevenly, by the usual schemes of federated experiments.

=================  ========================================================================================
``iid``            the same number of examples each, drawn at random
``shared``         every party gets all examples
``dirichlet:0.5``  the examples of each label are divided by a Dirichlet draw; a smaller alpha is more uneven
``label:2``        each party gets only examples with two of the labels
``quantity:0.5``   all parties have similar labels, but a Dirichlet draw sets the shard sizes
``groups``         each party gets one or several whole groups of the data, such as hospitals
=================  ========================================================================================

Two more schemes repeat the partitions of NIID-Bench. ``capped-dirichlet:0.5`` is like ``dirichlet``, but a party
gets no further labels once it has its share of all examples. With ``random-label:2``, party i gets label i and random
other ones, so labels differ in how many parties have them.

``dirichlet`` follows Hsu, Qi and Brown 2019, ``label`` McMahan et al. 2017 (section 3), and ``quantity`` Li et al. 2022
(section 4.3). NIID-Bench is section 4.1 of the last paper, with its published code.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from hashlib import blake2b
from typing import Any

import numpy as np
import numpy.typing as npt

from flobc.errors import DataError, UsageError
from flobc.learning.task_api.task import DatasetExamples, Examples, Indices, Splits
from flobc.text.did_you_mean import suggest

TARGET_CLASSES = 10
"""Number of equally large classes into which the targets of a regression are divided."""


def find_classes(labels: npt.NDArray[Any]) -> Indices | None:
    """Return each example's class, numbered from 0 without gaps, or None if nearly every example has its own labels.

    =======================================  ============================================================
    whole numbers (N,)                       each number is a class, if most numbers occur at least twice
    whole numbers (N, ...)                   each combination is a class, such as one patient's findings
    other numbers, targets of a regression   equally large classes; of several targets the first one counts
    sequences and masks                      no classes, because hardly any two are equal
    =======================================  ============================================================

    Args:
        labels: The labels of N examples, of shape (N,) or (N, ...).

    Returns:
        An array of shape (N,), or None.
    """
    is_whole = labels.dtype.kind in "iub" or bool(np.all(labels == np.floor(labels)))
    if is_whole and labels.ndim > 1:
        return _number_rows(labels)
    if is_whole:
        classes = _number(labels)
        if 2 * len(np.unique(classes)) <= len(labels) or len(labels) <= TARGET_CLASSES:
            return classes  # otherwise they are targets, such as prices

    targets = labels.reshape(len(labels), -1)[:, 0]
    edges = np.quantile(targets, np.arange(1, TARGET_CLASSES) / TARGET_CLASSES)
    return _number(np.searchsorted(edges, targets, side="right"))


def _number_rows(labels: npt.NDArray[Any]) -> Indices | None:
    numbers: dict[bytes, int] = {}
    rows = np.ascontiguousarray(labels)
    row_numbers = [numbers.setdefault(blake2b(row.data, digest_size=16).digest(), len(numbers)) for row in rows]
    return None if 2 * len(numbers) > len(labels) else np.array(row_numbers, dtype=np.int64)


def list_members(classes: Indices) -> list[Indices]:
    """Return one array for each class, with the indices of the class's examples in ascending order."""
    return np.split(np.argsort(classes, kind="stable"), np.cumsum(np.bincount(classes))[:-1])


def _number(labels: npt.NDArray[Any]) -> Indices:
    numbers: Indices = np.unique(labels, return_inverse=True)[1]
    return numbers


_NAMES = ("iid", "shared", "dirichlet", "label", "quantity", "groups", "capped-dirichlet", "random-label")
_BY_COUNT = ("label", "random-label")
BY_LABELS = ("dirichlet", "capped-dirichlet", *_BY_COUNT)
"""The schemes that give parties different frequencies of labels."""
_PLAIN = ("iid", "shared", "groups")
IID_SCHEMES = ("iid", "shared")
"""The schemes whose shards are all samples of the same data."""
BY_SITE = "sites"
"""For validators only: validator i is at the site of trainer i, so its examples are like this trainer's."""


@dataclass(frozen=True)
class ShardScheme:
    """A scheme with its parameter: alpha, or the number of labels per party, or 0 if it has none."""

    name: str
    parameter: float = 0.0

    def __str__(self) -> str:
        return self.name if self.name in _PLAIN else f"{self.name}:{self.parameter:g}"


def parse_scheme(text: str) -> ShardScheme:
    """Parse a scheme such as ``iid``, ``dirichlet:0.5``, ``label:2`` or ``quantity:0.5``.

    Raises:
        UsageError: The name is unknown, or the parameter is out of range.
    """
    name, colon, argument = text.partition(":")
    if name.lower().replace("-", "").replace("_", "") == "noniid":
        raise UsageError(f"Shards can differ in several ways, so {name} is not a scheme; try dirichlet:0.5 or label:2.")
    if name not in _NAMES:
        raise UsageError(f"There is no shard scheme {name!r}{suggest(name, _NAMES)} Use one of {', '.join(_NAMES)}.")

    if name in _PLAIN:
        if colon:
            raise UsageError(f"The shard scheme {name} takes no parameter, but got {argument!r}.")
        return ShardScheme(name)

    try:
        parameter = float(argument)
    except ValueError:
        parameter = -1.0

    is_valid = 0 < parameter < np.inf and (parameter.is_integer() or name not in _BY_COUNT)
    if not is_valid:
        kind = "a whole number of labels" if name in _BY_COUNT else "a number above 0"
        raise UsageError(f"The shard scheme {name} needs {kind}, such as {name}:2, not {text!r}.")
    return ShardScheme(name, parameter)


def assign_indices(
    labels: npt.NDArray[Any],
    parties: int,
    scheme: ShardScheme,
    seed: int,
    groups: npt.NDArray[np.str_] | None = None,
) -> list[Indices]:
    """Divide examples among parties.

    With the scheme ``shared``, every party gets all examples. With all others, each example belongs to exactly one
    party, and each party gets at least one example.

    Args:
        labels: The labels, of shape (N,) or (N, ...). Schemes that divide by them use :func:`find_classes`.
        parties: The number of shards.
        scheme: How to divide; the module's docstring lists the schemes.
        seed: Determines all random draws.
        groups: The group of each example, of shape (N,). Only the scheme ``groups`` uses it.

    Returns:
        The indices of each party's examples, in ascending order.

    Raises:
        UsageError: There are fewer examples than parties; or the parties together take fewer labels than the data has;
            or the scheme divides by labels, but nearly every example has its own; or it divides by groups, but there
            are fewer groups than parties.
    """
    if parties < 1 or parties > len(labels):
        raise UsageError(f"Cannot divide {len(labels)} examples among {parties} parties; each needs at least one.")
    if scheme.name == "shared":
        return [np.arange(len(labels))] * parties
    if scheme.name == "groups":
        return _assign_groups(groups, parties)

    rng = np.random.Generator(np.random.PCG64(seed))
    if scheme.name in BY_LABELS:
        members = _list_members(labels, scheme)
        if scheme.name == "label":
            shards = _assign_labels(members, parties, int(scheme.parameter), rng)
        elif scheme.name == "random-label":
            shards = _assign_random_labels(members, parties, int(scheme.parameter), rng)
        else:
            shards = _assign_dirichlet(members, parties, scheme, rng)
    else:
        sizes = _draw_sizes(len(labels), parties, scheme, rng)
        shards = np.split(rng.permutation(len(labels)), np.cumsum(sizes)[:-1])

    _fill_empty(shards)
    return [np.sort(shard) for shard in shards]


def _assign_groups(groups: npt.NDArray[np.str_] | None, parties: int) -> list[Indices]:
    """Give each group to the party that has the fewest examples so far, largest group first."""
    if groups is None:
        raise UsageError(
            "This data has no groups to divide it by. For a table, name a column with --partition-by. In a task of "
            "your own, pass groups to Splits (`flobc docs own-model`)."
        )

    names, group_numbers = np.unique(groups, return_inverse=True)
    if len(names) < parties:
        raise UsageError(
            f"The data has only {len(names)} groups ({', '.join(names[:10])}) for {parties} trainers, and no group is "
            f"divided; use --trainers {len(names)} or fewer."
        )

    sizes = np.bincount(group_numbers)
    party_sizes = np.zeros(parties, dtype=np.int64)
    owners = np.zeros(len(names), dtype=np.int64)
    for group in np.argsort(-sizes, kind="stable"):
        owners[group] = party_sizes.argmin()
        party_sizes[owners[group]] += sizes[group]
    return [np.flatnonzero(owners[group_numbers] == party) for party in range(parties)]


def assign_in_proportion(strata: Indices, held: Sequence[Indices], seed: int) -> list[Indices]:
    """Divide further examples so that each party gets the share of each stratum that it holds already.

    A stratum is a class or a group, numbered from 0. One that no party holds is divided by the parties' sizes.

    Args:
        strata: The stratum of each new example, of shape (N,).
        held: For each party, the strata of its present examples.
        seed: Determines which examples of a stratum a party gets.

    Returns:
        The indices of each party's new examples. A party may get none.

    Examples:
        >>> [len(rows) for rows in assign_in_proportion(np.array([0, 0, 1, 1]), [np.array([0, 1]), np.array([1])], 0)]
        [3, 1]
    """
    rng = np.random.Generator(np.random.PCG64(seed))
    owners = np.full(len(strata), -1)
    for stratum, members in enumerate(list_members(strata)):
        counts = np.array([np.count_nonzero(party_strata == stratum) for party_strata in held])
        if not counts.any():
            counts = np.array([len(party_strata) for party_strata in held])
        sizes = _apportion(len(members), counts / counts.sum())
        owners[rng.permutation(members)] = np.repeat(np.arange(len(held)), sizes)

    return [np.flatnonzero(owners == party) for party in range(len(held))]


def split_examples(examples: Examples, parties: int, scheme: ShardScheme, seed: int) -> list[Examples]:
    """Divide examples among parties like :func:`assign_indices`, and return the shards themselves.

    Args:
        examples: The examples to divide.
        parties: The number of shards.
        scheme: How to divide. It cannot be ``groups``.
        seed: Determines all random draws.
    """
    shards = assign_indices(read_labels(examples, scheme), parties, scheme, seed)
    return [examples[indices] for indices in shards]


def read_labels(examples: Examples, scheme: ShardScheme) -> npt.NDArray[Any]:
    """Return the labels if ``scheme`` divides by them, and else zeros, so that no dataset is read."""
    return examples.labels if scheme.name in BY_LABELS else np.zeros(len(examples), np.int8)


def _list_members(labels: npt.NDArray[Any], scheme: ShardScheme) -> list[Indices]:
    classes = find_classes(labels)
    if classes is None:
        raise UsageError(
            f"The shard scheme {scheme} cannot divide these examples by their labels, because nearly every example has "
            "different ones, as sequences and masks do; use iid or quantity:0.5."
        )
    return list_members(classes)


def _draw_sizes(count: int, parties: int, scheme: ShardScheme, rng: np.random.Generator) -> Indices:
    if scheme.name == "iid":
        return np.array([len(part) for part in np.array_split(np.arange(count), parties)])
    return 1 + _apportion(count - parties, _draw_shares(parties, scheme.parameter, rng))


def _draw_shares(parties: int, alpha: float, rng: np.random.Generator) -> npt.NDArray[np.float64]:
    """Draw shares from the symmetric Dirichlet distribution. If a tiny alpha underflows, one party gets everything."""
    shares = rng.dirichlet(np.full(parties, alpha))
    if not np.isfinite(shares).all() or not np.isclose(shares.sum(), 1.0):
        shares = np.zeros(parties)
        shares[rng.integers(parties)] = 1.0
    return shares


def _apportion(count: int, shares: npt.NDArray[np.float64]) -> Indices:
    """Divide ``count`` into whole numbers in proportion to ``shares``, by largest remainders."""
    exact = shares * count
    sizes = np.floor(exact).astype(np.int64)

    left = count - int(sizes.sum())
    sizes[np.argsort(sizes - exact, kind="stable")[:left]] += 1
    return sizes


def _assign_dirichlet(
    classes: list[Indices], parties: int, scheme: ShardScheme, rng: np.random.Generator
) -> list[Indices]:
    """Divide the examples of each class among the parties by a Dirichlet draw. ``classes`` has each class's indices.

    With ``capped-dirichlet``, a party gets no further classes once it has its share of all examples.
    """
    pieces_by_party: list[list[Indices]] = [[] for _ in range(parties)]
    cap = sum(map(len, classes)) / parties if scheme.name == "capped-dirichlet" else np.inf
    total_counts = np.zeros(parties, dtype=np.int64)  # each party's examples of all classes so far

    for class_indices in classes:
        shuffled_indices = rng.permutation(class_indices)

        # Shares are drawn only for the parties below the cap. This has the same distribution as drawing for all
        # parties, dropping the shares of the full ones, and scaling the rest to a sum of 1.
        has_room = total_counts < cap
        shares = _draw_shares(int(has_room.sum()), scheme.parameter, rng)
        class_counts = np.zeros(parties, dtype=np.int64)  # each party's examples of this class
        class_counts[has_room] = _apportion(len(shuffled_indices), shares)
        total_counts += class_counts

        for party, piece in enumerate(np.split(shuffled_indices, np.cumsum(class_counts)[:-1])):
            pieces_by_party[party].append(piece)

    return [np.concatenate(party_pieces) for party_pieces in pieces_by_party]


def _assign_labels(members: list[Indices], parties: int, per_party: int, rng: np.random.Generator) -> list[Indices]:
    """Give each party ``per_party`` different labels. The parties with the same label share its examples."""
    classes = rng.permutation(len(members))
    slots = parties * per_party
    if slots < len(classes):
        needed = math.ceil(len(classes) / parties)
        raise UsageError(
            f"With label:{per_party}, the {parties} parties have room for {slots} of the {len(classes)} labels; "
            f"use label:{needed} or more parties."
        )

    # The labels fill the slots in turn, and each party has consecutive slots.
    shards: list[Indices] = [np.empty(0, dtype=np.int64) for _ in range(parties)]
    for first_slot, label in enumerate(classes):
        owners = np.unique(np.arange(first_slot, slots, len(classes)) // per_party)
        pieces = np.array_split(rng.permutation(members[label]), len(owners))
        for party, piece in zip(owners, pieces, strict=True):
            shards[party] = np.concatenate([shards[party], piece])
    return shards


def _assign_random_labels(
    members: list[Indices], parties: int, per_party: int, rng: np.random.Generator
) -> list[Indices]:
    """Give party i the label i and ``per_party`` - 1 random others. Parties with the same label share its examples."""
    num_labels = len(members)
    if parties < num_labels or per_party > num_labels:
        raise UsageError(
            f"random-label:{per_party} needs at least {per_party} labels and a party for each label, but there are "
            f"{num_labels} labels and {parties} parties; use the scheme label instead."
        )

    has_label = np.zeros((parties, num_labels), dtype=bool)
    for party in range(parties):
        has_label[party, party % num_labels] = True
        has_label[party, rng.choice(np.flatnonzero(~has_label[party]), per_party - 1, replace=False)] = True

    pieces: list[list[Indices]] = [[] for _ in range(parties)]
    for label, label_indices in enumerate(members):
        owners = np.flatnonzero(has_label[:, label])
        for owner, piece in zip(owners, np.array_split(rng.permutation(label_indices), len(owners)), strict=True):
            pieces[owner].append(piece)
    return [np.concatenate(piece) for piece in pieces]


def _fill_empty(shards: list[Indices]) -> None:
    """Give each empty shard one example from the largest shard."""
    for party, shard in enumerate(shards):
        if len(shard) == 0:
            richest = max(range(len(shards)), key=lambda other: len(shards[other]))
            shards[party], shards[richest] = shards[richest][-1:], shards[richest][:-1]


# Constant, so that shipped data sets are divided in the same way everywhere and for every seed.
SPLIT_SEED = 20_211_222


def split_stratified(examples: Examples, sizes: tuple[int, ...], seed: int = SPLIT_SEED) -> list[Examples]:
    """Divide examples at random, so that each class (see :func:`find_classes`) is represented evenly in all parts.

    Args:
        examples: The examples to divide.
        sizes: The exact size of each part.
        seed: Determines all random draws.

    Raises:
        DataError: The sizes do not sum to the number of examples.
    """
    if sum(sizes) != len(examples):
        raise DataError(f"The parts {sizes} need {sum(sizes)} examples, but the data set has {len(examples)}.")

    rng = np.random.Generator(np.random.PCG64(seed))
    order = rng.permutation(len(examples))
    has_masks = isinstance(examples, DatasetExamples) and not examples.has_single_labels()
    classes = None if has_masks else find_classes(examples.labels)
    classes = np.zeros(len(examples), dtype=np.int64) if classes is None else classes[order]

    # Give the examples of each class evenly spaced positions from 0 to 1, with a random offset.
    class_sizes = np.bincount(classes)
    class_starts = np.cumsum(class_sizes) - class_sizes
    rank = np.empty(len(examples), dtype=np.int64)
    rank[np.argsort(classes, kind="stable")] = np.arange(len(examples))
    offsets = rng.random(len(class_sizes))
    position = (rank - class_starts[classes] + offsets[classes]) / class_sizes[classes]

    # In the order of these positions, every stretch has its share of each class.
    interleaved_rows = order[np.argsort(position, kind="stable")]
    parts = np.split(interleaved_rows, np.cumsum(sizes)[:-1])
    return [examples[rng.permutation(part)] for part in parts]


def split_three_ways(examples: Any, validation: int, test: int) -> Splits:
    """Divide examples into training, validation and test data. Each class is represented evenly in all three.

    The division is random, but the same in every call.

    Args:
        examples: ``Examples``, a torch ``Dataset`` or a ``DataLoader``. A dataset is read once to find its classes.
        validation: The number of examples for the validators.
        test: The number of examples for the test set. The rest is for the trainers.

    Returns:
        The three parts, each in a random order.

    Raises:
        DataError: There are not enough examples.

    Examples:
        >>> from flobc import Examples, split_three_ways
        >>> splits = split_three_ways(Examples([[number] for number in range(10)], [0, 1] * 5), validation=2, test=2)
        >>> len(splits.train), sorted(splits.test.labels.tolist())
        (6, [0, 1])
    """
    if not isinstance(examples, Examples):
        examples = DatasetExamples(examples)

    sizes = (len(examples) - validation - test, validation, test)
    if min(sizes) < 0:
        raise DataError(
            f"Cannot take {validation} examples for validation and {test} for the test out of {len(examples)}; choose "
            "smaller numbers."
        )
    return Splits(*split_stratified(examples, sizes))
