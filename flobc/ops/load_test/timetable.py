"""Says what a load test does now, estimates how long it still needs, and adds up where its time went.

The test is always in exactly one activity, so their durations add up to the whole time. The estimate is the sum over
the activities to come. Each counts with the mean of its earlier durations, or else with a usual one.
"""

import enum
import statistics
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping

from flobc.ops.load_test.plan import LoadPlan, LoadStep
from flobc.ops.local.system import Say
from flobc.text.formatting import show_count


class Activity(enum.Enum):
    """Something that a load test does. All occurrences of one activity take about equally long."""

    CONNECT = enum.auto()
    START_SYSTEM = enum.auto()
    STOP_SYSTEM = enum.auto()
    ADD_TRAINERS = enum.auto()
    REMOVE_TRAINERS = enum.auto()
    CHANGE_VALIDATORS = enum.auto()
    SUSPEND_BACKSTOP = enum.auto()
    AWAIT_UPDATES = enum.auto()
    WARM_UP = enum.auto()
    READ_METRICS = enum.auto()
    MEASURE = enum.auto()
    DRAIN = enum.auto()
    CHECK = enum.auto()
    RESTORE = enum.auto()
    REPORT = enum.auto()


_PARTS = {
    "warm-ups": (Activity.WARM_UP,),
    "measurements": (Activity.MEASURE,),
    "starting and stopping nodes": (
        Activity.START_SYSTEM,
        Activity.STOP_SYSTEM,
        Activity.ADD_TRAINERS,
        Activity.REMOVE_TRAINERS,
        Activity.CHANGE_VALIDATORS,
        Activity.AWAIT_UPDATES,
    ),
    "turning the backstop off": (Activity.SUSPEND_BACKSTOP,),
    "restoring nodes and rules": (Activity.RESTORE,),
    "checks": (Activity.CONNECT, Activity.READ_METRICS, Activity.DRAIN, Activity.CHECK),
    "the report": (Activity.REPORT,),
}

USUAL_LOCAL_S: Mapping[Activity, float] = {
    Activity.CONNECT: 1,
    Activity.STOP_SYSTEM: 5,
    Activity.ADD_TRAINERS: 10,
    Activity.REMOVE_TRAINERS: 2,
    Activity.CHANGE_VALIDATORS: 15,
    Activity.SUSPEND_BACKSTOP: 2,
    Activity.AWAIT_UPDATES: 2,
    Activity.READ_METRICS: 0.5,
    Activity.CHECK: 2,
    Activity.RESTORE: 25,
    Activity.REPORT: 5,
}
"""Seconds for processes on two cores. Most of a node's start is the import of torch."""
USUAL_RELEASE_S: Mapping[Activity, float] = {
    **USUAL_LOCAL_S,
    Activity.ADD_TRAINERS: 15,
    Activity.REMOVE_TRAINERS: 5,
    Activity.CHANGE_VALIDATORS: 60,
    Activity.SUSPEND_BACKSTOP: 60,
    Activity.RESTORE: 90,
    Activity.READ_METRICS: 1,
    Activity.CHECK: 4,
}
"""Seconds on a Kubernetes node with two cores. Each change of the chain is a ``helm upgrade``, which runs Jobs."""


def find_scaling(before: LoadStep, after: LoadStep) -> Activity | None:
    """Return what takes longest on the way from one step to another, or None if they are equal."""
    if before.validators != after.validators:
        return Activity.CHANGE_VALIDATORS
    if before.trainers == after.trainers:
        return None
    return Activity.ADD_TRAINERS if after.trainers > before.trainers else Activity.REMOVE_TRAINERS


def list_step_activities(present: LoadStep, steps: Iterable[LoadStep]) -> list[Activity]:
    """Return the activities that measure these steps in order, on a system with the ``present`` numbers of nodes."""
    activities = []
    for step in steps:
        if (scaling := find_scaling(present, step)) is not None:
            activities.append(scaling)
        activities += [Activity.AWAIT_UPDATES, Activity.WARM_UP, Activity.READ_METRICS, Activity.MEASURE]
        activities += [Activity.READ_METRICS, Activity.CHECK]
        present = step
    return [*activities, Activity.REMOVE_TRAINERS, Activity.DRAIN]


class Timetable:
    """Follows a load test through its activities.

    Args:
        plan: Gives the lengths of warm-ups and measurements.
        usual_s: The seconds of each other activity, which count until it has been timed.
        say: Gets a line for each activity that has a description.
        get_time_s: The clock.
    """

    def __init__(
        self,
        plan: LoadPlan,
        usual_s: Mapping[Activity, float],
        say: Say,
        get_time_s: Callable[[], float] = time.monotonic,
    ) -> None:
        # A phase that is given in rounds has no known length before its first end.
        self._usual_s: Mapping[Activity, float | None] = {
            **usual_s,
            Activity.WARM_UP: plan.warm_up.seconds,
            Activity.MEASURE: plan.measure.seconds,
            Activity.DRAIN: plan.drain.quiet_s,
        }
        self._say = say
        self._get_time_s = get_time_s
        self._pending: Counter[Activity] = Counter()
        self._durations_s: dict[Activity, list[float]] = defaultdict(list)
        self._current: Activity | None = None
        self._since_s = get_time_s()

    def expect(self, activities: Iterable[Activity]) -> None:
        """Replace the activities that are still to come. Without any, lines have no estimate."""
        self._pending = Counter(activities)

    def begin(self, activity: Activity, description: str = "") -> None:
        """End the current activity and begin this one. If it has a description, say it with the time left."""
        self._end()
        left = f" ({self.describe_time_left()} left)" if self._pending else ""
        self._pending -= Counter([activity])
        self._current = activity
        if description:
            self._say(f"{description}{left} ...")

    def describe_time_left(self) -> str:
        """Return words such as ``about 7 minutes``, or ``at least 2 minutes`` while the length of rounds is unknown."""
        expected_s = [self._estimate_s(activity) for activity in self._pending.elements()]
        known_s = [seconds for seconds in expected_s if seconds is not None]
        qualifier = "about" if len(known_s) == len(expected_s) else "at least"
        return f"{qualifier} {show_minutes(sum(known_s))}"

    def finish(self) -> dict[str, float]:
        """End the current activity, and return the seconds of each part of the test that took place."""
        self._end()

        parts_s = {}
        for part, activities in _PARTS.items():
            durations_s = [seconds for activity in activities for seconds in self._durations_s[activity]]
            if durations_s:
                parts_s[part] = sum(durations_s)
        return parts_s

    def _estimate_s(self, activity: Activity) -> float | None:
        durations_s = self._durations_s[activity]
        return statistics.fmean(durations_s) if durations_s else self._usual_s.get(activity)

    def _end(self) -> None:
        now_s = self._get_time_s()
        if self._current is not None:
            self._durations_s[self._current].append(now_s - self._since_s)
        self._current = None
        self._since_s = now_s


def describe_time_spent(parts_s: Mapping[str, float]) -> str:
    """Return a sentence with the whole time of a load test, and its parts."""
    parts = ", ".join(f"{part} {seconds:.0f} s" for part, seconds in parts_s.items())
    return f"The test took {sum(parts_s.values()):.0f} s: {parts}."


def show_minutes(seconds: float) -> str:
    """Return a duration for people."""
    return show_count(round(seconds / 60), "minute") if seconds >= 90 else show_count(max(1, round(seconds)), "second")
