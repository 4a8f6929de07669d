"""The chart of a site, rendered without a cluster for the member south of ``tests.support.studies``."""

import functools
import json
from typing import Any

from flobc.study_proof.documents import encode_document
from tests.support.chart import LOADER, ROOT, Item, find, helm, yaml
from tests.support.studies import FEDERATION

SITE_CHART = ROOT / "charts" / "flobc-site"
VALUES: Item = {
    "federation": encode_document(FEDERATION).decode(),
    "id": FEDERATION.id.hex(),
    "slots": 2,
    "datasets": {"patients": {"path": "claim:patients"}},
    "secrets": {"name": "south", "key": "12" * 32, "tlsKey": "two\nlines\n"},
}


@functools.cache
def load_site_chart() -> Any:
    return helm.Chart.load(str(SITE_CHART))


def render_site_files(release: str = "south", **values: Any) -> dict[str, str]:
    """Return what each template becomes, or raise HelmError for values that are refused."""
    files = load_site_chart().render(VALUES | values, name=release, namespace="flobc")
    return {path.rpartition("/")[2]: text for path, text in files.items()}


def render_site(release: str = "south", **values: Any) -> list[Item]:
    texts = [text for name, text in render_site_files(release, **values).items() if name.endswith(".yaml")]
    return [item for text in texts for item in yaml.load_all(text, LOADER) if item]


def get_study_template(items: list[Item], release: str = "south") -> Item:
    template: Item = json.loads(find(items, "ConfigMap", f"{release}-site")["data"]["study-pod.json"])
    return template
