"""Enforces a test node's NetworkPolicies with iptables, because its bridge plugin ignores them.

Usage: python -m tests.support.cluster.policies KUBECONFIG FOLDER

The node itself may connect to all pods, as in every cluster. A new pod is not filtered until the next poll.
"""

import itertools
import json
import subprocess
import sys
import time
from collections.abc import Iterator
from ipaddress import ip_network
from typing import Any

import urllib3
from kubernetes import client, config

Item = dict[str, Any]
CHAINS = {"Egress": "FLOBC-EGRESS", "Ingress": "FLOBC-INGRESS"}
JUMPS = (
    *(("mangle", "FORWARD", "-j", chain) for chain in CHAINS.values()),
    ("mangle", "INPUT", "-j", CHAINS["Egress"]),
)
"""The rules that lead to the chains. They see a pod's address in place of its Service's."""
_POLL_S = 1.0


def matches(selector: Item, item: Item) -> bool:
    labels = item["metadata"].get("labels", {})
    for term in selector.get("matchExpressions", ()):
        is_found = labels.get(term["key"]) in term["values"] if term.get("values") else term["key"] in labels
        if is_found != (term["operator"] in ("In", "Exists")):
            return False
    return bool(selector.get("matchLabels", {}).items() <= labels.items())


def list_addresses(peer: Item, namespace: str, items: list[Item]) -> list[str]:
    """The addresses of a peer of a policy in this namespace."""
    if block := peer.get("ipBlock"):
        assert not block.get("except"), "the test node does not implement exceptions"
        return [block["cidr"]] if ip_network(block["cidr"]).version == 4 else []
    namespaces = [namespace]
    if "namespaceSelector" in peer:
        chosen = (item for item in items if item["kind"] == "Namespace" and matches(peer["namespaceSelector"], item))
        namespaces = [item["metadata"]["name"] for item in chosen]
    pods = (item for item in items if item["kind"] == "Pod" and item["metadata"]["namespace"] in namespaces)
    states = (pod["status"] for pod in pods if matches(peer.get("podSelector", {}), pod))
    return [state["podIP"] for state in states if "podIP" in state and state["phase"] in ("Pending", "Running")]


def build_port(port: Item) -> str:
    numbers = f" --dport {port['port']}:{port.get('endPort', port['port'])}" if "port" in port else ""
    return f"-p {port.get('protocol', 'TCP').lower()}{numbers}"


def list_rules(direction: str, items: list[Item]) -> Iterator[str]:
    peers, own, other = ("to", "-s", "-d") if direction == "Egress" else ("from", "-d", "-s")
    yield "-m conntrack --ctstate ESTABLISHED,RELATED -j RETURN"
    isolated: set[str] = set()
    for policy in items:
        if policy["kind"] != "NetworkPolicy" or direction not in policy["spec"]["policyTypes"]:
            continue
        namespace = policy["metadata"]["namespace"]
        pods = list_addresses({"podSelector": policy["spec"]["podSelector"]}, namespace, items)
        isolated.update(pods)
        for rule in policy["spec"].get(direction.lower()) or ():
            allowed = rule.get(peers) or [{"ipBlock": {"cidr": "0.0.0.0/0"}}]
            addresses = [address for peer in allowed for address in list_addresses(peer, namespace, items)]
            ports = list(map(build_port, rule.get("ports", ()))) or [""]
            for pod, address, port in itertools.product(pods, addresses, ports):
                yield f"{own} {pod} {other} {address} {port} -j RETURN"
    yield from (f"{own} {pod} -j DROP" for pod in sorted(isolated))


def build_table(items: list[Item]) -> str:
    """Both chains for these pods, namespaces and policies."""
    rules = (f"-A {chain} {rule}" for direction, chain in CHAINS.items() for rule in list_rules(direction, items))
    return "\n".join(("*mangle", *(f":{chain} - [0:0]" for chain in CHAINS.values()), *rules, "COMMIT", ""))


def apply_table(table: str) -> None:
    """Replace both chains in one step."""
    subprocess.run(["iptables-restore", "--wait", "--noflush"], input=table, text=True, check=True)


def list_items(core: client.CoreV1Api, network: client.NetworkingV1Api) -> list[Item]:
    """Ask without the library's models, and without kubectl. Either would take a good part of a core from the pods."""
    requests = {
        "Pod": core.list_pod_for_all_namespaces,
        "Namespace": core.list_namespace,
        "NetworkPolicy": network.list_network_policy_for_all_namespaces,
    }
    answers = {kind: json.loads(request(_preload_content=False).data) for kind, request in requests.items()}
    return [item | {"kind": kind} for kind, answer in answers.items() for item in answer["items"]]


def main(kubeconfig: str, _root: str) -> None:
    """Enforce until the process is ended."""
    config.load_kube_config(kubeconfig)
    core, network = client.CoreV1Api(), client.NetworkingV1Api()
    applied = ""
    while True:
        try:
            table = build_table(list_items(core, network))
            if table != applied:
                apply_table(table)
                applied = table
        except (subprocess.CalledProcessError, client.ApiException, urllib3.exceptions.HTTPError, KeyError) as error:
            print(f"policies not enforced: {error!r}", file=sys.stderr, flush=True)
        time.sleep(_POLL_S)


if __name__ == "__main__":
    main(*sys.argv[1:])
