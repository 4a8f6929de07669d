"""The metrics of a site, which follow from its overview. No label quotes its data."""

from flobc.ports.telemetry import Meter
from flobc.studies.site.overview import Overview, StudyView


def set_metrics(meter: Meter, overview: Overview) -> None:
    """Replace the site's metrics."""
    meter.set("flobc_site_problems", len(overview.problems))
    for defect, count in overview.ignored.items():
        meter.set("flobc_site_ignored_records", count, defect=defect)
    meter.clear("flobc_site_ignored_signed_records")
    for name, count in overview.ignored_by.items():
        meter.set("flobc_site_ignored_signed_records", count, member=name)

    meter.clear("flobc_site_studies")
    meter.clear("flobc_site_study_condition")
    for view in overview.studies:
        if answer := view.sites.get(overview.name):
            meter.add("flobc_site_studies", state=answer.state)
            for condition in _list_conditions(view, answer.state):
                meter.set("flobc_site_study_condition", 1, study=view.series or view.name, condition=condition)

    meter.clear("flobc_site_epsilon")
    meter.clear("flobc_site_budget_spent_ratio")
    for name, dataset in overview.datasets.items():
        if dataset.spent is not None:
            meter.set("flobc_site_epsilon", dataset.spent, dataset=name)
        if dataset.budget is not None:
            share = 1 if dataset.spent is None else dataset.spent / dataset.budget
            meter.set("flobc_site_budget_spent_ratio", share, dataset=name)

    meter.clear("flobc_site_member_online")
    for name, member in overview.members.items():
        if member.state != "unknown":
            meter.set("flobc_site_member_online", member.state == "online", member=name)


def _list_conditions(view: StudyView, state: str) -> list[str]:
    conditions = {
        "waiting": view.waits_for == "steward" and not view.has_changed_data,
        "check_failed": view.check and view.check.error,
        "data_changed": view.has_changed_data,
        "reports_ignored": view.ignored,
        "stalled": state == "running" and view.progress and view.progress.is_stalled,
    }
    return [name for name, holds in conditions.items() if holds]
