"""The order of a load test's measurements, its estimate of the time left, and where its time went."""

from flobc.ops.load_test.plan import LoadPlan, LoadStep, Window, load_load_plan
from flobc.ops.load_test.timetable import (
    USUAL_RELEASE_S,
    Activity,
    Timetable,
    describe_time_spent,
    list_step_activities,
)
from tests.support.chart import ROOT

DEFAULT = load_load_plan(ROOT / "examples" / "load" / "release.yaml")


def list_names(validators: int) -> str:
    return " ".join(step.name for _, step in DEFAULT.list_sweep(validators))


def test_validators_change_once_for_each_of_their_numbers() -> None:
    assert list_names(4) == "2:4 4:4 4:4 2:4 2:4 4:4 4:1 4:1 4:1"
    assert list_names(1).startswith("4:1 4:1 4:1 2:4 ")


def test_the_default_plan_is_expected_to_end_within_ten_minutes() -> None:
    steps = [step for _, step in DEFAULT.list_sweep(4)]
    changes = [Activity.SUSPEND_BACKSTOP, Activity.RESTORE]
    timetable = Timetable(DEFAULT, USUAL_RELEASE_S, print)
    timetable.expect([*list_step_activities(LoadStep(trainers=4, validators=4), steps), *changes])
    assert timetable.describe_time_left() == "about 8 minutes"


def test_the_estimate_learns_and_the_parts_add_up() -> None:
    now_s = 0.0
    messages: list[str] = []
    plan = LoadPlan(warm_up=Window(rounds=2), measure=Window(seconds=20))
    timetable = Timetable(plan, {Activity.CHECK: 1}, messages.append, lambda: now_s)
    durations_s = {Activity.WARM_UP: 7, Activity.MEASURE: 21, Activity.CHECK: 10}
    timetable.expect([*durations_s, *durations_s])

    for activity in (*durations_s, *durations_s):
        timetable.begin(activity, activity.name)
        now_s += durations_s[activity]

    assert messages[0] == "WARM_UP (at least 42 seconds left) ..."
    assert messages[3] == "WARM_UP (about 38 seconds left) ..."
    assert messages[5] == "CHECK (about 10 seconds left) ..."
    spent = describe_time_spent(timetable.finish())
    assert spent == "The test took 76 s: warm-ups 14 s, measurements 42 s, checks 20 s."
