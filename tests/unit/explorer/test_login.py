"""Pages with a password answer only those who have it, or the link that carries it."""

from collections.abc import Iterator

import httpx
import pytest

from flobc.explorer.local_pages import serving_locally
from flobc.explorer.login import build_link

PASSWORD = "a+b/c="


@pytest.fixture(scope="module")
def url() -> Iterator[str]:
    with serving_locally(lambda path: b"the model", "127.0.0.1", 0, PASSWORD) as served:
        yield served


def test_the_link_logs_a_viewer_in_for_all_pages(url: str) -> None:
    with httpx.Client() as viewer:
        answer = viewer.get(build_link(url, PASSWORD))
        assert "HttpOnly" in answer.headers["set-cookie"]
        assert PASSWORD not in answer.headers["set-cookie"]
        assert viewer.get(f"{url}/blocks").content == b"the model"


def test_a_program_gives_the_password_with_any_user(url: str) -> None:
    assert httpx.get(f"{url}/blocks.csv", auth=("anyone", PASSWORD)).content == b"the model"


@pytest.mark.parametrize(
    ("path", "headers"),
    [
        ("/", {}),
        ("/?token=", {}),
        ("/?token=%ff", {}),
        ("/healthz/blocks", {}),
        ("/", {"authorization": "Basic YTpi"}),
        ("/", {"authorization": "Basic Y"}),
        ("/", {"cookie": "flobc-="}),
    ],
)
def test_invalid_login(url: str, path: str, headers: dict[str, str]) -> None:
    answer = httpx.get(url + path, headers=headers)
    assert (answer.status_code, answer.headers["www-authenticate"]) == (401, 'Basic realm="FLoBC"')
    assert "set-cookie" not in answer.headers
    assert "Open the whole link" in answer.text
