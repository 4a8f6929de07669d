"""``flobc scale`` and ``flobc load``: set the number of running nodes, and load-test different numbers of nodes."""

from __future__ import annotations

import contextlib
import tempfile
from argparse import Namespace
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from flobc.chain.system_directory import get_server
from flobc.cli.output import Talk, answer, require_packages
from flobc.cli.places import check_settings, complete
from flobc.config.parameters import build_settings
from flobc.errors import UsageError
from flobc.ops.load_test.local_scaler import LocalScaler, scale
from flobc.ops.polling import wait_until
from flobc.ports.scaler import SCALED_ROLES, ScaledRole, Scaler
from flobc.protocol.genesis import get_chain_id
from flobc.report.tables import show_count

if TYPE_CHECKING:
    from flobc.ops.load_test.plan import LoadPlan
    from flobc.ops.load_test.targets import Target

CLUSTER_FLAGS = ("namespace", "release", "kubeconfig", "context", "ledger", "kafka")
"""Flags that apply only to a release on Kubernetes. Some commands have only some of these flags."""


def execute_scale(arguments: Namespace) -> int:
    """Set the number of running trainers or validators, and wait until that many run."""
    talk = Talk(arguments.quiet)
    counts = {role: getattr(arguments, f"{role}s") for role in SCALED_ROLES}
    wanted: dict[ScaledRole, int] = {role: count for role, count in counts.items() if count is not None}
    if not wanted:
        raise UsageError("flobc scale needs a number of nodes; give --trainers N or --validators N.")
    if arguments.successor is not None or arguments.chart is not None:
        return succeed(arguments, wanted, talk)
    scaler = build_scaler(arguments, talk)
    before = {role: scaler.get_replicas(role) for role in wanted}
    scale(scaler, wanted, arguments.timeout)
    shown = "; ".join(f"{show_running(now, role)}, {before[role]} before" for role, now in wanted.items())
    return answer(arguments, {"before": before, "now": wanted}, f"{shown}.")


def show_running(count: int, role: str) -> str:
    """Return a clause such as ``4 trainers run``."""
    return f"{show_count(count, role)} {'runs' if count == 1 else 'run'}"


def succeed(arguments: Namespace, wanted: Mapping[ScaledRole, int], talk: Talk) -> int:
    """Start a successor chain with another number of validators, and wait until they run."""
    if list(wanted) != ["validator"]:
        raise UsageError("A successor changes only the number of validators; give --validators N without --trainers.")
    validators = wanted["validator"]
    if arguments.successor is not None:
        if arguments.dir is None or arguments.chart is not None:
            raise UsageError(
                "--successor is only for a system on this machine. Use it with --dir and without --chart. "
                "For a Helm release, use --chart with --release."
            )
        from flobc.ops.local.reconfiguration import succeed_system  # noqa: PLC0415 - loads clients of servers

        out = arguments.successor
        genesis = succeed_system(arguments.dir, out, validators, talk.say)
        description: dict[str, object] = {"successor": get_chain_id(genesis).hex(), "directory": str(out)}
    else:
        if arguments.release is None or arguments.dir is not None:
            raise UsageError(
                "--chart is only for a release on Kubernetes. Use it with --release and without --dir. "
                "For a system on this machine, use --successor with --dir."
            )
        succeed_release(arguments, validators, talk)
        description = {"release": arguments.release}
    shown = f"{show_running(validators, 'validator')}; the successor is {' in '.join(map(str, description.values()))}."
    return answer(arguments, {"now": wanted, **description}, shown)


def succeed_release(arguments: Namespace, validators: int, talk: Talk) -> None:
    """Upgrade a release to a successor chain with this number of validators. **Raises** UsageError, TransientError."""
    require_packages("flobc scale on Kubernetes", "operator", "kubernetes")
    from flobc.adapters.kubernetes import HelmRelease  # noqa: PLC0415 - an optional package

    scaler = build_scaler(arguments, talk)
    reached = (arguments.kubeconfig, arguments.context)
    approving = show_count(scaler.get_replicas("validator"), "validator")
    talk.say(f"Running helm upgrade {arguments.release}, which waits for the approvals of {approving} ...")
    release = HelmRelease(str(arguments.chart), arguments.release, arguments.namespace, *reached)
    release.upgrade({"validators.replicas": str(validators)}, arguments.timeout)
    talk.say(f"The successor exists; starting {show_count(validators, 'validator')} ...")
    wait_until(
        lambda: scaler.get_replicas("validator") == validators and scaler.is_ready("validator"),
        f"{show_count(validators, 'validator')} to come up",
        arguments.timeout,
    )


def build_scaler(arguments: Namespace, talk: Talk) -> Scaler:
    """Return the object that scales the given system or release. **Raises** UsageError."""
    if arguments.dir is not None:
        refuse_cluster_flags(arguments)
        root = arguments.dir
        scaler = LocalScaler(root, talk.say)
        if get_server(root, "kafka").pid is None:
            raise UsageError(f"The system in {root} is not running; start it with: flobc up --dir {arguments.dir}")
        return scaler
    if arguments.release is None:
        raise UsageError("Say what to scale: --dir DIR on this machine, or --release NAME on Kubernetes.")
    require_packages("flobc scale on Kubernetes", "operator", "kubernetes")
    from flobc.adapters.kubernetes import KubernetesScaler, connect  # noqa: PLC0415 - an optional package

    return KubernetesScaler(connect(arguments.kubeconfig, arguments.context), arguments.namespace, arguments.release)


def refuse_cluster_flags(arguments: Namespace) -> None:
    """Check that flags for Kubernetes are not mixed with a system on this machine. **Raises** UsageError."""
    given = next((name for name in CLUSTER_FLAGS if getattr(arguments, name, None) not in (None, "default")), None)
    if given is not None:
        raise UsageError(
            f"--{given} is only for a release on Kubernetes; leave it out, or give --release NAME instead of --dir."
        )


def execute_load(arguments: Namespace) -> int:
    """Measure every step of a plan and write the report."""
    require_packages("flobc load", "operator", "yaml", "matplotlib")
    from flobc.ops.load_test.plan import load_load_plan  # noqa: PLC0415
    from flobc.ops.load_test.report import describe, describe_finding  # noqa: PLC0415
    from flobc.ops.load_test.runner import run_load  # noqa: PLC0415 - optional packages

    talk = Talk(arguments.quiet)
    plan = load_load_plan(arguments.plan)
    output = arguments.output
    with open_target(plan, arguments, talk) as target:
        figures = run_load(plan, target, output, talk.say)
    finding = describe_finding(plan, figures).replace("**", "")
    return answer(
        arguments, describe(plan, target.name, figures), f"{finding}\nThe report is in {output / 'report.md'}."
    )


@contextmanager
def open_target(plan: LoadPlan, arguments: Namespace, talk: Talk) -> Iterator[Target]:
    """Yield the system to measure: a release, a running system, or new systems to start. **Raises** UsageError."""
    from flobc.ops.load_test.targets import OwnSystems, RunningSystem  # noqa: PLC0415 - optional packages

    if arguments.dir is not None:
        refuse_cluster_flags(arguments)
        yield RunningSystem(arguments.dir, plan, talk.say)
    elif arguments.release is not None:
        require_packages("flobc load on Kubernetes", "operator", "kubernetes")
        from flobc.adapters.kubernetes import connect  # noqa: PLC0415
        from flobc.ops.load_test.targets import Release  # noqa: PLC0415

        cluster = connect(arguments.kubeconfig, arguments.context)
        places = (arguments.ledger, arguments.kafka)
        yield Release(cluster, arguments.namespace, arguments.release, plan, talk.say, *places)
    else:
        refuse_cluster_flags(arguments)
        settings = complete(build_settings(plan.given))
        check_settings(settings, talk)
        folder = Path(tempfile.mkdtemp(prefix="flobc-load-"))
        try:
            yield OwnSystems(folder, settings, plan.ledgers, talk.say, keep=arguments.keep)
        finally:
            if arguments.keep:
                talk.say(f"The systems' directories are in {folder}.")
            else:
                with contextlib.suppress(OSError):  # not empty if it keeps a failed system
                    folder.rmdir()
