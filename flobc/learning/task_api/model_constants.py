"""Digests of what all sites' models must share besides their weights: constants and the numbers of classes (CHAIN-19).

A genesis lists each as a frozen tensor without elements. A site compares its own, so none of its values leaves it.
"""

import hashlib
from collections.abc import Mapping
from itertools import product
from typing import Any

import numpy as np

from flobc.learning.task_api.model_files import CONSTANT_PREFIX
from flobc.learning.task_api.tolerance import are_close
from flobc.protocol.genesis import ModelSpec

VOCABULARY = "tokenizer vocabulary"
LOOP_LENGTH = "loop length"
SAME_CLOCK = (
    "give every site's loop and schedule the same number of steps, for example with max_steps or with "
    "RandomSampler(data, num_samples=N) (`flobc docs scripts one-clock`)"
)
NAMES = "names in "
_OUTPUTS = "outputs of "
NUM_SUMS = 8
"""A layer's outputs become this many float32 numbers, which fill the 32 bytes that a genesis has for a constant."""
_RELATIVE_STEP = 5e-5
"""Processors change a sum of float32 by about 1e-7. The statistics of two sites' data differ by far more."""
_PART_BYTES = 8
"""The 32 bytes of a constant hold four digests, one for each choice of grids in ``digest_numbers``."""
_CLASS = "class "
_MAX_NAMED = 1000
"""More classes than ImageNet has share one digest, which keeps the genesis small."""


def digest_numbers(values: Any) -> bytes:
    """Return a digest of an array. With ``is_same_constant``, it ignores the last bits, in which processors differ.

    >>> first, close, other = map(digest_numbers, ([0.3, 2.0], [0.30000001, 2.0], [2.0, 0.3]))
    >>> is_same_constant(first, close), is_same_constant(first, other)
    (True, False)
    """
    array = np.asarray(values)
    if array.dtype.kind != "f":
        return digest_text(f"{array.shape} {hashlib.sha256(array.astype('<i8').tobytes()).hexdigest()}")

    # The logarithmic scale (arcsinh) keeps a large number from hiding the others. The factor for each position makes
    # the sums depend on the order of the numbers.
    terms = np.arcsinh(np.nan_to_num(array.ravel().astype(float), posinf=1, neginf=-1))
    terms *= 2 + np.cos(np.arange(array.size))
    sums = np.array([np.abs(terms).sum(), np.abs(2 * terms + np.abs(terms)).sum()])

    # A sum may lie at the edge between two rounded values. So each is also rounded on a grid that is shifted by half a
    # step, and the digest has a part for each choice of grids. Close sums agree in at least one.
    steps = np.log(np.maximum(sums, np.finfo(float).tiny)) / _RELATIVE_STEP
    cells = (np.floor(steps + shifts).tolist() for shifts in product((0, 0.5), repeat=2))
    return b"".join(digest_text(f"{array.shape} {cell}")[:_PART_BYTES] for cell in cells)


def is_same_constant(own: bytes, agreed: bytes | None) -> bool:
    """Return whether two digests of a constant agree in one of their four parts."""
    parts = (slice(start, start + _PART_BYTES) for start in range(0, len(own), _PART_BYTES))
    return agreed is not None and any(own[part] == agreed[part] for part in parts)


def have_same_constants(local: ModelSpec, earlier: ModelSpec) -> bool:
    """Return whether two chains list the same constants. The outputs of layers are left out, because they only warn."""
    own = list_model_constants(local)
    agreed = list_model_constants(earlier)
    names = [name for name in {**own, **agreed} if not name.startswith(_OUTPUTS)]
    return all(is_same_constant(own.get(name, b""), agreed.get(name)) for name in names)


def digest_text(text: str) -> bytes:
    """Return the SHA-256 of a text."""
    return hashlib.sha256(text.encode()).digest()


def digest_classes(numbers: Mapping[str, int]) -> dict[str, bytes]:
    """Return the constants for classes with these numbers."""
    if len(numbers) > _MAX_NAMED:
        return {f"{_CLASS}list": digest_text(repr(sorted(numbers.items())))}
    return {f"{_CLASS}{label!r}": digest_text(str(number)) for label, number in numbers.items()}


def encode_outputs(layer: str, form: str, sums: Any) -> tuple[str, bytes]:
    """Return the name and the value of the constant for a layer's ``sums``, (NUM_SUMS,), on a batch of this ``form``.

    Outputs for batches of different forms get different names, because they cannot be compared.
    """
    return f"{_OUTPUTS}{layer} for {form}", np.asarray(sums, "<f4").tobytes()


def list_differing_layers(own: Mapping[str, bytes], agreed: Mapping[str, bytes]) -> list[str]:
    """Return the layers whose outputs differ by more than another processor explains, in the order of ``own``."""
    common_names = [name for name in own if name.startswith(_OUTPUTS) and name in agreed]

    layers = []
    for name in common_names:
        if not are_close(np.frombuffer(agreed[name], "<f4"), np.frombuffer(own[name], "<f4")):
            layer, _, _form = name.removeprefix(_OUTPUTS).rpartition(" for ")
            layers.append(layer)
    return layers


def has_outputs(constants: Mapping[str, bytes]) -> bool:
    """Return whether a model's outputs are among its constants."""
    return any(name.startswith(_OUTPUTS) for name in constants)


def describe_uncompared(own: Mapping[str, bytes], agreed: Mapping[str, bytes], reason: str = "") -> str | None:
    """Return a note if a script's outputs cannot all be compared with the ``agreed`` ones; otherwise None.

    Args:
        own: Each constant at this site, by name.
        agreed: The same for the chain's model.
        reason: Why the script has left out some of its outputs, if it has.
    """
    has_comparable_outputs = any(name.startswith(_OUTPUTS) and name in agreed for name in own)
    if not reason and has_outputs(own) and not has_comparable_outputs:
        reason = "their batches have different shapes or types" if has_outputs(agreed) else "the chain lists none"
    if not reason:
        return None

    extent = "all" if has_comparable_outputs else "the"
    return (
        f"FLoBC cannot compare {extent} outputs of the sites' models, because {reason}; make "
        "sure that no constant of the model depends on a site's data (`flobc docs scripts sites-must-agree`)"
    )


def list_model_constants(model: ModelSpec) -> dict[str, bytes]:
    """Return the digest of each constant of a genesis, by its name."""
    constants = (tensor for tensor in model.tensors if tensor.name.startswith(CONSTANT_PREFIX))
    return {each.name.removeprefix(CONSTANT_PREFIX): each.digest for each in constants}


def describe_disagreement(
    party: str, own: Mapping[str, bytes], agreed: Mapping[str, bytes], *, is_script: bool
) -> str | None:
    """Compare a party's constants with the chain's. The party may lack a class, but not add one.

    Args:
        party: How the message names the party.
        own: The digest of each of its constants, by name.
        agreed: The same for the chain's model.
        is_script: Whether the task is a script, which has other ways to share constants.

    Returns:
        A sentence that says what differs and how to fix it, or None if nothing does.
    """
    has_classes = any(name.startswith(_CLASS) for name in agreed)
    compared_names = (name for name in own if name in agreed or (has_classes and name.startswith(_CLASS)))
    differing_names = [
        name
        for name in compared_names
        if not is_same_constant(own[name], agreed.get(name))
        and not name.startswith((LOOP_LENGTH, NAMES, _OUTPUTS))  # these only warn
    ]
    if not differing_names:
        return None

    if differing_names[0].startswith(_CLASS):
        return (
            f"{party} numbers its classes (class_to_idx or id2label) differently from the chain, first the "
            f"{differing_names[0]}; "
            'add flobc.common_classes("classes", train_set, validation_set) (`flobc docs scripts sites-must-agree`).'
        )
    if differing_names[0] == VOCABULARY:
        return f"{party} has another {VOCABULARY} than the chain's model; load the same tokenizer at all sites."

    advice = "build the model with the same constants at all sites"
    if is_script:
        advice = (
            'take statistics from mean, std = flobc.common_statistics("NAME", values), draw random constants with a '
            "fixed seed, and keep a site's own values outside the model (`flobc docs scripts sites-must-agree`)"
        )
    return f"{party} has other values in {', '.join(differing_names[:4])} than the chain's model; {advice}."


def list_mismatch_warnings(script: str, own: Mapping[str, bytes], agreed: Mapping[str, bytes]) -> list[str]:
    """Compare a script's outputs, names of categories and number of steps with those where the chain was created.

    These only warn, because a device that computes in 16 bits or a list of other names can also cause a difference.

    Args:
        script: The script's name, for the messages.
        own: Each constant at this site, by name.
        agreed: The same for the chain's model.

    Returns:
        A warning for each of the three that is known on both sides and differs.
    """
    warnings = []
    if warning := describe_differing_outputs(f"the copies of {script} at different sites", own, agreed):
        warnings.append(warning)

    differing_names = [name for name in own if name in agreed and own[name] != agreed[name]]
    if places := [name.removeprefix(NAMES) for name in differing_names if name.startswith(NAMES)]:
        warnings.append(
            f"The sites' copies of {script} have other names, or another order, in {', '.join(places[:4])}, so one "
            "weight stands for different categories or columns; take them from flobc.common_classes (`flobc docs "
            "scripts sites-must-agree`)."
        )

    if LOOP_LENGTH in differing_names:
        warnings.append(
            f"The loop or the epochs of {script} differ in length between sites. If it counts epochs, their learning "
            f"rates drift apart, and the first to finish may end a study; {SAME_CLOCK}."
        )
    return warnings


def describe_differing_outputs(subjects: str, own: Mapping[str, bytes], agreed: Mapping[str, bytes]) -> str | None:
    """Return a warning if two models, which the sentence calls ``subjects``, have different outputs, or None."""
    layers = list_differing_layers(own, agreed)
    if not layers:
        return None
    return (
        f"With the same weights and inputs, {subjects} compute different outputs, first in {layers[0]}. The chain's "
        "metrics then hold for no single model; take what depends on a site's data from flobc.common_statistics "
        "(`flobc docs scripts sites-must-agree`)."
    )
