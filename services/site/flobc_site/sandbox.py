"""Runs studies on the site's own machine, each in a bubblewrap sandbox (`flobc docs sites` has its limits).

A study sees the system's programs, Python with its packages, its own folder, and one data set. It has its own list of
processes and almost no variables. It also has its own network, which ``sandbox_network.py`` connects with the site.
"""

import importlib.util
import os
import shlex
import shutil
import site
import subprocess
import sys
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from flobc.errors import PACKAGES, UsageError
from flobc.host.cache_directory import get_cache
from flobc.host.listeners import listen
from flobc.learning.frameworks.thread_limits import count_training_threads
from flobc.ops.local.launcher import HOST, ONE_THREAD
from flobc.ports.sites import TRAINER_THREADS, Assignment
from flobc.studies.rules.policy import SitePolicy
from flobc.studies.site.directory import SiteDirectory
from flobc.studies.site.study_folder import NODES, StudyFolder, get_node
from flobc_site.proxy import SiteProxy
from flobc_site.sandbox_network import SandboxNetwork
from flobc_site.tunnels import Tunnels

_STOP_TIMEOUT_S = 40.0
"""After this time a stopping study is killed. Its supervisor gives nodes and Redis 15 s each."""
_PROBE_TIMEOUT_S = 30.0
_SANDBOX_ROOT = Path("/study")
_ISOLATION_OPTIONS = shlex.split(
    "--unshare-all --cap-drop ALL --new-session --die-with-parent --proc /proc --dev /dev --tmpfs /tmp"
)
_SYSTEM_PATHS = (
    "/usr",
    "/bin",
    "/sbin",
    "/lib",
    "/lib64",
    "/sys/devices/system",
    "/sys/fs/cgroup",
    "/etc/alternatives",
    "/etc/ld.so.cache",
    "/etc/localtime",
    "/etc/passwd",
    "/etc/group",
    "/etc/ssl/certs",
    "/etc/hosts",
    "/etc/nsswitch.conf",
    "/etc/pki/tls/certs",
    "/etc/pki/ca-trust",
)
"""What programs need in order to start, to count the cores, to find localhost and to check certificates."""
_INHERITED_VARIABLES = (
    "PATH",
    "LANG",
    "TZ",
    "LD_LIBRARY_PATH",
    "OPENBLAS_CORETYPE",
    "CUDA_VISIBLE_DEVICES",
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
    "REQUESTS_CA_BUNDLE",
    "HF_ENDPOINT",
    "HF_HUB_DISABLE_XET",
    "HF_HUB_DOWNLOAD_TIMEOUT",
    "HF_HUB_ETAG_TIMEOUT",
)
"""Variables that describe the machine and hold no secrets."""


@dataclass
class _StartedProcess:
    process: subprocess.Popen[bytes]
    folder: StudyFolder
    network: SandboxNetwork | None  # None without a sandbox
    cleanup: ExitStack
    is_job: bool
    inodes: dict[str, int | None]  # of the data sets, by their paths in the policy
    kill_at_s: float | None = None


def find_sandbox_problem() -> str | None:
    """Return why bubblewrap does not work on this machine, or None."""
    if shutil.which("bwrap") is None:
        return "bubblewrap is not installed (Debian, Ubuntu: sudo apt install bubblewrap)"

    mounts = _build_mount_options({Path(path): Path(path) for path in _SYSTEM_PATHS}, hidden=())
    command = ["bwrap", *_ISOLATION_OPTIONS, *mounts, "true"]
    probe = subprocess.run(command, capture_output=True, text=True, timeout=_PROBE_TIMEOUT_S, check=False)
    return f"bubblewrap does not work here ({' '.join(probe.stderr.split())})" if probe.returncode else None


@contextmanager
def precompiling_numba_kernels() -> Iterator[None]:
    """Context manager: compile FLoBC's numba kernels into this user's cache, in a process of the lowest priority.

    A study starts with a copy of this cache, and cannot add to the original. Without a filled cache, each study would
    compile the kernels again. The process is killed on exit.
    """
    command = ["nice", "-n", "19", sys.executable, "-P", "-m", "flobc.ops.compile_kernels"]
    devnull = subprocess.DEVNULL
    with subprocess.Popen(
        command, stdin=devnull, stdout=devnull, stderr=devnull, env=os.environ | ONE_THREAD
    ) as process:
        try:
            yield
        finally:
            process.kill()


class LocalRunner:
    """Runs supervisors as child processes. Implements the port ``Runner``.

    Call ``start`` from a thread that lives as long as the site, because Linux ends a sandbox with that thread.

    Args:
        directory: The site's files, which no study may read.
        proxy: The studies' only way out of their sandboxes.
        secrets: Further files that no study may read.

    Raises:
        UsageError: If Redis is not installed.
    """

    def __init__(self, directory: SiteDirectory, proxy: SiteProxy, secrets: Iterable[Path] = ()) -> None:
        self._directory = directory
        self._proxy = proxy
        self._secrets = (directory.root, directory.secrets, *secrets)
        self._started: dict[str, _StartedProcess] = {}
        self.sandbox_problem = find_sandbox_problem()

        redis = shutil.which("redis-server") or shutil.which("valkey-server")
        if redis is None:
            raise UsageError(
                "A site needs redis-server or valkey-server on the PATH, because each study has its own Redis; install "
                "one (Debian, Ubuntu: sudo apt install redis-server)."
            )
        self._redis = Path(redis)

        # Without a sandbox, nodes of an earlier process may have survived. They are killed only when the site has
        # locked its directory, because another site may still use it.
        has_sandbox = self.is_isolating() and directory.load_policy().sandbox != "none"
        self._leftover_study_folders = [] if has_sandbox else list(directory.studies.glob("*"))

    def is_isolating(self) -> bool:
        """Return whether studies run in a sandbox."""
        return self.sandbox_problem is None

    def describe_missing(self, path: str) -> str | None:
        """Return why a path cannot be used, or None if it can."""
        return None if os.access(self._resolve(path), os.R_OK) else f"{self._resolve(path)} is missing or unreadable"

    def list_started(self) -> Mapping[str, str | None]:
        """Return the names of the studies and jobs that may still have a process. Each maps to None: none gets stuck.

        Also cleans up after processes that have ended, and stops a sandbox whose data files were replaced.
        """
        while self._leftover_study_folders:
            _kill_nodes(StudyFolder(self._leftover_study_folders.pop()))

        for name, started in list(self._started.items()):
            if started.process.poll() is not None:
                self.stop(name)
                if started.network is None:
                    _kill_nodes(started.folder)
                self._started.pop(name).cleanup.close()
            elif started.network is not None:
                started.network.report_unrouted()
                # If a data file was replaced, the sandbox's mount still shows the old file. So stop the study: it
                # notices the changed data when the site starts it again.
                if self._read_inodes(started.inodes) != started.inodes:
                    self.stop(name)
        return dict.fromkeys(self._started)

    def start(self, assignment: Assignment) -> None:
        """Start an assignment's process.

        Raises:
            UsageError: If its code needs a sandbox that this machine lacks, or one of its ports is taken.
        """
        policy = self._directory.load_policy()
        folder = StudyFolder(assignment.folder)
        is_sandboxed = policy.sandbox != "none" and self.is_isolating()
        if assignment.has_code and not is_sandboxed and policy.sandbox != "none":
            raise UsageError(f"Its code needs a sandbox, but {self.sandbox_problem}.")

        study_root = _SANDBOX_ROOT if is_sandboxed else folder.root
        folders = [str(study_root / name) for name in ("input", "work", "data")]
        command = [sys.executable, "-P", "-m", assignment.program, *folders]
        kernel_cache_root = _SANDBOX_ROOT / "shared" if is_sandboxed else get_cache().parent
        environment = _build_environment(work=study_root / "work", kernels=kernel_cache_root)
        environment[TRAINER_THREADS] = str(count_training_threads(policy.slots))  # a sandbox cannot read its cgroup

        log_folder = self._directory.logs / assignment.name
        self._directory.logs.mkdir(0o700, exist_ok=True)
        log_folder.mkdir(exist_ok=True)
        inodes = self._read_inodes(assignment.datasets.values())

        with ExitStack() as cleanup, (log_folder / "supervisor.txt").open("ab") as log:
            cleanup.callback(self._proxy.dismiss, assignment.name)
            network = cleanup.enter_context(closing(SandboxNetwork(assignment, self._proxy))) if is_sandboxed else None
            if network is None:  # without a sandbox, links stand in for the mounts of the data sets
                _link_data(study_root / "data", self._place_data(assignment, study_root))
                environment |= self._proxy.admit(assignment, self._proxy_address)
            else:
                command = [*self.build_sandbox(assignment, policy), *network.entry, *command]
                environment |= network.environment

            process = subprocess.Popen(
                command,
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                env=environment,
                pass_fds=[network.inner.fileno()] if network else [],
                start_new_session=True,
            )
            self._started[assignment.name] = _StartedProcess(
                process, folder, network, cleanup=cleanup.pop_all(), is_job=assignment.is_job, inodes=inodes
            )

    def stop(self, name: str) -> None:
        """Ask a study to stop, and kill it on a call after ``_STOP_TIMEOUT_S`` seconds. A job is killed at once.

        The request is to close the supervisor's standard input, because bubblewrap passes on no signal.
        """
        started = self._started[name]
        if started.kill_at_s is None and started.process.stdin is not None:
            started.kill_at_s = time.monotonic() + _STOP_TIMEOUT_S
            started.process.stdin.close()
        if started.is_job or time.monotonic() > (started.kill_at_s or 0):
            started.process.kill()

    def list_refusals(self) -> Sequence[str]:
        """Describe the connections that were recently refused."""
        return self._proxy.list_refusals()

    @cached_property
    def _proxy_address(self) -> str:
        """Where studies without a sandbox reach the proxy."""
        listener = listen(HOST, 0)
        Tunnels().serve(listener, self._proxy.handle)
        return f"{HOST}:{listener.getsockname()[1]}"

    def _read_inodes(self, paths: Iterable[str]) -> dict[str, int | None]:
        inodes: dict[str, int | None] = dict.fromkeys(paths)
        for path in inodes:
            with suppress(OSError):
                inodes[path] = self._resolve(path).stat().st_ino
        return inodes

    def _resolve(self, path: str) -> Path:
        """Return the real path of an entry in the policy. A relative one starts at the site's directory."""
        return (self._directory.root / Path(path).expanduser()).resolve()

    def _place_data(self, assignment: Assignment, base: Path) -> dict[Path, Path]:
        """Return the real path of each data set by its place below the study's folder ``base``."""
        places = {}
        for name, path in assignment.datasets.items():
            source = self._resolve(path)
            place = base / "data" / name
            places[place if source.is_dir() else place / f"{place.name}{Path(path).suffix}"] = source
        return places

    def build_sandbox(self, assignment: Assignment, policy: SitePolicy) -> list[str]:
        """Return the bubblewrap command line that runs an appended command in the study's sandbox.

        The site's secrets and the other data sets stay hidden, even where they lie inside a readable folder.
        """
        folder = StudyFolder(assignment.folder)
        data_mounts = self._place_data(assignment, _SANDBOX_ROOT)
        readable_paths = [
            *map(Path, _SYSTEM_PATHS),
            *_list_python_folders(),
            self._redis,
            *map(self._resolve, policy.readable),
        ]
        if (libraries := self._redis.resolve().parents[1] / "lib").is_dir():  # as in an environment of conda
            readable_paths.append(libraries)

        dataset_paths = (
            path for dataset in policy.datasets.values() for path in (dataset.path, dataset.validation) if path
        )
        hidden_paths = [*map(Path.resolve, self._secrets), *map(self._resolve, dataset_paths)]
        kernel_mount = {_SANDBOX_ROOT / "shared" / "flobc" / "kernels": get_cache() / "kernels"}

        command = ["bwrap", *_ISOLATION_OPTIONS]
        command += _build_mount_options({path: path for path in sorted(readable_paths)} | kernel_mount, hidden_paths)
        for place, source in data_mounts.items():
            command += _build_mount_options({place: source}, set(hidden_paths) - {source})
        for device in Path("/dev").glob("nvidia*"):
            command += ["--dev-bind", str(device), str(device)]
        command += ["--ro-bind", str(folder.input), str(_SANDBOX_ROOT / "input")]
        command += ["--bind", str(folder.work), str(_SANDBOX_ROOT / "work")]
        return [*command, "--"]


def _build_mount_options(sources: Mapping[Path, Path], hidden: Iterable[Path]) -> list[str]:
    """Return the bubblewrap options that mount files and folders read-only.

    Args:
        sources: The path on this machine for each path in the sandbox. Missing ones are skipped.
        hidden: The paths on this machine that must stay invisible, even inside a mounted folder.
    """
    existing_sources = {place: source.resolve() for place, source in sources.items() if source.exists()}
    # A folder's mount already shows what is in it, and bubblewrap cannot mount on a link there.
    outermost_sources = {
        place: existing_sources[place]
        for place in existing_sources
        if not any(parent in existing_sources for parent in place.parents)
    }

    options = []
    for place, source in outermost_sources.items():
        options += ["--ro-bind", str(source), str(place)]

    # Cover each hidden folder with an empty one, and each hidden file with /dev/null.
    existing_hidden = {path for path in hidden if path.exists()}
    for place, source in outermost_sources.items():
        hidden_inside = {path for path in existing_hidden if path.is_relative_to(source)}
        outermost_hidden = [path for path in hidden_inside if hidden_inside.isdisjoint(path.parents)]
        for path in sorted(outermost_hidden):
            cover = ("--tmpfs",) if path.is_dir() else ("--ro-bind", os.devnull)
            options += [*cover, str(place / path.relative_to(source))]
    return options


def _list_packages() -> list[Path]:
    """Return the folders of FLoBC's own packages. In a checkout, they lie outside of Python's."""
    specs = filter(None, map(importlib.util.find_spec, PACKAGES))
    return [Path(spec.origin).parent for spec in specs if spec.origin]


def _list_python_folders() -> list[Path]:
    folders = [sys.prefix, sys.base_prefix, *site.getsitepackages(), *_list_user_site()]
    return [*map(Path, filter(None, folders)), *_list_packages()]


def _list_user_site() -> list[str]:
    """Return the folder of the user's own packages, if Python searches it."""
    return [site.USER_SITE] if site.USER_SITE and site.USER_SITE in sys.path else []


def _build_environment(work: Path, kernels: Path) -> dict[str, str]:
    """Return a supervisor's variables. Its cache of kernels begins as a copy, so that it cannot change the site's."""
    folders = [*(path.parent for path in _list_packages()), *_list_user_site()]
    return {
        **{name: os.environ[name] for name in _INHERITED_VARIABLES if name in os.environ},
        "HOME": str(work / "home"),
        "XDG_DATA_DIRS": f"{kernels}:/usr/local/share:/usr/share",
        "PYTHONPATH": os.pathsep.join(dict.fromkeys(map(str, folders))),
        "PYTHONDONTWRITEBYTECODE": "1",
        **ONE_THREAD,
    }


def _link_data(root: Path, data: Mapping[Path, Path]) -> None:
    shutil.rmtree(root, ignore_errors=True)
    for place, source in data.items():
        place.parent.mkdir(parents=True, exist_ok=True)
        place.symlink_to(source)


def _kill_nodes(folder: StudyFolder) -> None:
    """Kill what a killed supervisor has left. In a sandbox, all processes end together anyway."""
    for name in NODES:
        get_node(folder.work, name).kill()
