"""The connections that the rendered policies allow, compared with those that the pods need."""

import pytest

from tests.support.chart import EXAMPLES, Item, find, list_pods, render, render_example

NEEDED = {
    ("trainer", "kafka", 9092),
    ("trainer", "ledger", 7000),
    ("validator", "kafka", 9092),
    ("validator", "validator", 7000),
    ("ledger", "kafka", 9092),
    ("ledger", "redis", 6379),
    ("ledger", "validator", 7000),
    ("validator", "ledger", 7000),
    ("explorer", "ledger", 7000),
    ("tracker", "ledger", 7000),
    ("prometheus", "trainer", 9100),
    ("prometheus", "validator", 9100),
    ("prometheus", "ledger", 9100),
    ("prometheus", "explorer", 9100),
    ("grafana", "prometheus", 9090),
    ("reconfiguration", "kafka", 9092),
    ("reconfiguration", "ledger", 7000),
    ("test", "kafka", 9092),
    ("test", "redis", 6379),
    ("test", "ledger", 7000),
}
PORTS = {"trainer": {9100}, "validator": {7000, 9100}, "ledger": {7000, 9100}, "kafka": {9092, 9093}}
PORTS |= {"redis": {6379}, "explorer": {8080, 9100}, "prometheus": {9090}}


def list_policies(items: list[Item]) -> list[Item]:
    return [item["spec"] for item in items if item["kind"] == "NetworkPolicy"]


def get_role(selector: Item) -> str:
    role: str = selector["matchLabels"]["app.kubernetes.io/component"]
    return role


def list_flows(items: list[Item], direction: str) -> set[tuple[str, str, int]]:
    """Return (from, to, port) of pods of the release, as ``ingress`` or ``egress`` rules say."""
    actual = set()
    for policy in list_policies(items):
        own = get_role(policy["podSelector"])
        for rule in policy[direction] or []:
            for peer in rule.get("from" if direction == "ingress" else "to", []):
                if "app.kubernetes.io/component" in peer.get("podSelector", {}).get("matchLabels", {}):
                    other = get_role(peer["podSelector"])
                    pair = (other, own) if direction == "ingress" else (own, other)
                    actual |= {(*pair, port["port"]) for port in rule["ports"]}
    return actual


def list_outside(items: list[Item], role: str) -> set[int]:
    """Return the ports at which a role may connect to any address."""
    (policy,) = [policy for policy in list_policies(items) if get_role(policy["podSelector"]) == role]
    return {port["port"] for rule in policy["egress"] or [] if "to" not in rule for port in rule["ports"]}


@pytest.mark.parametrize("example", EXAMPLES)
def test_every_pod_is_under_a_policy_that_denies_by_default(example: str) -> None:
    items = render_example(example)
    covered = [policy["podSelector"]["matchLabels"] for policy in list_policies(items)]
    assert all(policy["policyTypes"] == ["Ingress", "Egress"] for policy in list_policies(items))
    for name, labels, _ in list_pods(items):
        assert sum(selector.items() <= labels.items() for selector in covered) == 1, name


@pytest.mark.parametrize("example", EXAMPLES)
def test_both_ends_allow_exactly_what_is_needed(example: str) -> None:
    items = render_example(example)
    there = {labels["app.kubernetes.io/component"] for _, labels, _ in list_pods(items)}
    wanted = {flow for flow in NEEDED if {flow[0], flow[1]} <= there}
    if example in ("replicated", "production"):
        wanted |= {("kafka", "kafka", 9092), ("kafka", "kafka", 9093)}
    assert list_flows(items, "ingress") == wanted
    assert list_flows(items, "egress") == wanted


@pytest.mark.parametrize("example", EXAMPLES)
def test_only_ports_that_are_served_are_open(example: str) -> None:
    for policy in list_policies(render_example(example)):
        role = get_role(policy["podSelector"])
        open_ports = {port["port"] for rule in policy["ingress"] or [] for port in rule["ports"]}
        assert open_ports <= PORTS.get(role, set()), role


@pytest.mark.parametrize("example", EXAMPLES)
def test_every_port_of_a_policy_is_one_that_kubernetes_takes(example: str) -> None:
    """The schema of its API takes any number, its server refuses a whole policy for port 0."""
    for policy in list_policies(render_example(example)):
        rules = [*(policy["ingress"] or []), *(policy["egress"] or [])]
        ports = {port["port"] for rule in rules for port in rule["ports"]}
        assert all(0 < port < 65_536 for port in ports), get_role(policy["podSelector"])


def test_the_tracker_reaches_only_the_ports_of_its_servers() -> None:
    assert list_outside(render_example("everything"), "tracker") == {53, 5000}


def test_what_is_outside_is_reached_at_its_ports_alone() -> None:
    items = render_example("external")
    assert list_outside(items, "trainer") == {53, 9092, 19092}
    assert list_outside(items, "ledger") == {53, 9092, 19092, 6379}
    assert list_outside(render_example("replicated"), "ledger") == {53, 26379, 6379, 443}  # 443 is its bucket
    behind_proxy = render({"networkPolicy": {"proxyPorts": [3128]}})
    assert (list_outside(behind_proxy, "trainer"), list_outside(behind_proxy, "validator")) == ({53, 3128}, {53})
    assert list_outside(render_example("invited"), "trainer") == {53, 9092, 7000}
    assert list_outside(render_example("explorer"), "explorer") == {53, 7000, 7443}


def test_only_services_with_spans_reach_the_collector() -> None:
    items = render({"tracing": {"endpoint": "http://collector.monitoring:4317"}})
    for role in ("trainer", "validator", "ledger"):
        assert list_outside(items, role) == {53, 4317}
    for role in ("explorer", "kafka", "test"):
        assert list_outside(items, role) == {53}


def test_the_archive_s_store_is_reached_at_its_port() -> None:
    assert list_outside(render_example("archive"), "ledger") == {53, 9000, 9093}
    assert list_outside(render_example("host"), "ledger") == {53}
    amazon = {"enabled": True, "to": "s3://archives"}
    assert list_outside(render({"archive": amazon | {"existingSecret": "aws"}}), "ledger") == {53, 443}
    assert list_outside(render({"archive": amazon}), "ledger") == {53, 443, 80}


def test_default_egress_leaves_the_release_only_for_dns_and_kubernetes() -> None:
    items = render_example("default")
    assert list_outside(items, "genesis") == {53, 443, 6443, 8443, 16443}
    for role in ("trainer", "validator", "ledger", "explorer", "kafka", "test"):
        assert list_outside(items, role) == {53}
    assert list_outside(items, "redis") == set()


def test_other_parties_come_in_where_they_are_named() -> None:
    peers = [{"namespaceSelector": {"matchLabels": {"team": "north"}}}]
    named = {"peers": {"kafka", "validator", "ledger"}, "clients": {"ledger"}, "viewers": {"explorer"}}
    for key, roles in (*named.items(), ("monitoring", {"trainer", "validator", "ledger", "explorer"})):
        items = render({"networkPolicy": {key: peers}})
        policies = list_policies(items)
        actual = {
            get_role(policy["podSelector"])
            for policy in policies
            if any(rule.get("from") == peers for rule in policy["ingress"] or [])
        }
        assert actual == roles


def test_the_genesis_job_has_its_policy_before_it_starts() -> None:
    """Helm creates other objects only after the hooks, and the namespace may deny all traffic by default."""
    items = render_example("default")
    policy = find(items, "NetworkPolicy", "r1-flobc-genesis")["metadata"]["annotations"]
    job = find(items, "Job", "r1-flobc-genesis")["metadata"]["annotations"]
    assert policy["helm.sh/hook"] == job["helm.sh/hook"]
    assert int(policy["helm.sh/hook-weight"]) < int(job["helm.sh/hook-weight"])


def test_dns_is_allowed_at_the_ports_of_the_cluster() -> None:
    assert list_outside(render({"networkPolicy": {"dnsPorts": [53, 5353]}}), "trainer") == {53, 5353}


def test_there_are_no_policies_where_they_are_not_wanted() -> None:
    assert list_policies(render({"networkPolicy": {"enabled": False}})) == []
