"""A finding of the doctor, and what the checks of several servers share."""

from dataclasses import dataclass
from pathlib import Path
from typing import Literal

from flobc.adapters.grpc import Timeouts
from flobc.ports.stores import Usage
from flobc.runtime.disk_usage import SOON_DAYS, UsageRecord, find_records, show_record

TIMEOUTS = Timeouts(call_s=5.0, stream_s=10.0, retry_s=1.0)

Level = Literal["ok", "warning", "problem"]


@dataclass(frozen=True)
class CheckResult:
    """The result of one check.

    Attributes:
        level: Only a ``problem`` changes the command's exit code.
        check: What was checked, in a few words.
        message: What was found, and what to do about it.
        fix: A command that solves the problem, if there is one.
    """

    level: Level
    check: str
    message: str
    fix: str | None = None


def check_store(usage: Usage, root: Path | None) -> CheckResult:
    """Return whether a store has room, and for how many days. ``root`` has earlier measurements of a local system."""
    earlier_records = {} if root is None else find_records(root)
    record = earlier_records.get(usage.store, UsageRecord(usage)).take(usage)
    days_left = record.days_left
    check = f"space of {usage.store}"
    if not usage.is_full and (days_left is None or days_left > SOON_DAYS):
        return CheckResult("ok", check, show_record(record))

    fixes = {"disk": f"du -sh {root}/*", "redis": f"redis-cli CONFIG SET maxmemory {2 * usage.limit_bytes}"}
    message = f"{show_record(record)}; delete files there or give it more space."
    return CheckResult("problem" if usage.is_full else "warning", check, message, fixes.get(usage.store))
