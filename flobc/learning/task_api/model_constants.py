"""Digests of what all sites' models must share besides their weights: constants and the numbers of classes (CHAIN-19).

A genesis lists each as a frozen tensor without elements. A site compares its own, so none of its values leaves it.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from typing import Any

import numpy as np

from flobc.learning.task_api.model_files import CONSTANT_PREFIX
from flobc.protocol.genesis import ModelSpec

VOCABULARY = "tokenizer vocabulary"
LOOP_LENGTH = "loop length"
SAME_CLOCK = (
    "give every site's loop and schedule the same number of steps, for example with max_steps or with "
    "RandomSampler(data, num_samples=N) (`flobc docs scripts one-clock`)"
)
_CLASS = "class "
_MAX_NAMED = 1000
"""More classes than ImageNet has share one digest, which keeps the genesis small."""


def digest_numbers(values: Any) -> bytes:
    """Return a digest of an array. It ignores the last bits of real numbers, in which processors differ.

    >>> digest_numbers([0.3, 2.0]) == digest_numbers([0.30000001, 2.0]) != digest_numbers([2.0, 0.3])
    True
    """
    array = np.asarray(values)
    if array.dtype.kind != "f":
        return digest_text(f"{array.shape} {hashlib.sha256(array.astype('<i8').tobytes()).hexdigest()}")

    # Round only two sums, not each number: among many numbers, one always lies at the edge between two rounded values.
    # The logarithmic scale (arcsinh) keeps a large number from hiding the others. The factor for each position makes
    # the sums depend on the order of the numbers.
    terms = np.arcsinh(np.nan_to_num(array.ravel().astype(float), posinf=1, neginf=-1))
    terms *= 2 + np.cos(np.arange(array.size))
    return digest_text(f"{array.shape} {np.abs(terms).sum():.4e} {np.abs(2 * terms + np.abs(terms)).sum():.4e}")


def digest_text(text: str) -> bytes:
    """Return the SHA-256 of a text."""
    return hashlib.sha256(text.encode()).digest()


def digest_classes(numbers: Mapping[str, int]) -> dict[str, bytes]:
    """Return the constants for classes with these numbers."""
    if len(numbers) > _MAX_NAMED:
        return {f"{_CLASS}list": digest_text(repr(sorted(numbers.items())))}
    return {f"{_CLASS}{label!r}": digest_text(str(number)) for label, number in numbers.items()}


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
    differing_names = [name for name in compared_names if own[name] != agreed.get(name) and name != LOOP_LENGTH]
    if not differing_names:
        return None

    if differing_names[0].startswith(_CLASS):
        return (
            f"{party} numbers its classes (class_to_idx) differently from the chain, first the {differing_names[0]}; "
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


def describe_other_clock(script: str, own: Mapping[str, bytes], agreed: Mapping[str, bytes]) -> str | None:
    """Compare the number of steps in a script's loop or epoch with that at the site which created the chain.

    Args:
        script: The script's name, for the message.
        own: The digest of each constant at this site, by name.
        agreed: The same for the chain's model.

    Returns:
        A warning if both numbers are known and differ, otherwise None.
    """
    if LOOP_LENGTH not in own.keys() & agreed.keys() or own[LOOP_LENGTH] == agreed[LOOP_LENGTH]:
        return None
    return (
        f"The loop or the epochs of {script} differ in length between sites. If it counts epochs, their learning rates "
        f"drift apart, and the first to finish may end a study; {SAME_CLOCK}."
    )
