"""Convert the dashboards to JSON for Grafana. This uses Grafana's own library."""

import json

from grafana_foundation_sdk.builders import common, dashboard, prometheus, stat, timeseries
from grafana_foundation_sdk.cog.builder import Builder
from grafana_foundation_sdk.cog.encoder import JSONEncoder
from grafana_foundation_sdk.models.common import (
    BigValueGraphMode,
    BigValueTextMode,
    GraphThresholdsStyleMode,
    LegendDisplayMode,
    LegendPlacement,
    StackingMode,
    VisibilityMode,
)
from grafana_foundation_sdk.models.dashboard import (
    DashboardCursorSync,
    DashboardLinkType,
    DataSourceRef,
    Threshold,
    ThresholdsMode,
    ValueMap,
    ValueMappingResult,
    VariableModel,
    VariableRefresh,
    VariableSort,
)
from grafana_foundation_sdk.models.prometheus import PromQueryFormat

from flobc.adapters.prometheus.metric_definitions import PHASE_RENEWAL_S
from tools.dashboards.layout import CHAIN, Dashboard, Limit, Panel, pick

TAG = "flobc"
SOURCE = DataSourceRef(type_val="prometheus", uid="${datasource}")
LINES_HEIGHT = 8
LOW_LINES_HEIGHT = 6
"""Three rows of this height and one of numbers take about 840 pixels."""
NUMBER_HEIGHT = 4
INSTANT = ("present", "flag", "name")
MANY = ("instance", "trainer", "validator", "release", "topic", "method", "command", "page", "rule")
"""Labels that often have ten values or more, and so as many lines."""
GOOD = "green"
BAD = "red"
PLAIN = "blue"
NO_DATA = {
    "flobc_trainer_epsilon": "Needs differential privacy",
    "flobc_trainer_contribution": "Needs joint scoring and a block",
    "flobc_trainer_weight": "None of the last ten blocks took a step",
    "flobc_converged": "Not known yet",
    "flobc_shard_share": "Unknown",
    "flobc_site_study_condition": "No such study in this time range",
    "flobc_site_budget": "Needs a data set with a privacy budget",
    "flobc_web_": "Needs an explorer with viewers",
    "[$__rate_interval]": "No such event was scraped in this time range",
    "": "No service has reported this in this time range",
}
"""What a panel shows without data. The first key that its first query contains applies."""

PanelBuilder = timeseries.Panel | stat.Panel


def draw(layout: Dashboard) -> str:
    """Return a dashboard as JSON."""
    built = (
        dashboard.Dashboard(layout.title)
        .uid(layout.uid)
        .description(layout.description)
        .tags([TAG])
        .readonly()
        .tooltip(DashboardCursorSync.CROSSHAIR)
        .time("now-30m", "now")
        .refresh("10s")
        .variables(_build_variables(layout))
        .link(
            dashboard.DashboardLink("FLoBC")
            .type(DashboardLinkType.DASHBOARDS)
            .tags([TAG])
            .include_vars(True)
            .keep_time(True)
        )
    )

    lines_height = LOW_LINES_HEIGHT if layout.fits_screen else LINES_HEIGHT
    panel_id = 0
    for row in layout.rows:
        if not layout.fits_screen:
            built = built.with_row(dashboard.Row(row.title))
        for panel in row.panels:
            panel_id += 1
            built = built.with_panel(_build_panel(panel, lines_height).id(panel_id))

    data = built.build().to_json()
    data["annotations"] = {
        "list": [
            _build_annotation("Load test: measuring", 'phase="measure"', GOOD),
            _build_annotation("Load test: other phases", 'phase!="measure"', PLAIN),
        ]
    }
    return json.dumps(data, cls=JSONEncoder, indent=2, sort_keys=True) + "\n"


def _build_annotation(name: str, matcher: str, colour: str) -> dict[str, object]:
    """Return an annotation with a region for each phase. The library lacks the fields that only Prometheus has."""
    # An announcement is older by up to one scrape interval, which is a minute by default.
    current = f"{pick('flobc_load_test_phase_timestamp_seconds', matcher)} > time() - {60 + 2 * PHASE_RENEWAL_S}"
    query = dashboard.AnnotationQuery().name(name).datasource(SOURCE).icon_color(colour)
    built = query.expr(f"group by ({CHAIN}, ratio, phase) ({current})").build()
    return {**built.to_json(), "step": "5s", "titleFormat": "{{ratio}} {{phase}}", "textFormat": "{{release}}"}


def _build_variables(layout: Dashboard) -> list[Builder[VariableModel]]:
    namespace = _build_query("namespace", "Namespace", f"label_values({layout.found_by}, namespace)")
    releases = f'label_values({layout.found_by}{{namespace=~"$namespace"}}, release)'
    release = _build_query("release", "Release", releases).multi(False).include_all(False)
    return [dashboard.DatasourceVariable("datasource").label("Source").type("prometheus"), namespace, release]


def _build_query(name: str, label: str, query: str) -> dashboard.QueryVariable:
    return (
        dashboard.QueryVariable(name)
        .label(label)
        .datasource(SOURCE)
        .query(query)
        .refresh(VariableRefresh.ON_TIME_RANGE_CHANGED)
        .sort(VariableSort.ALPHABETICAL_ASC)
    )


def _build_panel(panel: Panel, lines_height: int) -> PanelBuilder:
    built = _build_lines(panel, lines_height) if panel.kind in ("lines", "stack") else _build_number(panel)

    description = panel.description
    if panel.limit is not None:
        description += f" Alert: {panel.limit.alert} (`flobc docs {panel.limit.alert}`)."
    built = built.title(panel.title).description(description).unit(panel.unit).datasource(SOURCE).span(panel.width)
    built = built.no_value(next(text for part, text in NO_DATA.items() if part in panel.queries[0].expr))
    if panel.decimals is not None:
        built = built.decimals(panel.decimals)

    for letter, query in zip("ABCDEFGH", panel.queries, strict=False):
        target = prometheus.Dataquery().expr(query.expr).legend_format(query.legend).ref_id(letter).datasource(SOURCE)
        if panel.kind == "name":
            target = target.format(PromQueryFormat.TABLE)  # each label becomes a field
        built = built.with_target(target.instant() if panel.kind in INSTANT else target.range())
    return built.thresholds(_build_thresholds(panel.limit))


def _build_thresholds(limit: Limit | None) -> dashboard.ThresholdsConfig:
    if limit is None:
        steps = [Threshold(None, PLAIN)]
    elif limit.below:
        steps = [Threshold(None, BAD), Threshold(limit.value, GOOD)]
    else:
        steps = [Threshold(None, GOOD), Threshold(limit.value, BAD)]
    return dashboard.ThresholdsConfig().mode(ThresholdsMode.ABSOLUTE).steps(steps)


def _build_number(panel: Panel) -> stat.Panel:
    reduction = common.ReduceDataOptions().calcs(["lastNotNull"]).values(False)
    if panel.kind == "name":
        # The label is shown as a value, because the text mode "name" stays blank where the text for no data belongs.
        reduction = reduction.fields(f"/^{panel.queries[0].legend.strip('{}')}$/")

    text = BigValueTextMode.VALUE
    if panel.kind == "number" and "{{" in panel.queries[0].legend:  # a label says what the number is
        text = BigValueTextMode.VALUE_AND_NAME

    built = (
        stat.Panel()
        .height(NUMBER_HEIGHT)
        .text_mode(text)
        .graph_mode(BigValueGraphMode.NONE if panel.kind in INSTANT else BigValueGraphMode.AREA)
        .reduce_options(reduction)
    )

    if panel.kind == "flag":
        words = {"0": ValueMappingResult(text="no"), "1": ValueMappingResult(text="yes")}
        built = built.mappings([ValueMap(options=words)])
    return built


def _build_lines(panel: Panel, height: int) -> timeseries.Panel:
    # Below the lines there is room for a few short names; beside them a list of a dozen pods fits.
    has_many = any(f"{{{{{label}}}}}" in query.legend for query in panel.queries for label in MANY)
    legend = (
        common.VizLegendOptions()
        .show_legend(True)
        .display_mode(LegendDisplayMode.LIST)
        .placement(LegendPlacement.RIGHT if has_many else LegendPlacement.BOTTOM)
    )

    built = timeseries.Panel().height(height).legend(legend).show_points(VisibilityMode.AUTO).line_width(1)
    if panel.kind == "stack":
        built = built.stacking(common.StackingConfig().mode(StackingMode.NORMAL)).fill_opacity(30)
    mode = GraphThresholdsStyleMode.OFF if panel.limit is None else GraphThresholdsStyleMode.DASHED
    return built.thresholds_style(common.GraphThresholdsStyleConfig().mode(mode))
