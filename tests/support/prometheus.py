"""Prometheus's own programs, and its server over the metrics of services that run."""

import json
import re
import subprocess
import time
import urllib.parse
import urllib.request
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from http import HTTPStatus
from pathlib import Path
from typing import Any

import pytest
import yaml

from flobc.adapters.detached_processes import DetachedProcess, is_port_open
from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.ops.local.free_ports import find_free_port
from tests.support.programs import find_program

HOST = "127.0.0.1"
START_S = 60.0
SCRAPE_INTERVAL = "2s"
SPEED_UP = 30
SHORTEST_S = 2
SHORTEST_RANGE_S = 10
"""Prometheus reads every two seconds, and a rate needs some values."""
SHORTENED_SECONDS = {"60 + 5 *": "2 + 2 *", "flobc_kafka_lag_seconds > 30": "flobc_kafka_lag_seconds > 1"}
"""Seconds that stand in the rules as plain numbers."""
RESTARTS_RANGE = "[30m]"
"""This range stays, because a busy machine cannot start a service four times in a thirtieth of it."""
SECONDS = {"s": 1, "m": 60, "h": 3600}


def run_promtool(*arguments: str) -> str:
    """Return the output of promtool, which must succeed."""
    done = subprocess.run([find_program("promtool"), *arguments], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def accelerate(text: str) -> str:
    """The same rules with shorter times."""

    def shorten(seconds: float, minimum: float) -> str:
        return f"{max(minimum, seconds / SPEED_UP):.0f}s"

    def shorten_range(found: re.Match[str]) -> str:
        if found[0] == RESTARTS_RANGE:
            return found[0]
        return f"[{shorten(int(found[1]) * SECONDS[found[2]], SHORTEST_RANGE_S)}]"

    for given, wanted in SHORTENED_SECONDS.items():
        text = text.replace(given, wanted)
    text = re.sub(r"\[(\d+)([smh])\]", shorten_range, text)
    return re.sub(
        r"for: (\d+)([smh])", lambda found: f"for: {shorten(int(found[1]) * SECONDS[found[2]], SHORTEST_S)}", text
    )


def write_accelerated_rules(rules: Sequence[Path], folder: Path) -> list[Path]:
    """Copy files of rules into a folder, with times a thirtieth as long."""
    for path in rules:
        (folder / path.name).write_text(accelerate(path.read_text()))
    return [folder / path.name for path in rules]


class Prometheus:
    """A running server; ``labels`` are on every series of its targets."""

    def __init__(self, address: str, directory: Path, labels: Mapping[str, str]) -> None:
        self.address = address
        self._directory, self._labels = directory, labels

    def set_targets(self, job: str, addresses: Mapping[str, str]) -> None:
        """Read a job's targets from now on at these addresses, by the name of their instance."""
        groups = [
            {"targets": [address], "labels": {**self._labels, "instance": name}} for name, address in addresses.items()
        ]
        path = self._directory / f"{job}.json"
        if not path.exists() or json.loads(path.read_text()) != groups:
            write_atomically(path, [json.dumps(groups).encode()])

    def list_firing(self) -> set[str]:
        """The names of all alerts that fire now."""
        return {alert["labels"]["alertname"] for alert in self._ask("alerts")["alerts"] if alert["state"] == "firing"}

    def query(self, expression: str) -> list[dict[str, Any]]:
        """Every series that an expression gives now."""
        return list(self._ask("query", query=expression)["result"])

    def query_since(self, expression: str, start_s: float) -> list[dict[str, Any]]:
        """Every series since a Unix time, as a graph asks for it. An error at any step fails the test."""
        times = {"start": str(start_s), "end": str(time.time()), "step": SCRAPE_INTERVAL}
        return list(self._ask("query_range", query=expression, **times)["result"])

    def list_rule_queries(self) -> list[str]:
        """The expressions of all alerts and recording rules."""
        return [rule["query"] for group in self._ask("rules")["groups"] for rule in group["rules"]]

    def read_targets(self) -> dict[str, str]:
        """The health of every target by the name of its instance."""
        active = self._ask("targets")["activeTargets"]
        return {target["labels"]["instance"]: target["health"] for target in active}

    def wait_until_read(self, address: str) -> None:
        """Wait until metrics were read at this address. A restarted instance can still be "up" at its old one."""

        def is_read(target: dict[str, Any]) -> bool:
            return target["discoveredLabels"]["__address__"] == address and target["health"] == "up"

        until_s = time.monotonic() + START_S
        while not any(map(is_read, self._ask("targets")["activeTargets"])):
            assert time.monotonic() < until_s, f"{address} is not read"
            time.sleep(0.2)

    def _ask(self, what: str, **parameters: str) -> dict[str, Any]:
        url = f"http://{self.address}/api/v1/{what}?{urllib.parse.urlencode(parameters)}"
        until_s = time.monotonic() + START_S
        while True:
            try:
                with urllib.request.urlopen(url, timeout=10) as answer:
                    return dict(json.load(answer)["data"])
            except urllib.error.HTTPError as error:
                if error.code != HTTPStatus.SERVICE_UNAVAILABLE or time.monotonic() > until_s:
                    pytest.fail(f"{parameters}: {error.read().decode()}")
            time.sleep(0.2)  # it listens before it has opened its store


@contextmanager
def running_prometheus(
    directory: Path, targets: Mapping[str, Sequence[str]], labels: Mapping[str, str], rules: Sequence[Path]
) -> Iterator[Prometheus]:
    """A server that reads each job's targets; ``labels`` are on every series."""
    program, port = find_program("prometheus"), find_free_port(HOST)
    jobs = [
        {"job_name": job, "file_sd_configs": [{"files": [f"{directory}/{job}.json"], "refresh_interval": "5s"}]}
        for job in targets
    ]
    times = {"scrape_interval": SCRAPE_INTERVAL, "evaluation_interval": SCRAPE_INTERVAL}
    config = {"global": times, "rule_files": [str(path) for path in rules], "scrape_configs": jobs}
    directory.mkdir()
    (directory / "prometheus.yml").write_text(yaml.safe_dump(config))

    server = Prometheus(f"{HOST}:{port}", directory, labels)
    for job, addresses in targets.items():
        server.set_targets(job, {address: address for address in addresses})

    process = DetachedProcess("Prometheus", directory / "pid", directory / "log")
    process.start(
        [
            program,
            f"--config.file={directory / 'prometheus.yml'}",
            f"--storage.tsdb.path={directory / 'data'}",
            f"--web.listen-address={HOST}:{port}",
        ]
    )
    try:
        process.wait_until(lambda: is_port_open(HOST, port), START_S)
        yield server
    finally:
        process.stop(10)
