"""A study's pages in a real browser."""

import pytest

from tests.support.browser import list_serious_findings
from tests.support.explored import HOSTILE
from tests.support.screenshots import exploring
from tests.support.study_chain import export_study

pytestmark = [pytest.mark.integration, pytest.mark.slow]


def test_pages_with_names_are_accessible_and_verify(tmp_path):
    export_study(tmp_path / "study.zip", purpose=HOSTILE)
    with exploring(tmp_path / "study.zip") as (explorer, page):
        page.goto("/")
        page.wait_for_selector("#verdict:not([data-state=checking])")
        assert page.inner_text(".purpose") == HOSTILE
        assert list_serious_findings(page) == []
        update = explorer.queries.list_latest_updates(1)[0]["id"].hex()
        for path in ("/blocks/2", f"/updates/{update}"):
            page.goto(path)
            page.wait_for_selector("#checks.good")
            assert "south" in page.inner_text("main")
