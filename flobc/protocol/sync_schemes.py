"""When a round closes and which old models an update may start from: the synchronisation schemes (SYNC).

Theory of operation: after every record of the log, ``decide`` returns whether the open round closes, and why.
``get_timer_ms`` returns how long the current timer runs. Both functions read only a ``RoundView`` and keep no state, so
validators that have read the same records get the same answers.

*Enough updates.* Whatever the scheme, a round closes only if ``has_enough`` holds: it has ``min_updates`` decided
updates, and updates of enough of the trainers that are due (``consensus/due_trainers.py``).

*Steps.* A round begins at step 0. A step ends when its timer has expired for a quorum of validators. Each of these
validators reports this in a signed Timeout. Step 0 lasts one round timeout. Under ``ssp``, step 1 can be an extension.
Any later step closes the round at once if enough updates were decided when it began. Otherwise no timer runs until
enough updates are decided; then a timer of one round timeout starts. A round without updates therefore writes no
records while it waits. A timer starts at the record after which ``get_timer_ms`` first returns it, and keeps its
duration while it runs.

spec/SYNC.md has the rules. The schemes are those of the FLoBC paper (arXiv 2112.11873).
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property
from numbers import Integral

from flobc.protocol.context import Context
from flobc.protocol.parameter_fields import PPM, WITHOUT_NOISE, declare, divide_up, unless, when
from flobc.protocol.plugin_rules import build_rule_error, call_rule

SCHEMES = ("bsp", "ssp", "bap")
"""The names of the shipped schemes. ``_SCHEMES`` says what they do."""

SELECTIONS = ("uniform",)
UNBOUNDED_STALENESS = 2**31 - 1
"""A ``max_staleness`` that no chain reaches; it means "no limit"."""

_MAX_COUNT = 1_000_000
_ONE = 1 << 16


@dataclass(frozen=True)
class SyncParams:
    """When a round closes, and which updates may still enter it. ``bsp`` allows one update per base, none late."""

    scheme: str = declare("bsp", "when a round closes", name="sync", choices=SCHEMES, takes_plugin=True)
    round_timeout_ms: int = declare(
        60_000, "longest time that a round waits for updates", minimum=1, maximum=7 * 24 * 3_600_000
    )
    majority_ratio_ppm: int = declare(
        600_000,
        "share of the awaited trainers for which a bap round waits",
        minimum=1,
        maximum=PPM,
        read_if=(when("sync", "bap"),),
    )
    participation_ppm: int = declare(
        PPM, "share of the trainers that is drawn for each round; the others rest", minimum=1, maximum=PPM
    )
    selection: str = declare(
        "uniform", "rule that draws the trainers of a round", choices=SELECTIONS, takes_plugin=True, is_rare=True
    )
    max_staleness: int = declare(
        4,
        "how many blocks an update's base may lie behind the newest block",
        maximum=UNBOUNDED_STALENESS,
        unit="heights",
        read_if=(unless("sync", "bsp", otherwise=when("late_at_full_weight", "true")),),
    )
    max_updates_per_round: int = declare(
        3,
        "updates that one trainer may publish from one certified model",
        minimum=1,
        maximum=_MAX_COUNT,
        read_if=(unless("sync", "bsp"), WITHOUT_NOISE),
        is_rare=True,
    )
    min_updates: int = declare(
        1, "fewest updates with which a round closes, and from which a step is made", minimum=1, maximum=_MAX_COUNT
    )
    # Two thirds, rounded down so that 2 of 3 are enough. If fewer than a third of the trainers attack, most of any two
    # thirds are honest. A higher share would not let a chain lose a third of its trainers.
    min_attendance_ppm: int = declare(
        666_666,
        "share of the established trainers that have not left whose updates a round needs, even after its deadline; at "
        "most the share for which bap or a plug-in waits",
        maximum=PPM,
        is_rare=True,
    )
    liveness_rounds: int = declare(
        5,
        "number of rounds that a trainer may miss and still be active; rounds wait for it only while it runs",
        minimum=1,
        maximum=_MAX_COUNT,
        is_rare=True,
    )
    late_at_full_weight: bool = declare(
        False, "give late updates their full weight, as the published prototype does", is_rare=True
    )
    barrier_only_at_timeout: bool = declare(
        False,
        "close bsp and ssp rounds only at their deadline, as the published prototype does",
        is_rare=True,
        read_if=(when("sync", "bsp", "ssp"),),
    )

    @property
    def draws_samples(self) -> bool:
        """Whether only the trainers that are drawn for a round may train in it (SYNC-17)."""
        return self.participation_ppm < PPM or self.selection not in SELECTIONS


@dataclass(frozen=True)
class RoundView:
    """All that decides when the open round closes. Trainers are in ascending order of keys.

    Attributes:
        active: The public keys of the trainers that the round can wait for. Absent ones are not among them.
        decided_trainers: The trainers with a decided update in this round.
        decided_updates: The number of decided updates.
        step: How many timers of this round have expired.
        had_enough_at_step: Whether the round had enough updates when ``step`` began. If so, the deadline closes it.
        finished_at_step: The number of finished trainers when ``step`` began. It determines how long ``ssp`` extends
            the round.
        arrivals_ms: How long the first update of each trainer in the last block took to arrive; only for plug-ins.
        known: The other values of the scheme's context.
        rule_state: The state of a plug-in when the round began.
        list_due: Returns the value of ``due``. It looks at all trainers, and most records do not need it.
    """

    active: tuple[bytes, ...]
    decided_trainers: tuple[bytes, ...] = ()
    decided_updates: int = 0
    step: int = 0
    had_enough_at_step: bool = False
    finished_at_step: int = 0
    arrivals_ms: tuple[int, ...] = ()
    known: Mapping[str, object] = field(default_factory=dict, compare=False, repr=False)
    rule_state: bytes = b""
    list_due: Callable[[], tuple[bytes, ...]] = field(default=tuple, compare=False, repr=False)

    @cached_property
    def due(self) -> tuple[bytes, ...]:
        """The trainers of which enough must have a decided update, whether the round waits for them or not."""
        return self.list_due()


@dataclass(frozen=True)
class SyncScheme:
    """What a scheme decides. Steps, timers and discounts are the same for all schemes.

    Attributes:
        get_target: Returns for how many finished trainers the round waits, or None to wait for the deadline. The
            context has at least one active trainer. A plug-in has None here, because the params name its function.
        closing: The reason that a block states if the target closed its round.
        is_lockstep: Whether a trainer has only one update per base, which must not be late.
        extends: Whether step 1 is an extension for the trainers that have not finished.
        reads_ratio: Whether a round may close with ``majority_ratio_ppm`` of the trainers.
        reads_arrivals: Whether the scheme gets ``arrivals_ms``, which takes time to compute.
    """

    get_target: Callable[[Context], int | None] | None
    closing: str = "majority"
    is_lockstep: bool = False
    extends: bool = False
    reads_ratio: bool = False
    reads_arrivals: bool = False


def _wait_for_all(context: Context) -> int | None:
    return None if context.params.barrier_only_at_timeout else len(context.active)


def _wait_for_majority(context: Context) -> int:
    return divide_up(len(context.active) * context.params.majority_ratio_ppm, PPM)


_SCHEMES = {
    "bsp": SyncScheme(_wait_for_all, "complete", is_lockstep=True),
    "ssp": SyncScheme(_wait_for_all, "complete", extends=True),
    "bap": SyncScheme(_wait_for_majority, reads_ratio=True),
}
_PLUGIN = SyncScheme(None, reads_arrivals=True)


def get_scheme(params: SyncParams) -> SyncScheme:
    """Return the scheme that valid params name (SYNC-20). This needs no code of a plug-in."""
    return _SCHEMES.get(params.scheme, _PLUGIN)


def decide(params: SyncParams, view: RoundView) -> str | None:
    """Return why the round closes at this record: "complete", "majority" or "deadline".

    Return None if it stays open.
    """
    is_past_deadline = view.step > 0 and not _is_extended(params, view)
    if _is_count_reached(params, view):
        reason = get_scheme(params).closing
    elif is_past_deadline and view.had_enough_at_step:
        reason = "deadline"
    else:
        return None
    return reason if has_enough(params, view) else None


def has_enough(params: SyncParams, view: RoundView) -> bool:
    """Return whether the round has enough decided updates to close with a step (SYNC-2, SYNC-30)."""
    if view.decided_updates < params.min_updates:
        return False
    return count_finished(view.due, view.decided_trainers) >= count_needed_in_round(params, view)


def count_needed(params: SyncParams, num_due: int) -> int:
    """Return how many of ``num_due`` due trainers must have an update in a round (SYNC-30).

    A plug-in may lower this number for a round (``count_needed_in_round``).

    >>> [count_needed(SyncParams(), num_due) for num_due in (2, 3, 10)]
    [2, 2, 7]
    """
    share_ppm = params.min_attendance_ppm
    if get_scheme(params).reads_ratio:
        share_ppm = min(share_ppm, params.majority_ratio_ppm)
    return divide_up(num_due * share_ppm, PPM)


def count_needed_in_round(params: SyncParams, view: RoundView) -> int:
    """Return how many of this round's due trainers must have an update in it (SYNC-30).

    If a plug-in waits for only a share of the awaited trainers, this share of the due ones is enough, as under ``bap``.
    """
    num_needed = count_needed(params, len(view.due))
    if params.scheme in SCHEMES:  # not a plug-in
        return num_needed

    target = get_target(params, view)
    if target is None:
        return num_needed
    return min(num_needed, divide_up(len(view.due) * target, len(view.active)))


def get_timer_ms(params: SyncParams, view: RoundView) -> int | None:
    """Return the duration of the timer for the current step, or None if no timer runs.

    A timer always runs in step 0 and in the extension. In later steps, a timer runs only if enough updates are decided.
    """
    if _is_extended(params, view):
        return max(1, params.round_timeout_ms * _count_unfinished_at_step(view) // len(view.active))
    if view.step == 0 or has_enough(params, view):
        return params.round_timeout_ms
    return None


def advance_step(params: SyncParams, view: RoundView) -> RoundView:
    """Return the view after a quorum of Timeouts has ended the current step."""
    return replace(
        view,
        step=view.step + 1,
        had_enough_at_step=has_enough(params, view),
        finished_at_step=count_finished(view.active, view.decided_trainers),
    )


def count_finished(trainers: tuple[bytes, ...], decided_trainers: tuple[bytes, ...]) -> int:
    """Return how many of ``trainers`` have at least one decided update in this round."""
    return len(frozenset(decided_trainers).intersection(trainers))


def get_oldest_base(params: SyncParams, head_height: int) -> int:
    """Return the lowest base from which an update may be decided while ``head_height`` is the newest block."""
    if get_scheme(params).is_lockstep and not params.late_at_full_weight:
        return head_height
    return max(0, head_height - params.max_staleness)


def is_base_allowed(params: SyncParams, base_height: int, head_height: int) -> bool:
    """Return whether an update from this base may still be decided while ``head_height`` is the newest block."""
    return get_oldest_base(params, head_height) <= base_height <= head_height


def is_k_allowed(params: SyncParams, k: int) -> bool:
    """Return whether a trainer may publish update number ``k`` (counted from 0) from one base."""
    updates_per_base = 1 if get_scheme(params).is_lockstep else params.max_updates_per_round
    return 0 <= k < updates_per_base


def compute_discount(params: SyncParams, staleness: int) -> int:
    """Return the weight factor, in 2^-16, of an update whose base is ``staleness`` >= 0 heights behind the head.

    It is 1/(1 + staleness), or 1 if the params do not discount late updates.
    """
    return _ONE if params.late_at_full_weight else _ONE // (1 + staleness)


def get_target(params: SyncParams, view: RoundView) -> int | None:
    """Return for how many finished trainers the round waits, or None if it closes only at a deadline."""
    target, _ = ask_scheme(params, view)
    return target


def ask_scheme(params: SyncParams, view: RoundView) -> tuple[int | None, bytes]:
    """Ask the chain's synchronisation scheme for how many finished trainers the round waits (SYNC-20).

    Returns:
        This number, or None if the round closes only at a deadline. Also the state that a plug-in keeps if the round
        closes now.

    Raises:
        UsageError: The plug-in is not allowed, fails, or returns no valid number.
    """
    if not view.active:
        return None, view.rule_state

    context = Context(params=params, active=view.active, arrivals_ms=view.arrivals_ms, **view.known)
    shipped_rule = get_scheme(params).get_target
    if shipped_rule is not None:
        return shipped_rule(context), b""

    target, state = call_rule(params.scheme, context, view.rule_state)
    if target is None:
        return None, state
    if not (isinstance(target, Integral) and 1 <= int(target) <= len(view.active)):
        problem = f"returned {target!r}, not None or a whole number from 1 to {len(view.active)}"
        raise build_rule_error(params.scheme, problem)
    return int(target), state


def _is_count_reached(params: SyncParams, view: RoundView) -> bool:
    target = get_target(params, view)
    return target is not None and count_finished(view.active, view.decided_trainers) >= target


def _count_unfinished_at_step(view: RoundView) -> int:
    return max(0, len(view.active) - view.finished_at_step)


def _is_extended(params: SyncParams, view: RoundView) -> bool:
    """Return whether ``ssp`` extends the round in this step, because some trainers had not finished in step 0."""
    return view.step == 1 and get_scheme(params).extends and _count_unfinished_at_step(view) > 0
