"""Try whether validators on different machines would get the same results from a user's rule.

Theory of operation: the rule gets fixed inputs in several new processes. Each process differs from the first in one
way in which machines differ, and prints a digest of its results. The inputs are built from integers, so they have the
same bits everywhere, and so does the digest of a good rule. A check can find a fault, but cannot prove that there is
none: one machine can imitate only older processors of its own family.
"""

import hashlib
import json
import os
import random
import subprocess
import sys
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

import numpy as np

from flobc.errors import UsageError
from flobc.learning.user_code.plugins import pin_rule
from flobc.node.plugin_calls import aggregate_by_plugin
from flobc.protocol.consensus.trainer_sampling import Selection
from flobc.protocol.context import Context, Trainer, Update
from flobc.protocol.encoding import encode
from flobc.protocol.params import RULES
from flobc.protocol.sync_schemes import SCHEMES, SELECTIONS, RoundView, SyncParams, ask_scheme
from flobc.protocol.trust import INITIAL_TRUST, POLICIES, TrustParams, TrustState
from flobc.protocol.trust_policies import admit_genesis, credit

_SHAPES = ((4, 1_001), (11, 4_099), (40, 150_001))
"""Updates and coordinates. Libraries use threads for the last. No size fills whole SIMD registers."""
_ROUNDS = 20
_ROUNDING = 1e-4
"""A difference below this share of the largest number is rounding. A sum of 40 float32 numbers errs by about 1e-6."""
_THREAD_VARIABLES = ("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS", "VECLIB_MAXIMUM_THREADS")
_ADVICE = {
    "repeated": "it remembers something outside of context.state, or draws random numbers without context.seed",
    "new process": "it uses the clock, random numbers, hash() or the order of a set",
    "more threads": "a library divides a sum among threads; avoid @, dot, norm and torch's reductions",
    "older processor": "a library chooses its instructions by the processor; avoid @, dot, norm, exp and log",
    "order of updates": "validators agree on the order, but a trainer can choose its place in it by its key",
}


@dataclass(frozen=True)
class RuleCheck:
    """What ``check_rule`` found.

    Attributes:
        name: The rule's name as a chain holds it, with the digest of its code.
        fingerprint: A digest of the rule's results. It must be the same on the machines of all validators.
        tried: The conditions under which the rule was tried.
        problems: The likely cause, for each condition that changed a result.
    """

    name: str
    fingerprint: str
    tried: tuple[str, ...]
    problems: Mapping[str, str]


def check_rule(rule: str, kind: str = "aggregator") -> RuleCheck:
    """Check whether your own rule gives the same bits under the conditions in which validators differ.

    This takes some seconds. It can find a fault, but cannot prove that there is none (`flobc docs plugins`).

    Args:
        rule: ``module:object`` or ``file.py:object``, with its arguments, as for ``run``.
        kind: The parameter that the rule is for: ``aggregator``, ``trust``, ``sync`` or ``selection``.

    Returns:
        The problems, and a fingerprint to compare with other machines.

    Raises:
        UsageError: If there is no such rule, or it fails.

    Examples:
        >>> from pathlib import Path
        >>> from flobc import check_rule
        >>> _ = Path("first.py").write_text("def rule(context): return context.vectors[0]")
        >>> list(check_rule("first.py:rule").problems)
        ['order of updates']
    """
    if kind not in _KINDS:
        raise UsageError(f"There is no kind of rule {kind!r}; use one of {', '.join(_KINDS)}.")
    if rule.partition(":")[0] in _KINDS[kind].shipped:
        raise UsageError(f"The rule {rule} is shipped, and exact on every machine; give your own as module:object.")

    name = pin_rule(rule)
    reference_digests = _try_in_process(kind, name, {})
    is_same = {"repeated": reference_digests["again"] == reference_digests["digest"]}

    for condition, variables in _list_conditions().items():
        # "new process" is tried first. If that alone changes the result, the other conditions would show nothing new.
        if is_same.get("new process", True):
            is_same[condition] = _try_in_process(kind, name, variables)["digest"] == reference_digests["digest"]
    if kind == "aggregator" and is_same["repeated"]:
        is_same["order of updates"] = _ignores_order(name)

    problems = {condition: _ADVICE[condition] for condition, is_unchanged in is_same.items() if not is_unchanged}
    return RuleCheck(name, reference_digests["digest"], tuple(is_same), problems)


def _list_conditions() -> dict[str, dict[str, str]]:
    """Return the environment variables with which a process behaves as on another machine."""
    extensions = np.show_config(mode="dicts")["SIMD Extensions"].get("found", ())
    return {
        "new process": {"PYTHONHASHSEED": "2"},
        "more threads": dict.fromkeys(_THREAD_VARIABLES, "4"),
        "older processor": {
            "NPY_DISABLE_CPU_FEATURES": " ".join(extensions),
            "OPENBLAS_CORETYPE": "Nehalem",
            "ATEN_CPU_CAPABILITY": "default",
            "MKL_ENABLE_INSTRUCTIONS": "SSE4_2",
        },
    }


def _try_in_process(kind: str, name: str, variables: Mapping[str, str]) -> dict[str, str]:
    """Run the rule twice in a new process with these variables. Return the digests ``digest`` and ``again``."""
    environment = {**os.environ, "PYTHONHASHSEED": "1", **dict.fromkeys(_THREAD_VARIABLES, "1"), **variables}
    command = [sys.executable, "-P", "-m", __name__, kind, name]
    process = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)

    if process.returncode:
        lines = process.stderr.splitlines() or [f"The rule's process ended with the status {process.returncode}."]
        raise UsageError(lines[-1])
    digests: dict[str, str] = json.loads(process.stdout.splitlines()[-1])  # the rule may print too
    return digests


def _aggregate(name: str, count: int, size: int, state: bytes = b"", step: int = 1) -> tuple[Any, bytes]:
    """Run an aggregation rule on fixed pseudo-random updates.

    Args:
        name: The rule's name, with the digest of its code.
        count: The number of updates.
        size: The number of coordinates of each update.
        state: The rule's state from an earlier call, or no bytes for the first round.
        step: 1 for the normal order of the updates, or -1 for the reverse order.

    Returns:
        The rule's result as an array, or None if it gave none, and its new state.
    """
    # Row 0 is the model, and the other rows are the updates. Each number is an int32, scaled to within +-1/32.
    stream = hashlib.shake_128(b"updates").digest(4 * (count + 1) * size)
    numbers = np.frombuffer(stream, "<i4").reshape(count + 1, size).astype(np.float32) * np.float32(2.0**-36)
    weights = np.arange(count, 2 * count)
    updates = [_build_update(bytes([index]) * 32, 4_999 * (count - index)) for index in range(count)]

    context = Context(
        round=2 if state else 1,
        updates=updates[::step],
        seed=0,
        model=numbers[0],
        trained=size,
        vectors=numbers[1:][::step] + numbers[0],
        weights=weights[::step] / weights.sum(),
    )
    result, state = aggregate_by_plugin(name, context, state, sys.maxsize)

    if isinstance(result, dict):
        return np.array([result[key] for key in sorted(result)]), state
    return result, state


def _build_update(key: bytes, score: int) -> Update:
    """Return a made-up update of the trainer ``key``. All its fields follow from ``score``, so that they vary."""
    return Update(
        key,
        base_height=0,
        score_ppm=score,
        fault=score < -45_000,
        accepted=score >= 0,
        used=score >= 0,
        evidence_ppm=10 * score,
        staleness=score % 3,
        examples=1 + score % 100,
        scores_ppm={bytes([index]) * 32: score + index for index in range(4)},
        stated_loss=abs(score) / 100_000,
    )


def _ignores_order(name: str) -> bool:
    """Return whether an aggregation rule gives the same result, up to rounding, for the updates in reverse order."""
    for count, size in _SHAPES:
        forward, _ = _aggregate(name, count, size)
        backward, _ = _aggregate(name, count, size, step=-1)
        if forward is None or backward is None:
            continue
        if forward.shape != backward.shape or np.abs(forward - backward).max() > _ROUNDING * np.abs(forward).max():
            return False
    return True


def _try_aggregator(name: str) -> list[bytes]:
    """Run an aggregation rule on inputs of each shape, and return the bytes of each result with the rule's state."""
    rounds = []
    for count, size in _SHAPES:
        result, state = _aggregate(name, count, size)
        rounds.append((result, state))
        if state:  # a second round shows what the rule does with its state
            rounds.append(_aggregate(name, count, size, state))

    if all(result is None for result, _ in rounds):
        raise UsageError(f"The rule returned None even for {_SHAPES[-1][0]} updates, so nothing could be checked.")
    return [state if result is None else result.astype("<f8").tobytes() + state for result, state in rounds]


def _draw_rounds() -> Iterator[tuple[tuple[bytes, ...], dict[str, Any]]]:
    """Yield made-up rounds: the keys of twelve trainers, and the ``round``, ``updates`` and ``trainers`` of a context.

    The keys change every five rounds, which exposes rules that depend on the order of a set.
    """
    rng = random.Random(0)  # Python keeps the numbers of ``random()`` the same in all versions
    for number in range(_ROUNDS):
        scores = {bytes([number // 5, index]) * 16: int(rng.random() * 200_000) - 50_000 for index in range(12)}
        updates = [_build_update(key, score) for key, score in scores.items() if score % 8]
        trainers = {key: Trainer(INITIAL_TRUST + score, examples=1 + score % 100) for key, score in scores.items()}
        yield tuple(scores), {"round": number + 1, "updates": updates, "trainers": trainers}


def _try_policy(name: str) -> Iterator[bytes]:
    params = TrustParams(policy=name)
    state = TrustState()
    for keys, context_values in _draw_rounds():
        if keys[0] not in state.entries:
            state = admit_genesis(params, keys)
        state = credit(
            params, state, context_values["updates"], context_values["round"], trainers=context_values["trainers"]
        )
        yield encode(state)


def _try_scheme(name: str) -> Iterator[bytes]:
    """Ask a synchronisation scheme after each arrival of the made-up rounds, and yield each answer with its state."""
    state = b""
    for keys, context_values in _draw_rounds():
        updates = context_values["updates"]
        view = RoundView(keys, arrivals_ms=tuple(abs(update.score_ppm) for update in updates), rule_state=state)
        for count in range(len(updates) + 1):
            view_so_far = replace(view, known=context_values | {"updates": updates[:count]})
            target, state = ask_scheme(SyncParams(scheme=name), view_so_far)
            yield f"{target},".encode() + state


def _try_selection(name: str) -> Iterator[bytes]:
    state = b""
    for keys, context_values in _draw_rounds():
        selection = Selection(name, state, **context_values)
        yield from sorted(selection.select(SyncParams(participation_ppm=250_000), keys, context_values["round"]))

        state = selection.state
        yield state


class _Kind(NamedTuple):
    shipped: Collection[str]
    compute: Callable[[str], Iterable[bytes]]


_KINDS = {
    "aggregator": _Kind(RULES, _try_aggregator),
    "trust": _Kind(POLICIES, _try_policy),
    "sync": _Kind(SCHEMES, _try_scheme),
    "selection": _Kind(SELECTIONS, _try_selection),
}


def _print_digests(kind: str, name: str) -> None:
    pin_rule(name)

    digests = {}
    for attempt in ("digest", "again"):
        results = _KINDS[kind].compute(name)
        digests[attempt] = hashlib.sha256(b"".join(results)).hexdigest()
    print(f"\n{json.dumps(digests)}")


if __name__ == "__main__":
    try:
        _print_digests(*sys.argv[1:])
    except UsageError as error:
        sys.exit(str(error))
