"""Plays short stories of a round through the sync policies and draws them as a table."""

from dataclasses import replace
from typing import NamedTuple

from flobc.protocol import sync_schemes
from flobc.protocol.sync_schemes import RoundView, SyncParams, advance_step

TRAINERS = tuple(bytes([i]) * 32 for i in range(5))

SCHEMES = {
    "bsp": SyncParams(scheme="bsp"),
    "ssp": SyncParams(scheme="ssp"),
    "bap": SyncParams(scheme="bap"),
    "bsp, prototype": SyncParams(scheme="bsp", barrier_only_at_timeout=True),
    "ssp, prototype": SyncParams(scheme="ssp", barrier_only_at_timeout=True),
}

STORIES = {
    "All five trainers are in time": ["open", "decide", "decide", "decide", "decide", "decide", "expire"],
    "Two of five stay away": ["open", "decide", "decide", "expire", "decide", "expire"],
    "Nobody has anything for a long time": ["open", "expire", "expire", "decide", "expire"],
}


class Timer(NamedTuple):
    """The timer whose expiry ends ``step``."""

    step: int
    duration_ms: int


class Open(NamedTuple):
    """The round stays open, with this timer."""

    timer: Timer | None


class Close(NamedTuple):
    """The round closes."""

    reason: str


def decide(params: SyncParams, view: RoundView) -> Open | Close:
    """What becomes of the round at this record."""
    reason = sync_schemes.decide(params, view)
    duration_ms = sync_schemes.get_timer_ms(params, view)
    if reason is not None:
        return Close(reason)
    return Open(None if duration_ms is None else Timer(view.step, duration_ms))


def after(params: SyncParams, view: RoundView, event: str) -> RoundView:
    """The view after "open", "decide" (one more trainer's update) or "expire" (a quorum of Timeouts)."""
    if event == "decide":
        count = len(view.decided_trainers) + 1
        return replace(view, decided_trainers=TRAINERS[:count], decided_updates=view.decided_updates + 1)
    return advance_step(params, view) if event == "expire" else view


def play(params: SyncParams, events: list[str]) -> list[str]:
    """What the scheme says after each event; blank once closed, or where no timer runs that could expire."""
    view = RoundView(active=TRAINERS)
    decision: Open | Close = Open(None)

    cells = []
    for event in events:
        if isinstance(decision, Close) or (event == "expire" and decision.timer is None):
            cells.append("")
            continue
        view = after(params, view, event)
        decision = decide(params, view)
        cells.append(describe(decision))
    return cells


def describe(decision: Open | Close) -> str:
    if isinstance(decision, Close):
        return f"close: {decision.reason}"
    if decision.timer is None:
        return "no timer"
    return f"timer {decision.timer.step}: {decision.timer.duration_ms // 1000} s"


def render_stories() -> str:
    parts = []
    for title, events in STORIES.items():
        columns = [play(params, events) for params in SCHEMES.values()]
        rows = [f"| {title} | " + " | ".join(SCHEMES) + " |", "|---" * (len(SCHEMES) + 1) + "|"]
        for i, event in enumerate(events):
            rows.append("| " + " | ".join([event, *(column[i] for column in columns)]) + " |")
        parts.append("\n".join(rows) + "\n")
    return "\n".join(parts)
