"""The Grafana dashboard of one site of a federation. The other dashboards show the chains of its studies."""

from tools.dashboards.layout import Dashboard, Limit, Panel, Query, Row, pick


def _condition(title: str, description: str, condition: str, alert: str) -> Panel:
    studies = pick("flobc_site_study_condition", f'condition="{condition}"')
    return Panel(title, description, Query(f"max by (study) ({studies})", "{{study}}"), limit=Limit(alert, 0.5))


STUDIES = Row(
    "Studies",
    _condition("Waiting for the steward", "No answer by the deadline means no.", "waiting", "StudyWaiting"),
    _condition("Failed checks", "These studies do not fit the site.", "check_failed", "StudyCheckFailed"),
    _condition("Changed data", "Their data set is not the approved one.", "data_changed", "StudyDataChanged"),
    _condition("Stalled studies", "Their next block is overdue.", "stalled", "StudyStalled"),
    _condition("Ignored reports", "These studies have invalid reports.", "reports_ignored", "StudyReportIgnored"),
    Panel(
        "Studies by answer",
        "All studies that invite this site.",
        Query(pick("flobc_site_studies"), "{{state}}"),
        kind="stack",
    ),
)
HEALTH = Row(
    "Site and members",
    Panel(
        "Site up",
        "1 while the site answers Prometheus.",
        Query(pick("up", 'job="site"'), "up"),
        limit=Limit("SiteDown", 0.5, below=True),
    ),
    Panel(
        "Problems",
        "Normally 0. flobc doctor lists them.",
        Query(pick("flobc_site_problems"), "problems"),
        limit=Limit("SiteProblems", 0.5),
    ),
    Panel(
        "Members online",
        "1 while a member's heartbeats arrive.",
        Query(pick("flobc_site_member_online"), "{{member}}"),
        limit=Limit("MemberOffline", 0.5, below=True),
    ),
)
BUDGETS = Row(
    "Budgets and board",
    Panel(
        "Budget spent",
        "The share of each privacy budget that is spent or reserved.",
        Query(pick("flobc_site_budget_spent_ratio"), "{{dataset}}"),
        unit="percentunit",
        limit=Limit("SiteBudgetLow", 0.9),
    ),
    Panel("Epsilon", "It is absent after a study without noise.", Query(pick("flobc_site_epsilon"), "{{dataset}}")),
    Panel(
        "Ignored records",
        "A few replayed records are normal after an outage; forged ones are not.",
        Query(pick("flobc_site_ignored_records"), "{{defect}}"),
        Query(pick("flobc_site_ignored_signed_records"), "signed by {{member}}"),
    ),
)
DASHBOARD = Dashboard(
    "flobc-site",
    "FLoBC: Site",
    "What waits at a site, who is online, and what is spent.",
    (STUDIES, HEALTH, BUDGETS),
    found_by="flobc_site_problems",
)
