"""Tokens for OAUTHBEARER, from an OAuth server on this machine and from a file."""

import traceback
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from flobc.adapters.kafka.oauth import fetch_token
from flobc.adapters.kafka.token_endpoint import TokenEndpoint
from flobc.adapters.kafka.tokens import TokenProvider
from flobc.errors import TransientError, UsageError
from flobc.ops.local.free_ports import find_free_port
from tests.support.certificates import build_authority, build_tls
from tests.support.managed_servers import CLIENT_ID, SCOPE, TokenServer, serving_tokens

LIFETIME_S = 100


@pytest.fixture
def server() -> Iterator[TokenServer]:
    with serving_tokens("127.0.0.1", LIFETIME_S) as running:
        yield running


def reach(server: TokenServer) -> TokenEndpoint:
    return TokenEndpoint(server.url, CLIENT_ID, server.secret, SCOPE)


def test_a_token_is_renewed_after_half_its_life_and_outlasts_an_outage(server: TokenServer) -> None:
    now_s = 0
    provider = TokenProvider(reach(server), clock=lambda: now_s)
    for now_s, issued in ((0, 1), (49, 1), (50, 2)):  # noqa: B007 - the clock reads it
        token = provider.get_token()
        assert server.issued == issued
    server.is_down = True
    now_s = 140
    assert provider.get_token() == token
    now_s = 150
    with pytest.raises(TransientError, match="HTTP 503"):
        provider.get_token()
    server.is_down = False
    provider.get_token()
    assert server.issued == 3


def test_a_refusal_counts_only_when_the_last_token_has_expired(server: TokenServer) -> None:
    now_s = 0
    provider = TokenProvider(reach(server), clock=lambda: now_s)
    token = provider.get_token()
    server.secret = "another"
    now_s = 60
    assert provider.get_token() == token
    now_s = LIFETIME_S
    with pytest.raises(UsageError, match="invalid_client"):
        provider.get_token()


def test_an_unreachable_endpoint_is_a_transient_error() -> None:
    with pytest.raises(TransientError, match="does not answer"):
        fetch_token(TokenEndpoint(f"http://127.0.0.1:{find_free_port()}/token", CLIENT_ID, "secret"))


def test_invalid_client_scope_or_path_is_one_sentence_without_the_secret(server: TokenServer) -> None:
    for change, words in (
        ({"client_id": "stranger"}, r"refuses the client stranger \(invalid_client\)"),
        ({"scope": "everything"}, "invalid_scope"),
        ({"url": f"{server.url}s"}, r"without an access token \(HTTP 404\); correct FLOBC_KAFKA_TOKEN_URL"),
    ):
        with pytest.raises(UsageError, match=words) as caught:
            fetch_token(replace(reach(server), **change))
        assert server.secret not in str(caught.value)


def test_the_endpoint_s_certificate_is_checked_with_the_given_ca_and_the_system_s(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    ca = build_authority(tmp_path / "own")
    with serving_tokens("127.0.0.1", LIFETIME_S, build_tls(ca, "login")) as server:
        assert fetch_token(replace(reach(server), ca_file=ca))[1] == LIFETIME_S
        other = replace(reach(server), ca_file=build_authority(tmp_path / "other"))
        with pytest.raises(UsageError, match="not trusted"):
            fetch_token(other)
        monkeypatch.setenv("SSL_CERT_FILE", str(ca))
        assert fetch_token(replace(other, ca_file=build_tls(other.ca_file, "kafka").certificate))[1] == LIFETIME_S


def test_proxies_of_the_environment_are_ignored(server: TokenServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("http_proxy", f"http://127.0.0.1:{find_free_port()}")
    monkeypatch.setenv("no_proxy", "")
    assert fetch_token(reach(server))[1] == LIFETIME_S


@pytest.mark.parametrize(
    ("status", "answer", "words"),
    [
        (
            400,
            {"error": "invalid_request", "error_description": "s3cret"},
            r"refuses the client .* \(invalid_request\)",
        ),
        (401, {"error": "Wrong: s3cret"}, r"refuses the client .* \(HTTP 401\)"),
        (200, {"access_token": "not a token: s3cret"}, "without an access token"),
        (200, {"access_token": "a", "padding": "x" * (1 << 20)}, "without an access token"),
        (307, {}, r"without an access token \(HTTP 307\)"),
    ],
    ids=["description", "code", "token", "too long", "redirect"],
)
def test_invalid_answer_is_not_quoted(server: TokenServer, status: int, answer: dict, words: str) -> None:
    server.fixed_answer = (status, answer)
    with pytest.raises(UsageError, match=words) as caught:
        fetch_token(reach(server))
    assert "s3cret" not in "".join(traceback.format_exception(caught.value, limit=0))


@pytest.mark.parametrize(
    ("fields", "lifetime_s"),
    [({"error": None, "expires_in": 300}, 300), ({"expires_in": "3600.0"}, 3600), ({"expires_in": "soon"}, 60)],
    ids=["null error", "lifetime as text", "unknown lifetime"],
)
def test_an_unusual_answer_with_a_token_is_accepted(server: TokenServer, fields: dict, lifetime_s: int) -> None:
    server.fixed_answer = (200, {"access_token": "a", **fields})
    assert fetch_token(reach(server)) == ("a", lifetime_s)


def test_a_file_is_read_for_each_login(tmp_path: Path) -> None:
    path = tmp_path / "token"
    provider = TokenProvider(path)
    with pytest.raises(UsageError, match="cannot be read"):
        provider.get_token()
    for token in ("first.token", "second.token"):
        path.write_text(f"{token}\n")
        assert provider.token() == token
    path.write_text('{"access_token": "secret"}')
    with pytest.raises(UsageError, match="holds no bearer token; write only the token into it"):
        provider.get_token()
