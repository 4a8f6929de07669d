"""A Docker engine for tests, and in it FLoBC's images, built as everybody builds them.

An engine that answers is taken (DOCKER_HOST says where), else one is started where ``dockerd`` is installed. An image
that cannot be downloaded is replaced by a stand-in (``stand_ins.py``).
"""

import os
import re
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from flobc.adapters.detached_processes import DetachedProcess
from flobc.version import __version__
from tests.support.cluster.binaries import get_cache
from tests.support.cluster.cpu_torch import serve_index
from tests.support.cluster.stand_ins import DEBIAN, LABEL, STAND_INS, prepare_debian, prepare_stand_in
from tests.support.images import IMAGES
from tools.setup import find_cpu_wheel

ROOT = Path(__file__).resolve().parents[3]
ROLES = ("ledger", "explorer", "validator", "trainer", "site")
_START_S = 60


@dataclass(frozen=True)
class Engine:
    """An engine that answers, by its client and the environment that this is started with."""

    client: str
    environment: dict[str, str]
    process: DetachedProcess | None

    def run(self, *arguments: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Run the client. Raises CalledProcessError with its output if it fails."""
        command = [self.client, *arguments]
        done = subprocess.run(command, env=self.environment, capture_output=True, text=True, check=False)
        if check and done.returncode:
            raise subprocess.CalledProcessError(done.returncode, done.args, done.stdout, done.stderr[-2000:])
        return done

    def get_image_id(self, name: str) -> str:
        """An image's id; empty when the engine does not have it."""
        return self.run("image", "inspect", "--format", "{{.Id}}", name, check=False).stdout.strip()

    def build(self, file: Path, name: str, context: Path, *options: str) -> None:
        """Build an image and give it a name."""
        self.run("build", "--quiet", "--file", str(file), "--tag", name, *options, str(context))

    def stop(self) -> None:
        """Stop the engine if it was started here."""
        if self.process is not None:
            self.process.stop(30)


def find_engine() -> Engine | None:
    """An engine that answers, started if need be; None where there is neither."""
    client = _find_client()
    if client is None:
        return None
    environment = {**os.environ, "DOCKER_BUILDKIT": "1" if _can_build(client) else "0"}
    if _answers(client, environment):
        return Engine(client, environment, None)
    if shutil.which("dockerd") is None or os.geteuid() != 0:
        return None
    folder = get_cache() / "docker"
    folder.mkdir(parents=True, exist_ok=True)
    # a socket of its own: what else runs on this machine must not find an engine that is about to go
    environment["DOCKER_HOST"] = f"unix://{folder}/docker.sock"
    process = DetachedProcess("Docker", folder / "pid", folder / "docker.log")
    if process.pid is None:
        roots = [f"--data-root={folder}/data", f"--exec-root={folder}/run", f"--pidfile={folder}/docker.pid"]
        process.start(["dockerd", "--host", environment["DOCKER_HOST"], *roots])
    process.wait_until(lambda: _answers(client, environment), _START_S)
    return Engine(client, environment, process)


def build_images(engine: Engine) -> list[str]:
    """Build every image that a release needs, and return their names."""
    for name in IMAGES:
        provide_image(engine, name)
    servers = [image.image for name, image in IMAGES.items() if name != "python"]
    return [*build_services(engine, ROOT, __version__, ROLES), *filter(engine.get_image_id, servers)]


def build_services(engine: Engine, source: Path, tag: str, roles: Sequence[str]) -> list[str]:
    """Build the images of these services from a checkout, and return their names."""
    names = []
    with provide_torch(source) as arguments:
        options = ["--network", "host"] if arguments else []
        options += [f"--build-arg={name}={value}" for name, value in arguments.items()]
        for role in roles:
            names.append(f"flobc-{role}:{tag}")
            engine.build(source / "services" / "Dockerfile", names[-1], source, "--target", role, *options)
    return names


def _find_client() -> str | None:
    """The first client on the path that can build with BuildKit, else the first one."""
    folders = os.environ.get("PATH", "").split(os.pathsep)
    clients = [actual for folder in folders if (actual := shutil.which("docker", path=folder))]
    return next((client for client in clients if _can_build(client)), clients[0] if clients else None)


def _can_build(client: str) -> bool:
    """Whether BuildKit is in the client, as before 23, or beside it."""
    printed = subprocess.run([client, "--version"], capture_output=True, text=True, check=False).stdout
    match = re.search(r"version (\d+)\.", printed)
    beside = subprocess.run([client, "buildx", "version"], capture_output=True, check=False).returncode == 0
    return beside or (match is not None and int(match[1]) < 23)


def _answers(client: str, environment: dict[str, str]) -> bool:
    command = [client, "version", "--format", "{{.Server.Version}}"]
    return subprocess.run(command, env=environment, capture_output=True, check=False).returncode == 0


@contextmanager
def provide_torch(source: Path = ROOT) -> Iterator[dict[str, str]]:
    """Yield the build arguments with which a checkout's images get torch; none if PyTorch's index can be reached."""
    version = (source / "requirements" / "torch.txt").read_text().partition("\ntorch==")[2].split()[0]
    if find_cpu_wheel(version, []):
        yield {}
    else:
        with serve_index(version) as index:
            yield {"TORCH_INDEX": index}


def provide_image(engine: Engine, name: str) -> None:
    """Download an image of the table, or else build its stand-in, again if the table has changed."""
    image = IMAGES[name].image
    labels = engine.run("image", "inspect", "--format", "{{.Config.Labels}}", image, check=False)
    is_original = labels.returncode == 0 and LABEL not in labels.stdout
    if is_original or engine.run("pull", "--quiet", image, check=False).returncode == 0 or name not in STAND_INS:
        return
    if not engine.get_image_id(DEBIAN):
        engine.run("build", "--quiet", "--tag", DEBIAN, str(prepare_debian()))
    engine.run("build", "--quiet", "--tag", image, str(prepare_stand_in(name)))
