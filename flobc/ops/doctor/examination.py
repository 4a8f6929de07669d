"""Runs the checks for everything that the user has named: a directory, Kafka, Redis or ledgers."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from flobc.chain.local_system_directory import is_system_directory, list_processes
from flobc.chain.run_directory import is_run_directory
from flobc.ops.doctor.attendance import check_open_round
from flobc.ops.doctor.certificates import check_grpc_certificates
from flobc.ops.doctor.findings import CheckResult, check_store
from flobc.ops.doctor.kafka import check_kafka
from flobc.ops.doctor.local_system import (
    check_coverage,
    check_health_issues,
    check_keys,
    check_processes,
    check_versions,
)
from flobc.ops.doctor.redis import check_redis
from flobc.ops.doctor.services import check_heads, check_serving
from flobc.ops.doctor.target import DoctorTarget, find_rounds, find_target, learn_reconfigurations
from flobc.ops.doctor.training import check_participation, check_run
from flobc.ops.local.data_coverage import find_system_coverage
from flobc.runtime.disk_usage import measure_disk


def examine(target: DoctorTarget) -> Iterator[CheckResult]:
    """Run all checks that apply to a target and yield their findings."""
    yield from check_versions()

    if target.root is not None:
        yield check_store(measure_disk(target.root), target.root)
        yield from check_keys(target.root)
        if is_system_directory(target.root):
            yield from check_processes(target.root)
            yield from check_coverage(find_system_coverage(target.root), "run all trainers of the genesis")
            yield from check_health_issues(target.root)
            if _is_stopped(target, target.root):  # each server would only time out
                yield from check_run(target.root)
                return
        elif is_run_directory(target.root):
            yield from check_run(target.root)

    if target.kafka is not None:
        client = None if target.genesis is None else learn_reconfigurations(target.ledgers, target.genesis)
        rounds = target.rounds or find_rounds(target)
        yield from check_kafka(target.kafka, target.genesis, target.root, rounds, client)
    elif target.ledgers and target.genesis is None:
        yield CheckResult("warning", "progress", "not checked, because the genesis is missing; give --genesis.")

    if target.redis is not None:
        yield from check_redis(target.redis, target.genesis, target.root)

    if target.ledgers or target.validators:
        yield from check_grpc_certificates(target.ledgers, target.validators)
    if target.validators:
        yield from check_serving("validator", target.validators)
    if target.ledgers:
        yield from check_serving("ledger", target.ledgers)
        yield from check_heads(target.ledgers, target.genesis)
        if target.genesis is not None:
            yield from check_participation(target.ledgers, target.genesis, target.root, target.rounds)
            yield from check_open_round(target, target.genesis)


def _is_stopped(target: DoctorTarget, root: Path) -> bool:
    """Return whether no process of a system runs, and the user has named no other server."""
    return not any(list_processes(root).values()) and target == replace(find_target(root), rounds=target.rounds)
