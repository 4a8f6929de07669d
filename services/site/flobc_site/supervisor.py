"""Runs the nodes of one study at one site, inside the study's sandbox or pod.

Theory of operation: the supervisor starts a Redis, a ledger, a trainer and perhaps a validator, in the same way as
``flobc up``. It watches the ledger, and reports what it sees in a file. At the last block, it stops the trainer, and
exports and measures the best model, which needs the task's code. A site that only measures has no node but the ledger.
A validator's site also recomputes all models. The other nodes keep serving slower sites until the site stops the
study. If a node ends, the supervisor stops the others and ends too; the site then starts it again. All nodes resume
from their disks, so there is only this one way to recover.
"""

import json
import logging
import os
import shutil
import signal
import stat
import sys
import threading
import time
import zipfile
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path

from flobc.adapters.filesystem.atomic_files import replace_atomically, write_atomically
from flobc.adapters.filesystem.key_files import generate_password
from flobc.adapters.filesystem.stores import FileModels
from flobc.adapters.grpc import TlsSettings
from flobc.analysis.absences import read_attendance
from flobc.analysis.delivered_model import choose_height
from flobc.analysis.problem_notices import NoticeWatch, list_sentences
from flobc.chain.certified_models import read_model
from flobc.chain.early_end import has_ended_early
from flobc.chain.export import export_chain
from flobc.chain.model_folder import CHAIN, MODEL
from flobc.chain.readers import ChainReader
from flobc.chain.readers.remote_ledgers import ASKING, watch_ledgers
from flobc.chain.verification import verify_chain
from flobc.errors import FlobcError, NotFoundError, TransientError, UsageError, VerificationError
from flobc.explorer.login import build_link
from flobc.extras import has_extra
from flobc.host.process_pool import ProcessPool
from flobc.learning.frameworks.thread_limits import THREADS_VARIABLE
from flobc.learning.task_api.task import Vector
from flobc.learning.user_code.task_names import is_script
from flobc.model_export.export import export_folder
from flobc.ops.generated_secrets import PASSWORD, ensure_password
from flobc.ops.local.free_ports import find_free_port
from flobc.ops.local.launcher import HOST, Launch, become, fork_services, stop_processes
from flobc.ops.local.redis import start_redis
from flobc.ports.sites import METRICS_ROLES, PORTS, TRAINER_THREADS
from flobc.runtime.connection_monitor import describe_throttling
from flobc.runtime.main import EXIT_STOPPED
from flobc.runtime.problems import read_problems
from flobc.runtime.service_logs import set_up_logging
from flobc.runtime.settings import (
    ExplorerSettings,
    KafkaCommand,
    LearnerSettings,
    LedgerSettings,
    ProgramSettings,
    ServiceSettings,
    TrainerSettings,
    ValidatorSettings,
    build_variables,
    name_variable,
    read_settings,
)
from flobc.studies.rules.checks import MAX_SENTENCE, SiteMeasurement
from flobc.studies.rules.recomputing import is_recomputed
from flobc.studies.site.job_folder import MODELS
from flobc.studies.site.study_folder import (
    KEPT_UPDATES,
    MEASUREMENT,
    NODES,
    PLAN,
    PROGRESS,
    RESULT,
    NodePlan,
    Progress,
    get_node,
)
from flobc.study_proof.chain_study import build_annotations
from flobc.study_proof.documents import decode_document
from flobc.study_proof.proof import StudyProof, read_proof
from flobc_site.first_vectors import Source, obtain_first_vectors
from flobc_site.job import TRAIN, VALIDATION, Job, describe_failure
from flobc_site.on_demand import OnDemandServer
from flobc_site.study_reader import StudyReader

_POLL_S = 0.25
_SLOW_CHECKS_INTERVAL_S = 10.0
"""The pause between two searches for notices, each of which reads several blocks."""
_MAX_BACKOFF_S = 300.0
"""A study whose scripts have finished waits at most this long for its export."""
_STALL_MARGIN_S = 60.0
"""A chain stands still if a round takes twice its timeout and this much more, which nodes need for their start."""
_LOG_TAIL_BYTES = 8192
_MAX_PROBLEMS = 20
_USED_DATA = "used-data"
"""The folder with an empty file for each digest of the data set with which the nodes have run."""
_DIVIDES_PERSONS = "divides-persons"
"""An empty file. A study that FLoBC 3.0 has begun lacks it, and has trained on a division of single rows."""
_FIRST_VECTORS_CHECKED = "first-vectors-checked"

logger = logging.getLogger("flobc.supervisor")


class Supervisor:
    """The nodes of one study. Building it sets this process's variables, which the nodes inherit.

    Args:
        inputs: The folder that the site has written, and that the study can only read.
        work: The folder for the nodes' data and logs, the progress and the result.
        data: The folder with the data sets.
    """

    def __init__(self, inputs: Path, work: Path, data: Path) -> None:
        self._inputs = inputs
        self._work = work
        self._data = data
        self._job = Job(inputs, data)
        self._plan = NodePlan.model_validate_json((inputs / PLAN).read_bytes())
        files = inputs / "files"
        self._study = read_proof(decode_document(StudyProof, (files / "study").read_bytes(), "study"))
        self._tls = TlsSettings(files / "grpc_ca", files / "grpc_certificate", files / "grpc_key")

        self._has_result = (work / RESULT).exists()
        self._progress = Progress(ledger=_choose_address("ledger"))
        self._roles = ["ledger", "validator"] if self._plan.listen else ["ledger"]
        self._recomputes = bool(self._plan.listen) and is_recomputed(self._study.proposed.proposal)

        self._annotations = build_annotations(self._study)
        self._notice_watch = NoticeWatch(self._study.genesis.params, sites=self._annotations.sites)
        self._notices: list[str] = []

        now_s = time.monotonic()
        self._last_block_s = now_s
        self._last_slow_checks_s = now_s
        self._last_log_read_s = now_s
        self._backoff_s = _SLOW_CHECKS_INTERVAL_S / 2

        os.environ.update(self._plan.environment)
        setting_files = {path.name: path for path in files.iterdir() if path.name in ServiceSettings.model_fields}
        os.environ.update(build_variables(ServiceSettings, **setting_files))
        os.environ["no_grpc_proxy"] = HOST  # noqa: SIM112 - gRPC reads this name; a proxy cannot reach these nodes

    def start(self) -> Launch | None:
        """Start Redis and the nodes.

        Returns:
            In each fork, the node that it must become. In the supervisor, None.

        Raises:
            FlobcError: If the data set has changed, or a process cannot start.
        """
        if not self._has_result:
            self._require_approved_data()
            if not (self._work / _USED_DATA).exists():
                write_atomically(self._work / _DIVIDES_PERSONS, [])
            write_atomically(self._work / _USED_DATA / self._plan.data, [])

        for name in NODES:
            (self._work / name).mkdir(exist_ok=True)
        if not self._has_result and not self._has_all_first_vectors():
            self._obtain_first_vectors()
        if name_variable(LedgerSettings, "redis") not in os.environ:
            # Without a sandbox, other studies share the machine's network.
            password = generate_password()
            redis = start_redis(self._work / "redis", password=password)
            os.environ.update(build_variables(LedgerSettings, redis=redis.address, redis_password=password))

        if self._job.plan.trains and not self._has_result:
            self._roles.append("trainer")
        launches = [self._build_launch(role) for role in self._roles]
        return fork_services(os.getppid(), launches, self._study.genesis)

    def fail(self, error: Exception) -> int:
        """Report why the supervisor ends, and return its exit code."""
        logger.error("the study's nodes stop", exc_info=error)
        self._update_progress(failure=describe_failure(error))
        return EXIT_STOPPED

    def run(self, stopping: threading.Event) -> int:
        """Run the nodes until ``stopping`` is set or one of them ends, and return the exit code."""
        explorer = OnDemandServer(self._build_launch("explorer"))
        try:
            if has_extra("explorer"):
                password = ensure_password(self._work / "explorer")
                self._update_progress(explorer=build_link(explorer.listen(_choose_address("explorer")), password))

            with closing(watch_ledgers([str(self._progress.ledger)], self._tls, self._study.genesis, ASKING)) as reader:
                while not stopping.wait(_POLL_S):
                    self._require_nodes_running()
                    with suppress(TransientError):  # the ledger is starting, or waits for Kafka
                        self._poll(reader)
                    self._update_progress(
                        problems=self._list_problems(), warnings=self._list_warnings(), is_stalled=self._is_stalled()
                    )
        except Exception as error:  # the export runs the task's own code
            return self.fail(error)
        finally:
            explorer.close()
            # Redis, the last of NODES, is stopped after all others, because the ledger needs it until it ends.
            for names in (NODES[:-1], NODES[-1:]):
                stop_processes([get_node(self._work, name) for name in names])
        return 0

    def _build_launch(self, role: str) -> Launch:
        """Return how to start the node with this role: its process, its package and its ``FLOBC_`` variables."""
        metrics = _find_forwarded(f"{role} metrics") or _choose_metrics_address(role)
        environment = build_variables(ServiceSettings, data=self._work / role, metrics=metrics)
        environment |= self._build_role_variables(role) | self._job.plan.choose_hardware(role)

        if role == "trainer":
            # Each of a launcher's ranks would take all threads of the study.
            has_launcher = environment[name_variable(TrainerSettings, "launcher")]
            granted_threads = "1" if has_launcher else os.environ.get(TRAINER_THREADS, "1")
            environment[THREADS_VARIABLE] = self._plan.environment.get(THREADS_VARIABLE, granted_threads)
        return Launch(get_node(self._work, role), role, f"flobc_{role}", environment)

    def _build_role_variables(self, role: str) -> dict[str, str]:
        plan = self._plan
        ledger = self._progress.ledger
        validators = ",".join(plan.validators)
        if role == "ledger":
            return build_variables(LedgerSettings, listen=ledger, validators=validators)
        if role == "explorer":
            password_file = self._work / role / PASSWORD
            return build_variables(
                ExplorerSettings, ledgers=ledger, rounds=plan.rounds, web_password_file=password_file
            )

        variables = build_variables(
            LearnerSettings,
            key=self._inputs / f"{role}.key",
            index=0,
            shards=1,
            seed=plan.seed,
            rounds=plan.rounds,
            data_sets=self._job.find_data(TRAIN if role == "trainer" else VALIDATION),
        )
        if role == "trainer":
            return variables | build_variables(TrainerSettings, ledgers=ledger, dp_epsilon=plan.dp_epsilon or 0)
        return variables | build_variables(
            ValidatorSettings,
            listen=plan.listen,
            validators=validators,
            keep_payloads=self._recomputes,
            validator_partition="shared",  # all of the site's data, which its check has counted
            initial_model=self._inputs / MODELS if self._has_all_first_vectors() else None,
        )

    def _has_all_first_vectors(self) -> bool:
        """Return whether the input has the study's first vectors, and the site's check has seen all their values."""
        proposal = self._study.proposed.proposal
        is_model_checked = proposal.start is not None or bool(proposal.first_model)
        are_tensors_checked = bool(proposal.computed_tensors) or not proposal.genesis.computed_tensors
        if not (is_model_checked and are_tensors_checked):
            return False

        input_models = FileModels(self._inputs / MODELS)
        return all(input_models.has(digest) for digest in self._study.genesis.first_vectors)

    def _obtain_first_vectors(self) -> None:
        """Fetch and check the first vectors once, in a process whose memory the nodes do not inherit."""
        marker = self._work / _FIRST_VECTORS_CHECKED
        has_validator = bool(self._plan.listen)
        if marker.exists() or not (self._job.plan.trains or has_validator):
            return

        tls = replace(self._tls, proxy=read_settings(KafkaCommand).build_proxy())  # the only way out of a sandbox
        source = Source(self._plan.validators, tls, self._study.genesis)
        store = self._work / "validator" / "models" if has_validator else None

        with ProcessPool(1) as pool:
            pool.call(obtain_first_vectors, self._inputs, self._data, source, store)
        marker.touch()

    def _require_approved_data(self) -> None:
        """Raise FlobcError unless the data set is the one to which the site has consented (STUDY-18)."""
        if self._job.hash_data() != self._plan.data:
            self._update_progress(has_other_data=True)
            raise FlobcError(f"The data set {self._plan.dataset} has changed.")

    def _require_nodes_running(self) -> None:
        for role in self._roles:
            if get_node(self._work, role).pid is None:
                raise FlobcError(f"The {role} ended: {self._read_last_message(role) or 'its log says nothing.'}")

    def _poll(self, reader: ChainReader) -> None:
        """Report the ledger's height, and export the model once the training is over."""
        height = reader.read_height()
        now_s = time.monotonic()
        if height != self._progress.height:
            self._last_block_s = now_s
            self._update_progress(height=height)

        if height >= self._plan.rounds and not self._has_result:
            self._export()
        elif height > 0 and now_s > self._last_slow_checks_s + _SLOW_CHECKS_INTERVAL_S:
            self._last_slow_checks_s = now_s
            self._run_slow_checks(reader)

    def _run_slow_checks(self, reader: ChainReader) -> None:
        """Do the slower checks: of the data set, for notices in the new blocks, and for an early end."""
        if not self._has_result:
            self._require_approved_data()

        with closing(reader.reopen()) as chain:
            self._notice_watch.catch_up(chain.light_client, chain.block, chain.height)
            notices = self._notice_watch.list_notices() + read_attendance(chain, chain.height).list_notices()
        self._notices = list_sentences(notices, self._annotations)
        self._update_progress(site_table=self._notice_watch.build_table(self._study.genesis.metric_name))

        if not self._has_result and self._has_ended_early():
            self._export()

    def _has_ended_early(self) -> bool:
        """Return whether the study's training scripts have finished before its last round.

        Proving this takes the chain's whole log. So the log is read only while no new blocks arrive, and the pause
        between two reads doubles each time. During a pause, the answer is False.
        """
        has_waited_enough = time.monotonic() > max(self._last_block_s, self._last_log_read_s) + self._backoff_s
        if not (has_waited_enough and is_script(self._study.genesis.task)):
            return False

        self._last_log_read_s = time.monotonic()
        self._backoff_s = min(2 * self._backoff_s, _MAX_BACKOFF_S)
        with closing(self._open_chain()) as reader:
            return has_ended_early(reader.genesis, reader.records(), reader.height)

    def _open_chain(self) -> StudyReader:
        kafka = read_settings(KafkaCommand).build_kafka("export")
        return StudyReader(str(self._progress.ledger), self._tls, kafka, self._study.genesis, self._work / "validator")

    @property
    def _stall_timeout_s(self) -> float:
        return _STALL_MARGIN_S + 2 * self._study.genesis.params.sync.round_timeout_ms / 1000

    def _is_stalled(self) -> bool:
        return not self._has_result and time.monotonic() > self._last_block_s + self._stall_timeout_s

    def _list_problems(self) -> tuple[str, ...]:
        """Return sentences about unhealthy nodes, the chain's notices, floods, throttling, and a stalled chain."""
        if self._has_result:
            return ()

        reported = [problem for role in self._roles for problem in read_problems(self._work / role)]
        problems = [f"{each.node}: {each.sentence}" for each in reported if each.kind == "not-taking-part"]
        problems += self._notices

        # The validator and the ledger both read the log, so they report the same flood.
        problems += dict.fromkeys(each.sentence for each in reported if each.kind == "floods")

        # Of the nodes' connection warnings, only throttling is passed on. The site reports expiring certificates.
        if any(each.sentence == describe_throttling() for each in reported):
            problems.append(describe_throttling("the study's nodes"))

        if self._is_stalled():
            problems.append(f"There has been no new block for more than {self._stall_timeout_s:.0f} s.")
            messages = {role: self._read_last_message(role) for role in self._roles}
            problems += [f"The {role} last warned: {message}" for role, message in messages.items() if message]
        return tuple(problem[:MAX_SENTENCE] for problem in problems[:_MAX_PROBLEMS])

    def _list_warnings(self) -> tuple[str, ...]:
        """Return the sentence of a validator that scores without the study's common examples."""
        problems = read_problems(self._work / "validator", "common-examples-unused")
        return tuple(f"This site's validator {problem.sentence}"[:MAX_SENTENCE] for problem in problems)

    def _read_last_message(self, role: str) -> str:
        """Return the last warning or error in a node's log."""
        with get_node(self._work, role).log.open("rb") as file:
            file.seek(max(0, os.fstat(file.fileno()).st_size - _LOG_TAIL_BYTES))
            lines = file.read().decode(errors="replace").splitlines()
            if file.tell() > _LOG_TAIL_BYTES:  # the first line may be incomplete
                lines = lines[1:]

        for line in reversed(lines):
            try:
                record = json.loads(line)
                if record["level"] != "info":
                    return str(record["message"])
            except ValueError, KeyError, TypeError:  # a service prints the error that ends it as plain text
                return line.removeprefix(f"flobc-{role}: ")
        return ""

    def _export(self) -> None:
        """Stop the trainer, export and measure the best model, and write the archive with the model and the chain.

        The trainer is stopped first, so that its count of published updates is final.
        """
        self._roles = [role for role in self._roles if role != "trainer"]
        stop_processes([get_node(self._work, "trainer")])
        self._require_approved_data()

        folder = self._work / "export"
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir()
        try:
            with closing(self._open_chain()) as reader, closing(self._job.workload):
                height = choose_height(reader)
                export_folder(reader, folder / MODEL, height, self._job.workload)
                export_chain(reader, folder / CHAIN, payloads=False)
                measurement = self._measure(read_model(reader, height))
                if self._recomputes:  # last, because the validator may be behind the ledger
                    measurement = measurement.model_copy(update={"recomputed": self._recompute(reader)})
        except TransientError as error:
            raise FlobcError(f"The model cannot be exported: {error}") from error

        # The result comes last, because the site reads the measurement as soon as the result exists.
        write_atomically(self._work / MEASUREMENT, [measurement.model_dump_json().encode()])
        self._require_approved_data()
        with replace_atomically(self._work / RESULT) as file, zipfile.ZipFile(file, "w") as archive:
            for path in sorted(folder.rglob("*")):
                archive.write(path, path.relative_to(folder))
        shutil.rmtree(folder)
        self._has_result = True

    def _recompute(self, reader: ChainReader) -> int:
        """Recompute the chain's models from the stored updates (STUDY-23), and return how many were recomputed.

        If the study has ``keep_updates``, also export the updates for an auditor.

        Raises:
            VerificationError: If the chain is invalid. The failure is first written to the progress file.
        """
        try:
            report = verify_chain(reader, full=True)
        except VerificationError as error:
            self._update_progress(has_invalid_chain=True, failure=describe_failure(error))
            raise
        for warning in report.warnings:
            logger.warning("%s", warning)

        if self._study.proposed.proposal.keep_updates:
            try:
                export_chain(reader, self._work / KEPT_UPDATES, readable=True, force=True)
            except (NotFoundError, UsageError) as error:  # a full disk must not cost the site its model
                logger.error("the updates cannot be kept", exc_info=error)
        return len(report.recomputed)

    def _measure(self, model: Vector) -> SiteMeasurement:
        """Return the site's statistics. A failure leaves a gap in the results, but the site still gets its model."""
        # The folder has one file for each version of the data set with which the nodes have run.
        num_versions = len(list((self._work / _USED_DATA).glob("[!.]*")))
        has_changed_data = num_versions > 1
        try:
            if num_versions and not (self._work / _DIVIDES_PERSONS).exists():
                has_changed_data |= self._job.groups_rows()
            return SiteMeasurement(figures=self._job.measure(model), has_changed_data=has_changed_data)
        except Exception as error:  # the task's own metrics run here
            logger.error("the model cannot be measured", exc_info=error)
            return SiteMeasurement(failure=describe_failure(error), has_changed_data=has_changed_data)

    def _update_progress(self, **changes: object) -> None:
        progress = self._progress.model_copy(update=changes)
        if progress != self._progress:
            self._progress = progress
            write_atomically(self._work / PROGRESS, [progress.model_dump_json().encode()], fsync=False)


def _find_forwarded(name: str) -> str | None:
    """Return the address to which the site forwards the clients of a server in a sandbox, or None."""
    port = json.loads(os.environ.get(PORTS, "{}")).get(name)
    return f"{HOST}:{port}" if port else None


def _choose_address(role: str) -> str:
    return _find_forwarded(role) or f"{HOST}:{find_free_port(HOST)}"


def _choose_metrics_address(role: str) -> str:
    """Return where a node serves its metrics: on consecutive ports from that of ``FLOBC_METRICS``, or nowhere."""
    host, _, port = os.environ.get(name_variable(ProgramSettings, "metrics"), "").rpartition(":")
    if not port or role not in METRICS_ROLES:
        return ""
    if int(port) == 0:  # any free port
        return f"{host}:0"
    return f"{host}:{int(port) + METRICS_ROLES.index(role)}"


def _watch_for_stop(stopping: threading.Event) -> None:
    """Start threads that set ``stopping`` after SIGTERM, or when the site closes this process's standard input.

    The input is also closed if the site is killed. This function returns at once.
    """
    read_end, write_end = os.pipe()
    signal.signal(signal.SIGTERM, lambda *_: os.write(write_end, b"."))  # a handler must not take a lock

    def wait(descriptor: int) -> None:
        os.read(descriptor, 1)
        stopping.set()

    descriptors = [read_end]
    stdin_descriptor = 0
    if stat.S_ISFIFO(os.fstat(stdin_descriptor).st_mode):
        descriptors.append(stdin_descriptor)
    for descriptor in descriptors:
        threading.Thread(target=wait, args=(descriptor,), daemon=True).start()


def main() -> int:
    """Run the study in the folders that the command line names."""
    set_up_logging("INFO")
    inputs, work, data = map(Path, sys.argv[1:])
    supervisor = Supervisor(inputs, work, data)

    try:
        node = supervisor.start()  # before any thread starts, which would rule out forks
    except (FlobcError, OSError) as error:
        return supervisor.fail(error)
    if node is not None:  # this process is a fork, and runs one node instead of the supervisor
        del sys.argv[1:]
        become(node)
        return 0

    stopping = threading.Event()
    _watch_for_stop(stopping)
    return supervisor.run(stopping)


if __name__ == "__main__":
    raise SystemExit(main())
