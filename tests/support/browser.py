"""Debian's Chromium, driven by playwright; tests that need it skip where there is none."""

from collections.abc import Iterator
from contextlib import contextmanager

from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import Browser, Page, sync_playwright

from tests.support.programs import find_program

ARGUMENTS = [
    "--headless",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
]
PHONE = {"width": 360, "height": 740}
DESK = {"width": 1100, "height": 900}
SERIOUS = ("serious", "critical")


@contextmanager
def open_browser() -> Iterator[Browser]:
    """A browser for tests; skips where there is none."""
    path = find_program("chromium-headless-shell")
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=path, args=ARGUMENTS)
        try:
            yield browser
        finally:
            browser.close()


@contextmanager
def open_page(browser: Browser, address: str) -> Iterator[tuple[Page, list[str]]]:
    """Yield a page whose paths are relative to ``address``, and the errors in its console. A link logs it in."""
    base_url, has_token, _ = address.partition("/?token=")
    context = browser.new_context(base_url=base_url, viewport=DESK, accept_downloads=True)
    if has_token:
        assert context.request.get(address).ok  # its cookies are the browser's
    page = context.new_page()
    complaints: list[str] = []
    page.on("pageerror", lambda error: complaints.append(str(error)))
    page.on("console", lambda line: complaints.append(line.text) if line.type == "error" else None)
    try:
        yield page, complaints
    finally:
        context.close()


def list_serious_findings(page: Page) -> list[str]:
    """Return the accessibility findings that axe rates as serious or worse."""
    actual = Axe().run(page).response["violations"]
    return [f"{item['id']}: {item['nodes'][0]['html'][:120]}" for item in actual if item["impact"] in SERIOUS]
