"""What the site's proxy lets studies and jobs reach, with real sockets."""

import os
import socket
import subprocess
import sys
from contextlib import closing
from dataclasses import replace
from types import SimpleNamespace

import pytest

from flobc.adapters.kafka import KafkaSettings, TokenEndpoint
from flobc.errors import UsageError
from flobc.ports.http_proxy import HttpProxy
from flobc.ports.sites import EXIT_NO_PROXY, EXIT_NOT_ISOLATED, Assignment
from flobc.studies.rules.allowed_hosts import is_allowed
from flobc.studies.rules.policy import parse_policy
from flobc.studies.site.directory import SiteDirectory
from flobc_site.pod_entry import await_isolation
from flobc_site.proxy import BROKERS_S, MAX_REPORTED, REFUSAL_TTL_S, SiteProxy
from flobc_site.tunnels import Tunnels
from tests.support.site_network import echo, serve, write_plan

SERVERS = ("bootstrap", "broker", "validator", "own validator", "listed", "other")


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.setenv("no_proxy", "*")
    with closing(Tunnels()) as tunnels:
        at = {name: serve(tunnels, echo) for name in SERVERS}
        made = SimpleNamespace(at=at, tunnels=tunnels, kafka=KafkaSettings(at["bootstrap"]), now_s=0.0)
        made.brokers = [at["broker"]]
        made.policy = SiteDirectory(tmp_path).policy
        made.policy.write_text(f"hosts: ['{at['listed']}']")
        write_plan(tmp_path, listen=at["own validator"], validators=(at["own validator"], at["validator"]))
        made.proxy = SiteProxy(SiteDirectory(tmp_path), lambda: made.kafka, lambda _: made.brokers, lambda: made.now_s)
        address = serve(tunnels, made.proxy.handle)
        for name in ("study", "job"):
            assignment = Assignment(name, tmp_path, 0, None, {}, has_code=True, is_job=name == "job")
            setattr(made, name, HttpProxy.from_url(made.proxy.admit(assignment, address)["FLOBC_HTTP_PROXY"]))
        yield made


def reaches(proxy, address):
    try:
        tunnel = proxy.connect(address)
    except OSError:
        return False
    with tunnel:
        tunnel.settimeout(None)
        tunnel.sendall(b"?")
        return tunnel.recv(1) == b"?"


def list_reached(site, proxy):
    return [name for name in SERVERS if reaches(proxy, site.at[name])]


def test_a_study_reaches_what_its_nodes_need_and_a_job_only_listed_hosts(site):
    assert list_reached(site, site.study) == ["bootstrap", "broker", "validator", "listed"]
    assert list_reached(site, site.job) == ["listed"]


def test_only_a_study_reaches_the_token_endpoint(site):
    site.kafka = replace(site.kafka, token_source=TokenEndpoint(f"https://{site.at['other']}/token", "site", "secret"))
    assert reaches(site.study, site.at["other"])
    assert not reaches(site.job, site.at["other"])


@pytest.mark.parametrize("login", [None, "study:wrong"])
def test_invalid_login(site, login):
    assert list_reached(site, replace(site.study, login=login)) == []


def test_a_stopped_study_loses_its_login_and_its_connections(site):
    with site.study.connect(site.at["validator"]) as tunnel:
        tunnel.settimeout(None)
        site.proxy.dismiss("study")
        assert tunnel.recv(1) == b""
    assert list_reached(site, site.study) == []


def test_a_refusal_names_its_remedy_and_ends_with_it(site):
    other = site.at["other"]
    with pytest.raises(OSError, match=f"403 To allow {other}, add it to hosts in site.yaml"):
        site.study.connect(other)
    (refusal,) = site.proxy.list_refusals()
    assert refusal.startswith(f"The study study was refused a connection to {other};")
    site.policy.write_text(f"hosts: ['{other}']")
    assert site.proxy.list_refusals() == []
    assert list_reached(site, site.job) == ["other"]
    site.policy.write_text(f"hosts: ['{other}']\nslots: none")
    assert list_reached(site, site.job) == []


@pytest.mark.slow
def test_a_refused_download_of_a_model_names_the_remedy(site, tmp_path):
    code = (
        "from flobc.learning.frameworks.pytorch.huggingface_files import load_tokenizer; load_tokenizer('some/model')"
    )
    hub = {"HF_ENDPOINT": "https://example.org", "HF_HUB_OFFLINE": "0", "HF_HOME": str(tmp_path)}
    environment = os.environ | hub | {"https_proxy": site.job.url, "no_proxy": "localhost"}
    done = subprocess.run([sys.executable, "-c", code], env=environment, capture_output=True, text=True, check=False)
    assert done.stderr.endswith("through the proxy: 403 To allow example.org:443, add it to hosts in site.yaml.\n")


def test_refused_names_are_not_resolved_and_cannot_flood_the_problems(site, monkeypatch):
    asked = set()
    resolve = socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", lambda host, *rest: asked.add(host) or resolve(host, *rest))
    assert not any(reaches(site.job, f"{number}.example.org:443") for number in range(3 * MAX_REPORTED))
    assert asked == {"127.0.0.1"}
    site.proxy.dismiss("job")
    assert site.proxy.list_refusals()[MAX_REPORTED:] == ["A job for a study was refused further connections."]
    site.now_s += REFUSAL_TTL_S
    assert site.proxy.list_refusals() == []


def test_a_new_broker_becomes_reachable_and_an_absent_one_stays_so(site):
    assert reaches(site.study, site.at["broker"])
    site.brokers = [site.at["other"]]
    assert not reaches(site.study, site.at["other"])
    site.now_s += BROKERS_S
    assert reaches(site.study, site.at["other"])
    assert reaches(site.study, site.at["broker"])
    assert site.proxy.list_refusals() == []


def test_tunnels_pass_the_upstream_proxy_and_its_refusal_is_reported(site, tmp_path):
    upstream = SiteProxy(SiteDirectory(tmp_path), lambda: KafkaSettings("kafka:9092"), lambda _: ())
    client = Assignment("site", tmp_path, 0, None, {}, has_code=False)
    url = upstream.admit(client, serve(site.tunnels, upstream.handle))["FLOBC_HTTP_PROXY"]
    site.kafka = replace(site.kafka, proxy=HttpProxy.from_url(url))
    assert list_reached(site, site.study) == ["validator", "listed"]
    assert f"{site.kafka.proxy.address} refuses a tunnel to {site.at['bootstrap']}" in site.proxy.list_refusals()[0]


def test_hosts_match_whole_names_and_ports():
    hosts = parse_policy("site.yaml", "hosts: [Example.org, '*.example.com:8443', '[::1]:80']").hosts
    allowed = ["example.org:443", "a.b.example.com:8443", "[::1]:80"]
    others = ["example.org:4430", "a.example.org:443", "example-org:443", "example.com:8443", "anexample.com:8443"]
    assert [address for address in allowed + others if is_allowed(address, hosts)] == allowed


@pytest.mark.parametrize("entry", ["*", "*.org", "*.0.0.1", "https://example.org", "example.org:65536", ""])
def test_invalid_host(entry):
    with pytest.raises(UsageError, match="a host such as"):
        parse_policy("site.yaml", f"hosts: ['{entry}']")


def test_invalid_proxy_for_studies():
    with pytest.raises(UsageError, match="sets https_proxy for studies"):
        parse_policy("site.yaml", "environment: {https_proxy: 'http://proxy:3128'}")


def test_code_in_a_pod_starts_only_if_the_proxy_alone_is_reachable():
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        reachable = listener.getsockname()
        closed = unused.getsockname()
        assert await_isolation(reachable, closed, 0) == 0
        assert await_isolation(reachable, reachable, 0) == EXIT_NOT_ISOLATED
        assert await_isolation(closed, closed, 0) == EXIT_NO_PROXY
