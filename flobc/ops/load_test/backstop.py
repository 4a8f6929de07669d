"""Turns a chain's backstop off during a load test, and on again afterwards.

Once a model has converged, the backstop repeats scoring passes and cancels steps, and more often with more trainers.
Rounds would then differ in their work, and the test would measure the age of the chain.
"""

import itertools
import json
import shlex
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Protocol, cast

from flobc.adapters.filesystem.key_files import load_key_file
from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.adapters.kafka import KafkaSettings, KafkaTopic
from flobc.chain.block_checks import read_certified_state
from flobc.chain.local_system_directory import load_plan
from flobc.chain.reconfiguration import Changes, build_plan, send_approvals, wait_for_plan
from flobc.chain.run_directory import load_genesis
from flobc.ops.load_test.timetable import Activity, Timetable
from flobc.ops.local.system import Say
from flobc.ports.topics import get_topic_names
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.identity import Identity
from flobc.protocol.parameter_fields import PPM
from flobc.protocol.params import ChainParams

if TYPE_CHECKING:
    from flobc.adapters.kubernetes import HelmRelease, KubernetesScaler

_BACKSTOP_FLAG = "--max-regression"


def has_backstop(params: ChainParams) -> bool:
    """Return whether a chain with these params shortens or cancels steps that raise the loss (JOINT-9)."""
    return params.scoring.max_regression_ppm > 0 and (params.scoring.mode == "joint" or params.secure_aggregation)


class BackstopSwitch(Protocol):
    """Changes ``max_regression`` of a running chain. Each change returns when a block has carried it out."""

    def find_obstacle(self) -> str | None:
        """Return why the chain cannot be changed from here, as a clause, or None if it can."""

    def describe_recovery(self, max_regression_ppm: int) -> str:
        """Return the command that turns the backstop on again."""

    def turn_off(self) -> None:
        """Set ``max_regression`` to 0."""

    def turn_on(self, max_regression_ppm: int) -> None:
        """Restore this earlier ``max_regression``, also after an interrupted ``turn_off``."""


@contextmanager
def suspending_backstop(switch: BackstopSwitch, params: ChainParams, timetable: Timetable, say: Say) -> Iterator[None]:
    """Context manager: keep a chain's backstop off.

    Args:
        switch: The means to change the running chain.
        params: The chain's params before the test, whose backstop is restored.
        timetable: The test's timetable, in which the change is recorded as an activity.
        say: A function that shows a message to the user.

    Raises:
        UsageError: If Helm or the validators refuse a change.
        TransientError: If no block carries it out in time.
    """
    before_ppm = params.scoring.max_regression_ppm
    say(
        f"The chain trains without its backstop during this test ({_BACKSTOP_FLAG} 0% instead of "
        f"{show_percent(before_ppm)}), so that all rounds do the same work. Steps that raise the loss then stay in the "
        "model. The test restores the rule, also after Ctrl-C. If it is killed, run: "
        f"{switch.describe_recovery(before_ppm)}"
    )

    try:
        timetable.begin(Activity.SUSPEND_BACKSTOP, "Turning the backstop off")
        switch.turn_off()
        yield
    finally:
        say("Turning the backstop on again ...")
        switch.turn_on(before_ppm)


class LocalBackstop:
    """The ``BackstopSwitch`` of the system in ``root``. It signs with the validators' keys there."""

    def __init__(self, root: Path, timeout_s: float) -> None:
        self._root = root
        self._timeout_s = timeout_s
        self._genesis = load_genesis(root)
        self._system = load_plan(root)

    def find_obstacle(self) -> str | None:
        """Return why the chain cannot be changed from here, or None."""
        with closing(LedgerClient(self._system.ledgers)) as ledger:
            state = read_certified_state(self._genesis, ledger)
        return None if len(self._load_keys(state)) >= state.quorum else "too few validators have their keys here"

    def describe_recovery(self, max_regression_ppm: int) -> str:
        """Return the first command of the change; it names the next ones."""
        return (
            f"flobc ops reconfigure propose {self._root} {_BACKSTOP_FLAG} {show_percent(max_regression_ppm)} --out PLAN"
        )

    def turn_off(self) -> None:
        """Set ``max_regression`` to 0."""
        self._set(0)

    def turn_on(self, max_regression_ppm: int) -> None:
        """Restore ``max_regression``."""
        self._set(0)  # an interrupted ``turn_off`` may have left approvals, which a later block would carry out
        self._set(max_regression_ppm)

    def _load_keys(self, state: ChainState) -> list[Identity]:
        keys = map(load_key_file, sorted((self._root / "nodes").glob("validator-*/key")))
        return [key for key in keys if key.public_key in state.validators]

    def _set(self, max_regression_ppm: int) -> None:
        """Propose and approve plans until the chain has this ``max_regression``. Do nothing if it already has."""
        log_name = get_topic_names(self._genesis).log
        log = KafkaTopic(KafkaSettings(self._system.kafka, "reconfigure"), log_name)
        with log, closing(LedgerClient(self._system.ledgers)) as ledger:
            state = read_certified_state(self._genesis, ledger)
            while state.params.scoring.max_regression_ppm != max_regression_ppm:
                scoring = replace(state.params.scoring, max_regression_ppm=max_regression_ppm)
                plan = build_plan(state, Changes(), replace(state.params, scoring=scoring))
                send_approvals(log, state, plan, self._load_keys(state))
                state = wait_for_plan(self._genesis, ledger, plan, self._timeout_s)


class ReleaseBackstop:
    """The ``BackstopSwitch`` of a release. It upgrades ``chain.options``, so the validators' keys stay in the cluster.

    ``helm`` is None if the user has named no chart.
    """

    def __init__(self, scaler: KubernetesScaler, helm: HelmRelease | None) -> None:
        self._scaler = scaler
        self._helm = helm
        self._validators = scaler.get_replicas("validator")
        self._values = {} if helm is None else helm.read_values()

    def find_obstacle(self) -> str | None:
        """Return why the chain cannot be changed from here, or None."""
        if self._helm is None:
            return "changing it needs --chart"
        if not self._values["genesis"]["create"]:
            return "other parties would have to approve the change"
        return None if self._values["reconfiguration"]["autoApprove"] else "reconfiguration.autoApprove is false"

    def describe_recovery(self, max_regression_ppm: int) -> str:
        """Return the upgrade to the release's earlier options."""
        del max_regression_ppm  # it follows from the options
        helm = cast("HelmRelease", self._helm)
        options = shlex.quote(f"chain.options={json.dumps(self._values['chain']['options'])}")
        return f"helm upgrade {helm.release} {helm.chart} -n {helm.namespace} --reuse-values --set-json {options}"

    def turn_off(self) -> None:
        """Upgrade to the release's options with ``--max-regression 0%``."""
        options = [*_omit_max_regression(self._values["chain"]["options"]), _BACKSTOP_FLAG, "0%"]
        self._scaler.set_chain_options(options, self._validators)

    def turn_on(self, max_regression_ppm: int) -> None:
        """Upgrade to the release's earlier options. Restore its validators too, which saves another upgrade."""
        del max_regression_ppm
        self._scaler.set_chain_options(self._values["chain"]["options"], self._validators)


def _omit_max_regression(options: Sequence[str]) -> list[str]:
    """Return the options without ``--max-regression`` and its value, because the chart refuses a repeated flag."""
    kept = []
    for previous, option in itertools.pairwise(["", *options]):
        is_flag = str(option).partition("=")[0] == _BACKSTOP_FLAG
        is_its_value = previous == _BACKSTOP_FLAG
        if not (is_flag or is_its_value):
            kept.append(option)
    return kept


def show_percent(share_ppm: int) -> str:
    """Return a share as an option takes it, such as ``10%``."""
    return f"{100 * share_ppm / PPM:g}%"
