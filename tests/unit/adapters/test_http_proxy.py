"""How the address of an HTTP proxy is read, and what of it is shown."""

import pytest

from flobc.errors import UsageError
from flobc.ports.http_proxy import HttpProxy
from flobc.runtime.settings import find_kafka, find_tls


@pytest.mark.parametrize("url", ["http://proxy.example.org:3128", "http://user:secret@[::1]:8080"])
def test_libraries_get_the_address_and_logs_no_password(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FLOBC_HTTP_PROXY", f"{url}/")
    settings = find_kafka("kafka:9092", "trainer")
    assert settings.build_options()["proxy_url"] == url
    assert "secret" not in repr(settings)


@pytest.mark.parametrize(
    "url",
    ["u:secret@h:1", "https://u:secret@h:1", "http://u:secret@h", "http://u:secret@h:70000", "http://u:secret%40@h:1"],
)
def test_invalid_address_is_not_repeated(url: str) -> None:
    with pytest.raises(UsageError, match="not of the form") as caught:
        HttpProxy.from_url(url)
    assert "secret" not in str(caught.value)


def test_invalid_proxy_without_tls(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FLOBC_HTTP_PROXY", "http://proxy:3128")
    with pytest.raises(UsageError, match="FLOBC_HTTP_PROXY is set without mutual TLS"):
        find_tls()
