"""Every dashboard panel has data: real services, a real Prometheus, each query with its variables filled in."""

import json
import math
import re
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import httpx
import pytest

from flobc.chain.run_directory import load_genesis
from flobc.node.payload_transfer import build_records
from flobc.ops.load_test.local_scaler import LocalScaler, scale
from flobc.ops.load_test.phases import announcing, write_local_phase
from flobc.ops.load_test.plan import LoadStep
from flobc.ops.local.system_secrets import ensure_explorer_password
from flobc.ports.stores import Payload
from flobc.ports.topics import Topic
from flobc.protocol.consensus.voting import count_payload_chunks
from flobc.protocol.genesis import Genesis, get_chain_id
from flobc.protocol.identity import Identity
from flobc.protocol.merkle import payload_root
from flobc.protocol.messages import UpdateHeader, sign
from tests.support.certificates import build_authority, build_tls
from tests.support.chart import CHART
from tests.support.dashboards import DASHBOARDS, load_panels
from tests.support.programs import find_program
from tests.support.prometheus import Prometheus, running_prometheus, write_accelerated_rules
from tests.support.system import PATIENCE_S, WholeSystem, whole_system
from tests.support.topics import append_all

pytestmark = [pytest.mark.slow, pytest.mark.turn(0)]

OPTIONS = (
    "--task",
    "tests.support.private_task:task",
    "--trainers",
    "3",
    "--validators",
    "4",
    "--round-timeout",
    "5s",
    "--no-encryption",
)
PRIVATE = ("--dp-noise-multiplier", "0.1")  # one panel shows the epsilon that trainers have spent
INTERVAL_MS = 2_500
"""Alerts take their time, and meanwhile the chain must move. This pace still gives every rate a dozen blocks."""
VICTIM = "trainer-2"
ROUNDS = 3
ROLES = ("trainer", "validator", "ledger", "explorer")
LABELS = {"namespace": "here", "release": "tests"}
VARIABLES = {"$namespace": "here", "$release": "tests", "$__rate_interval": "30s"}
SERVED = re.compile(r"serving metrics on (\S+?)\"")
RULES = sorted((CHART / "files" / "rules").glob("*.yaml"))


@pytest.fixture(scope="module")
def system(tmp_path_factory: pytest.TempPathFactory) -> Iterator[WholeSystem]:
    find_program("prometheus")
    tls = build_tls(build_authority(tmp_path_factory.mktemp("tls") / "authority"), "explorer")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("FLOBC_WEB_CERTIFICATE", str(tls.certificate))  # one panel shows when certificates expire
        patch.setenv("FLOBC_WEB_KEY", str(tls.key))
        patch.setenv("FLOBC_METRICS", "127.0.0.1:0")
        patch.setenv("FLOBC_MIN_INTERVAL_MS", str(INTERVAL_MS))
        with whole_system(tmp_path_factory.mktemp("boards") / "chain", (*OPTIONS, *PRIVATE), explorer=True) as running:
            yield running


@pytest.fixture(scope="module")
def prometheus(system: WholeSystem, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Prometheus]:
    targets = dict.fromkeys(ROLES, ())
    with running_prometheus(tmp_path_factory.mktemp("prometheus") / "server", targets, LABELS, RULES) as running:
        system.wait_until("every target up", lambda: discover(system, running))
        yield running


def discover(system: WholeSystem, prometheus: Prometheus) -> bool:
    """Scrape the running services by name, as in Kubernetes, and return whether exactly these are up."""
    expected = {}
    for role in ROLES:
        processes = {name: system.get_process(name) for name in system.list_names(role)}
        served = {name: SERVED.findall(each.log.read_text()) for name, each in processes.items() if each.pid}
        prometheus.set_targets(role, {name: found[-1] for name, found in served.items() if found})
        expected |= dict.fromkeys(served, "up")
    return prometheus.read_targets() == expected


def publish_garbage(updates: Topic, genesis: Genesis, identity: Identity, base: int, fillings: Sequence[bytes]) -> None:
    """Updates of one identity that no codec can read, rightly signed."""
    records: list[bytes] = []
    for filling in fillings:
        chunks = (filling,) * count_payload_chunks(genesis)
        header = UpdateHeader(
            chain=get_chain_id(genesis),
            trainer=identity.public_key,
            base_height=base,
            k=0,
            num_examples=10,
            codec=genesis.params.codec,
            norm=0,
            payload_root=payload_root(chunks),
            num_chunks=len(chunks),
            size_bytes=sum(map(len, chunks)),
        )
        records += build_records(Payload(sign(header, identity), chunks))
    append_all(updates, [(identity.public_key, record) for record in records])


def read_total(prometheus: Prometheus, metric: str) -> float:
    return max((float(series["value"][1]) for series in prometheus.query(metric)), default=0.0)


def misbehave(system: WholeSystem, prometheus: Prometheus) -> None:
    """Use a frozen trainer's key to send rubbish until it was rejected, then two updates of one identity as long."""
    until_s = time.monotonic() + PATIENCE_S
    genesis, identity = load_genesis(system.root), system.load_identity(VICTIM)
    for fillings, counted in (
        ((b"\xff",), f'flobc_trainer_updates_total{{outcome="rejected",trainer="{VICTIM}"}}'),
        ((b"\xff", b"\xfe"), 'flobc_evidence_total{role="trainer"}'),
    ):
        with system.paused(VICTIM), system.open_topics() as (_, updates):
            sent = -1
            while read_total(prometheus, counted) == 0:
                assert time.monotonic() < until_s, f"{counted} is still 0"
                system.wait_for_height(sent + 1)
                sent = system.read_height()
                publish_garbage(updates, genesis, identity, sent, fillings)


@contextmanager
def browsing(system: WholeSystem) -> Iterator[Callable[[], None]]:
    """Watch the chain live and verify it. Yield a function that loads pages, because quantiles need new requests."""
    # The explorer may close an idle connection just when the next request is sent, so none is used again.
    limits = httpx.Limits(max_keepalive_connections=0)
    login = ("viewer", ensure_explorer_password(system.root))
    url = f"https://{system.plan.explorer}"
    with httpx.Client(base_url=url, auth=login, timeout=PATIENCE_S, verify=False, limits=limits) as viewer:

        def turn_pages() -> None:
            for path in ("/", "/blocks/1", "/static/explorer.css", "/no/such/page"):
                viewer.get(path)

        viewer.post("/verify")
        with viewer.stream("GET", "/events"):
            yield turn_pages


def list_queries() -> Iterator[tuple[str, str]]:
    """Every query of every panel as Grafana would send it, and where it stands."""
    for path in DASHBOARDS:
        for panel in load_panels(path):
            for target in panel["targets"]:
                yield f"{path.stem}: {panel['title']}", fill_in(target["expr"])


def fill_in(expression: str) -> str:
    for name, value in VARIABLES.items():
        expression = expression.replace(name, value)
    return expression


def has_data(series: list[dict[str, Any]]) -> bool:
    return any(not math.isnan(float(one["value"][1])) for one in series)


def read_panel(prometheus: Prometheus, title: str, label: str) -> dict[str, float]:
    """A panel's present values, by a label."""
    series = [one for place, expression in list_queries() if title in place for one in prometheus.query(expression)]
    return {one["metric"][label]: float(one["value"][1]) for one in series if label in one["metric"]}


def test_dashboards_and_alerts_follow_a_changing_chain(system: WholeSystem, prometheus: Prometheus) -> None:
    """Trainers and validators leave and return, and a ledger restarts."""
    start_s = time.time()
    (absent,) = [place for place, expression in list_queries() if "flobc_trainers_absent" in expression]

    def wait_for_dashboards(ratio: str, stopped: int, changes: int) -> None:
        def is_shown() -> bool:
            time.sleep(0.5)  # Prometheus has nothing new sooner
            return (
                discover(system, prometheus)
                and read_panel(prometheus, "Trainers to validators", "ratio").keys() == {ratio}
                and len(read_panel(prometheus, "Whose updates are late", "trainer")) >= int(ratio[0])
                and read_panel(prometheus, absent, "cause").get("stopped") == stopped
                and len(prometheus.query_since('flobc_model_loss{instance="ledger-0"}', start_s)) == changes + 1
                and len(prometheus.query('flobc_model_loss{instance="ledger-0"}')) == 1
            )

        system.wait_until(f"{ratio} on the dashboards", is_shown)

    wait_for_dashboards("3:4", stopped=0, changes=0)

    system.kill("ledger-1")
    scale(LocalScaler(system.root), {"trainer": 2, "validator": 3})
    wait_for_dashboards("2:3", stopped=1, changes=1)

    system.restart()
    scale(LocalScaler(system.root), {"trainer": 3, "validator": 4})
    wait_for_dashboards("3:4", stopped=0, changes=2)

    restarts = {one["metric"]["instance"]: one["value"][1] for one in prometheus.query("flobc_restarts > 0")}
    assert restarts == {"ledger-1": "1"}  # nodes that were scaled do not count towards ServiceRestarting
    for expression in (*(expression for _, expression in list_queries()), *prometheus.list_rule_queries()):
        prometheus.query_since(expression, start_s)
    assert not prometheus.query_since('ALERTS{alertstate="firing"}', start_s)
    # Most alerts wait for minutes, so none may stay pending. Stores depend on the machine's free disk space.
    system.wait_until("no pending alert", lambda: list_alerts(prometheus, "pending") <= {"StoreFillsSoon"})


def test_a_load_test_s_phases_are_annotations(system: WholeSystem, prometheus: Prometheus) -> None:
    annotations = [each for path in DASHBOARDS for each in json.loads(path.read_text())["annotations"]["list"]]

    def is_shown(*expected: tuple[str, str, str]) -> bool:
        time.sleep(0.5)  # Prometheus has nothing new sooner
        return list(expected) * len(DASHBOARDS) == [
            (each["name"], one["metric"]["ratio"], one["metric"]["phase"])
            for each in annotations
            for one in prometheus.query(fill_in(each["expr"]))
        ]

    step = LoadStep(trainers=3, validators=4)
    with announcing(partial(write_local_phase, system.root), print) as announce:
        announce(step, "warm-up")
        system.wait_until("the warm-up", lambda: is_shown(("Load test: other phases", "3:4", "warm-up")))
        announce(step, "measure")
        system.wait_until("the measurement", lambda: is_shown(("Load test: measuring", "3:4", "measure")))
    system.wait_until("no phase", is_shown)


def test_every_panel_has_data(system: WholeSystem, prometheus: Prometheus) -> None:
    """Nothing is excepted: a frozen trainer's key is abused, and Redis is given a memory limit."""
    with system.open_redis() as redis:
        redis.call("CONFIG", "SET", "maxmemory", "1gb")
    system.wait_for_blocks(ROUNDS)
    misbehave(system, prometheus)
    missing = set(list_queries())
    assert len(missing) > 90

    def are_answered() -> bool:
        turn_pages()
        missing.difference_update([query for query in missing if has_data(prometheus.query(query[1]))])
        return not missing

    try:
        with browsing(system) as turn_pages:
            system.wait_until("data in every panel", are_answered, 60)
    finally:
        assert not missing, "\n".join(f"{place}: {expression}" for place, expression in sorted(missing))


def list_alerts(prometheus: Prometheus, *states: str) -> set[str]:
    """Alerts that fire, or wait for their time to be up."""
    actual = prometheus.query(f'ALERTS{{alertstate=~"{"|".join(states)}"}}')
    return {series["metric"]["alertname"] for series in actual}


def test_a_healthy_system_fires_no_alert(system: WholeSystem, prometheus: Prometheus) -> None:
    """The evidence that was made is all that fires, and every service is there to be read."""
    system.wait_until("every target up", lambda: set(prometheus.read_targets().values()) == {"up"})
    system.wait_until("the evidence's alert", lambda: bool(list_alerts(prometheus, "firing")))
    assert list_alerts(prometheus, "firing") == {"EvidenceRecorded"}


def test_alerts_fire_for_what_is_killed_and_end_when_it_is_back(
    system: WholeSystem, prometheus: Prometheus, tmp_path: Path
) -> None:
    """The short form of ``test_alerts.py``. A second Prometheus has the chart's rules with shorter times."""
    causes = {"validator-3": {"TargetDown", "QuorumAtRisk"}, "redis": {"RedisDown", "LedgerWriteErrors"}}
    for role in ROLES:  # answering one Prometheus is already most of a service's work
        prometheus.set_targets(role, {})
    rules = write_accelerated_rules(RULES, tmp_path)
    with running_prometheus(tmp_path / "server", dict.fromkeys(ROLES, ()), LABELS, rules) as accelerated:

        def is_calm() -> bool:
            return discover(system, accelerated) and not set.union(*causes.values()) & accelerated.list_firing()

        system.wait_until("no alert", is_calm)
        for name, alerts in causes.items():
            system.kill(name)
            system.wait_until(f"{alerts} fire", lambda alerts=alerts: alerts <= accelerated.list_firing())
        system.restart()
        system.wait_until("the alerts end", is_calm)
