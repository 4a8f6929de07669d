"""``flobc ops scale`` and ``flobc ops load-test``: set the number of running nodes, and measure different numbers."""

import contextlib
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, fields
from pathlib import Path
from typing import TYPE_CHECKING

from flobc.adapters.filesystem.directory_locks import lock_directory
from flobc.chain.local_system_directory import get_server
from flobc.cli.click_extensions import argument, bundle, command, flag, option, stack
from flobc.cli.output import Console
from flobc.cli.release_location import ReleaseLocation, declare_release_options
from flobc.cli.shared_options import DIR, kafka_option, ledger_option, system_option, timeout_option
from flobc.cli.training_data import find_coverage
from flobc.config.value_types import path, text, whole
from flobc.errors import UsageError
from flobc.extras import require_extras
from flobc.ops.load_test import local_scaler
from flobc.ports.scaler import ScaledRole, Scaler
from flobc.text.formatting import show_count

if TYPE_CHECKING:
    from flobc.adapters.kubernetes import HelmRelease
    from flobc.ops.load_test.plan import LoadPlan
    from flobc.ops.load_test.targets import Target


@dataclass(frozen=True)
class ScalingTarget:
    """What to scale: the directory of a system on this machine, or a Helm release."""

    root: Path | None
    release: ReleaseLocation
    chart: str | None

    def find_helm(self, timeout_s: float) -> HelmRelease | None:
        """Return the release for ``helm upgrade``, or None without a chart."""
        return None if self.chart is None else self.release.build_helm(self.chart, timeout_s)

    def refuse_cluster_options(self, **other_options: str | None) -> None:
        """Check that the user gave neither ``--release``, nor ``--chart``, nor any of ``other_options``.

        Raises:
            UsageError: If one of these options for Kubernetes is given.
        """
        for name, value in ({"release": self.release.name, "chart": self.chart} | other_options).items():
            if value is not None:
                raise UsageError(
                    f"--{name} is only for a release on Kubernetes; leave it out, or give --release NAME instead of "
                    "--dir."
                )


_TARGET = "what to scale"
target_options = stack(
    declare_release_options("the Helm release to scale, in place of --dir"),
    bundle(
        "target",
        ScalingTarget,
        [item.name for item in fields(ScalingTarget)],
        system_option(section=_TARGET),
        option(
            "--chart",
            text("a chart", metavar="CHART"),
            "the release's chart, to change its validators or rules",
            section=_TARGET,
        ),
    ),
)


@command(example="ops scale --trainers 6 --release lab --namespace flobc")
@option("--trainers", whole(0), "number of trainers (default: unchanged)")
@option("--validators", whole(0), "number of validators (default: unchanged)")
@timeout_option(default=300.0)
@target_options
def scale(
    trainers: int | None,
    validators: int | None,
    timeout_s: float,
    target: ScalingTarget,
    console: Console,
) -> None:
    """Set the number of trainers or validators while the chain trains, and wait until that many run."""
    counts: dict[ScaledRole, int | None] = {"trainer": trainers, "validator": validators}
    wanted_counts = {role: count for role, count in counts.items() if count is not None}
    if not wanted_counts:
        raise UsageError("flobc ops scale needs a number of nodes; give --trainers N or --validators N.")

    with lock_system(target):
        scaler = build_scaler(target, timeout_s, console)
        previous_counts = {role: scaler.get_replicas(role) for role in wanted_counts}
        local_scaler.scale(scaler, wanted_counts, timeout_s)

    shown = "; ".join(
        f"{show_running(new_count, role)}, {previous_counts[role]} before" for role, new_count in wanted_counts.items()
    )
    coverage = find_coverage(target.root, target.release)
    hint = "" if coverage is None else f"Training data: {coverage.describe()}."
    console.answer({"before": previous_counts, "now": wanted_counts}, f"{shown}.", hint=hint)


def lock_system(target: ScalingTarget) -> contextlib.AbstractContextManager[object]:
    """Lock the directory of the system that a command changes. A release has none."""
    return contextlib.nullcontext() if target.root is None else lock_directory(target.root)


def show_running(count: int, role: str) -> str:
    """Return a clause such as ``4 trainers run``."""
    return f"{show_count(count, role)} {'runs' if count == 1 else 'run'}"


def build_scaler(target: ScalingTarget, timeout_s: float, console: Console) -> Scaler:
    """Return the object that scales the given system or release.

    Raises:
        UsageError: If neither or both are named, or the system is not running.
    """
    if target.root is not None:
        target.refuse_cluster_options()
        root = target.root
        scaler = local_scaler.LocalScaler(root, console.say, timeout_s)
        if get_server(root, "kafka").pid is None:
            raise UsageError(f"The system in {root} is not running; start it with: flobc up --dir {target.root}")
        return scaler

    if target.release.name is None:
        raise UsageError("Say what to scale: --dir DIR on this machine, or --release NAME on Kubernetes.")
    from flobc.adapters.kubernetes import KubernetesScaler  # noqa: PLC0415 - an optional package

    release = target.release.deployed
    return KubernetesScaler(release.cluster, release.namespace, release.name, target.find_helm(timeout_s))


@command("load-test", example="init --example load && flobc ops load-test load/ratio.yaml --out load-ratio")
@argument("plan_file", path("PLAN"))
@option("--out", DIR, "directory for measurements and report; repeat the command to resume", required=True)
@flag("--keep", "keep the directory of the system that this command starts")
@target_options
@ledger_option(section=_TARGET)
@kafka_option(section=_TARGET)
def load_test(
    plan_file: Path,
    out: Path,
    keep: bool,
    target: ScalingTarget,
    ledger: str | None,
    kafka: str | None,
    console: Console,
) -> None:
    """Measure a system with each number of trainers and validators in a plan, and write a report.

    `flobc docs load-tests` describes the YAML file PLAN. A release's ledgers and Kafka are reached through the
    Kubernetes API, unless --ledger and --kafka give their addresses. An external Kafka needs --kafka. The chain's
    backstop is off during the test, so that all rounds do the same work.
    """
    require_extras("operator")
    from flobc.ops.load_test.plan import load_load_plan  # noqa: PLC0415
    from flobc.ops.load_test.report import describe_finding, describe_results  # noqa: PLC0415
    from flobc.ops.load_test.runner import run_load  # noqa: PLC0415 - optional packages
    from flobc.ops.load_test.timetable import describe_time_spent  # noqa: PLC0415

    plan = load_load_plan(plan_file)
    with (
        lock_directory(out),
        lock_system(target),
        open_system(plan, target, ledger=ledger, kafka=kafka, keep=keep, console=console) as system,
    ):
        run = run_load(plan, system, out, console.say)

    finding = describe_finding(plan, run.results).replace("**", "")  # without Markdown's bold type
    lines = [
        f"The report is in {out / 'report.md'}.",
        finding,
        run.results.conclusion,
        describe_time_spent(run.parts_s),
    ]
    data = describe_results(plan, system.name, run.results) | {"time_spent_s": run.parts_s}
    console.answer(data, "\n".join(lines))


@contextmanager
def open_system(
    plan: LoadPlan, target: ScalingTarget, *, ledger: str | None, kafka: str | None, keep: bool, console: Console
) -> Iterator[Target]:
    """Yield the system to measure: a release, a running system, or a new system to start.

    Raises:
        UsageError: If an option or a key of the plan does not apply to this kind of system.
    """
    from flobc.ops.load_test.targets import OwnSystem, RunningRelease, RunningSystem  # noqa: PLC0415 - optional packages

    # These settings describe a system that the load test starts itself.
    new_system_settings = [f"system.{name}" for name in plan.system.list_given()]
    if keep:
        new_system_settings.append("--keep")
    if new_system_settings and (target.root or target.release.name):
        raise UsageError(
            f"A system that exists already is measured as it is; leave out {', '.join(new_system_settings)}, or let "
            "the load test start its own system."
        )

    if target.root is not None:
        target.refuse_cluster_options(ledger=ledger, kafka=kafka)
        yield RunningSystem(target.root, plan, console.say)
    elif target.release.name is not None:
        helm = target.find_helm(plan.ready_timeout_s)
        yield RunningRelease(target.release.deployed, plan, console.say, ledger=ledger, kafka=kafka, helm=helm)
    else:
        target.refuse_cluster_options(ledger=ledger, kafka=kafka)
        folder = Path(tempfile.mkdtemp(prefix="flobc-load-"))
        try:
            yield OwnSystem(folder / "system", plan, console.say, keep=keep)
        finally:
            if keep:
                console.say(f"The system's directory is in {folder}.")
            else:
                with contextlib.suppress(OSError):  # the folder is not empty if a failed system was left in it
                    folder.rmdir()
